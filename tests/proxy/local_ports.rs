//! A host without free local ports: clients keep their groups, and targets do not count as failed.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::Write;
use std::net::{IpAddr, SocketAddr};

use super::common::use_up_ports;
use crate::support;
use support::client::{self, StreamEnd};
use support::wait::eventually_some;
use support::{AddressBlock, Backend, Fleet, Proxy, Settings, eventually, netns};

const PORT: u16 = 5280;

/// Connects 40 clients to a target that is a closed port of the address `source`, from which the proxy
/// connects as well. Each client must be reset.
fn connect_to_itself(source: IpAddr, change: impl FnOnce(Settings) -> Settings) {
    // With a range of two ports, every other connect to one of them is connected to itself.
    netns::sysctl("net.ipv4.ip_local_port_range", "40000 40001");
    let block = AddressBlock::claim();
    let settings = Settings::new(&block).ports(&[PORT]);
    let settings = settings.group_ports(0, &[(PORT, format!("{source}:40000"))]);
    let proxy = Proxy::start(&change(settings).set("connect_timeout", 0.19));
    for number in 0..40 {
        let from = SocketAddr::new(source, 10_000 + number);
        let stream = client::connect_from(from, block.listener(PORT), |_| Ok(()));
        if let Ok(stream) = stream {
            // If the proxy were connected to itself, this would come back.
            match (&stream).write_all(b"anybody there?") {
                Ok(()) => assert_eq!(client::drain(&stream), (0, StreamEnd::Reset)),
                Err(error) => assert!(client::is_reset(&error), "{error}"),
            }
        }
    }
    for session in proxy.log.wait_sessions(40, "all of them", |_| true) {
        let expected = ["connect_failed", "local_error", "no_port"];
        assert!(expected.contains(&session.end.as_str()), "{session:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_socket_that_connects_to_itself_is_a_refused_connect() {
    let address = |text: &str| text.parse::<IpAddr>().unwrap();
    netns::in_new_namespace(|| connect_to_itself(address("127.0.0.1"), |settings| settings));
    let own = address("127.9.0.1");
    netns::in_new_namespace(|| {
        connect_to_itself(own, |settings| settings.set("bind_source", own.to_string()));
    });
    netns::in_new_namespace(|| {
        connect_to_itself(own, |settings| settings.group_set(0, "transparent", true));
    });
}

#[test]
#[ignore = "needs root"]
fn exhausted_local_ports_move_no_known_client_and_fail_no_target() {
    netns::in_new_namespace(|| {
        netns::sysctl("net.ipv4.ip_local_port_range", "40000 40999");
        // Keep the ports of closed connections taken. On loopback, they would be free after 1 s.
        netns::sysctl("net.ipv4.tcp_tw_reuse", "0");
        let fleet = Fleet::new(2);
        let settings = fleet.settings.clone().set("balance", "round-robin");
        let proxy = Proxy::start(&settings);
        assert_eq!(fleet.served_by(0, PORT), "g0", "it fills the ports");
        assert_eq!(fleet.served_by(1, PORT), "g1", "the other group");
        assert_eq!(fleet.served_by(2, PORT), "g0", "a bystander");

        let held = use_up_ports(fleet.block.client(0), fleet.listener(PORT), 1_100);
        assert!(held.len() > 900, "{} connections", held.len());
        let failed = proxy
            .log
            .wait_session("one in vain", |s| s.end == "no_port");
        assert_eq!(failed.group, Some(0));

        // Known clients of group 0 do not move, but new ones do.
        assert_eq!(fleet.served_by(3, PORT), "g1");
        assert_eq!(fleet.served_by(4, PORT), "g1");
        for client in [0, 2] {
            let from = fleet.block.client(client);
            client::expect_reset(from, fleet.listener(PORT));
            let prefix = format!("{from}:");
            let failed = proxy.log.wait_session("the one in vain", |session| {
                session.client.starts_with(&prefix) && session.end == "no_port"
            });
            assert_eq!(failed.group, Some(0), "client {client}");
        }
        // Towards group 1 there are ports left.
        assert_eq!(fleet.served_by(1, PORT), "g1");
        for session in proxy.log.sessions() {
            assert_ne!(session.end, "connect_failed", "a target was blamed");
        }

        // Once ports are free again, everybody is served by the same group as before.
        held.into_iter().for_each(client::reset);
        for (client, group) in [(2, "g0"), (0, "g0"), (1, "g1")] {
            let name = eventually_some("a port is free", || fleet.ask(client, PORT).ok());
            assert_eq!(name, group, "client {client}");
        }
    });
}

#[test]
#[ignore = "needs root"]
fn exhausted_ports_cause_a_temporary_warning() {
    netns::in_new_namespace(|| {
        netns::sysctl("net.ipv4.ip_local_port_range", "40000 40009");
        let block = AddressBlock::claim();
        let _server = Backend::echo("g0", block.backend(0), &[PORT]);
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .set("bind_source", block.address(9, 1).to_string())
            .group(0, block.backend(0));
        let proxy = Proxy::start(&settings);
        let _held = use_up_ports(block.client(0), block.listener(PORT), 12);
        for port in 10_000..10_050 {
            let from = SocketAddr::new(block.client(1), port);
            match client::connect_from(from, block.listener(PORT), |_| Ok(())) {
                Ok(stream) => assert_eq!(client::drain(&stream).0, 0),
                Err(error) => assert!(client::is_reset(&error), "{error}"),
            }
        }
        proxy
            .log
            .wait_sessions(51, "in vain", |session| session.end == "no_port");
        let log = proxy.log.lines();
        let lines = log.iter().filter(|line| line.contains("no port is left"));
        let lines = lines.count();
        assert!((1..10).contains(&lines), "{lines} lines for 51 connections");
        netns::sysctl("net.ipv4.ip_local_port_range", "40000 49999"); // for the test's own connections
        eventually("the warning", || {
            let health = support::http::json(proxy.statistics(), "/api/v1/health");
            let warnings = health["warnings"].as_array().unwrap();
            let is_told = |line: &serde_json::Value| {
                let line = line.as_str().unwrap();
                line.contains("all source ports for a target were in use (no_port)")
            };
            warnings.iter().any(is_told)
        });
    });
}
