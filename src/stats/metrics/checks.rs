//! Defines the metrics of the health checks.

use super::Snapshot;
use super::format::{MAX_SERIES, Metric, Series, counter, gauge, histogram};
use crate::health::CheckState;
use crate::stats::api::healthchecks::{Check, CheckKind, CheckTarget};

pub const METRICS: &[Metric<Snapshot>] = &[
    gauge(
        "tcpffee_check_failing",
        "Whether a health check is failing, so that its fall_action applies to the group.",
        |node, out| by_check(node, out, |check| check.verdict),
    ),
    gauge(
        "tcpffee_check_observed_failing",
        "Whether a health check is failing on this node, whatever the cluster's vote is.",
        |node, out| by_check(node, out, |check| check.observation),
    ),
    gauge(
        "tcpffee_check_target_failing",
        "Whether a target is failing a health check, as this node sees it.",
        |node, out| by_target(node, out, &[], 1, |target| is_failing(target.state)),
    ),
    counter(
        "tcpffee_check_results_total",
        "Results of a target's health checks; not_run means that this host could not run the check.",
        |node, out| {
            by_target(node, out, &[("result", "passed")], 3, |target| {
                target.passed
            });
            by_target(node, out, &[("result", "failed")], 3, |target| {
                target.failed
            });
            by_target(node, out, &[("result", "not_run")], 3, |target| {
                target.not_run
            });
        },
    ),
    histogram(
        "tcpffee_check_duration_seconds",
        "Duration of health checks, whether they passed or failed.",
        |node, out| {
            out.durations(&[("kind", "tcp")], &node.check_durations.tcp);
            out.durations(&[("kind", "http")], &node.check_durations.http);
            out.durations(&[("kind", "https")], &node.check_durations.https);
            out.durations(&[("kind", "udp")], &node.check_durations.udp);
            out.durations(&[("kind", "command")], &node.check_durations.command);
        },
    ),
];

fn by_check(node: &Snapshot, out: &mut Series<'_>, state: fn(&Check) -> CheckState) {
    let checks = node.checks.iter();
    let series: Vec<_> = checks
        .map(|check| (labels(check), is_failing(state(check))))
        .collect();
    out.limited(MAX_SERIES, ["group", "check", "kind"], &[], &series, None);
}

/// Writes one series for each target of each health check. A metric may call this function several
/// times with different `fixed` labels. `parts` is the number of those calls, which share the limit
/// [`MAX_SERIES`] equally.
fn by_target(
    node: &Snapshot,
    out: &mut Series<'_>,
    fixed: &[(&str, &str)],
    parts: usize,
    value: fn(&CheckTarget) -> u64,
) {
    let series = node.checks.iter().flat_map(|check| {
        check.targets.iter().map(move |target| {
            let [group, id, kind] = labels(check);
            ([group, id, kind, target.target.clone()], value(target))
        })
    });
    let series: Vec<_> = series.collect();
    let names = ["group", "check", "kind", "target"];
    out.limited(MAX_SERIES / parts, names, fixed, &series, None);
}

fn labels(check: &Check) -> [String; 3] {
    let kind = match check.kind {
        CheckKind::Tcp => "tcp",
        CheckKind::Http => "http",
        CheckKind::Https => "https",
        CheckKind::Udp => "udp",
        CheckKind::Command => "command",
    };
    [check.group.to_string(), check.id.clone(), kind.to_owned()]
}

fn is_failing(state: CheckState) -> u64 {
    u64::from(state == CheckState::Failing)
}
