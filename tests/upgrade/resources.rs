//! The new process gets all that it needs before the commit.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::support::proxy::binary;
use crate::support::{Fleet, Proxy, client, eventually, process};
use crate::upgrade::api;
use crate::upgrade::failures::Serving;
use crate::upgrade::mediator::{Mediator, install_script};

/// Put before a command: it may have this many threads. They count for a user of its own, so it gains
/// none when the old process ends. The files stay root's.
fn with_threads(limit: usize) -> String {
    static USERS: AtomicU32 = AtomicU32::new(0);
    let user = (1 << 20) + std::process::id() * 256 + USERS.fetch_add(1, Ordering::Relaxed);
    format!("setpriv --ruid={user} --bounding-set=-all prlimit --nproc={limit}:1000")
}

/// Raises a limit of the new process one by one. Each upgrade must change nothing, until one succeeds
/// completely.
fn upgrade_at_lowest_limit(mut serving: Serving, first: usize, limited: fn(usize) -> String) {
    for limit in first..first + 100 {
        let script = format!("exec {} {:?} \"$@\"", limited(limit), binary());
        install_script(&serving.proxy, &script);
        let answer = serving.proxy.subcommand(&["upgrade"]);
        if answer.code == 6 {
            let lacks_thread = answer.text.contains("temporarily unavailable");
            let blames_path = answer.text.contains("TCPFFEE_PID_PATH");
            assert!(!(lacks_thread && blames_path), "{answer:?}");
            continue;
        }
        assert!(
            serving.proxy.follow_upgrade().success(),
            "{limit}: {answer:?}"
        );
        assert!(limit > first, "the limit has no effect");
        assert_eq!(api(&serving.proxy, "", "/process/pid"), serving.proxy.pid());
        assert_eq!(serving.proxy.subcommand(&["status"]).code, 0);
        for (_, stream) in serving.open.drain(..) {
            client::exchange(&stream, b"still here").unwrap();
        }
        assert!(!serving.proxy.log.text().contains("panicked"));
        return assert_eq!(serving.proxy.stop(), 0);
    }
    panic!("no limit was high enough");
}

#[test]
#[ignore = "needs root"]
fn no_limit_of_threads_cuts_a_connection() {
    upgrade_at_lowest_limit(Serving::start(), 1, with_threads);
}

#[test]
#[ignore = "takes long, needs root"]
fn no_limit_of_threads_cuts_a_connection_of_a_cluster() {
    upgrade_at_lowest_limit(Serving::clustered(), 18, with_threads);
}

#[test]
#[ignore = "takes long, needs prlimit"]
fn no_limit_of_descriptors_cuts_a_connection() {
    for serving in [Serving::start(), Serving::clustered()] {
        let open = serving.proxy.settled_descriptors();
        upgrade_at_lowest_limit(serving, open, |limit| format!("prlimit --nofile={limit}"));
    }
}

/// Without an answer, the package would restart the service.
#[test]
#[ignore = "needs root"]
fn a_process_without_room_for_a_thread_still_answers() {
    let (fleet, limited) = (Fleet::new(1), with_threads(1000));
    // With the same real, effective and saved user, another process of that user may set its limits.
    let user = limited.split(' ').nth(1).unwrap().replace("ruid", "reuid");
    let as_user = [
        "setpriv",
        &user,
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
    ];
    let proxy = Proxy::builder(&fleet.settings).wrapped(&as_user).start();
    let pid = format!("--pid={}", proxy.pid());
    let lowered = Command::new("setpriv")
        .args([&user, "prlimit", &pid, "--nproc=1"])
        .status();
    assert!(lowered.unwrap().success());
    assert_eq!(proxy.subcommand(&["upgrade"]).code, 6);
    assert_eq!(proxy.subcommand(&["status"]).code, 0);
}

#[test]
fn the_kernel_would_kill_the_process_without_the_connections() {
    let score = |pid: &str| fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap();
    let mut serving = Serving::start();
    let (old, usual) = (serving.proxy.pid().to_string(), score("self"));
    let mut mediator = Mediator::start(&serving.proxy);
    let new = mediator.hold("Hello")["Hello"]["pid"].to_string();
    assert_eq!(score(&new), "1000\n");
    mediator.hold("Accepted");
    assert_eq!([score(&old), score(&new)], [&usual, "1000\n"]);
    mediator.hold("Released");
    assert_eq!([score(&old), score(&new)], ["1000\n", &usual]);
    mediator.finish();
    serving.proxy.follow_upgrade();
    eventually("reserved threads have their names", || {
        process::thread_names(serving.proxy.pid()).contains(&"stick-saver".to_owned())
    });
}

#[test]
fn the_units_outlive_a_process_that_the_kernel_kills() {
    for unit in [
        include_str!("../../packaging/systemd/tcpffee.service"),
        include_str!("../../packaging/systemd/tcpffee@.service"),
    ] {
        assert!(unit.contains("\nOOMPolicy=continue\n"));
    }
}

#[test]
fn a_node_tries_the_memory_for_its_table_before_the_commit() {
    let serving = Serving::clustered();
    // This process stands for an old one with a large table.
    let table = std::hint::black_box(vec![1_u8; 128 << 20]);
    let mut mediator = Mediator::start(&serving.proxy);
    let new = mediator.hold("Hello")["Hello"]["pid"].as_u64().unwrap();
    mediator.hold("Process")["Process"]["pid"] = std::process::id().into();
    mediator.hold("Ready");
    let peak = process::peak_resident_bytes(new as u32);
    mediator.kill_new();
    assert!(peak >= table.len() as u64, "{peak}");
    serving.assert_failed(&mediator.hang_up(), 6, "if memory ran out");
}

#[test]
fn a_damaged_raft_store_is_found_while_the_node_still_runs() {
    let serving = Serving::clustered();
    let check = || serving.proxy.subcommand(&["check"]).text;
    assert!(!check().contains("on this host"), "{}", check());
    let store = serving.proxy.state().path("raft/stick_table/store");
    let files = fs::read_dir(store).unwrap().map(|it| it.unwrap().path());
    let log = files.filter(|it| !it.ends_with("identity")).min().unwrap();
    let log = fs::File::options().write(true).open(log).unwrap();
    log.write_all_at(b"not a record", 500).unwrap();
    assert!(check().contains("is damaged"), "{}", check());
    serving.expect_failure(6, "is damaged");
}
