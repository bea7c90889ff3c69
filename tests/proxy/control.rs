//! The control socket: `reload`, `stop` and `cluster form` report what has happened.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::{BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use crate::support;
use rustix::process::Signal;
use support::{AddressBlock, Backend, Proxy, Settings, client, eventually};

fn settings(block: &AddressBlock) -> Settings {
    Settings::new(block).group(0, block.backend(0))
}

fn connect(proxy: &Proxy) -> UnixStream {
    let path = proxy.state().pid_path().with_extension("sock");
    let stream = UnixStream::connect(path).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    stream
}

#[test]
fn a_reload_reports_what_changed() {
    let block = AddressBlock::claim();
    let mut proxy = Proxy::start(&settings(&block));
    let drained = settings(&block)
        .group_set(0, "drain", true)
        .set("expiration", 90);
    let answer = proxy.reload(&drained);
    assert_eq!(answer.code, 0, "{}", answer.text);
    assert!(
        answer.text.contains("groups.0.drain: false → true"),
        "{}",
        answer.text
    );
    assert!(answer.text.contains("expiration"), "{}", answer.text);
    let answer = proxy.reload(&drained);
    assert_eq!(answer.code, 0);
    assert!(
        answer.text.contains("nothing has changed"),
        "{}",
        answer.text
    );
}

#[test]
fn a_refused_reload_reports_why_and_changes_nothing() {
    let block = AddressBlock::claim();
    let backend = Backend::echo("alder", block.backend(0), &support::settings::PORTS);
    let mut proxy = Proxy::start(&settings(&block));
    let bad = settings(&block)
        .set("expiration", "soon")
        .group_set(0, "wieght", 2);
    let answer = proxy.reload(&bad);
    assert_eq!(answer.code, 1, "{}", answer.text);
    for part in ["expiration", "soon", "wieght", "weight"] {
        assert!(
            answer.text.contains(part),
            "{part} is missing in {}",
            answer.text
        );
    }
    let answer = proxy.reload(&settings(&block).set("workers", 1));
    assert_eq!(answer.code, 1, "{}", answer.text);
    assert!(answer.text.contains("workers"), "{}", answer.text);
    assert_eq!(
        client::ask(block.client(0), block.listener(5280)).unwrap(),
        backend.name()
    );
}

#[test]
fn a_stop_returns_when_the_process_has_gone() {
    let block = AddressBlock::claim();
    let mut proxy = Proxy::start(&settings(&block));
    let answer = proxy.subcommand(&["stop"]);
    assert_eq!(answer.code, 0, "{}", answer.text);
    assert!(answer.text.contains("stopped"), "{}", answer.text);
    // When it returns the files and the lock are gone; the process ends a moment later.
    assert!(!proxy.state().pid_path().exists());
    assert_eq!(proxy.wait_exit(Duration::from_secs(20)).code(), Some(0));
}

#[test]
fn a_stop_reports_connections_that_were_cut() {
    let block = AddressBlock::claim();
    let _backend = Backend::echo("alder", block.backend(0), &support::settings::PORTS);
    let mut proxy = Proxy::start(&settings(&block).set("shutdown_grace", 0.2));
    let (_, stream) = client::greet(block.client(0), block.listener(5280)).unwrap();
    let answer = proxy.subcommand(&["stop"]);
    assert_eq!(answer.code, 5, "{}", answer.text);
    assert!(answer.text.contains("1 connection cut"), "{}", answer.text);
    drop(stream);
    assert_eq!(proxy.wait_exit(Duration::from_secs(20)).code(), Some(5));
}

#[test]
fn a_stop_waits_for_connections_that_end_in_time() {
    let block = AddressBlock::claim();
    let _backend = Backend::echo("alder", block.backend(0), &support::settings::PORTS);
    let mut proxy = Proxy::start(&settings(&block));
    let (_, stream) = client::greet(block.client(0), block.listener(5280)).unwrap();
    std::thread::scope(|scope| {
        let stop = scope.spawn(|| proxy.subcommand(&["stop"]));
        proxy.log.wait("it stops", |line| line.contains("stopping"));
        client::exchange(&stream, b"still here").unwrap();
        drop(stream);
        let answer = stop.join().unwrap();
        assert_eq!(answer.code, 0, "{}", answer.text);
    });
    assert_eq!(proxy.wait_exit(Duration::from_secs(20)).code(), Some(0));
}

#[test]
fn only_owner_and_group_may_use_the_socket() {
    let block = AddressBlock::claim();
    let proxy = Proxy::start(&settings(&block));
    let path = proxy.state().pid_path().with_extension("sock");
    let mode = std::fs::metadata(path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o660);
}

#[test]
fn hostile_clients_harm_nobody() {
    let block = AddressBlock::claim();
    let _backend = Backend::echo("alder", block.backend(0), &support::settings::PORTS);
    let mut proxy = Proxy::start(&settings(&block));
    let before = proxy.settled_descriptors();
    let mut silent: Vec<_> = (0..10).map(|_| connect(&proxy)).collect();
    for text in ["\0\0\0\n", "{\"command\":\"explode\"}\n", "[[[[[[\n"] {
        let mut stream = connect(&proxy);
        stream.write_all(text.as_bytes()).unwrap();
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line).unwrap();
        assert!(line.contains("\"failed\""), "{line}");
    }
    let started = Instant::now();
    let answer = proxy.reload(&settings(&block).set("expiration", 30));
    assert_eq!(answer.code, 0, "{}", answer.text);
    assert!(
        started.elapsed() < Duration::from_secs(4),
        "silent clients held up a reload"
    );
    assert_eq!(
        client::ask(block.client(0), block.listener(5280)).unwrap(),
        "alder"
    );
    silent.clear();
    eventually("no descriptor is left", || {
        proxy.descriptors() <= before + 1
    });
    assert_eq!(proxy.stop(), 0);
}

/// Every command reports within seconds that a suspended process does not answer, and leaves no request
/// that it would carry out later.
#[test]
#[ignore = "takes long"]
fn every_command_reports_a_suspended_process() {
    let block = AddressBlock::claim();
    let _backend = Backend::echo("alder", block.backend(0), &support::settings::PORTS);
    let proxy = Proxy::start(&settings(&block));
    proxy.pause();
    let (pid, mark) = (proxy.pid(), proxy.log.mark());
    for arguments in [
        &["status"][..],
        &["sticks"],
        &["reload"],
        &["drain", "0"],
        &["stop"],
    ] {
        let began = Instant::now();
        let answer = proxy.subcommand(arguments);
        assert_eq!(answer.code, 4, "{arguments:?}: {}", answer.text);
        let told = format!(
            "tcpffee (PID {pid}) does not answer: it is stopped (SIGSTOP); `kill -CONT {pid}`"
        );
        assert!(answer.text.contains(&told), "{}", answer.text);
        let took = began.elapsed();
        assert!(took < Duration::from_secs(20), "{arguments:?}: {took:?}");
    }
    proxy.signal(Signal::CONT);
    let answer = proxy.subcommand(&["status"]);
    assert_eq!(answer.code, 0, "{}", answer.text);
    let later = proxy.log.lines().split_off(mark);
    assert!(
        !later
            .iter()
            .any(|line| line.contains("received by the control socket")),
        "{later:?}"
    );
}

#[test]
fn a_command_that_gave_up_on_a_paused_process_undoes_no_later_command() {
    const GROUPS: u8 = 6;
    let block = AddressBlock::claim();
    let groups = (0..GROUPS).fold(Settings::new(&block), |settings, it| {
        settings.group(it.into(), block.backend(it))
    });
    let proxy = Proxy::start(&groups);
    let order = |verb: &str, group: u8| {
        let group = group.to_string();
        let group = &support::named_service::arguments(&[verb, &group])[1];
        let stream = connect(&proxy);
        let status = if verb == "enable" { "Up" } else { "Disabled" };
        let request = serde_json::json!({ "command": { "set_status": {
            "groups": { "group": group }, "status": status,
            "keep": false, "unless_last": false, "waits": false,
        }}});
        let line = format!("{request}\n");
        (&stream).write_all(line.as_bytes()).unwrap();
        stream
    };
    let count_up = || {
        let groups = support::http::json(proxy.statistics(), "/api/v1/groups");
        let groups = groups.as_array().unwrap().iter();
        groups.filter(|it| it["status"] == "Up").count()
    };
    for _ in 0..10 {
        proxy.pause();
        let later = (0..GROUPS).map(|group| {
            // Shut the socket down, because another test's child may briefly hold a copy of it.
            order("disable", group).shutdown(Shutdown::Both).unwrap();
            order("enable", group)
        });
        let later = Vec::from_iter(later);
        proxy.signal(Signal::CONT);
        for stream in later {
            let mut answer = String::new();
            BufReader::new(stream).read_line(&mut answer).unwrap();
            assert!(answer.contains("Disabled -> Up"), "{answer}");
        }
        assert_eq!(count_up(), usize::from(GROUPS));
    }
    let _silent = connect(&proxy);
    drop(order("disable", 0));
    eventually("a command whose sender has left is obeyed", || {
        count_up() == usize::from(GROUPS) - 1
    });
}

#[test]
fn a_process_killed_during_a_stop_is_reported() {
    let block = AddressBlock::claim();
    let _backend = Backend::echo("alder", block.backend(0), &support::settings::PORTS);
    let mut proxy = Proxy::start(&settings(&block));
    let _open = client::greet(block.client(0), block.listener(5280)).unwrap();
    let log = proxy.log.clone();
    let arguments = (proxy.state().clone(), proxy.pid());
    std::thread::scope(|scope| {
        let stop = scope.spawn(move || {
            let output = std::process::Command::new(support::proxy::binary())
                .arg("stop")
                .env("TCPFFEE_PID_PATH", arguments.0.pid_path())
                .output()
                .unwrap();
            (
                output.status.code(),
                String::from_utf8(output.stderr).unwrap(),
            )
        });
        log.wait("it stops", |line| line.contains("stopping"));
        proxy.kill9();
        let (code, text) = stop.join().unwrap();
        assert_eq!(code, Some(4), "{text}");
        assert!(text.contains("ended without saying how"), "{text}");
    });
}

#[test]
fn a_standalone_node_refuses_to_form_a_cluster_and_keeps_running() {
    let block = AddressBlock::claim();
    let mut proxy = Proxy::start(&settings(&block));
    for arguments in [&["cluster", "form"][..], &["cluster", "form", "--yes"]] {
        let answer = proxy.subcommand(arguments);
        assert_eq!(answer.code, 1, "{}", answer.text);
        assert!(
            answer.text.contains("this node runs alone"),
            "{}",
            answer.text
        );
    }
    proxy.reload_ok(&settings(&block));
}
