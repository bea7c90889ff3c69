//! `bind_source`: the addresses from which the proxy connects to targets.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::common::{sources_of, use_up_ports};
use crate::support;
use support::{AddressBlock, Backend, Proxy, Settings, client, eventually, netns};

const PORT: u16 = 5280;

#[test]
fn each_client_has_one_source_address_on_every_port() {
    let block = AddressBlock::claim();
    let sources: Vec<String> = (1..=3).map(|at| block.address(9, at).to_string()).collect();
    let settings = Settings::new(&block)
        .ports(&[PORT, 5281])
        .set("bind_source", format!("{}-{}", sources[0], sources[2]))
        .group(0, block.backend(0));
    let mut proxy = Proxy::start(&settings);
    let mut seen = BTreeSet::new();
    for client in 0..24 {
        let servers = [PORT, 5281].map(|port| Backend::echo("g0", block.backend(0), &[port]));
        let ask = |port| client::ask(block.client(client), block.listener(port)).unwrap();
        for port in [PORT, 5281, PORT, 5281] {
            assert_eq!(ask(port), "g0");
        }
        // A reload or restart does not change the source address.
        match client {
            0 => proxy.reload_ok(&settings.clone().set("connect_timeout", 4)),
            1 => {
                assert_eq!(proxy.stop(), 0);
                proxy = proxy.start_again(&settings);
            }
            _ => {}
        }
        assert_eq!(ask(PORT), "g0");
        let own = sources_of(&servers.each_ref());
        assert_eq!(own.len(), 1, "client {client}: {own:?}");
        seen.extend(own);
    }
    assert_eq!(seen, BTreeSet::from_iter(sources));
}

#[test]
#[ignore = "needs root"]
fn a_source_address_without_ports_affects_only_its_clients() {
    netns::in_new_namespace(|| {
        const PORTS_EACH: usize = 50;
        netns::sysctl("net.ipv4.ip_local_port_range", "40000 40049");
        let block = AddressBlock::claim();
        let server = Backend::echo("g0", block.backend(0), &[PORT]);
        let _other = Backend::echo("g1", block.backend(1), &[5281]);
        let sources: Vec<String> = (1..=3).map(|at| block.address(9, at).to_string()).collect();
        let settings = Settings::new(&block)
            .ports(&[PORT, 5281])
            .set(
                "bind_source",
                vec![format!("{}-{}", sources[0], sources[1]), sources[2].clone()],
            )
            .group_ports(
                0,
                &[
                    (PORT, format!("{}:{PORT}", block.backend(0))),
                    (5281, format!("{}:5281", block.backend(1))),
                ],
            );
        let proxy = Proxy::start(&settings);
        let held = use_up_ports(block.client(0), block.listener(PORT), PORTS_EACH);
        assert!(held.len() > PORTS_EACH / 2, "{} connections", held.len());
        let seen = sources_of(&[&server]);
        let source = seen.first().unwrap();
        assert_eq!(seen.len(), 1, "{seen:?}");

        // The log and the counters name the reason, and the target does not count as failed.
        let failed = proxy
            .log
            .wait_session("one in vain", |session| session.end == "no_port");
        assert_eq!(failed.group, Some(0));
        let why = format!("every port of {source} is in use, the one of the 3 addresses");
        proxy.log.wait("the log says why", |line| {
            line.contains("no port is left") && line.contains(&why) && line.contains("bind_source")
        });
        let metrics = support::http::get(proxy.statistics(), "/metrics").text();
        let counted = "tcpffee_connections_ended_total{group=\"0\",reason=\"no_port\"} 1";
        assert!(metrics.contains(counted), "{counted}");
        // Towards another target there are ports left, and at the other source addresses as well.
        let ask = |client, port| client::ask(block.client(client), block.listener(port));
        assert_eq!(ask(0, 5281).unwrap(), "g1");
        let served = (1..30).filter(|&client| ask(client, PORT).is_ok()).count();
        assert!((5..29).contains(&served), "{served} of 29 others");
        assert_eq!(sources_of(&[&server]), BTreeSet::from_iter(sources));
    });
}

#[test]
#[ignore = "needs root"]
fn start_and_reload_refuse_a_source_address_of_another_host() {
    netns::in_new_namespace(|| {
        let block = AddressBlock::claim();
        let _server = Backend::echo("g0", block.backend(0), &[PORT]);
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .group(0, block.backend(0));
        let refused = ["192.0.2.7", "2001:db8::7"].map(|source| {
            let expected = format!("bind_source: this host does not hold {source}");
            (settings.clone().set("bind_source", source), expected)
        });
        for (elsewhere, expected) in &refused {
            let (code, text) = Proxy::builder(elsewhere).expect_failure();
            assert!(code != 0 && text.contains(expected), "{code}: {text}");
        }
        let mut proxy = Proxy::start(&settings);
        for (elsewhere, expected) in &refused {
            let answer = proxy.reload(elsewhere);
            assert_ne!(answer.code, 0, "{answer:?}");
            proxy
                .log
                .wait("the reload is refused", |line| line.contains(expected));
        }
        assert_eq!(
            client::ask(block.client(0), block.listener(PORT)).unwrap(),
            "g0"
        );
    });
}

#[test]
#[ignore = "needs root"]
fn a_lost_source_address_is_logged_and_the_others_are_used() {
    netns::in_new_namespace(|| {
        netns::ip("address add 192.0.2.7/32 dev lo").unwrap();
        netns::ip("address add 192.0.2.8/32 dev lo").unwrap();
        let block = AddressBlock::claim();
        let server = Backend::echo("g0", block.backend(0), &[PORT]);
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .set("bind_source", "192.0.2.7-192.0.2.8")
            .group(0, block.backend(0));
        let mut proxy = Proxy::start(&settings);
        netns::ip("address del 192.0.2.8/32 dev lo").unwrap();
        // Some clients have the source address that is gone.
        for client in 0..24 {
            let answer = client::ask(block.client(client), block.listener(PORT));
            assert_eq!(answer.unwrap(), "g0");
        }
        assert_eq!(
            sources_of(&[&server]),
            BTreeSet::from(["192.0.2.7".to_owned()])
        );
        proxy.log.wait("the one that is gone is named", |line| {
            line.contains("from 192.0.2.8 (bind_source)")
        });
        // A change of the key checks the addresses again.
        proxy.reload_ok(&settings.set("connect_timeout", 4));
    });
}

#[test]
#[ignore = "needs root"]
fn without_a_source_address_connections_end_with_local_error() {
    netns::in_new_namespace(|| {
        netns::ip("address add 192.0.2.7/32 dev lo").unwrap();
        let block = AddressBlock::claim();
        let _servers = [0, 1].map(|at| Backend::echo("g", block.backend(at), &[PORT]));
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .set("bind_source", "192.0.2.7")
            .group(0, block.backend(0))
            .group(1, block.backend(1));
        let proxy = Proxy::start(&settings);
        netns::ip("address del 192.0.2.7/32 dev lo").unwrap();
        client::expect_reset(block.client(0), block.listener(PORT));
        let session = proxy.log.wait_session("the one in vain", |_| true);
        assert_eq!(session.end, "local_error");
        proxy.expect_explained("local_error");
        let groups = support::http::json(proxy.statistics(), "/api/v1/groups");
        for group in 0..2 {
            assert_eq!(groups[group]["targets"][0]["connect_failures"], 0);
        }
        eventually("the warning", || {
            let health = support::http::json(proxy.statistics(), "/api/v1/health");
            health["warnings"].to_string().contains("(local_error)")
        });
    });
}

#[test]
#[ignore = "needs root"]
fn a_source_address_that_cannot_reach_the_target_is_logged() {
    netns::in_new_namespace(|| {
        for words in [
            "link add far type veth peer name away",
            "address add 198.51.100.1/24 dev far",
            "link set far up",
        ] {
            netns::ip(words).unwrap();
        }
        let block = AddressBlock::claim();
        let source = block.address(9, 1);
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .set("bind_source", source.to_string())
            .group_set(0, "portmap", "198.51.100.2");
        let proxy = Proxy::start(&settings);
        // No packet can leave this host from a loopback address.
        client::expect_reset(block.client(0), block.listener(PORT));
        let session = proxy.log.wait_session("the one in vain", |_| true);
        assert_eq!(session.end, "local_error");
        proxy.log.wait("the source is named", |line| {
            line.contains(&format!("from {source} (bind_source)"))
        });
        let group = support::http::json(proxy.statistics(), "/api/v1/groups/0");
        assert_eq!(group["targets"][0]["connect_failures"], 0);
    });
}

#[test]
fn a_reload_changes_bind_source_for_new_connections_only() {
    let block = AddressBlock::claim();
    let server = Backend::echo("g0", block.backend(0), &[PORT]);
    let settings = Settings::new(&block)
        .ports(&[PORT])
        .group(0, block.backend(0));
    let sources = [1, 2].map(|at| block.address(9, at).to_string());
    let from = |at: usize| settings.clone().set("bind_source", sources[at].clone());
    let mut proxy = Proxy::start(&from(0));
    let (_, open) = client::greet(block.client(0), block.listener(PORT)).unwrap();
    for next in [from(1), settings.clone(), from(0)] {
        proxy.reload_ok(&next);
        let answer = client::ask(block.client(1), block.listener(PORT));
        assert_eq!(answer.unwrap(), "g0");
    }
    let arrivals = server.arrivals().into_iter();
    let seen: Vec<String> = arrivals.map(|(peer, _)| peer.ip().to_string()).collect();
    let kernels = "127.0.0.1".to_owned();
    let [one, other] = sources;
    assert_eq!(seen, [one.clone(), other, kernels, one]);
    client::exchange(&open, b"still here").unwrap();
}

#[test]
#[ignore = "needs root"]
fn the_kernel_chooses_the_source_of_a_family_that_bind_source_lacks() {
    netns::in_new_namespace(|| {
        for last in [5, 7, 8] {
            netns::ip(&format!("address add fd00::{last}/128 dev lo nodad")).unwrap();
        }
        let block = AddressBlock::claim();
        let six: IpAddr = "fd00::5".parse().unwrap();
        let by_six = Backend::echo("six", six, &[PORT]);
        let by_four = Backend::echo("four", block.backend(0), &[5281]);
        let portmap = [
            (PORT, format!("[{six}]:{PORT}")),
            (5281, format!("{}:5281", block.backend(0))),
        ];
        let settings = Settings::new(&block)
            .ports(&[PORT, 5281])
            .set("workers", 1)
            .set("bind_source", "fd00::7-fd00::8")
            .group_ports(0, &portmap);
        let _proxy = Proxy::start(&settings);
        for client in 0..24 {
            for (port, name) in [(PORT, "six"), (5281, "four")] {
                let answer = client::ask(block.client(client), block.listener(port));
                assert_eq!(answer.unwrap(), name);
            }
        }
        let both = ["fd00::7", "fd00::8"].map(str::to_owned);
        assert_eq!(sources_of(&[&by_six]), BTreeSet::from(both));
        let kernels = BTreeSet::from(["127.0.0.1".to_owned()]);
        assert_eq!(sources_of(&[&by_four]), kernels);
    });
}

#[test]
#[ignore = "needs root"]
fn with_freebind_a_source_address_may_arrive_later() {
    netns::in_new_namespace(|| {
        netns::ip("address add 192.0.2.7/32 dev lo").unwrap();
        let block = AddressBlock::claim();
        let server = Backend::echo("g0", block.backend(0), &[PORT]);
        let settings = Settings::new(&block)
            .ports(&[PORT])
            .set("freebind", true)
            .set("bind_source", "192.0.2.7-192.0.2.8")
            .group(0, block.backend(0));
        let proxy = Proxy::start(&settings);
        proxy.log.wait("the one that is to come is named", |line| {
            line.contains("bind_source: this host does not hold 192.0.2.8 yet")
        });
        let ask = |client| client::ask(block.client(client), block.listener(PORT)).unwrap();
        let sources = || sources_of(&[&server]);
        (0..24).for_each(|client| assert_eq!(ask(client), "g0"));
        assert_eq!(sources(), BTreeSet::from(["192.0.2.7".to_owned()]));
        netns::ip("address add 192.0.2.8/32 dev lo").unwrap();
        (0..24).for_each(|client| assert_eq!(ask(client), "g0"));
        assert!(sources().contains("192.0.2.8"));
    });
}
