//! How health checks change the groups' statuses, as clients see it.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::collections::BTreeSet;

use super::common::client_of;
use crate::support;
use support::health::{HEALTH_PORT, STEADY, changes, http, status_log, wait_change};
use support::{
    AddressBlock, Backend, Fleet, HealthServer, Proxy, Settings, client, eventually, parallel,
};

const PORT: u16 = 5280;

/// Two groups of echo servers; group 1 has a check.
fn scene(keys: &str) -> (Fleet, HealthServer, Settings) {
    let fleet = Fleet::on_ports(2, &[PORT]);
    let ward = HealthServer::start(fleet.block.backend(1));
    let settings = fleet.settings.clone().check(1, &http(keys));
    (fleet, ward, settings)
}

#[test]
fn a_failing_check_drains_the_group_and_a_passing_one_brings_it_back() {
    let (fleet, ward, settings) = scene(STEADY);
    let proxy = Proxy::start(&settings);
    let stuck = client_of(&fleet, "g1", PORT);
    let (_, open) = client::greet(fleet.block.client(stuck), fleet.listener(PORT)).unwrap();
    ward.set_well(false);
    let line = wait_change(&proxy, 0, 1, "Up -> Draining");
    let address = fleet.block.backend(1);
    assert!(line.contains("[WARN ]"), "{line}");
    assert!(
        line.ends_with(&format!(
            "health check HTTP GET /health at {address}:{HEALTH_PORT} has failed 2 times in a row: \
             answered 503, expected 200"
        )),
        "{line}"
    );
    for new in 200..220 {
        assert_eq!(fleet.served_by(new, PORT), "g0");
    }
    assert_eq!(fleet.served_by(stuck, PORT), "g1", "its key stays");
    client::exchange(&open, b"still here").unwrap();
    let mark = proxy.log.mark();
    ward.set_well(true);
    let line = wait_change(&proxy, mark, 1, "Draining -> Up");
    assert!(line.contains("[INFO ]"), "{line}");
    assert!(line.contains("has passed 2 times in a row"), "{line}");
    assert_eq!(fleet.served_by(300, PORT), "g1", "it has the fewest sticks");
    client::exchange(&open, b"still here").unwrap();
}

#[test]
fn a_disabled_group_loses_its_keys_and_keeps_its_connections() {
    let (fleet, ward, settings) = scene(&format!("{STEADY}\nfall_action = \"Disabled\""));
    let proxy = Proxy::start(&settings);
    let stuck = client_of(&fleet, "g1", PORT);
    let (_, open) = client::greet(fleet.block.client(stuck), fleet.listener(PORT)).unwrap();
    ward.set_well(false);
    wait_change(&proxy, 0, 1, "Up -> Disabled");
    assert_eq!(fleet.served_by(stuck, PORT), "g0");
    client::exchange(&open, b"still here").unwrap();
    let mark = proxy.log.mark();
    ward.set_well(true);
    wait_change(&proxy, mark, 1, "Disabled -> Up");
    // The key stays with its new group, although the old one gets new keys again.
    assert_eq!(fleet.served_by(stuck, PORT), "g0");
    client_of(&fleet, "g1", PORT);
    client::exchange(&open, b"still here").unwrap();
}

#[test]
fn a_check_with_fall_action_up_is_logged_and_changes_no_status() {
    let (fleet, ward, settings) = scene(&format!("{STEADY}\nfall_action = \"Up\""));
    let proxy = Proxy::start(&settings);
    ward.set_well(false);
    let line = proxy.log.wait("the watched check", |line| {
        line.contains("group 1 stays Up: ")
    });
    assert!(
        line.contains("[WARN ]") && line.contains("has failed 2 times in a row"),
        "{line}"
    );
    client_of(&fleet, "g1", PORT);
    ward.set_well(true);
    proxy.log.wait("its return", |line| {
        line.contains("[INFO ]") && line.contains("group 1 stays Up: ")
    });
    assert!(changes(&proxy, 1).is_empty(), "{:?}", status_log(&proxy, 1));
}

#[test]
fn the_most_severe_status_of_configuration_and_checks_applies() {
    let block = AddressBlock::claim();
    let address = block.backend(0);
    let _echo = Backend::echo("g0", address, &[PORT]);
    let (drains, disables) = (
        HealthServer::start_at(address, 5295),
        HealthServer::start_at(address, 5296),
    );
    let check = |port: u16, action: &str| {
        format!("port = {port}\nhttp_status = 200\nfall_action = \"{action}\"\n{STEADY}")
    };
    let settings = Settings::new(&block)
        .ports(&[PORT])
        .group(0, address)
        .check(0, &check(5295, "Draining"))
        .check(0, &check(5296, "Disabled"));
    let mut proxy = Proxy::start(&settings);
    let mut expected: Vec<&str> = Vec::new();
    let mut step = |proxy: &Proxy, change: &'static str| {
        expected.push(change);
        eventually(change, || changes(proxy, 0).len() >= expected.len());
        assert_eq!(changes(proxy, 0), expected);
    };
    drains.set_well(false);
    step(&proxy, "Up -> Draining");
    disables.set_well(false);
    step(&proxy, "Draining -> Disabled");
    drains.set_well(true);
    proxy.log.wait("the less severe one", |line| {
        line.contains("group 0 stays Disabled: ") && line.contains(":5295 has passed")
    });
    let mark = proxy.log.mark();
    drains.set_well(false);
    proxy
        .log
        .wait_after(mark, "the less severe one again", |line| {
            line.contains("group 0 stays Disabled: ") && line.contains(":5295 has failed")
        });
    disables.set_well(true);
    step(&proxy, "Disabled -> Draining");
    let line = status_log(&proxy, 0).pop().unwrap();
    assert!(
        line.contains(":5296 has passed") && line.contains("; health check"),
        "{line}"
    );
    // First the configuration is more severe, then the checks are.
    proxy.reload_ok(&settings.clone().group_set(0, "disabled", true));
    step(&proxy, "Draining -> Disabled");
    let mark = proxy.log.mark();
    drains.set_well(true);
    proxy.log.wait_after(mark, "the check behind", |line| {
        line.contains("group 0 stays Disabled: ") && line.contains(":5295 has passed")
    });
    proxy.reload_ok(&settings);
    step(&proxy, "Disabled -> Up");
}

#[test]
fn a_new_status_applies_to_the_next_connection_on_every_worker() {
    // The test's own clients can delay the server's answers for longer than the timeout of `STEADY`.
    let check = "interval = 2\ntimeout = 2\nfall = 2\nrise = 1\nfall_action = 'Disabled'";
    let (fleet, ward, settings) = scene(check);
    let proxy = Proxy::start(&settings.set("workers", 4));
    let met = |from: u32| -> BTreeSet<String> {
        let ask = |client: u32| fleet.served_by(from + client, PORT);
        parallel(8, 400, ask).into_iter().collect()
    };
    assert_eq!(met(0).len(), 2);
    ward.set_well(false);
    wait_change(&proxy, 0, 1, "Up -> Disabled");
    // The same clients: those of the group must not reach it any more.
    assert_eq!(met(0), BTreeSet::from(["g0".to_owned()]));
    let mark = proxy.log.mark();
    ward.set_well(true);
    wait_change(&proxy, mark, 1, "Disabled -> Up");
    assert!(met(1_000).contains("g1"));
}

#[test]
#[ignore = "takes long"]
fn the_status_changes_after_exactly_rise_or_fall_results() {
    // The server's answers, and the number of the check after which each change comes.
    let cases = [
        (
            "",
            "---+++++",
            &[(3, "Up -> Draining"), (8, "Draining -> Up")][..],
        ),
        ("", "--+--+--+", &[]),
        (
            "fall = 1\nrise = 1",
            "-+-+",
            &[
                (1, "Up -> Draining"),
                (2, "Draining -> Up"),
                (3, "Up -> Draining"),
                (4, "Draining -> Up"),
            ],
        ),
        (
            "fall = 2\nrise = 3",
            "-+--++-+++",
            &[(4, "Up -> Draining"), (10, "Draining -> Up")],
        ),
    ];
    parallel(cases.len(), cases.len().try_into().unwrap(), |case| {
        let (keys, script, expected) = cases[case as usize];
        // `rise` applies only while another group is Up.
        let fleet = Fleet::on_ports(2, &[PORT]);
        let ward = HealthServer::start(fleet.block.backend(0));
        ward.play(script);
        // One late answer would count as a failure that the script does not have.
        let keys = format!("{keys}\ninterval = 1\ntimeout = 1");
        let settings = fleet.settings.clone().check(0, &http(&keys));
        let builder = Proxy::builder(&settings).env("RUST_LOG", "info,tcpffee::health=debug");
        let proxy = builder.start();
        eventually("the script is over", || ward.count() > script.len() + 2);
        // The log has every result, with each change behind the result that caused it.
        let mut results = 0;
        let mut found = Vec::new();
        for line in proxy.log.lines() {
            if line.contains("passed in ") || line.contains("failed in ") {
                results += 1;
            } else if let Some(change) = ["Up -> Draining", "Draining -> Up"]
                .into_iter()
                .find(|change| line.contains(change))
            {
                found.push((results, change));
            }
        }
        assert_eq!(found, expected, "{keys}, {script}\n{}", proxy.log.text());
    });
}

#[test]
fn every_distinct_target_is_checked_and_one_failure_is_enough() {
    let block = AddressBlock::claim();
    let address = block.backend(0);
    let targets = [5291, 5292].map(|port| Backend::silent("target", address, &[port]));
    let portmap = [(5280, 5291), (5281, 5292), (5282, 5291)]
        .map(|(port, target)| (port, format!("{address}:{target}")));
    let settings = Settings::new(&block)
        .group_ports(0, &portmap)
        .check(0, "interval = 0.2\nfall = 1\nrise = 1\nsend_proxy = \"v2\"");
    let proxy = Proxy::start(&settings);
    eventually("both are checked", || {
        targets.iter().all(|target| target.accepted() >= 10)
    });
    let [one, other] = [0, 1].map(|at| targets[at].accepted());
    assert!(
        one.abs_diff(other) <= 2,
        "{one} checks of the one, {other} of the other"
    );
    let [one, other] = targets;
    drop(other);
    let line = wait_change(&proxy, 0, 0, "Up -> Draining");
    assert!(
        line.contains(&format!(
            "health check TCP at {address}:5292 has failed once"
        )),
        "{line}"
    );
    drop(one);
    proxy.log.wait("the other", |line| {
        line.contains("stays Draining") && line.contains(":5291")
    });
    let _one = Backend::silent("target", address, &[5291]);
    proxy.log.wait("the one is back", |line| {
        line.contains("stays Draining") && line.contains(":5291 has passed")
    });
    let _other = Backend::silent("target", address, &[5292]);
    wait_change(&proxy, 0, 0, "Draining -> Up");
}

#[test]
fn on_disabled_and_drain_timeout_apply_to_a_status_set_by_checks() {
    let (fleet, ward, settings) = scene(&format!("{STEADY}\nfall_action = \"Disabled\""));
    let proxy = Proxy::start(&settings.group_set(1, "on_disabled", "reset"));
    let stuck = client_of(&fleet, "g1", PORT);
    let (_, open) = client::greet(fleet.block.client(stuck), fleet.listener(PORT)).unwrap();
    ward.set_well(false);
    assert_eq!(client::drain(&open).1, client::StreamEnd::Reset);
    proxy
        .log
        .wait_session("the cut", |session| session.end == "group_disabled");

    let (fleet, ward, settings) = scene(STEADY);
    let proxy = Proxy::start(&settings.group_set(1, "drain_timeout", 0.3));
    let stuck = client_of(&fleet, "g1", PORT);
    let (_, open) = client::greet(fleet.block.client(stuck), fleet.listener(PORT)).unwrap();
    ward.set_well(false);
    client::drain(&open);
    proxy
        .log
        .wait_session("the cut", |session| session.end == "drain_timeout");
}

#[test]
fn a_backup_takes_over_when_checks_take_the_others_out() {
    let (fleet, ward, settings) = scene(STEADY);
    let settings = settings.group_set(0, "backup", true);
    let proxy = Proxy::start(&settings);
    assert_eq!(fleet.served_by(0, PORT), "g1");
    ward.set_well(false);
    wait_change(&proxy, 0, 1, "Up -> Draining");
    assert_eq!(fleet.served_by(1, PORT), "g0");
    ward.set_well(true);
    wait_change(&proxy, 0, 1, "Draining -> Up");
    assert_eq!(fleet.served_by(2, PORT), "g1");
}

#[test]
fn with_every_group_draining_only_known_clients_are_served() {
    let fleet = Fleet::on_ports(1, &[PORT]);
    let ward = HealthServer::start(fleet.block.backend(0));
    let settings = fleet.settings.clone().check(0, &http(STEADY));
    let proxy = Proxy::start(&settings);
    assert_eq!(fleet.served_by(0, PORT), "g0");
    ward.set_well(false);
    wait_change(&proxy, 0, 0, "Up -> Draining");
    assert_eq!(fleet.served_by(0, PORT), "g0");
    client::expect_reset(fleet.block.client(1), fleet.listener(PORT));
    ward.set_well(true);
    wait_change(&proxy, 0, 0, "Draining -> Up");
    assert_eq!(fleet.served_by(1, PORT), "g0");
}

#[test]
fn checks_ignore_the_http_proxy_of_the_environment() {
    let fleet = Fleet::on_ports(1, &[PORT]);
    let ward = HealthServer::start(fleet.block.backend(0));
    let settings = fleet
        .settings
        .clone()
        .check(0, &http("interval = 1\nfall = 1"));
    let nowhere = format!("http://{}:9", fleet.block.address(9, 9));
    let proxy = Proxy::builder(&settings)
        .env("HTTP_PROXY", &nowhere)
        .env("http_proxy", &nowhere)
        .env("ALL_PROXY", &nowhere)
        .start();
    ward.wait_asked(3);
    assert!(changes(&proxy, 0).is_empty(), "{}", proxy.log.text());
}

#[test]
fn a_target_that_is_the_proxy_itself_is_never_checked() {
    let block = AddressBlock::claim();
    let (own, address) = (block.proxy(), block.backend(0));
    let _echo = Backend::echo("g0", address, &[5281]);
    let portmap = [
        (5280, format!("{own}:5280")),
        (5281, format!("{address}:5281")),
    ];
    let settings = Settings::new(&block)
        .ports(&[5280, 5281])
        .group_ports(0, &portmap)
        .check(0, "interval = 0.05\nfall = 1\nsend_proxy = \"v2\"");
    let proxy = Proxy::start(&settings);
    let line = proxy
        .log
        .wait("the circle", |line| line.contains("never checked"));
    assert!(line.contains(&format!("{own}:5280")), "{line}");
    eventually("the other target is checked", || _echo.accepted() >= 5);
    assert!(proxy.log.sessions().is_empty());
    assert!(changes(&proxy, 0).is_empty());
}
