//! Health checks use the addresses of `bind_source`, as connections of clients do.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support;
use support::health::{changes, http, status_log};
use support::real::wait_check;
use support::{AddressBlock, Backend, HealthServer, Proxy, Settings, client, eventually, netns};

const PORT: u16 = 5280;
/// A busy machine may cause one failure, but not three in a row.
const QUICK: &str = "interval = 0.3\ntimeout = 0.3\nfall = 3\nrise = 2";

/// The sources of a server's connections, without the first `after`.
fn peers(server: &Backend, after: usize) -> BTreeSet<String> {
    let arrivals = server.arrivals();
    let later = arrivals.iter().skip(after);
    later.map(|(peer, _)| peer.ip().to_string()).collect()
}

fn set(addresses: &[&String]) -> BTreeSet<String> {
    addresses.iter().map(ToString::to_string).collect()
}

/// Returns whether text from the log reports a run of a check that does not count.
fn is_not_run(text: &str) -> bool {
    text.contains("could not be run by this host")
}

fn last_check(proxy: &Proxy) -> serde_json::Value {
    let checks = support::http::json(proxy.statistics(), "/api/v1/healthchecks");
    checks[0]["targets"][0].clone()
}

#[test]
#[ignore = "takes long"]
fn checks_use_the_addresses_of_bind_source_in_turn_and_follow_a_reload() {
    // With a plain TCP check the server would not see a connection.
    for keys in ["send_proxy = \"v2\"", "http_target = \"/\""] {
        let block = AddressBlock::claim();
        let server = Backend::start("checked", block.backend(0), &[PORT], answer);
        let [one, other, third] = [1, 2, 3].map(|at| block.address(9, at).to_string());
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .group(0, block.backend(0))
            .check(0, &format!("{QUICK}\n{keys}"));
        let from = |list: &[&String]| {
            let list: Vec<String> = list.iter().map(ToString::to_string).collect();
            settings.clone().set("bind_source", list)
        };
        let mut proxy = Proxy::start(&from(&[&one, &other]));
        eventually("both are used", || server.accepted() >= 4);
        assert_eq!(peers(&server, 0), set(&[&one, &other]));
        proxy.reload_ok(&from(&[&third]));
        // One check may have been running.
        let mark = server.accepted() + 1;
        eventually("it is checked on", || server.accepted() >= mark + 3);
        assert_eq!(peers(&server, mark), set(&[&third]));
        assert!(changes(&proxy, 0).is_empty(), "{:?}", status_log(&proxy, 0));
    }
}

fn answer(conn: support::backend::Conn) {
    use std::io::Read;
    let mut stream: &TcpStream = &conn.stream;
    if stream.read(&mut [0; 1024]).is_ok_and(|count| count > 0) {
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
    }
}

#[test]
#[ignore = "needs root"]
fn checks_of_a_transparent_group_use_bind_source() {
    netns::in_new_namespace(|| {
        let block = AddressBlock::claim();
        let server = Backend::start("checked", block.backend(0), &[PORT], answer);
        let source = block.address(9, 1).to_string();
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .set("bind_source", source.clone())
            .group(0, block.backend(0))
            .group_set(0, "transparent", true)
            .check(0, &format!("{QUICK}\nhttp_target = \"/\""));
        let _proxy = Proxy::start(&settings);
        eventually("it is checked", || server.accepted() >= 3);
        assert_eq!(peers(&server, 0), set(&[&source]));
        let client = block.client(1);
        let _open = client::connect(client, block.listener(PORT)).unwrap();
        let client = client.to_string();
        eventually("the client is there", || {
            peers(&server, 0) == set(&[&source, &client])
        });
    });
}

#[test]
#[ignore = "needs root"]
fn a_check_whose_source_address_is_gone_is_skipped_and_the_status_stays() {
    netns::in_new_namespace(|| {
        netns::ip("address add 192.0.2.7/32 dev lo").unwrap();
        let block = AddressBlock::claim();
        let ward = HealthServer::start(block.backend(0));
        let _server = Backend::echo("g0", block.backend(0), &[PORT]);
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .set("bind_source", "192.0.2.7")
            .group(0, block.backend(0))
            .check(0, &http(QUICK));
        let proxy = Proxy::start(&settings);
        ward.wait_asked(3);
        netns::ip("address del 192.0.2.7/32 dev lo").unwrap();
        let line = proxy.log.wait("the address is named", is_not_run);
        let why = "bind_source: this host does not hold 192.0.2.7";
        assert!(line.contains(why), "{line}");
        eventually("statistics say so", || {
            let check = last_check(&proxy);
            check["last_result"] == "not_run" && check["last_error"] == why
        });
        assert_eq!(last_check(&proxy)["streak"], 0, "it counts as no failure");
        netns::ip("address add 192.0.2.7/32 dev lo").unwrap();
        ward.wait_asked(3);
        assert!(changes(&proxy, 0).is_empty(), "{:?}", status_log(&proxy, 0));
    });
}

/// Starts a proxy with a check whose server always hangs up, and calls `test` with it, for IPv4 and for IPv6.
/// The server runs the `ip` commands during the check's first run. In a command, `SOURCE` stands for that run's
/// source address, and `OTHER` for a second `bind_source` address.
///
/// `test` must not wait for a `last_result` that a later run replaces. The check's timeout equals its interval,
/// so after a timeout the next run begins at once.
fn with_commands_in_first_run(commands: &'static [&str], test: fn(&Proxy)) {
    let has_other = commands.iter().any(|it| it.contains("OTHER"));
    for [server, source, other] in [
        ["192.0.2.1", "192.0.2.7", "192.0.2.8"],
        ["2001:db8::1", "2001:db8::7", "2001:db8::8"],
    ] {
        netns::in_new_namespace(|| {
            for address in [server, source, other] {
                netns::ip(&format!("address add {address} dev lo nodad")).unwrap();
            }
            let is_first = AtomicBool::new(true);
            let server: IpAddr = server.parse().unwrap();
            let _backend = Backend::start("g0", server, &[PORT], move |conn| {
                if client::read_line(&conn.stream).is_ok()
                    && is_first.swap(false, Ordering::Relaxed)
                {
                    for command in commands {
                        let command = command.replace("SOURCE", source).replace("OTHER", other);
                        netns::ip(&command).unwrap();
                    }
                }
            });
            let block = AddressBlock::claim();
            let settings = Settings::new(&block)
                .ports(&[PORT])
                .set(
                    "bind_source",
                    if has_other {
                        vec![source, other]
                    } else {
                        vec![source]
                    },
                )
                .group_ports(0, &[(PORT, SocketAddr::new(server, PORT).to_string())])
                .check(0, "http_target = '/'\ninterval = 5\ntimeout = 5");
            test(&Proxy::start(&settings));
        });
    }
}

#[test]
#[ignore = "needs root"]
fn a_failure_does_not_count_if_the_source_address_has_left_during_the_run() {
    with_commands_in_first_run(&["address flush dev lo to SOURCE"], |proxy| {
        let check = wait_check(proxy, |it| it["last_result"] == "not_run");
        assert_eq!(check["failed"], 0);
    });
}

#[test]
#[ignore = "needs root"]
fn a_failure_does_not_count_if_the_source_address_has_left_and_returned_during_the_run() {
    let commands = &[
        "address flush dev lo to SOURCE",
        "address add SOURCE dev lo nodad",
    ];
    with_commands_in_first_run(commands, |proxy| {
        let check = wait_check(proxy, |it| it["failed"].as_u64() > Some(0));
        assert!(check["not_run"].as_u64() > Some(0), "{check}");
        proxy.log.wait("the first run is discarded", is_not_run);
    });
}

#[test]
#[ignore = "needs root"]
fn a_failure_counts_if_the_source_address_is_only_renewed_and_an_unused_one_leaves() {
    let commands = &[
        "address replace SOURCE dev lo nodad",
        "address flush dev lo to OTHER",
    ];
    with_commands_in_first_run(commands, |proxy| {
        wait_check(proxy, |it| it["failed"].as_u64() > Some(0));
        assert!(!is_not_run(&proxy.log.text()), "a run was discarded");
    });
}

#[test]
#[ignore = "needs root"]
fn with_ip_nonlocal_bind_a_check_runs_only_while_its_source_address_is_local() {
    for (family, source, server) in [
        ("ipv4", "192.0.2.7", "192.0.2.1"),
        ("ipv6", "2001:db8::7", "2001:db8::1"),
    ] {
        netns::in_new_namespace(|| {
            netns::sysctl(&format!("net.{family}.ip_nonlocal_bind"), "1");
            netns::ip(&format!("address add {server} dev lo")).unwrap();
            let server = SocketAddr::new(server.parse().unwrap(), PORT);
            let (block, _server) = (
                AddressBlock::claim(),
                Backend::echo("g0", server.ip(), &[PORT]),
            );
            let settings = Settings::new(&block)
                .ports(&[PORT])
                .set("bind_source", source)
                .group_ports(0, &[(PORT, server.to_string())])
                .check(0, QUICK);
            let proxy = Proxy::start(&settings);
            let why = format!("bind_source: this host does not hold {source}");
            for command in ["address add", "route add local"] {
                eventually("the check is skipped", || {
                    let check = last_check(&proxy);
                    check["last_result"] == "not_run" && check["last_error"] == why
                });
                let command = format!("{command} {source} dev lo");
                netns::ip(&command).unwrap();
                eventually(&command, || last_check(&proxy)["last_result"] == "passed");
                netns::ip(&command.replace(" add ", " del ")).unwrap();
            }
            assert!(changes(&proxy, 0).is_empty(), "{:?}", status_log(&proxy, 0));
        });
    }
}

#[test]
#[ignore = "needs root"]
fn a_check_without_a_local_port_is_skipped_and_the_status_stays() {
    netns::in_new_namespace(|| {
        netns::sysctl("net.ipv4.ip_local_port_range", "40000 40003");
        let block = AddressBlock::claim();
        // It keeps its connections; one address has ports for four of them.
        let server = Backend::silent("silent", block.backend(0), &[PORT]);
        let source = block.address(9, 1);
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .set("bind_source", source.to_string())
            .group(0, block.backend(0))
            .check(0, &format!("{QUICK}\nsend_proxy = \"v2\""));
        let held: Vec<TcpStream> = (40_000..=40_003)
            .map(|port| {
                let from = SocketAddr::new(source.into(), port);
                let to = SocketAddr::new(block.backend(0).into(), PORT);
                client::connect_from(from, to, |_| Ok(())).unwrap()
            })
            .collect();
        let proxy = Proxy::start(&settings);
        let line = proxy.log.wait("the want is told", is_not_run);
        let why = format!("bind_source: no port of {source} is left");
        assert!(line.contains(&why), "{line}");
        let before = server.accepted();
        // A reset frees the ports at once.
        held.into_iter().for_each(client::reset);
        eventually("it is checked again", || server.accepted() >= before + 3);
        assert!(changes(&proxy, 0).is_empty(), "{:?}", status_log(&proxy, 0));
    });
}

#[test]
#[ignore = "needs root"]
fn a_check_that_connects_to_itself_fails() {
    netns::in_new_namespace(|| {
        // With a range of two ports, every other connect to one of them is connected to itself.
        netns::sysctl("net.ipv4.ip_local_port_range", "40000 40001");
        let block = AddressBlock::claim();
        let source = block.address(9, 1).to_string();
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .set("bind_source", source.clone())
            .group_ports(0, &[(PORT, format!("{source}:40000"))])
            .check(0, "interval = 0.02\nfall_action = \"Up\"");
        let proxy = Proxy::start(&settings);
        // From other ports, since those of the range are for the checks.
        let mut ports = 10_000..;
        let mut check = || {
            let from = SocketAddr::new(block.client(1), ports.next().unwrap());
            let mut stream = client::connect_from(from, proxy.statistics(), |_| Ok(())).unwrap();
            let request =
                b"GET /api/v1/healthchecks HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
            stream.write_all(request).unwrap();
            let answer = support::http::read_answer(&mut stream, false);
            answer.unwrap().json()[0]["targets"][0].clone()
        };
        eventually("many checks", || check()["failed"].as_u64() > Some(20));
        assert_eq!(check()["passed"], 0);
    });
}
