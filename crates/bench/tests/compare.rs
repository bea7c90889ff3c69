//! The comparison itself, run with a little work.

use std::os::unix::fs::symlink;
use std::process::{Command, Output};

fn compare(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_tcpffee-bench"))
        .arg("compare")
        .args(arguments)
        .output()
        .expect("the program can be started")
}

#[test]
fn every_workload_runs_through_the_bare_relay_without_a_failed_connection() {
    let output = compare(&[
        "--balancers",
        "bare",
        "--quick",
        "--scale",
        "0.1",
        "--rounds",
        "1",
    ]);
    let table = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{stderr}", output.status);
    for workload in [
        "connect,",
        "ping-pong",
        "server to client",
        "client to server",
        "idle",
    ] {
        assert!(table.contains(workload), "{workload} is missing in {table}");
    }
    let has_link = !stderr.contains("skipping the workload `far`");
    assert_eq!(
        stderr.matches("errors 0").count(),
        7 + usize::from(has_link),
        "{stderr}"
    );
    if has_link {
        let (_, row) = table.split_once("elapsed ms per answer").unwrap();
        let ms: f64 = row.split_whitespace().next().unwrap().parse().unwrap();
        assert!(ms >= 3.0, "the answers did not cross the link: {table}");
    }
}

#[test]
fn a_balancer_that_is_missing_is_named_with_what_to_do() {
    let output = compare(&[
        "--balancers",
        "haproxy",
        "--haproxy",
        "/nonexistent/haproxy",
    ]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr.contains("/nonexistent/haproxy; install the package haproxy"),
        "{stderr}"
    );
}

#[test]
fn a_balancer_that_does_not_listen_is_an_error_with_its_output() {
    let output = compare(&["--balancers", "tcpffee", "--tcpffee", "/bin/false"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr.contains("the balancer ended, exit status: 1"),
        "{stderr}"
    );
}

/// Runs `--fail-on-loss` with chains of so many relays in place of the two builds.
fn compare_chains(own: u8, other: u8) -> std::io::Result<Output> {
    let dir = tempfile::tempdir()?;
    symlink(
        env!("CARGO_BIN_EXE_tcpffee-bench"),
        dir.path().join("tcpffee-bench"),
    )?;
    let [own, other] = [own, other].map(|relays| format!("{}/{relays}", dir.path().display()));
    for link in [&own, &other] {
        symlink(
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/relays.sh"),
            link,
        )?;
    }
    let mut arguments = vec!["--tcpffee", &own, "--other-tcpffee", &other];
    arguments.extend(
        "--fail-on-loss --balancers tcpffee --only pingpong --scale 0.005 --rounds 1".split(' '),
    );
    Ok(compare(&arguments))
}

#[test]
fn a_slower_build_is_measured_twice_and_fails() {
    let output = compare_chains(8, 1).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert_eq!(stderr.matches("errors 0").count(), 4, "{stderr}");
    assert!(
        stderr.contains("64 connections: CPU µs per round trip: "),
        "{stderr}"
    );
}

#[test]
fn a_faster_build_passes() {
    let output = compare_chains(1, 8).unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn fail_on_loss_needs_both_builds() {
    assert_eq!(compare(&["--fail-on-loss"]).status.code(), Some(2));
    let output = compare(&[
        "--fail-on-loss",
        "--other-tcpffee=/bin/false",
        "--balancers=bare",
    ]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("add tcpffee to --balancers"));
}

#[test]
fn a_link_that_cannot_be_created_is_an_error_only_with_fail_on_loss() {
    for (flag, code) in [(None, 0), (Some("--fail-on-loss"), 1)] {
        let output = Command::new(env!("CARGO_BIN_EXE_tcpffee-bench"))
            .args(["compare", "--only=far", "--balancers=tcpffee"])
            .args(["--tcpffee=/bin/false", "--other-tcpffee=/bin/false"])
            .args(flag)
            .env("PATH", "/nonexistent") // so that root cannot create the link either
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{stderr}");
        assert!(stderr.contains("the link of 3 ms needs root"), "{stderr}");
    }
}
