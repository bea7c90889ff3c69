//! A reload applies the new file or refuses it, and never cuts a connection.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::support;
use rustix::process::Signal;
use support::client;
use support::{Backend, Fleet, Proxy, Traffic, eventually, http, netns, process, scaled};

const PORT: u16 = 5280;

#[test]
#[ignore = "takes long"]
fn two_hundred_reloads_under_traffic_cut_nothing_and_leak_nothing() {
    let fleet = Fleet::on_ports(3, &[5280, 5281, 5282, 5283]);
    let settings = fleet.settings.clone().ports(&[5280, 5281, 5282]);
    // Each reload adds or removes group 2, swaps port 5282 for 5283, and changes weights and timeouts.
    let other = settings
        .clone()
        .without_group(2)
        .ports(&[5280, 5281, 5283])
        .group_set(0, "weight", 5)
        .set("connect_timeout", 4)
        .set("expiration", 50);
    let mut proxy = Proxy::start(&settings);
    fleet.served_by(500, PORT);
    let mut traffic = Traffic::new();
    for client in 0..6 {
        // Open connections of group 2 and port 5282 must survive, too.
        let port = [5280, 5281, 5282][client as usize % 3];
        traffic.long(fleet.block.client(client), fleet.listener(port));
    }
    let steady = proxy.settled_descriptors();
    traffic.short(fleet.block.client(6), fleet.listener(5280));
    traffic.short(fleet.block.client(7), fleet.listener(5281));
    for round in 0..100 {
        proxy.reload_ok(if round % 2 == 0 { &other } else { &settings });
        proxy.reload_ok(if round % 2 == 0 { &settings } else { &other });
    }
    proxy.reload_ok(&settings);
    let done = traffic.exchanges();
    eventually("traffic still flows", || traffic.exchanges() > done + 100);
    traffic.finish();
    eventually("no descriptor is left over", || {
        proxy.descriptors() <= steady
    });
}

#[test]
fn a_reload_opens_and_closes_ports_and_keeps_their_connections() {
    let fleet = Fleet::on_ports(1, &[5280, 5281, 5282]);
    let settings = fleet.settings.clone().ports(&[5280, 5281]);
    let mut proxy = Proxy::start(&settings);
    let from = fleet.block.client(0);
    let (_, open) = client::greet(from, fleet.listener(5281)).unwrap();
    proxy.reload_ok(&settings.ports(&[5280, 5282]));
    assert_eq!(fleet.served_by(0, 5282), "g0");
    assert_eq!(fleet.served_by(0, 5280), "g0");
    eventually("the closed port refuses", || {
        client::connect(from, fleet.listener(5281))
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    });
    client::exchange(&open, b"still here").unwrap();
}

#[test]
#[ignore = "takes long"]
fn a_closing_port_resets_no_client() {
    let fleet = Fleet::on_ports(1, &[5280, 5281]);
    let proxy = Proxy::start(&fleet.settings);
    close_a_port_again_and_again(&fleet, proxy);
}

/// As the service runs: without CAP_NET_ADMIN, Linux 6.18 allows no filter on its listeners.
#[test]
#[ignore = "takes long"]
fn a_closing_port_resets_no_client_without_capabilities() {
    let fleet = Fleet::on_ports(1, &[5280, 5281]);
    let builder = Proxy::builder(&fleet.settings);
    let mut proxy = builder
        .wrapped(&["setpriv", "--bounding-set", "-all"])
        .launch();
    proxy.wait_ready();
    close_a_port_again_and_again(&fleet, proxy);
}

fn close_a_port_again_and_again(fleet: &Fleet, mut proxy: Proxy) {
    let with = fleet.settings.clone();
    let without = with.clone().ports(&[5280]);
    let served = Arc::new(AtomicUsize::new(0));
    let mut traffic = Traffic::new();
    for client in 0..6 {
        let (from, to) = (fleet.block.client(client), fleet.listener(5281));
        traffic.connect_to_port_that_closes(from, to, &served);
    }
    for _ in 0..scaled(15, 200) {
        let before = served.load(Ordering::Relaxed);
        eventually("clients are served", || {
            served.load(Ordering::Relaxed) > before + 20
        });
        proxy.reload_ok(&without);
        proxy.reload_ok(&with);
    }
    traffic.finish();
}

/// If a port is listed by itself, health checks use it instead of the ranges.
#[test]
fn health_checks_follow_a_port_that_leaves_a_range() {
    let fleet = Fleet::on_ports(1, &[PORT]);
    let check = "interval = 0.1\ntimeout = 0.1\nfall = 1\nrise = 1";
    let on = |ports: Vec<toml::Value>| fleet.settings.clone().set("ports", ports).check(0, check);
    let (range, split) = (
        on(vec!["5280-5282".into()]),
        on(vec![5280.into(), "5281-5282".into()]),
    );
    let mut proxy = Proxy::start(&range);
    let checked_ports = |proxy: &Proxy| {
        let checks = http::json(proxy.statistics(), "/api/v1/healthchecks");
        checks[0]["targets"].as_array().unwrap().len()
    };
    assert_eq!(checked_ports(&proxy), 3);
    for (settings, told, count) in [
        (&split, "ports: 5280 in a range → 5280 listed separately", 1),
        (&range, "ports: 5280 listed separately → 5280 in a range", 3),
    ] {
        let answer = proxy.reload(settings);
        assert!(answer.text.contains(told), "{}", answer.text);
        assert_eq!(checked_ports(&proxy), count);
    }
}

#[test]
fn a_client_whose_port_closes_before_its_key_is_known_is_served() {
    let fleet = Fleet::on_ports(1, &[5280, 5281]);
    let mut proxy = Proxy::builder(&fleet.settings).slice_key(0, 4).start();
    let stream = client::connect(fleet.block.client(0), fleet.listener(5281)).unwrap();
    (&stream).write_all(b"ab").unwrap();
    for ports in [&[5280][..], &[5280, 5282]] {
        proxy.reload_ok(&fleet.settings.clone().ports(ports));
    }
    (&stream).write_all(b"cd").unwrap();
    assert_eq!(client::read_line(&stream).unwrap(), "g0");
}

#[test]
fn clients_of_a_removed_group_stay_connected_and_then_get_another() {
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings);
    let (name, open) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    assert_eq!(name, "g0");
    assert_eq!(fleet.served_by(1, PORT), "g1");
    proxy.reload_ok(&fleet.settings.clone().without_group(0));
    client::exchange(&open, b"still here").unwrap();
    assert_eq!(fleet.served_by(0, PORT), "g1");
    assert_eq!(fleet.served_by(1, PORT), "g1");
    client::exchange(&open, b"still here").unwrap();
}

#[test]
fn a_reload_keeps_the_clients_of_unchanged_groups() {
    let fleet = Fleet::new(3);
    let mut proxy = Proxy::start(&fleet.settings);
    let before: Vec<String> = (0..60)
        .map(|client| fleet.served_by(client, PORT))
        .collect();
    let changed = fleet
        .settings
        .clone()
        .without_group(2)
        .set("balance", "hash")
        .group_set(0, "weight", 9);
    proxy.reload_ok(&changed);
    for (client, before) in (0..).zip(&before) {
        let after = fleet.served_by(client, 5281);
        assert!(
            before == "g2" || after == *before,
            "client {client}: {before} to {after}"
        );
    }
}

#[test]
fn a_target_changed_by_a_reload_serves_new_connections_only() {
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::start(&fleet.settings);
    let (_, open) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    let _moved = Backend::echo("moved", fleet.block.backend(9), &[PORT]);
    let changed = fleet.settings.clone().group(0, fleet.block.backend(9));
    proxy.reload_ok(&changed);
    assert_eq!(fleet.served_by(0, PORT), "moved");
    client::exchange(&open, b"still here").unwrap();
    assert_eq!(fleet.backends[0].accepted(), 1);
}

#[test]
fn an_invalid_file_is_refused_and_changes_nothing() {
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings);
    let (_, open) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    let good = fleet.settings.text();
    let huge = format!("{good}\n# {}", "x".repeat(20_000_000));
    let bad = [
        ("empty", String::new()),
        ("garbage", "\u{1}\u{2}}}{{ not toml at all".to_owned()),
        ("truncated", good[..good.len() / 2].to_owned()),
        ("10 MB", huge),
        ("no groups", good.replace("groups", "grops")),
        ("a weight of zero", format!("{good}\nweight = 0\n")),
    ];
    for (what, text) in &bad {
        proxy.write_config(text);
        let answer = proxy.subcommand(&["reload"]);
        assert_eq!(answer.code, 1, "{what}: {}", answer.text);
        assert!(
            answer.text.contains("tcpffee.toml"),
            "{what}: {}",
            answer.text
        );
        // A reload by signal logs the same.
        let mark = proxy.log.mark();
        proxy.signal(Signal::USR1);
        proxy
            .log
            .wait_after(mark, "an error that names the file", |line| {
                line.contains("ERROR") && line.contains("tcpffee.toml")
            });
        client::exchange(&open, b"still here").unwrap();
        assert_eq!(fleet.served_by(0, 5281), "g0", "{what}");
    }
    std::fs::remove_file(proxy.state().config_path()).unwrap();
    let answer = proxy.subcommand(&["reload"]);
    assert_eq!(answer.code, 1, "no file: {}", answer.text);
    assert_eq!(fleet.served_by(0, 5281), "g0");
}

#[test]
fn a_port_that_cannot_be_opened_refuses_the_whole_reload() {
    let fleet = Fleet::on_ports(2, &[5280, 5281, 5282, 5283]);
    let settings = fleet.settings.clone().ports(&[5280, 5281]);
    let mut proxy = Proxy::start(&settings);
    let before = proxy.settled_descriptors();
    let taken = TcpListener::bind(fleet.listener(5283)).unwrap();
    let wanted = settings
        .ports(&[5280, 5282, 5283])
        .group_set(0, "disabled", true);
    let answer = proxy.reload(&wanted);
    assert_eq!(answer.code, 1, "{}", answer.text);
    let place = fleet.listener(5283).to_string();
    assert!(answer.text.contains(&place), "{}", answer.text);
    // Nothing of the file is in force: no port was opened or closed, no group disabled.
    assert!(!process::listens(proxy.pid(), fleet.listener(5282)));
    assert_eq!(fleet.served_by(0, 5281), "g0");
    eventually("no descriptor is left over", || {
        proxy.descriptors() <= before
    });
    // Once the port is free the same file is accepted.
    drop(taken);
    proxy.reload_ok(&wanted);
    assert_eq!(fleet.served_by(0, 5283), "g1");
}

#[test]
fn a_setting_that_needs_a_restart_is_refused_and_named() {
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings);
    let wanted = fleet
        .settings
        .clone()
        .set("workers", 1)
        .group_set(0, "disabled", true);
    let answer = proxy.reload(&wanted);
    assert_eq!(answer.code, 1, "{}", answer.text);
    assert!(answer.text.contains("workers"), "{}", answer.text);
    assert!(answer.text.contains("restart"), "{}", answer.text);
    assert_eq!(fleet.served_by(0, PORT), "g0", "the group is not disabled");
    proxy.reload_ok(&wanted.set("workers", 2));
    assert_eq!(fleet.served_by(0, PORT), "g1");
}

#[test]
fn both_signals_reload() {
    let fleet = Fleet::on_ports(1, &[5280, 5281, 5282]);
    let mut proxy = Proxy::start(&fleet.settings.clone().ports(&[5280]));
    for (signal, ports) in [
        (Signal::USR1, &[5280, 5281][..]),
        (Signal::HUP, &[5280, 5282][..]),
    ] {
        proxy.write_config(&fleet.settings.clone().ports(ports).text());
        proxy.signal(signal);
        eventually("the new port serves", || fleet.ask(0, ports[1]).is_ok());
    }
}

#[test]
#[ignore = "takes long"]
fn after_many_signals_the_last_file_is_in_force() {
    let fleet = Fleet::on_ports(1, &[5280, 5281, 5282]);
    let mut proxy = Proxy::start(&fleet.settings.clone().ports(&[5280]));
    let mut traffic = Traffic::new();
    traffic.long(fleet.block.client(0), fleet.listener(5280));
    traffic.short(fleet.block.client(1), fleet.listener(5280));
    for round in 0..scaled(10, 100) {
        for storm in 0..40 {
            let port = 5281 + storm % 2;
            proxy.write_config(&fleet.settings.clone().ports(&[5280, port]).text());
            proxy.signal(Signal::USR1);
        }
        let last = 5281 + round % 2;
        proxy.write_config(&fleet.settings.clone().ports(&[5280, last]).text());
        proxy.signal(Signal::USR1);
        eventually("the last file is in force", || {
            process::listens(proxy.pid(), fleet.listener(last))
                && !process::listens(proxy.pid(), fleet.listener(5281 + (round + 1) % 2))
        });
    }
    traffic.finish();
}

#[test]
fn an_unchanged_file_is_a_reload_that_changes_nothing() {
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::start(&fleet.settings);
    let before = proxy.settled_descriptors();
    for _ in 0..5 {
        proxy.reload_ok(&fleet.settings);
    }
    assert_eq!(fleet.served_by(0, PORT), "g0");
    eventually("no descriptor is left over", || {
        proxy.descriptors() <= before
    });
}

#[test]
fn a_reload_changes_bind_addresses() {
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::start(&fleet.settings);
    let second = fleet.block.address(0, 9);
    let from = fleet.block.client(0);
    let to = SocketAddr::new(second.into(), PORT);
    let (_, open) = client::greet(from, fleet.listener(PORT)).unwrap();
    proxy.reload_ok(&fleet.settings.clone().bind(&[second.into()]));
    assert_eq!(client::ask(from, to).unwrap(), "g0");
    eventually("the former address refuses", || {
        client::connect(from, fleet.listener(PORT)).is_err()
    });
    client::exchange(&open, b"still here").unwrap();
}

#[test]
fn a_reload_that_leaves_no_descriptors_for_connections_is_refused() {
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::builder(&fleet.settings).descriptors(400).start();
    let ports: Vec<u16> = (31_000..31_400).collect();
    let answer = proxy.reload(&fleet.settings.clone().ports(&ports));
    assert_eq!(answer.code, 1, "{answer:?}");
    assert!(
        format!("{answer:?}").contains("none is left for connections"),
        "{answer:?}"
    );
    assert_eq!(fleet.served_by(0, PORT), "g0");
}

#[test]
#[ignore = "needs root"]
fn a_reload_can_make_the_ipv6_wildcard_dual_stack_and_undo_it() {
    netns::in_new_namespace(|| {
        let fleet = Fleet::new(1);
        let target = format!("{}:{PORT}", fleet.block.backend(0));
        let settings = fleet.settings.clone().ports(&[5290]);
        let settings = settings.group_ports(0, &[(5290, target)]);
        let v4 = "127.0.0.1:5290".parse().unwrap();
        let v6 = "[::1]:5290".parse().unwrap();
        let ask = |place: SocketAddr| client::ask(place.ip(), place);
        let both = settings
            .clone()
            .bind(&["127.0.0.9".parse().unwrap(), "::".parse().unwrap()]);
        let dual = settings.bind(&["::".parse().unwrap()]);
        let mut proxy = Proxy::start(&both);
        assert!(ask(v4).is_err());
        assert_eq!(ask(v6).unwrap(), "g0");
        proxy.reload_ok(&dual);
        assert_eq!(ask(v4).unwrap(), "g0");
        assert_eq!(ask(v6).unwrap(), "g0");
        proxy.reload_ok(&both);
        eventually("IPv4 is refused again", || ask(v4).is_err());
        assert_eq!(ask(v6).unwrap(), "g0");
    });
}

#[test]
#[ignore = "needs root"]
fn a_reload_can_replace_an_address_by_the_wildcard() {
    netns::in_new_namespace(|| {
        let fleet = Fleet::new(1);
        let target = format!("{}:{PORT}", fleet.block.backend(0));
        let settings = fleet.settings.clone().ports(&[5290]);
        let settings = settings.group_ports(0, &[(5290, target)]);
        let mut proxy = Proxy::start(&settings.clone().bind(&["127.0.0.9".parse().unwrap()]));
        proxy.reload_ok(&settings.bind(&["0.0.0.0".parse().unwrap()]));
        let elsewhere: SocketAddr = "127.0.0.77:5290".parse().unwrap();
        assert_eq!(client::ask(elsewhere.ip(), elsewhere).unwrap(), "g0");
    });
}

#[test]
fn a_reload_prints_the_warnings_of_the_file_but_not_those_of_the_environment() {
    let fleet = Fleet::on_ports(1, &[PORT]);
    let builder = Proxy::builder(&fleet.settings).env("TCPFFEE_NO_SUCH", "1");
    let mut proxy = builder.start();
    let warning = "warning: ";
    assert!(!proxy.reload(&fleet.settings).text.contains(warning));
    let settings = fleet.settings.clone().set("deny", "0.0.0.0/0");
    let own_listener = [(PORT, fleet.listener(PORT).to_string())];
    let reply = proxy.reload(&settings.group_ports(1, &own_listener));
    let said = [
        "no IPv4 client is served",
        "a listener of this proxy itself",
    ];
    crate::operators::expect(&reply, 0, &said);
    assert_eq!(reply.text.matches(warning).count(), 2, "{}", reply.text);
    let events = http::get(proxy.statistics(), "/api/v1/events").text();
    assert!(!events.contains(warning), "{events}");
}
