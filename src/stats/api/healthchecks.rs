//! `/api/v1/healthchecks`: health checks, their targets and results.

use serde::Serialize;
#[cfg(test)]
use utoipa::ToSchema;

use super::{Statistics, page_response, seconds};
use crate::config::{GroupId, Protocol};
use crate::health::votes::Vote;
use crate::health::{CheckResult, CheckState, CheckView, PastCheckView, TargetLimits, TargetView};
use crate::stats::request::{Query, Request};
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};

/// A page ends after this many targets.
const TARGETS_PER_PAGE: usize = 512;
/// Most targets that are listed. With their last results these are about 12 MB.
const TARGET_LIMITS: TargetLimits = TargetLimits {
    per_check: 1_000,
    per_group: 4_000,
};

/// Health checks
///
/// An array, by group and id. `limit` counts groups, not checks. If more follow, the `Link` header names
/// the next page (`rel="next"`).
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
    let mut query = Query::parse(request.query)?;
    let (limit, after) = (
        query.limit()?,
        query.take("after", |it| request.statistics.group_id(it))?,
    );
    query.finish()?;
    let page = request.statistics.checks_page(limit, after);
    let group_of = |check: &Check| check.group;
    Ok(page_response("/api/v1/healthchecks", page, limit, group_of))
}

/// A health check of a group.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Check {
    /// The group.
    pub group: u32,
    /// Its id, a hash of its settings: the same on every node.
    pub id: String,
    /// How it checks.
    pub kind: CheckKind,
    /// The requested path of an HTTP check; otherwise null.
    #[cfg_attr(test, schema(example = "/health"))]
    pub path: Option<String>,
    /// Its `steps`, with only the length of what is sent; empty if it has none.
    pub steps: Vec<String>,
    /// The TLS settings of a check over TLS; otherwise null.
    pub tls: Option<CheckTls>,
    /// Seconds between two checks (`interval`).
    pub interval_seconds: f64,
    /// Seconds after which a check fails (`timeout`).
    pub timeout_seconds: f64,
    /// How many failures in a row make a target failing.
    pub fall: u32,
    /// How many successes in a row make a target passing; 0 for `"manual"`.
    pub rise: u32,
    /// The group's status while the check is failing.
    #[cfg_attr(test, schema(example = "Disabled"))]
    pub fall_action: String,
    /// What this node sees: failing if any target is failing.
    pub observation: CheckState,
    /// What applies to the group. In a cluster its nodes vote on it; otherwise it is the observation.
    pub verdict: CheckState,
    /// In a cluster, what each node with this check sees; otherwise empty.
    pub votes: Vec<CheckVote>,
    /// The group's distinct targets: at most 1,000, and 4,000 for all checks of a group.
    pub targets: Vec<CheckTarget>,
    /// How many further targets there are.
    pub targets_left_out: u64,
}

/// The TLS settings of a check.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct CheckTls {
    /// Whether the certificate is verified (`tls_verify`).
    pub verify: bool,
    /// `tls_name`; null if the name is that of the Host header or the target.
    pub name: Option<String>,
    /// `tls_ca_file`; null for the system's authorities.
    pub ca_file: Option<String>,
}

/// What a node of the cluster sees.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct CheckVote {
    /// The node's id, a MAC address.
    pub node: String,
    /// What it last reported.
    pub state: CheckState,
    /// Whether its vote counts: only while the node is connected and has reported since.
    pub counts: bool,
}

/// How a check checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CheckKind {
    /// It connects, with `tls` or without, and runs its `steps` if it has any.
    Tcp,
    /// It sends an HTTP request and checks the response.
    Http,
    /// The same over TLS.
    Https,
    /// It runs its `steps` over UDP, or sends an empty datagram.
    Udp,
    /// It runs a program.
    Command,
}

/// A target of a check. Counters begin at the start of the process, or when the target was added.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct CheckTarget {
    /// The target, as configured.
    pub target: String,
    /// Its state.
    pub state: CheckState,
    /// How many of the last results in a row contradict the state.
    pub streak: u32,
    /// The last result; null before the first check.
    pub last_result: Option<CheckResult>,
    /// The last error, of the target or of this host; null if there was none.
    pub last_error: Option<String>,
    /// How long the last check took.
    pub duration_seconds: Option<f64>,
    /// How long ago the last check ended.
    pub checked_seconds_ago: Option<f64>,
    /// Passed checks.
    pub passed: u64,
    /// Failed checks.
    pub failed: u64,
    /// Checks that this host could not make. They do not change the state.
    pub not_run: u64,
    /// The last results, oldest first, at most 30.
    pub history: Vec<PastResult>,
}

/// An earlier result.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct PastResult {
    /// The result.
    pub result: CheckResult,
    /// How long the check took.
    pub duration_seconds: f64,
    /// How long ago it ended.
    pub seconds_ago: f64,
}

impl Statistics {
    /// The checks of at most `limit` groups with larger ids than `after`, and whether more follow. Very
    /// many targets make a page shorter, but a group's checks are always on one page.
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

    /// The checks of a group, by id.
    pub(super) fn checks_of(&self, group: GroupId) -> Vec<Check> {
        let checks = self.sources.health.checks_of(group, TARGET_LIMITS);
        checks.into_iter().map(Check::from).collect()
    }

    /// All checks and targets, without their last results.
    pub(in crate::stats) fn check_counts(&self) -> Vec<Check> {
        let checks = self.sources.health.checks();
        checks.into_iter().map(Check::from).collect()
    }
}

impl From<CheckView> for Check {
    fn from(check: CheckView) -> Check {
        let definition = &check.definition;
        let (http, tls) = (definition.http.as_ref(), &definition.tls);
        Check {
            group: check.group.0,
            id: check.id.to_string(),
            kind: match http {
                Some(http) if http.tls => CheckKind::Https,
                Some(_) => CheckKind::Http,
                None if definition.command.is_some() => CheckKind::Command,
                None if definition.protocol == Protocol::Udp => CheckKind::Udp,
                None => CheckKind::Tcp,
            },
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
            rise: definition.rise,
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
