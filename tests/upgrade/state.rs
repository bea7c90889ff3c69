//! The new process knows all that the old one knew.

use std::collections::BTreeMap;
use std::io::Write;

use rustix::process::Signal;

use crate::support::proxy::subcommand;
use crate::support::service_manager::ServiceManager;
use crate::support::{Fleet, PATIENCE, Proxy, Traffic, client, eventually, http};
use crate::upgrade::failures::Serving;
use crate::upgrade::mediator::Mediator;
use crate::upgrade::{PORT, api, wait_connections};

/// All counters and histograms of tcpffee's own.
pub fn counters(proxy: &Proxy) -> BTreeMap<String, f64> {
    let text = http::get(proxy.statistics(), "/metrics").text();
    let samples = text.lines().filter(|line| line.starts_with("tcpffee_"));
    let samples = samples.filter_map(|line| line.rsplit_once(' '));
    let counts = samples.filter(|(name, _)| name.contains("_total") || name.contains("_bucket"));
    let counts = counts.filter(|(name, _)| !name.contains("expir") || name.contains("_total"));
    counts
        .map(|(name, value)| (name.to_owned(), value.parse().unwrap()))
        .collect()
}

#[test]
fn orders_health_events_and_counters_stay() {
    let mut fleet = Fleet::new(4);
    fleet.backends[3].stop_listening();
    let settings = fleet
        .settings
        .clone()
        .check(3, "interval = 0.05\nfall = 1")
        .check(3, "interval = 0.05\nfall = 100\nport = 5297");
    let mut proxy = Proxy::start(&settings);
    proxy.reload_ok(&settings);
    let open: Vec<_> = (0..6)
        .map(|it| client::greet(fleet.block.client(it), fleet.listener(PORT)).unwrap())
        .collect();
    fleet.served_by(0, PORT);
    assert_eq!(proxy.subcommand(&["drain", "0"]).code, 0);
    assert_eq!(proxy.subcommand(&["disable", "1"]).code, 0);
    eventually("the check has failed often", || {
        counters(&proxy)
            .iter()
            .any(|(name, count)| name.contains("failed") && *count >= 10.0)
    });
    wait_connections(&proxy, open.len());
    let groups = |proxy: &Proxy| {
        [0, 1, 2, 3].map(|group| {
            ["status", "reason", "sticks", "connections"]
                .map(|field| api(proxy, "groups", &format!("/{group}/{field}")))
        })
    };
    let (counted, statuses, event) = (
        counters(&proxy),
        groups(&proxy),
        api(&proxy, "events", "/events/0"),
    );

    let report = proxy.upgrade();
    let version = env!("CARGO_PKG_VERSION");
    let expected = format!(
        "to {version} (PID {}): 6 connections handed over, paused for ",
        proxy.pid()
    );
    assert!(
        report.contains(&format!("upgraded from {version}")) && report.contains(&expected),
        "{report}"
    );
    let now = counters(&proxy);
    for (name, before) in counted {
        assert!(
            now[&name] >= before,
            "{name}: {before} before, {} now",
            now[&name]
        );
    }
    assert_eq!(groups(&proxy), statuses);
    assert_eq!(api(&proxy, "events", "/events/1"), event);
}

#[test]
fn sticks_keep_their_remaining_time_and_open_connections_hold_theirs() {
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings.clone().set("expiration", 600));
    fleet.served_by(0, PORT);
    let _open = client::greet(fleet.block.client(1), fleet.listener(PORT)).unwrap();
    let left = |proxy: &Proxy, number| {
        let path = format!("stick_table?ip={}", fleet.block.client(number));
        api(proxy, &path, "/entries/0/expires_in_seconds").as_f64()
    };
    eventually("a second has passed", || {
        left(&proxy, 0).is_some_and(|left| left < 599.0)
    });
    proxy.upgrade();
    assert!((500.0..599.0).contains(&left(&proxy, 0).unwrap()));
    assert_eq!(left(&proxy, 1), None);
}

#[test]
fn clients_that_come_while_the_table_is_copied_keep_their_server() {
    let mut serving = Serving::start();
    let mut mediator = Mediator::start(&serving.proxy);
    mediator.hold("Ready");
    let servers: Vec<_> = (100..130)
        .map(|it| (it, serving.fleet.served_by(it, PORT)))
        .collect();
    mediator.finish();
    serving.proxy.follow_upgrade();
    // The new process saves them too.
    serving.open.clear();
    serving.proxy.stop();
    let _proxy = serving.proxy.start_again(&serving.fleet.settings);
    for (number, server) in servers.into_iter().rev() {
        assert_eq!(serving.fleet.served_by(number, PORT), server);
    }
}

#[test]
fn a_verdict_during_the_pause_reaches_the_open_connections() {
    let mut fleet = Fleet::new(1);
    let check = "port = 5280\ninterval = 0.2\nfall = 2\nfall_action = 'Disabled'";
    let settings = fleet.settings.clone().check(0, check);
    let settings = settings.group_set(0, "on_disabled", "reset");
    let mut proxy = Proxy::builder(&settings).installed().start();
    let (_, open) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    let mut mediator = Mediator::start(&proxy);
    mediator.hold("Accepted");
    fleet.backends[0].stop_listening();
    proxy
        .log
        .wait("the verdict", |line| line.contains("Up -> Disabled"));
    mediator.hold("Released");
    client::exchange(&open, b"the new process relays").unwrap();
    mediator.finish();
    proxy.follow_upgrade();
    assert_eq!(client::drain(&open).1, client::StreamEnd::Reset);
}

#[test]
fn with_manual_rise_a_server_that_fails_during_an_upgrade_stays_out() {
    let mut fleet = Fleet::new(1);
    let check = "port = 5280\ninterval = 0.2\nfall = 2\nrise = 'manual'";
    let mut proxy = Proxy::builder(&fleet.settings.clone().check(0, check))
        .installed()
        .start();
    eventually("the check has passed", || {
        let counts = counters(&proxy);
        counts
            .iter()
            .any(|(name, &count)| name.contains("check_duration") && count > 0.0)
    });
    let mut mediator = Mediator::start(&proxy);
    mediator.hold("Ready");
    fleet.backends[0].stop_listening();
    proxy
        .log
        .wait("the verdict", |line| line.contains("Up -> Draining"));
    mediator.finish();
    proxy.follow_upgrade();
    eventually("the group has its hold", || {
        api(&proxy, "groups", "/0/reason")
            .to_string()
            .contains("until tcpffee enable")
    });
}

#[test]
fn the_latest_slice_of_an_address_still_decides_on_other_ports() {
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::builder(
        &fleet
            .settings
            .clone()
            .set("first_message_ports", vec![u32::from(PORT)]),
    )
    .slice_key(0, 1)
    .start();
    let [earlier, latest] = [b"a", b"b"].map(|slice| {
        let mut stream = client::connect(fleet.block.client(0), fleet.listener(PORT)).unwrap();
        stream.write_all(slice).unwrap();
        (client::read_line(&stream).unwrap(), stream)
    });
    wait_connections(&proxy, 2);
    drop(earlier);
    wait_connections(&proxy, 1);
    proxy.upgrade();
    assert_eq!(fleet.served_by(0, PORT + 1), latest.0);
}

#[test]
fn limits_of_clients_stay() {
    for (key, limit, end) in [
        (
            "max_connections_per_client",
            toml::Value::from(1),
            "client_connections",
        ),
        (
            "max_new_connections_per_second_per_client",
            0.001.into(),
            "client_rate",
        ),
    ] {
        let fleet = Fleet::new(1);
        let mut proxy = Proxy::start(&fleet.settings.clone().set(key, limit));
        let _open = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
        proxy.upgrade();
        client::expect_reset(fleet.block.client(0), fleet.listener(PORT));
        proxy.log.wait_session(end, |session| session.end == end);
    }
}

#[test]
fn commands_and_signals_during_an_upgrade_reach_the_new_process() {
    let mut serving = Serving::start();
    let mut mediator = Mediator::start(&serving.proxy);
    mediator.hold("Ready");
    let state = serving.proxy.state().clone();
    let drain = std::thread::spawn(move || subcommand(&state, &["drain", "1"]));
    serving
        .proxy
        .log
        .wait("the order", |line| line.contains("`drain 1` received"));
    mediator.finish();
    assert_eq!(drain.join().unwrap().code, 0);
    serving.proxy.follow_upgrade();
    assert_eq!(api(&serving.proxy, "groups", "/1/status"), "Draining");

    let mut mediator = Mediator::start(&serving.proxy);
    serving.proxy.signal(Signal::TERM);
    mediator.hold("Ready");
    mediator.finish();
    serving.open.clear();
    // The old process stays until the new one has stopped.
    assert!(serving.proxy.wait_exit(PATIENCE).success());
    assert_eq!(subcommand(serving.proxy.state(), &["status"]).code, 4);
}

#[test]
fn the_health_page_answers_throughout() {
    let mut serving = Serving::start();
    let (mut traffic, address) = (Traffic::new(), serving.proxy.statistics());
    traffic.spawn(move || assert_eq!(http::get(address, "/api/v1/health").status, 200));
    for _ in 0..3 {
        serving.proxy.upgrade();
    }
    traffic.finish();
}

#[test]
fn the_service_manager_follows_to_the_new_process() {
    let fleet = Fleet::new(1);
    let builder = Proxy::builder(&fleet.settings).env("WATCHDOG_USEC", "400000");
    let builder = builder.wrapped(&["sh", "-c", r#"WATCHDOG_PID=$$ exec "$0" "$@""#]);
    let manager = ServiceManager::at(&builder.state_path("notify"));
    let mut proxy = manager.manages(builder).start();
    proxy.upgrade();
    let named = manager.wait("MAINPID", |it| it.has("MAINPID"));
    assert_eq!(named.get("MAINPID"), Some(&*proxy.pid().to_string()));
    manager.wait("the new status", |it| it.status().contains("upgraded from"));
    manager.wait_after(manager.mark() + 1, "the watchdog", |it| it.has("WATCHDOG"));
    assert!(!manager.notifications().iter().any(|it| it.has("STOPPING")));
}

#[test]
fn a_group_that_comes_back_counts_its_open_connections() {
    let mut serving = Serving::start();
    let all = serving.fleet.settings.clone();
    for settings in [all.clone().without_group(2), all] {
        serving.proxy.write_config(&settings.text());
        serving.proxy.upgrade();
    }
    assert_eq!(api(&serving.proxy, "groups", "/2/connections"), 10);
}
