//! What the service manager gets: ready, the progress of reloads and stops, and the watchdog.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::ErrorKind;
use std::net::{Shutdown, TcpListener};
use std::time::{Duration, Instant};

use crate::support;
use rustix::process::Signal;
use support::proxy::Builder;
use support::service_manager::{Notification, ServiceManager};
use support::stopped_thread::StoppedThread;
use support::{Fleet, PATIENCE, Proxy, Settings, Traffic, client, http, process};

const PORT: u16 = 5280;

fn start(manager: &ServiceManager, builder: Builder) -> Proxy {
    let mut proxy = manager.manages(builder).launch();
    proxy.wait_ready();
    manager.wait("READY", |word| word.has("READY"));
    proxy
}

/// A proxy with a watchdog of `seconds`.
fn watched(manager: &ServiceManager, builder: Builder, seconds: u64) -> Proxy {
    let usec = (seconds * 1_000_000).to_string();
    start(manager, builder.env("WATCHDOG_USEC", &usec))
}

fn manager_of(settings: &Settings) -> (ServiceManager, Builder) {
    let builder = Proxy::builder(settings);
    let manager = ServiceManager::at(&builder.state_path("notify"));
    (manager, builder)
}

#[test]
fn ready_is_reported_when_clients_statistics_and_commands_are_served() {
    let fleet = Fleet::new(1);
    for round in 0..4 {
        let builder = Proxy::builder(&fleet.settings);
        let manager = match round % 2 {
            0 => ServiceManager::at(&builder.state_path("notify")),
            _ => ServiceManager::named(&format!("tcpffee-test-{}-{round}", std::process::id())),
        };
        let proxy = manager.manages(builder).launch();
        let ready = manager.wait("READY", |word| word.has("READY"));
        // At the first try.
        assert_eq!(fleet.served_by(0, PORT), "g0");
        assert_eq!(http::get(proxy.statistics(), "/api/v1/").status, 200);
        let status = proxy.subcommand(&["status"]);
        assert_eq!(status.code, 0, "{}", status.text);
        assert!(ready.status().contains(" ready: node "), "{ready:?}");
        let words = manager.notifications();
        let before = words.iter().take_while(|word| !word.has("READY"));
        let before: Vec<&Notification> = before.collect();
        let restoring =
            |word: &&&Notification| word.status() == "starting: restoring the stick table";
        let restoring = before.iter().find(restoring).expect("the start's steps");
        assert_eq!(restoring.get("EXTEND_TIMEOUT_USEC"), Some("15000000"));
        assert_eq!(words.iter().filter(|word| word.has("READY")).count(), 1);
        // Nobody has requested it.
        assert!(!words.iter().any(|word| word.has("WATCHDOG")));
        let threads = process::thread_names(proxy.pid());
        assert!(!threads.iter().any(|name| name == "watchdog"));
    }
}

#[test]
fn a_failed_start_reports_why_and_never_ready() {
    let fleet = Fleet::new(1);
    let _taken = TcpListener::bind(fleet.listener(PORT)).unwrap();
    let broken = fleet.settings.clone().set("ports", "many");
    for (settings, why) in [
        (&fleet.settings, "5280"),
        (&broken, "the configuration has errors"),
    ] {
        let (manager, builder) = manager_of(settings);
        let (code, text) = manager.manages(builder).expect_failure();
        assert_ne!(code, 0, "{text}");
        let failed = manager.wait("the reason", |word| {
            word.status().starts_with("cannot start: ")
        });
        assert!(failed.status().contains(why), "{failed:?}");
        assert!(!manager.notifications().iter().any(|word| word.has("READY")));
    }
}

#[test]
fn every_reload_is_reported_from_start_to_end() {
    let fleet = Fleet::new(1);
    let (manager, builder) = manager_of(&fleet.settings);
    let mut proxy = start(&manager, builder);
    let ended = |mark: usize| {
        let ready = manager.wait_after(mark, "READY", |word| word.has("READY"));
        let words = manager.notifications();
        let begun = &words[mark];
        assert_eq!(begun.get("RELOADING"), Some("1"), "{words:?}");
        assert!(begun.get("MONOTONIC_USEC").unwrap().parse::<u64>().unwrap() > 0);
        assert_eq!(begun.status(), "reloading the configuration");
        assert!(words[mark + 1].has("READY"), "{words:?}");
        ready.status().to_owned()
    };
    let mark = manager.mark();
    proxy.reload_ok(&fleet.settings.clone().set("expiration", 50));
    // It has the new status before the command returns.
    assert!(manager.notifications().last().unwrap().has("READY"));
    assert_eq!(
        ended(mark),
        "configuration reloaded: 1 change, generation 2"
    );
    let mark = manager.mark();
    let refused = proxy.reload(&fleet.settings.clone().set("workers", 3));
    assert_ne!(refused.code, 0);
    let status = ended(mark);
    let summary = "reload refused; the running configuration stays as it is: ";
    assert!(status.starts_with(summary), "{status}");
    assert!(status.contains("workers"), "{status}");
    assert_eq!(fleet.served_by(0, PORT), "g0");
    let mark = manager.mark();
    proxy.write_config(&fleet.settings.clone().set("expiration", 40).text());
    proxy.signal(Signal::HUP);
    assert_eq!(
        ended(mark),
        "configuration reloaded: 1 change, generation 3"
    );
}

#[test]
#[ignore = "takes long"]
fn a_stop_gets_more_time_as_long_as_connections_are_open() {
    let fleet = Fleet::new(1);
    let (manager, builder) = manager_of(&fleet.settings.clone().set("shutdown_grace", 300));
    let mut proxy = start(&manager, builder);
    let open = |number: u32| client::greet(fleet.block.client(number), fleet.listener(PORT));
    let (stays, leaves) = (open(0).unwrap().1, open(1).unwrap().1);
    let mark = manager.mark();
    proxy.signal(Signal::TERM);
    let stopping = manager.wait_after(mark, "STOPPING", |word| word.has("STOPPING"));
    assert!(
        stopping
            .status()
            .starts_with("stopping: up to 300 s for 2 open connections")
    );
    let drains = |word: &Notification, open: &str| {
        word.get("EXTEND_TIMEOUT_USEC") == Some("15000000")
            && word
                .status()
                .starts_with(&format!("stopping: {open}, cut in "))
    };
    manager.wait_after(mark, "two are open", |word| {
        drains(word, "2 open connections")
    });
    leaves.shutdown(Shutdown::Write).unwrap();
    client::drain(&leaves);
    let one = |word: &Notification| drains(word, "1 open connection");
    manager.wait_after(mark, "one is left", one);
    support::eventually("it goes on", || {
        manager.notifications().iter().filter(|w| one(w)).count() >= 4
    });
    client::exchange(&stays, b"still here").unwrap();
    stays.shutdown(Shutdown::Write).unwrap();
    client::drain(&stays);
    assert_eq!(proxy.wait_exit(PATIENCE).code(), Some(0));
    let last = manager.wait("the end", |word| {
        word.status() == "stopped: every connection had ended"
    });
    let words = manager.notifications();
    assert_eq!(words.last().unwrap().text, last.text);
    let saving = |word: &Notification| word.status() == "stopping: saving the stick table";
    assert!(
        words
            .iter()
            .any(|word| saving(word) && word.has("EXTEND_TIMEOUT_USEC"))
    );
    // Once a second is enough.
    let drained: Vec<&Notification> = words.iter().filter(|word| one(word)).collect();
    let (first, last) = (drained.first().unwrap(), drained.last().unwrap());
    let seconds = (last.at - first.at).as_secs_f64();
    assert!(drained.len() as f64 <= seconds + 3.0, "{drained:?}");
}

#[test]
fn no_time_beyond_shutdown_grace_is_requested() {
    let fleet = Fleet::new(1);
    let (manager, builder) = manager_of(&fleet.settings.clone().set("shutdown_grace", 2));
    let mut proxy = start(&manager, builder);
    let (_, open) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    proxy.signal(Signal::TERM);
    client::drain(&open);
    proxy.wait_exit(PATIENCE);
    let last = manager.wait("the end", |word| word.status().starts_with("stopped: "));
    assert_eq!(last.status(), "stopped: 1 connection cut");
    let words = manager.notifications();
    let drains = |word: &&Notification| {
        word.status()
            .starts_with("stopping: 1 open connection, cut in ")
    };
    let drained = words.iter().filter(drains).count();
    assert!((1..=3).contains(&drained), "{words:?}");
    assert!(
        words
            .iter()
            .any(|word| word.status() == "stopping: cutting connections")
    );
}

/// The times of the watchdog's next `count` messages.
fn fed(manager: &ServiceManager, count: usize) -> Vec<Instant> {
    let mark = manager.mark();
    let times = || {
        let words = manager.notifications();
        let fed = words[mark..].iter().filter(|word| word.has("WATCHDOG"));
        fed.map(|word| word.at).collect::<Vec<_>>()
    };
    support::eventually("the watchdog is fed", || times().len() >= count);
    times()
}

#[test]
#[ignore = "takes long"]
fn the_watchdog_is_fed_twice_per_period_when_idle_and_under_load() {
    const SECONDS: u64 = 8;
    let fleet = Fleet::new(2);
    let (manager, builder) = manager_of(&fleet.settings);
    let proxy = watched(&manager, builder, SECONDS);
    let in_time = |times: &[Instant]| {
        for pair in times.windows(2) {
            let gap = pair[1] - pair[0];
            assert!(gap <= Duration::from_secs(SECONDS / 2), "{gap:?}");
        }
    };
    in_time(&fed(&manager, 3));
    let mut traffic = Traffic::new();
    for number in 0..4 {
        traffic.long(fleet.block.client(number), fleet.listener(PORT));
        traffic.short(fleet.block.client(number + 4), fleet.listener(PORT));
    }
    in_time(&fed(&manager, 3));
    traffic.finish();
    drop(proxy);
}

#[test]
fn a_watchdog_for_another_process_is_not_fed() {
    let fleet = Fleet::new(1);
    let (manager, builder) = manager_of(&fleet.settings);
    let proxy = watched(&manager, builder.env("WATCHDOG_PID", "1"), 1);
    let threads = process::thread_names(proxy.pid());
    assert!(
        !threads.iter().any(|name| name == "watchdog"),
        "{threads:?}"
    );
}

/// Suspends one thread after the other. The watchdog must starve and the loop be named, until the thread
/// runs again.
fn each_must_turn(manager: &ServiceManager, proxy: &Proxy, seconds: u64, loops: &[(&str, &str)]) {
    for (thread, name) in loops {
        let threads = process::threads(proxy.pid());
        let found = threads.iter().find(|(_, known)| known == thread);
        let (tid, _) = found.unwrap_or_else(|| panic!("no thread {thread} in {threads:?}"));
        fed(manager, 1);
        let (mark, log) = (manager.mark(), proxy.log.mark());
        let frozen = match StoppedThread::stop(*tid) {
            Err(error) if may_not_be(&error) => {
                support::cannot_run(format_args!("threads cannot be traced here: {error}"));
            }
            frozen => frozen.unwrap(),
        };
        let named = format!("stuck: {name}");
        // On a busy machine another loop may be late, too.
        let late = |word: &Notification| {
            let status = word.status();
            status.starts_with("stuck: ") && status.contains(name)
        };
        manager.wait_after(mark, &named, late);
        proxy.log.wait_after(log, "the log names it", |line| {
            line.contains(&format!("{name} is stuck"))
        });
        // Longer than the service manager waits.
        let silent = manager.mark();
        std::thread::sleep(Duration::from_secs(seconds) + Duration::from_millis(500));
        let words = manager.notifications();
        assert!(
            !words[silent..].iter().any(|word| word.has("WATCHDOG")),
            "fed without {name}: {words:?}"
        );
        let mark = manager.mark();
        drop(frozen);
        manager.wait_after(mark, "it is fed again", |word| word.has("WATCHDOG"));
        proxy.log.wait_after(log, "the log has it back", |line| {
            line.contains(&format!("{name} runs again after "))
        });
        manager.wait_after(mark, "the status is what it was", |word| {
            word.status().starts_with("tcpffee ")
        });
    }
}

fn may_not_be(error: &std::io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied | ErrorKind::Unsupported
    )
}

#[test]
#[ignore = "takes long"]
fn the_watchdog_starves_while_a_loop_of_a_standalone_node_is_stuck() {
    let fleet = Fleet::new(1);
    let (manager, builder) = manager_of(&fleet.settings);
    let proxy = watched(&manager, builder, 3);
    each_must_turn(
        &manager,
        &proxy,
        3,
        &[
            ("worker-0", "worker-0"),
            ("worker-1", "worker-1"),
            ("tcpffee", "supervisor"),
            ("stats", "stats"),
            ("health", "health"),
            ("stick-saver", "stick-saver"),
        ],
    );
    assert_eq!(fleet.served_by(0, PORT), "g0");
}

#[test]
#[ignore = "takes long"]
fn the_watchdog_starves_while_a_loop_of_a_cluster_node_is_stuck() {
    let fleet = Fleet::new(1);
    let peer = "[[peers]]\nhost = \"localhost\"\nmac_address = \"02:00:00:00:00:01\"\n";
    let text = format!("{}\n{peer}", fleet.settings.text());
    let builder = Proxy::builder_from_text(text).env("TCPFFEE_MAC_ADDRESS", "02:00:00:00:00:01");
    let manager = ServiceManager::at(&builder.state_path("notify"));
    let proxy = watched(&manager, builder, 3);
    each_must_turn(
        &manager,
        &proxy,
        3,
        &[
            // The kernel cuts thread names to 15 bytes.
            ("raft stick tabl", "raft stick table"),
            ("raft health che", "raft health checks"),
            ("sticks", "sticks"),
            ("cluster-sync", "cluster-sync"),
            ("health-votes", "health-votes"),
        ],
    );
}

#[test]
#[ignore = "takes long"]
fn a_supervisor_that_carries_out_a_long_order_counts_as_alive() {
    let fleet = Fleet::new(2);
    // The other node never starts, so an operator's command waits in vain for 2 s.
    let peer = |number: u8| {
        let host = fleet.block.address(0, number);
        format!("[[peers]]\nhost = \"{host}\"\nmac_address = \"02:00:00:00:00:0{number}\"\n")
    };
    let text = format!("{}\n{}{}", fleet.settings.text(), peer(2), peer(3));
    let builder = Proxy::builder_from_text(text).env("TCPFFEE_MAC_ADDRESS", "02:00:00:00:00:02");
    let manager = ServiceManager::at(&builder.state_path("notify"));
    let proxy = watched(&manager, builder, 3);
    let mark = manager.mark();
    let begun = Instant::now();
    for command in ["drain", "enable"] {
        let answer = proxy.subcommand(&[command, "0"]);
        assert_eq!(answer.code, 0, "{}", answer.text);
    }
    // More than one round of the watchdog, which would have found the supervisor silent.
    assert!(
        begun.elapsed() > Duration::from_secs(3),
        "nothing was waited for"
    );
    fed(&manager, 1);
    let words = manager.notifications();
    let named = |word: &Notification| word.status().contains("stuck: supervisor");
    assert!(!words[mark..].iter().any(named), "{words:?}");
}

#[test]
fn a_missing_service_manager_is_logged_once() {
    let fleet = Fleet::new(1);
    let builder = Proxy::builder(&fleet.settings);
    let nowhere = builder.state_path("nowhere").display().to_string();
    let mut proxy = builder.env("NOTIFY_SOCKET", &nowhere).start();
    proxy.reload_ok(&fleet.settings.clone().set("expiration", 50));
    let (_, open) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    open.shutdown(Shutdown::Write).unwrap();
    client::drain(&open);
    assert_eq!(proxy.stop(), 0);
    let complaints = proxy.log.lines();
    let complaints = complaints
        .iter()
        .filter(|line| line.contains("cannot notify the service manager"));
    assert_eq!(complaints.count(), 1, "{}", proxy.log.text());
}
