//! `discover`: a group for each address of a name.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use super::name_server::{Manner, NameServer};
use super::{Scene, distinct};
use crate::support::host::Host;
use crate::support::wait::eventually_within;
use crate::support::{Backend, HostNames, cannot_run, client, eventually};

const FILE: &str = "expiration = '1s'\nservices.app = { ports = 5281, discover = 'app.test:5280' }";

/// The promise is 10 s.
pub(super) const SOON: Duration = Duration::from_secs(10);

pub(super) fn on_a_host(body: impl FnOnce(HostNames) + Send + 'static) {
    let host = Host::new().unwrap_or_else(|reason| cannot_run(reason));
    host.run(|| body(HostNames::new()));
}

fn list(names: &HostNames, addresses: impl IntoIterator<Item = Ipv4Addr>) {
    names.set(&Vec::from_iter(
        addresses.into_iter().map(|ip| ("app.test", ip)),
    ));
}

fn count(scene: &Scene, status: &str) -> usize {
    let groups = scene.list("groups?limit=1000");
    groups.iter().filter(|it| it["status"] == status).count()
}

#[test]
#[ignore = "takes long, needs root"]
fn groups_follow_the_name_and_one_that_leaves_is_drained_then_forgotten() {
    on_a_host(|names| {
        let mut scene = Scene::start(FILE);
        let [a, b, c] = [0, 1, 2].map(|number| scene.block.backend(number));
        list(&names, [a]);
        eventually_within(SOON, "it is found", || count(&scene, "Up") == 1);
        let (server, open) = scene.open(0, 5281, b"");
        assert_eq!(server, "a");

        list(&names, [b, c]);
        eventually_within(SOON, "it has left", || count(&scene, "Draining") == 1);
        assert!(!scene.command("status").contains("Failing"));
        assert_eq!(distinct((1..9).map(|it| scene.ask(it, 5281))), ["b", "c"]);
        scene.proxy.upgrade();
        assert_eq!(scene.ask(0, 5281), "a");
        client::exchange(&open, b"it was never cut").unwrap();
        let named = format!("\"{a}:5280\"");
        assert!(scene.metrics().contains(&named));
        drop(open);
        eventually("it is forgotten", || scene.list("groups").len() == 2);
        assert!(!scene.metrics().contains(&named));

        // No answer removes nobody, not even at a restart.
        list(&names, []);
        let scene = scene.restart(FILE);
        std::thread::sleep(Duration::from_secs(6));
        assert_eq!(distinct((1..9).map(|it| scene.ask(it, 5281))), ["b", "c"]);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn thousands_of_changes_leave_nothing_behind() {
    const AT_ONCE: u32 = 500;
    on_a_host(|names| {
        let scene = Scene::start(FILE);
        let round = |round: u32| {
            let first = u32::from(scene.block.address(100, 0)) + round * AT_ONCE;
            list(&names, (first..first + AT_ONCE).map(Ipv4Addr::from));
            let name = format!("{}:5280", Ipv4Addr::from(first));
            eventually("the new addresses are all that is left", || {
                let groups = scene.list("groups?limit=1000");
                groups.len() == AT_ONCE as usize && groups.iter().any(|it| it["name"] == name)
            });
            let saved = std::fs::metadata(scene.proxy.state().path("stick_table.groups"));
            (scene.metrics().lines().count(), saved.unwrap().len())
        };
        let (lines, bytes) = round(0);
        // Each round adds and removes 500 addresses.
        let mut memory = Vec::new();
        for number in 1..=crate::support::scaled(2, 10) {
            let (lines_now, bytes_now) = round(number);
            memory.push(scene.proxy.resident_bytes());
            assert_eq!(lines_now, lines);
            assert!(bytes_now < 5 * bytes / 2, "{bytes_now} bytes after {bytes}");
        }
        println!("memory after each round: {memory:?}");
        // Only the long form judges the memory, because the heap still grows in the first five rounds.
        if let Some(&[first, .., last]) = memory.get(5..) {
            assert!(last < first + (10 << 20), "{memory:?}");
        }
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn everybody_follows_the_name_and_never_has_two_servers() {
    on_a_host(|names| {
        let scene = Scene::start("ports = 5280\nkey = 'everybody'\ndiscover = 'app.test'");
        list(&names, [scene.block.backend(0)]);
        eventually("it is found", || count(&scene, "Up") == 1);
        let (_, open) = scene.open(0, 5280, b"");
        list(&names, [scene.block.backend(1)]);
        assert_eq!(client::drain(&open).1, client::StreamEnd::Reset);
        assert_eq!(scene.ask(0, 5280), "b");
        eventually("it is forgotten", || scene.list("groups").len() == 1);
    });
}

const LONG_STICKS: &str = "expiration = '1h'\nports = 5280\ndiscover = 'app.test'";

#[test]
#[ignore = "takes long, needs root"]
fn after_30_s_only_clients_with_a_connection_go_to_an_address_that_has_left() {
    on_a_host(|names| {
        let scene = Scene::start(LONG_STICKS);
        list(&names, [scene.block.backend(0)]);
        eventually("it is found", || count(&scene, "Up") == 1);
        let (_, open) = scene.open(0, 5280, b"");
        let servers = |scene: &Scene| [0, 1].map(|it| scene.ask(it, 5280));
        assert_eq!([1, 2].map(|it| scene.ask(it, 5280)), ["a", "a"]);
        list(&names, [scene.block.backend(1)]);
        eventually("it has left", || count(&scene, "Draining") == 1);
        std::thread::sleep(2 * SOON);
        assert_eq!(servers(&scene), ["a", "a"]);
        std::thread::sleep(SOON);
        eventually_within(SOON, "the other client has moved", || {
            servers(&scene) == ["a", "b"]
        });
        scene.close(open);
        assert_eq!(servers(&scene), ["b", "b"]);
        assert_eq!(scene.restart(LONG_STICKS).ask(2, 5280), "b");
    });
}

/// Gives client 0 the server "a". Then the proxy restarts, and takes the `taken` ports of that server's
/// address, while the server keeps the `kept` ports. The name now lists only "b".
fn restart_at_a_servers_address(
    names: &HostNames,
    taken: &[u16],
    kept: &[u16],
) -> (Scene, Backend) {
    let file =
        "expiration = '1h'\nports = [5280, 5281]\ndiscover = 'app.test'\nhealthchecks = [{}]";
    let mut scene = Scene::start(file);
    let [a, b] = [0, 1].map(|it| scene.block.backend(it));
    list(names, [a]);
    eventually("the server is found", || count(&scene, "Up") == 1);
    assert_eq!(scene.ask(0, 5280), "a");
    assert_eq!(scene.proxy.stop(), 0);
    scene.stop_server("a");
    let server = Backend::echo("a", a, kept);
    list(names, [b]);
    let file = format!(
        "{file}\nservices.other = {{ bind_addr = '$a', ports = {taken:?}, servers = ['$c'] }}"
    );
    scene.proxy = scene
        .proxy
        .start_again(&super::settings(&scene.block, &file));
    eventually("the address has left", || count(&scene, "Draining") == 1);
    (scene, server)
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_leave_a_departed_address_at_which_the_proxy_now_listens() {
    on_a_host(|names| {
        let (scene, _) = restart_at_a_servers_address(&names, &[5280, 5281], &[]);
        eventually_within(SOON, "the client has moved", || {
            client::ask(scene.block.client(0), scene.block.listener(5280)).is_ok_and(|it| it == "b")
        });
        let log = scene.proxy.log.text();
        assert!(!log.contains("portmap"), "{log}");
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_departed_server_keeps_its_grace_if_the_proxy_has_only_one_of_its_ports() {
    on_a_host(|names| {
        let (scene, _server) = restart_at_a_servers_address(&names, &[5280], &[5281]);
        std::thread::sleep(SOON);
        assert_eq!([0, 1].map(|it| scene.ask(it, 5281)), ["a", "b"]);
        let log = &scene.proxy.log;
        log.wait("the warning", |it| it.contains("is never checked"));
        assert!(!log.text().contains("portmap"), "{}", log.text());
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn the_last_address_of_a_name_stays_until_it_fails_and_returns_only_by_being_listed() {
    on_a_host(|_| {
        let names = NameServer::start();
        let mut scene = Scene::start(LONG_STICKS);
        let pod = [scene.block.backend(0)];
        names.set("app", &pod, Manner::Whole);
        eventually("it is found", || count(&scene, "Up") == 1);
        names.set("app", &pod[..0], Manner::Whole);
        eventually("it is the last", || {
            scene.warnings().contains("app.test has no addresses")
        });
        assert_eq!(scene.ask(0, 5280), "a");

        scene.stop_server("a");
        eventually("it has failed", || {
            !scene.warnings().contains("its last ones")
        });
        scene.start_server("a");
        names.wait_until_looked_up(&["app"]);
        (0..2).for_each(|client| scene.expect_reset(client, 5280));
        names.set("app", &pod, Manner::Whole);
        eventually("it is back", || count(&scene, "Up") == 1);
        assert_eq!(scene.ask(0, 5280), "a");

        // Only a client sees this break.
        scene.stop_server("a");
        scene.expect_reset(1, 5280);
        scene.start_server("a");
        names.set("app", &pod[..0], Manner::Whole);
        eventually("it is out", || count(&scene, "Up") == 0);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn answers_that_fail_or_are_not_whole_remove_nobody() {
    on_a_host(|_| {
        let names = NameServer::start();
        let labels = ["some", "half", "failing", "silent"];
        let manners = [
            Manner::OneOfThem,
            Manner::OnlyAaaa,
            Manner::Failing,
            Manner::Silent,
        ];
        let all: [IpAddr; 3] = [
            [127, 0, 0, 2].into(),
            [127, 0, 0, 3].into(),
            Ipv6Addr::LOCALHOST.into(),
        ];
        let mut file = "expiration = 60\n".to_owned();
        for (port, label) in (5280..).zip(labels) {
            names.set(label, &all, Manner::Whole);
            file +=
                &format!("services.{label} = {{ ports = {port}, discover = '{label}.test' }}\n");
        }
        let scene = Scene::start(&file);
        eventually("all are found", || count(&scene, "Up") == 12);
        for (label, manner) in labels.into_iter().zip(manners) {
            names.set(label, &all, manner);
        }
        names.wait_until_looked_up(&labels);
        assert_eq!(count(&scene, "Up"), 12);
        let scene = scene.restart(&file);
        assert_eq!(count(&scene, "Up"), 12);

        names.set("some", &[scene.block.backend(0)], Manner::OneOfThem);
        eventually_within(SOON, "the name has moved", || count(&scene, "Up") == 10);
        assert_eq!(scene.ask(0, 5280), "a");
    });
}

/// One name begins to fail, and another loses its address. `getaddrinfo` reports "no such name" for
/// both, because neither exists without the search domain.
fn expect_outage_is_told_from_an_empty_name(manner: Manner, restarts: bool) {
    on_a_host(move |_| {
        let names = NameServer::with_search_domain("test");
        let (labels, server) = (["failing", "empty"], [Ipv4Addr::new(127, 0, 0, 2)]);
        let mut file = "expiration = 60\n".to_owned();
        for (port, label) in (5280..).zip(labels) {
            names.set(label, &server, manner);
            file +=
                &format!("services.{label} = {{ ports = {port}, discover = '{label}.prod' }}\n");
        }
        let scene = Scene::start(&file);
        eventually("both are found", || count(&scene, "Up") == 2);
        names.set("failing", &server, Manner::Failing);
        names.set("empty", &server[..0], Manner::Whole);
        let scene = if restarts {
            scene.restart(&file)
        } else {
            scene
        };
        // The server does not run. An address that has left DNS stays out once a probe has failed.
        eventually("one group is out", || count(&scene, "Up") < 2);
        names.wait_until_looked_up(&labels);
        let groups = scene.list("groups");
        let up = groups.iter().filter(|it| it["status"] == "Up");
        assert_eq!(Vec::from_iter(up.map(|it| &it["service"])), ["failing"]);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn an_outage_behind_a_search_domain_is_told_from_an_empty_name() {
    expect_outage_is_told_from_an_empty_name(Manner::Whole, false);
}

#[test]
#[ignore = "takes long, needs root"]
fn an_outage_of_an_alias_is_told_from_an_empty_name() {
    expect_outage_is_told_from_an_empty_name(Manner::Alias, false);
}

#[test]
#[ignore = "takes long, needs root"]
fn an_outage_is_told_from_an_empty_name_after_a_restart() {
    expect_outage_is_told_from_an_empty_name(Manner::Whole, true);
}

#[test]
#[ignore = "takes long, needs root"]
fn an_alias_loses_its_servers_if_it_is_deleted_or_leads_to_no_address() {
    on_a_host(|_| {
        let names = NameServer::start();
        let server = [Ipv4Addr::new(127, 0, 0, 2)];
        let mut file = "expiration = 60\n".to_owned();
        for (port, label) in (5280..).zip(["deleted", "empty", "kept"]) {
            names.set(label, &server, Manner::Alias);
            file +=
                &format!("services.{label} = {{ ports = {port}, discover = '{label}.test.' }}\n");
        }
        names.set("cloud", &server, Manner::Whole);
        let scene = Scene::start(&file);
        eventually("all are found", || count(&scene, "Up") == 3);
        names.set("deleted", &server[..0], Manner::Whole);
        names.set("empty", &server[..0], Manner::Alias);
        // The server does not run. An address that has left DNS stays out once a probe has failed.
        eventually("two groups are out", || count(&scene, "Up") == 1);
        let groups = scene.list("groups");
        let up = groups.iter().filter(|it| it["status"] == "Up");
        assert_eq!(Vec::from_iter(up.map(|it| &it["service"])), ["kept"]);
    });
}

/// The search domain `office.test` comes first, and begins to refuse queries. The C library then gives up the
/// search, and reports that neither name exists.
#[test]
#[ignore = "takes long, needs root"]
fn a_failing_search_domain_drops_no_address_that_dns_still_has() {
    on_a_host(|_| {
        let names = NameServer::with_search_domain("office.test test");
        let server = [Ipv4Addr::new(127, 0, 0, 2)];
        names.set("app", &server, Manner::Whole);
        names.set("app.office", &server[..0], Manner::Whole);
        let scene = Scene::start("expiration = 60\nports = 5280\ndiscover = 'app'");
        eventually("it is found", || count(&scene, "Up") == 1);
        names.set("app.office", &server[..0], Manner::Refusing);
        let warning = "the system's resolver does not find it; still using 127.0.0.2";
        eventually("it is kept", || scene.proxy.log.text().contains(warning));
        assert_eq!(count(&scene, "Up"), 1);
        names.set("app", &server[..0], Manner::Whole);
        eventually("it has left", || count(&scene, "Up") == 0);
    });
}

#[test]
#[ignore = "needs root"]
fn a_canonical_name_may_have_any_encoding() {
    for name in [&b"z\xfcrich"[..], "zürich".as_bytes()] {
        on_a_host(move |names| {
            names.write(&[b"127.0.0.2 ", name, b" app.test\n"].concat());
            let scene = Scene::start(FILE);
            eventually("it is found", || count(&scene, "Up") == 1);
        });
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn many_servers_on_a_wide_range_cost_little() {
    on_a_host(|names| {
        let servers = |count| (1..=count).map(|it| Ipv4Addr::new(127, 9, 0, it));
        list(&names, servers(150));
        let scene = Scene::start(
            "expiration = 9\nworkers = 1\nudp_ports = [5060, '10000-14999']\ndiscover = 'app.test'",
        );
        list(&names, servers(151));
        eventually("it is found", || {
            scene.command("status --all").contains("127.9.0.151")
        });
        // One target for each port would be 750,000.
        let bytes = scene.proxy.resident_bytes();
        assert!(bytes < 60 << 20, "{bytes} bytes");
    });
}

#[test]
#[ignore = "needs root"]
fn a_dry_run_looks_up_new_names() {
    on_a_host(|names| {
        let file = |line: &str| format!("expiration = 300\nports = 5280\n{line}");
        let mut scene = Scene::start(&file("servers = '$a'"));
        list(&names, [scene.block.backend(0)]);
        scene.ask(0, 5280);
        for (line, is_refused) in [
            ("discover = 'app.test'", false),
            ("discover = 'typo.test'", true),
            ("servers = 'typo.test'", true),
        ] {
            scene
                .proxy
                .write_config(&super::settings(&scene.block, &file(line)).text());
            let said = scene.command("reload --dry-run");
            assert!(said.contains("; 0 of 1 client"), "{said}");
            assert_eq!(
                ["1 would be refused", "typo.test does not resolve"].map(|it| said.contains(it)),
                [is_refused; 2],
                "{said}"
            );
        }
    });
}
