//! Tests of the metrics' format and limits, with a made-up [`Snapshot`](super::Snapshot).

mod manual; // writes docs/METRICS.md
mod snapshot; // a snapshot in which every value is different
mod values; // each value appears in its metric

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};

use tcpffee_test_support::exposition::Exposition;
use tcpffee_test_support::real;

use super::format::MAX_SERIES;
use crate::net::address::Port;
use crate::proxy::{OTHER_PORT, PortTraffic};
use crate::stats::api::groups::Group;
use snapshot::snapshot;

/// The program that knows Prometheus' formats, and its package.
const PROMTOOL: (&str, &str) = ("promtool", "prometheus");

#[test]
fn every_sample_has_help_and_type_and_histograms_add_up() {
    let exposition = Exposition::parse(&snapshot().to_text());
    assert!(exposition.samples.len() > 150);
    exposition.assert_is_sound();
}

#[test]
fn a_standalone_node_has_no_series_of_a_cluster() {
    let mut snapshot = snapshot();
    snapshot.raft.stick_table = None;
    snapshot.raft.node = None;
    let exposition = Exposition::parse(&snapshot.to_text());
    exposition.assert_is_sound();
    let mut raft = exposition.samples.iter().map(|sample| &sample.name);
    assert!(
        !raft.any(|name| {
            name.starts_with("tcpffee_raft_") || name.starts_with("tcpffee_cluster_")
        })
    );
}

#[test]
#[ignore = "takes long"]
fn no_metric_has_more_series_than_the_limit_and_the_rest_is_summed() {
    let mut snapshot = snapshot();
    let template = snapshot.groups[0].clone();
    let port = PortTraffic {
        connections: 1,
        accepted: 2,
    };
    snapshot.ports = (OTHER_PORT.number()..3_000)
        .map(|number| (Port::Tcp(number), port))
        .collect();
    snapshot.groups = (0..1_500)
        .map(|id| Group {
            id,
            name: None,
            connect_failures: (0..3)
                .map(|number| (format!("192.0.2.{number}:80"), 1))
                .collect(),
            ..template.clone()
        })
        .collect();
    let check = snapshot.checks[0].clone();
    snapshot.checks = (0..2_000).map(|_| check.clone()).collect();
    for (number, check) in snapshot.checks.iter_mut().enumerate() {
        check.group = number as u32;
    }
    let exposition = Exposition::parse(&snapshot.to_text());
    exposition.assert_is_sound();
    let mut by_metric = BTreeMap::<&str, usize>::new();
    for sample in &exposition.samples {
        *by_metric.entry(&sample.name).or_default() += 1;
    }
    for metric in [
        "tcpffee_connections",
        "tcpffee_connections_accepted_total",
        "tcpffee_target_connect_failures_total",
        "tcpffee_check_target_failing",
        "tcpffee_check_results_total",
        "tcpffee_group_sticks",
    ] {
        let series = by_metric[metric];
        assert!(
            (MAX_SERIES - 2..=MAX_SERIES).contains(&series),
            "{metric}: {series}"
        );
    }
    let value = |metric, labels: &[(&str, &str)]| exposition.value(metric, labels);
    let others = value("tcpffee_connections", &[("port", "other")]);
    assert_eq!(others, Some(3_000.0 - 999.0), "nothing is lost in the sum");
    let others = value(
        "tcpffee_target_connect_failures_total",
        &[("group", "other"), ("target", "other")],
    );
    assert_eq!(others, Some(4_500.0 - 999.0));
    let others = value("tcpffee_group_connections_total", &[("group", "other")]);
    assert_eq!(others, Some(500.0 * 23.0 + 5.0));
    let left_out = value(
        "tcpffee_metrics_series_left_out",
        &[("metric", "tcpffee_connections")],
    );
    assert_eq!(left_out, Some(2_999.0 - 999.0));
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_metrics() {
    real::require(&[PROMTOOL]);
    let mut promtool = Command::new(real::find(PROMTOOL.0, PROMTOOL.1))
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = promtool.stdin.take().unwrap();
    input.write_all(snapshot().to_text().as_bytes()).unwrap();
    drop(input);
    let output = promtool.wait_with_output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy_owned(said);
    assert!(output.status.success() && said.is_empty(), "{said}");
}
