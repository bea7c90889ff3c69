//! Serves `/api/v1/healthchecks`, which shows the health checks with their targets and results.

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::{Statistics, page_response, seconds};
use crate::config::{GroupId, KindOfCheck};
use crate::health::votes::Vote;
use crate::health::{CheckResult, CheckState, CheckView, PastCheckView, TargetLimits, TargetView};
use crate::stats::request::Request;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};

/// The number of targets after which a page of health checks ends.
const TARGETS_PER_PAGE: usize = 512;
/// The maximum number of targets listed per health check and per group. With their recent results,
/// a group's targets then take about 12 MB.
const TARGET_LIMITS: TargetLimits = TargetLimits {
    per_check: 1_000,
    per_group: 4_000,
};

/// Lists the health checks
///
/// Returns an array, sorted by group and check id. `limit` is a number of groups, not of checks. If
/// more checks follow, the `Link` header names the next page (`rel="next"`).
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/healthchecks", tag = "groups",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000,
            description = "Most groups whose checks are on the page; 100 by default. Checks with very many targets make a page shorter."),
        ("after" = Option<u64>, Query, minimum = 0, maximum = 4294967295_u64,
            description = "Only checks of groups with larger ids"),
    ),
    responses(
        (status = 200, description = "A page of checks", body = Vec<Check>,
            headers(("Link" = Option<String>, description = "The next page, if there is one"))),
        Refused, Busy)))]
pub fn healthchecks(request: &Request<'_>) -> Result<Response, Response> {
    let read_page = Statistics::checks_page;
    page_response(request, "/api/v1/healthchecks", read_page, |it| it.group)
}

/// The settings and the current state of one health check of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Check {
    /// The id of the group that is checked.
    pub group: u32,
    /// The check's id. It is a hash of the check's settings, and therefore the same on every node.
    pub id: String,
    /// The kind of check, such as `tcp` or `http`.
    pub kind: CheckKind,
    /// The name by which messages refer to the check.
    #[cfg_attr(test, schema(example = "HTTP GET /health"))]
    pub title: String,
    /// The port that is checked instead of the targets' own ports (`port`); null if there is none.
    pub port: Option<u16>,
    /// The path that an HTTP check requests; null for other kinds of check.
    #[cfg_attr(test, schema(example = "/health"))]
    pub path: Option<String>,
    /// The check's `steps`; empty if it has none. For data that is sent, only the length is shown.
    pub steps: Vec<String>,
    /// The check's TLS settings; null if the check does not use TLS.
    pub tls: Option<CheckTls>,
    /// Seconds between two checks (`interval`).
    pub interval_seconds: f64,
    /// Seconds after which a check fails (`timeout`).
    pub timeout_seconds: f64,
    /// Number of consecutive failures after which a target is marked as failing.
    pub fall: u32,
    /// Number of consecutive successes after which a target is marked as passing; 0 for
    /// `rise = "manual"`, with which an operator has to enable the group again.
    pub rise: u32,
    /// The status that the group gets while the check is failing.
    #[cfg_attr(test, schema(example = "Disabled"))]
    pub fall_action: String,
    /// The check's state according to this node's own results: failing if any target is failing.
    pub observation: CheckState,
    /// The state of the check that decides the group's status. In a cluster, it is the result of a
    /// vote among the nodes. On a standalone node, it equals `observation`.
    pub verdict: CheckState,
    /// The state of this check as reported by each cluster node that runs it. These votes decide
    /// `verdict`. Empty on a standalone node.
    pub votes: Vec<CheckVote>,
    /// The distinct targets that are checked. At most 1,000 are listed per check, and 4,000 for all
    /// checks of a group.
    pub targets: Vec<CheckTarget>,
    /// Number of targets that are omitted from `targets`.
    pub targets_left_out: u64,
}

/// The TLS settings of a health check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct CheckTls {
    /// Whether the server's certificate is verified (`tls_verify`).
    pub verify: bool,
    /// The server name for TLS (`tls_name`); null if the name comes from the Host header or the
    /// target.
    pub name: Option<String>,
    /// The file with the trusted CA certificates (`tls_ca_file`); null if the system's certificates
    /// are used.
    pub ca_file: Option<String>,
}

/// The state of a health check as one cluster node has reported it. This is the node's vote on
/// whether the check is failing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct CheckVote {
    /// The voting node's id, a MAC address.
    pub node: String,
    /// The state that the node has last reported for the check.
    pub state: CheckState,
    /// Whether the node's vote on the health check is counted. This requires that the node is in
    /// contact with the cluster, and has reported its results since that contact began.
    pub counts: bool,
}

/// The method by which a health check tests a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CheckKind {
    /// The check opens a TCP connection, optionally with TLS, and runs its `steps` if it has any.
    #[default]
    Tcp,
    /// The check sends an HTTP request and validates the response.
    Http,
    /// The check sends an HTTP request over TLS and validates the response.
    Https,
    /// The check runs its `steps` over UDP, or sends an empty datagram.
    Udp,
    /// The check runs an external program.
    #[serde(other)]
    // `tcpffee status` shows no kind, so a kind of a newer process must not fail it
    Command,
}

/// The state of one target of a health check. Counters begin when the process starts, or when the
/// target is added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct CheckTarget {
    /// The checked server's address, as written in the configuration.
    pub target: String,
    /// The target's state according to this node's checks.
    pub state: CheckState,
    /// Number of consecutive recent results that contradict `state`. The state changes when this
    /// reaches `fall` or `rise`.
    pub streak: u32,
    /// Whether the target's failures have no effect, because the service's servers have not opened
    /// its port yet.
    pub ignored: bool,
    /// The result of the last check; null before the first check.
    pub last_result: Option<CheckResult>,
    /// The last error, whether the target or this host caused it; null if there was no error.
    pub last_error: Option<String>,
    /// How long the last check took; null before the first check.
    pub duration_seconds: Option<f64>,
    /// How long ago the last check ended; null before the first check.
    pub checked_seconds_ago: Option<f64>,
    /// Number of checks that the target has passed.
    pub passed: u64,
    /// Number of checks that the target has failed.
    pub failed: u64,
    /// Number of checks that could not run because of a problem on this host. They do not change
    /// the target's state.
    pub not_run: u64,
    /// The most recent results, oldest first, at most 30.
    pub history: Vec<PastResult>,
}

/// The result of one past run of a health check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct PastResult {
    /// Whether the check passed, failed, or could not run.
    pub result: CheckResult,
    /// How long the check took.
    pub duration_seconds: f64,
    /// How long ago the check ended.
    pub seconds_ago: f64,
}

impl Statistics {
    /// Returns the health checks of at most `limit` groups with ids above `after`, and whether more
    /// checks follow. Very many targets make a page shorter, but a group's checks are never split
    /// across pages.
    pub fn checks_page(&self, limit: usize, after: Option<u32>) -> (Vec<Check>, bool) {
        let health = &self.sources.health;
        let (mut page, mut groups, mut targets) = (Vec::new(), 0, 0);
        let mut last = after.map(GroupId);
        while let Some(group) = health.next_checked_group(last) {
            if groups == limit || targets >= TARGETS_PER_PAGE {
                return (page, true);
            }
            let checks = self.checks_of(group);
            targets += checks
                .iter()
                .map(|check| check.targets.len())
                .sum::<usize>();
            groups += 1;
            page.extend(checks);
            last = Some(group);
        }
        (page, false)
    }

    /// Returns the health checks of one group, sorted by check id.
    pub(super) fn checks_of(&self, group: GroupId) -> Vec<Check> {
        let checks = self.sources.health.checks_of(group, TARGET_LIMITS);
        checks.into_iter().map(Check::from).collect()
    }

    /// Returns all health checks with their targets, but without the history of results. The
    /// metrics use this.
    pub(in crate::stats) fn check_counts(&self) -> Vec<Check> {
        let checks = self.sources.health.checks();
        checks.into_iter().map(Check::from).collect()
    }
}

impl From<CheckView> for Check {
    fn from(check: CheckView) -> Check {
        let definition = &check.definition;
        let (http, tls) = (definition.http(), &definition.tls);
        Check {
            group: check.group.0,
            id: check.id.to_string(),
            kind: match &definition.kind {
                KindOfCheck::Tcp => CheckKind::Tcp,
                KindOfCheck::Udp => CheckKind::Udp,
                KindOfCheck::Http(_) if tls.is_on => CheckKind::Https,
                KindOfCheck::Http(_) => CheckKind::Http,
                KindOfCheck::Command(_) => CheckKind::Command,
            },
            title: definition.title(),
            port: definition.port,
            path: http.map(|http| http.shown_target()),
            steps: definition.steps.iter().map(ToString::to_string).collect(),
            tls: tls.is_on.then(|| CheckTls {
                verify: tls.verify,
                name: tls.name.clone(),
                ca_file: tls.ca_file.as_ref().map(|path| path.display().to_string()),
            }),
            interval_seconds: definition.interval.as_secs_f64(),
            timeout_seconds: definition.timeout.as_secs_f64(),
            fall: definition.fall,
            rise: definition.rise.number(),
            fall_action: definition.fall_action.to_string(),
            observation: check.observation,
            verdict: check.verdict,
            votes: check.votes.iter().map(CheckVote::from).collect(),
            targets: check.targets.into_iter().map(CheckTarget::from).collect(),
            targets_left_out: check.targets_left_out as u64,
        }
    }
}

impl From<&Vote> for CheckVote {
    fn from(vote: &Vote) -> CheckVote {
        CheckVote {
            node: vote.node.to_string(),
            state: vote.state,
            counts: vote.counts,
        }
    }
}

impl From<TargetView> for CheckTarget {
    fn from(target: TargetView) -> CheckTarget {
        let last = target.history.last();
        CheckTarget {
            target: target.target.to_string(),
            state: target.streak.state,
            streak: target.streak.against,
            ignored: target.is_ignored,
            last_result: last.map(|last| last.result),
            duration_seconds: last.map(|last| last.took.as_secs_f64()),
            checked_seconds_ago: last.map(|last| seconds(last.ago)),
            passed: target.passed,
            failed: target.failed,
            not_run: target.not_run,
            history: target.history.iter().map(PastResult::from).collect(),
            last_error: target.last_error,
        }
    }
}

impl From<&PastCheckView> for PastResult {
    fn from(check: &PastCheckView) -> PastResult {
        PastResult {
            result: check.result,
            duration_seconds: check.took.as_secs_f64(),
            seconds_ago: seconds(check.ago),
        }
    }
}
