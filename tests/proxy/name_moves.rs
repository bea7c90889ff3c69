//! A host name gets another address, since a container was recreated or a server replaced.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::common::{HostNames, on_a_host};
use crate::support;
use support::{AddressBlock, Backend, HealthServer, Proxy, Settings, client, eventually};

const PORT: u16 = 5280;
const NAME: &str = "moves.test";
/// Names are resolved every 30 s anyway. If a change is noticed sooner, something triggered it.
const SOON: Duration = Duration::from_secs(25);

/// The host names of the calling thread's host, with these addresses of [`NAME`].
fn names_at(addresses: &[Ipv4Addr]) -> HostNames {
    let names = HostNames::new();
    move_to(&names, addresses);
    names
}

fn move_to(names: &HostNames, addresses: &[Ipv4Addr]) {
    let addresses = addresses.iter().map(|&address| (NAME, address));
    names.set(&addresses.collect::<Vec<_>>());
}

fn settings(block: &AddressBlock) -> Settings {
    Settings::new(block)
        .ports(&[PORT])
        .group_set(0, "portmap", NAME)
}

#[test]
#[ignore = "takes long"]
fn clients_follow_a_host_name_soon_after_its_old_address_refuses() {
    for check in [None, Some("interval = 1\nfall = 3\nrise = 1")] {
        on_a_host(move || {
            let block = AddressBlock::claim();
            let names = names_at(&[block.backend(0)]);
            let old = Backend::echo("old", block.backend(0), &[PORT]);
            let _new = Backend::echo("new", block.backend(1), &[PORT]);
            let mut settings = settings(&block);
            if let Some(check) = check {
                settings = settings.check(0, check);
            }
            let begun = Instant::now();
            let proxy = Proxy::start(&settings);
            let ask = |client| client::ask(block.client(client), block.listener(PORT));
            assert_eq!(ask(0).unwrap(), "old");
            drop(old);
            // The first refusals come before the name has moved. Later ones must trigger lookups, too.
            let refused = Instant::now();
            while refused.elapsed() < Duration::from_secs(3) {
                assert!(ask(1).is_err());
                std::thread::sleep(Duration::from_millis(100));
            }
            move_to(&names, &[block.backend(1)]);
            eventually("clients reach the new address", || {
                ask(2).is_ok_and(|name| name == "new")
            });
            assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
            assert!(proxy.log.text().contains("has moved from"));
        });
    }
}

#[test]
#[ignore = "needs root"]
fn a_failing_address_triggers_a_lookup_even_if_another_one_answers() {
    on_a_host(|| {
        let block = AddressBlock::claim();
        let names = names_at(&[block.backend(0), block.backend(2)]);
        let old = Backend::echo("old", block.backend(0), &[PORT]);
        let _new = Backend::echo("new", block.backend(1), &[PORT]);
        let _other = Backend::echo("other", block.backend(2), &[PORT]);
        let begun = Instant::now();
        let _proxy = Proxy::start(&settings(&block));
        let ask = |client| client::ask(block.client(client), block.listener(PORT));
        assert_eq!(ask(0).unwrap(), "old");
        move_to(&names, &[block.backend(1)]);
        drop(old);
        assert_eq!(ask(0).unwrap(), "other");
        eventually("clients reach the new address", || {
            ask(1).is_ok_and(|name| name == "new")
        });
        assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
    });
}

/// Another server may have the old address by then.
#[test]
#[ignore = "needs root"]
fn a_failed_check_triggers_a_lookup_without_any_client() {
    on_a_host(|| {
        let block = AddressBlock::claim();
        let names = names_at(&[block.backend(0)]);
        let [old, new] = [0, 1].map(|at| HealthServer::start_at(block.backend(at), PORT));
        let settings = settings(&block).check(0, "interval = 1\nfall = 9\nhttp_target = \"/\"");
        let begun = Instant::now();
        let proxy = Proxy::start(&settings);
        old.wait_asked(1);
        move_to(&names, &[block.backend(1)]);
        old.set_well(false);
        new.wait_asked(1);
        assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
        assert!(support::health::changes(&proxy, 0).is_empty());
    });
}

#[test]
#[ignore = "needs root"]
fn the_address_in_use_stays_through_reloads_upgrades_and_restarts() {
    on_a_host(|| {
        let block = AddressBlock::claim();
        let all = [0, 1, 2].map(|at| block.backend(at));
        let start = |at: usize| Backend::echo(&at.to_string(), all[at], &[PORT]);
        let [_lowest, _lower, first] = [0, 1, 2].map(start);
        let (names, settings) = (names_at(&all[2..]), settings(&block));
        let ask = || client::ask(block.client(0), block.listener(PORT)).unwrap();
        let mut proxy = Proxy::start(&settings);

        move_to(&names, &all[1..]);
        proxy.upgrade(); // it looks the name up at once
        proxy
            .log
            .wait("the look-up", |line| line.contains("has moved"));
        proxy.reload_ok(&settings.clone().set("expiration", 61));
        assert_eq!(ask(), "2");
        proxy.upgrade();
        assert_eq!(ask(), "2");
        proxy.stop();
        move_to(&names, &all);
        let mut proxy = proxy.start_again(&settings);
        assert_eq!(ask(), "2");

        drop(first);
        assert_eq!(ask(), "1");
        let _back = start(2);
        eventually("the change is saved", || {
            let saved = std::fs::read_to_string(proxy.state().path("stick_table.groups"));
            saved.unwrap().contains(&format!("[\"{}\"", all[1]))
        });
        proxy.kill9();
        let _proxy = proxy.start_again(&settings);
        assert_eq!(ask(), "1");
    });
}

#[test]
#[ignore = "needs root"]
fn an_upgrade_does_not_wait_for_the_name_server() {
    on_a_host(|| {
        let block = AddressBlock::claim();
        let names = names_at(&[block.backend(0)]);
        let _server = Backend::echo("known", block.backend(0), &[PORT]);
        let mut proxy = Proxy::start(&settings(&block));
        let _silent = std::net::UdpSocket::bind("127.0.0.1:53").unwrap();
        let resolver = proxy.state().path("resolv.conf");
        std::fs::write(&resolver, "nameserver 127.0.0.1\noptions timeout:30\n").unwrap();
        let mut mount = std::process::Command::new("mount");
        mount.arg("--bind").arg(resolver).arg("/etc/resolv.conf");
        assert!(mount.status().unwrap().success());
        move_to(&names, &[]);
        for _ in 0..2 {
            proxy.upgrade();
            let server = client::ask(block.client(0), block.listener(PORT));
            assert_eq!(server.unwrap(), "known");
        }
    });
}
