//! Listeners: which addresses and ports, and why they may fail.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use crate::support;
use socket2::{Domain, Protocol, Socket, Type};
use support::client;
use support::{AddressBlock, Backend, Fleet, Proxy, Settings, eventually, netns, process};

const PORT: u16 = 5280;
const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const LOCALHOST_V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

#[test]
fn every_worker_listens_on_each_port_and_address() {
    let fleet = Fleet::new(1);
    let second = IpAddr::V4(fleet.block.address(0, 9));
    let settings = fleet
        .settings
        .clone()
        .bind(&[fleet.block.proxy().into(), second])
        .set("workers", 3);
    let proxy = Proxy::start(&settings);
    for port in support::settings::PORTS {
        for address in [fleet.block.proxy().into(), second] {
            let place = SocketAddr::new(address, port);
            assert_eq!(process::listeners(proxy.pid(), place), 3, "{place}");
            let name = client::ask(fleet.block.client(0), place).unwrap();
            assert_eq!(name, "g0");
        }
    }
}

#[test]
fn a_range_of_ports_is_listened_on() {
    let range = support::ports::unused(30);
    let ports: Vec<u16> = range.clone().chain([5280]).collect();
    let fleet = Fleet::on_ports(2, &ports);
    let written: Vec<toml::Value> = vec![5280.into(), support::ports::written(&range).into()];
    let _proxy = Proxy::start(&fleet.settings.clone().set("ports", written));
    let names: Vec<String> = ports.iter().map(|port| fleet.served_by(0, *port)).collect();
    assert!(names.iter().all(|name| name == "g0"), "{names:?}");
}

#[test]
#[ignore = "needs IPv6"]
fn ipv6_is_served_to_ipv4_and_ipv6_targets() {
    let block = AddressBlock::claim();
    let port = block.port(0);
    let _four = Backend::echo("four", block.backend(0), &[5290]);
    let _six = Backend::echo("six", LOCALHOST_V6, &[block.port(1)]);
    let settings = Settings::new(&block)
        .bind(&[LOCALHOST_V6])
        .ports(&[port])
        .group_ports(0, &[(port, format!("{}:5290", block.backend(0)))])
        .group_ports(1, &[(port, format!("[::1]:{}", block.port(1)))])
        .group_set(0, "drain", true);
    let mut proxy = Proxy::start(&settings);
    let to = SocketAddr::new(LOCALHOST_V6, port);
    assert_eq!(client::ask(LOCALHOST_V6, to).unwrap(), "six");
    let other = settings
        .clone()
        .group_set(0, "drain", false)
        .group_set(1, "disabled", true);
    proxy.reload_ok(&other);
    assert_eq!(client::ask(LOCALHOST_V6, to).unwrap(), "four");
}

#[test]
#[ignore = "needs IPv6"]
fn both_wildcards_can_be_bound_side_by_side() {
    let block = AddressBlock::claim();
    let port = block.port(0);
    let _backend = Backend::echo("g0", block.backend(0), &[5290]);
    let settings = Settings::new(&block)
        .bind(&[Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()])
        .ports(&[port])
        .group_ports(0, &[(port, format!("{}:5290", block.backend(0)))]);
    let _proxy = Proxy::start(&settings);
    for ip in [LOCALHOST, LOCALHOST_V6] {
        assert_eq!(client::ask(ip, SocketAddr::new(ip, port)).unwrap(), "g0");
    }
}

#[test]
fn an_address_of_another_host_needs_freebind() {
    let fleet = Fleet::new(1);
    // TEST-NET-1 (RFC 5737): no host has this address.
    let elsewhere: IpAddr = "192.0.2.77".parse().unwrap();
    let settings = fleet.settings.clone().bind(&[elsewhere]);
    let (code, log) = Proxy::builder(&settings).expect_failure();
    assert_eq!(code, 3, "{log}");
    assert!(log.contains("192.0.2.77:5280"), "{log}");
    let _proxy = Proxy::start(&settings.set("freebind", true));
}

#[test]
#[ignore = "needs root"]
fn with_freebind_an_address_that_arrives_later_is_served() {
    netns::in_new_namespace(|| {
        let fleet = Fleet::new(1);
        let elsewhere: IpAddr = "192.0.2.77".parse().unwrap();
        let settings = fleet
            .settings
            .clone()
            .bind(&[elsewhere])
            .set("freebind", true);
        let _proxy = Proxy::start(&settings);
        netns::ip("address add 192.0.2.77/32 dev lo").unwrap();
        let name = client::ask(elsewhere, SocketAddr::new(elsewhere, PORT)).unwrap();
        assert_eq!(name, "g0");
    });
}

#[test]
fn a_taken_port_is_named_in_the_error() {
    let fleet = Fleet::new(1);
    let _taken = TcpListener::bind(fleet.listener(5281)).unwrap();
    let (code, log) = Proxy::builder(&fleet.settings).expect_failure();
    assert_eq!(code, 3, "{log}");
    assert!(log.contains(&fleet.listener(5281).to_string()), "{log}");
}

#[test]
fn a_port_used_by_an_outgoing_connection_is_reported_as_such() {
    let fleet = Fleet::new(1);
    let server = SocketAddr::new(fleet.block.backend(0).into(), PORT);
    let from = SocketAddr::new(fleet.block.proxy().into(), 5290);
    let _outgoing = client::connect_from(from, server, |_| Ok(())).unwrap();
    let settings = fleet.settings.clone().ports(&[5280, 5290]);
    let (code, log) = Proxy::builder(&settings).expect_failure();
    assert_eq!(code, 3, "{log}");
    for said in [
        &from.to_string(),
        "outgoing connection",
        &server.to_string(),
        "ip_local_reserved_ports",
    ] {
        assert!(log.contains(said), "{log}");
    }
}

#[test]
#[ignore = "needs root"]
fn ports_of_connections_to_targets_can_be_opened() {
    netns::in_new_namespace(|| {
        netns::sysctl("net.ipv4.ip_local_port_range", "20000 20199");
        let fleet = Fleet::new(1);
        let settings = fleet.settings.clone().ports(&[PORT]);
        let mut proxy = Proxy::start(&settings);
        let greet = |n| client::greet(fleet.block.client(n), fleet.listener(PORT)).unwrap();
        let open: Vec<_> = (0..60).map(|n| greet(n).1).collect();
        // Their ports stay in TIME_WAIT.
        for n in 60..80 {
            fleet.served_by(n, PORT);
        }
        let with = |range: &str| {
            let ports: Vec<toml::Value> = vec![i64::from(PORT).into(), range.into()];
            settings.clone().set("ports", ports)
        };
        // With all ports of the range taken, no connection could go out.
        let answer = proxy.reload(&with("20000-20199"));
        assert_eq!(answer.code, 1, "{}", answer.text);
        assert!(answer.text.contains("outgoing"), "{}", answer.text);
        proxy.reload_ok(&with("20000-20099"));
        for stream in &open {
            client::exchange(stream, b"still here").unwrap();
        }
        assert_eq!(fleet.served_by(0, PORT), "g0");
    });
}

/// A chroot or a container may have no /proc.
#[test]
#[ignore = "needs root"]
fn it_starts_without_proc() {
    let fleet = Fleet::new(1);
    let without = [
        "unshare",
        "--mount",
        "sh",
        "-c",
        "umount -l /proc && exec \"$0\" \"$@\"",
    ];
    let _proxy = Proxy::builder(&fleet.settings).wrapped(&without).start();
    assert_eq!(fleet.served_by(0, PORT), "g0");
}

#[test]
fn a_port_shared_by_reuseport_counts_as_taken() {
    let fleet = Fleet::new(1);
    let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP)).unwrap();
    socket.set_reuse_port(true).unwrap();
    socket.bind(&fleet.listener(5281).into()).unwrap();
    socket.listen(8).unwrap();
    let (code, log) = Proxy::builder(&fleet.settings).expect_failure();
    assert_eq!(code, 3, "{log}");
    assert!(log.contains(&fleet.listener(5281).to_string()), "{log}");
}

#[test]
fn a_second_instance_on_the_same_ports_does_not_start_and_does_not_disturb_the_first() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::start(&fleet.settings);
    let (code, log) = Proxy::builder(&fleet.settings).expect_failure();
    assert_eq!(code, 3, "{log}");
    for client in 0..50 {
        assert_eq!(fleet.served_by(client, PORT), "g0");
    }
    assert_eq!(
        proxy.log.wait_sessions(50, "all clients", |_| true).len(),
        50
    );
}

#[test]
fn a_second_instance_with_the_same_state_does_not_start() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::start(&fleet.settings);
    let elsewhere = fleet
        .settings
        .clone()
        .bind(&[fleet.block.address(0, 9).into()])
        .stats(fleet.block.statistics(1));
    // With the same PID file.
    let second = Proxy::builder(&elsewhere).state(proxy.state());
    let (code, log) = second.expect_failure();
    assert_eq!(code, 3, "{log}");
    assert!(log.contains(&proxy.pid().to_string()), "{log}");
    // With another PID file and the same stick table.
    let path = proxy.state().stick_table_path();
    let path = path.to_str().unwrap();
    let second = Proxy::builder(&elsewhere).env("TCPFFEE_STICK_TABLE_SAVE_PATH", path);
    let (code, log) = second.expect_failure();
    assert_eq!(code, 3, "{log}");
    assert!(log.contains(path), "{log}");
    assert_eq!(fleet.served_by(0, PORT), "g0");
}

#[test]
fn a_target_that_is_the_proxys_own_listener_is_never_connected_to() {
    let block = AddressBlock::claim();
    let port = block.port(0);
    let settings = Settings::new(&block)
        .bind(&[Ipv4Addr::UNSPECIFIED.into()])
        .ports(&[port])
        .group(0, Ipv4Addr::LOCALHOST);
    let proxy = Proxy::start(&settings);
    proxy.log.wait("a warning that names the target", |line| {
        line.contains("WARN") && line.contains(&format!("127.0.0.1:{port}"))
    });
    let before = proxy.settled_descriptors();
    let to = SocketAddr::new(LOCALHOST, port);
    let error = client::ask(block.client(0), to).unwrap_err();
    assert!(client::is_reset(&error), "{error}");
    let session = proxy.log.wait_session("the refused one", |_| true);
    assert_eq!((session.end.as_str(), session.target), ("no_group", None));
    eventually("its descriptor is closed", || proxy.descriptors() <= before);
    assert_eq!(proxy.log.sessions().len(), 1, "one client, one session");
}

#[test]
fn clients_skip_a_group_whose_target_is_the_proxy_itself() {
    let block = AddressBlock::claim();
    let _backend = Backend::echo("g1", block.backend(1), &[PORT]);
    let settings = Settings::new(&block)
        .ports(&[PORT])
        .group(0, block.proxy())
        .group(1, block.backend(1));
    let proxy = Proxy::start(&settings);
    for client in 0..20 {
        let name = client::ask(block.client(client), block.listener(PORT)).unwrap();
        assert_eq!(name, "g1");
    }
    assert_eq!(proxy.log.wait_sessions(20, "all", |_| true).len(), 20);
}

#[test]
fn the_descriptor_budget_is_logged_at_start() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::builder(&fleet.settings).descriptors(1000).start();
    proxy.log.wait("descriptors and their limit", |line| {
        line.contains("descriptors") && (line.contains("1000") || line.contains("1,000"))
    });
}
