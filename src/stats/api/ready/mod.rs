//! Serves `/api/v1/ready`, which reports whether this node should get the traffic.
//!
//! Each cluster node publishes an *offer* in the Raft log of the health checks: whether it can
//! serve clients, and which groups it cannot reach. The decision compares these offers.
//!
//! ```text
//! facts ──▶ decision ──▶ 200 or 503
//!   ▲          │ this node's offer
//!   └── log of the health checks ◀── offers of the other nodes
//! ```

mod decision; // the rules for readiness, without a clock or sockets
mod facts; // collects the inputs of the decision from the running process
#[cfg(test)]
mod tests;

use std::sync::MutexGuard;

use serde::{Deserialize, Serialize};
use tcpffee_raft::ids::NodeId;
#[cfg(test)]
use utoipa::ToSchema;

use super::health::{hide_reasons, limited, probe_response};
use super::{Statistics, cluster_health};
use crate::cluster::peer_hosts;
use crate::groups::{Group, StickId};
use crate::health::votes::Offer;
use crate::stats::request::{Access, Request};
#[cfg(test)]
use crate::stats::response::Problem;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::Refused;
use crate::util::clock::Millis;
use crate::util::locks::Lock;
use decision::{History, NotReady};

/// Reports whether this node should get the traffic
///
/// This page is meant for keepalived, BGP speakers, load balancers and Kubernetes. The status is
/// 503 only if the node is stopping or is a witness, if a local problem makes it refuse every
/// client of a service, if a majority of the cluster works without it, or if another live node
/// reaches more servers. Problems that all nodes share, such as drained groups or dead servers,
/// leave the status at 200. The page is also served for OPTIONS. If the `Host` header is not an
/// accepted name (`stats_hosts`), the response shows only the status.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/ready", tag = "node",
    responses(
        (status = 200, description = "It should get the traffic", body = Ready),
        (status = 503, description = "It should not. As a problem document: the server is overloaded",
            content((Ready = "application/json"), (Problem = "application/problem+json"))),
        Refused)))]
pub(crate) fn ready(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    let mut ready = request.statistics.decide_ready();
    if request.access == Access::StatusOnly {
        hide_reasons(&mut ready.reasons);
    }
    Ok(probe_response(&ready, ready.ready))
}

/// Whether this node should get the traffic, and if not, why.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub(crate) struct Ready {
    /// True (HTTP status 200) if this node should get the traffic, otherwise false (HTTP status
    /// 503).
    pub ready: bool,
    /// Why this node should not get the traffic; empty if the node is ready.
    pub reasons: Vec<String>,
}

/// The state that is kept from one readiness decision to the next.
#[derive(Default)]
pub(super) struct Readiness {
    history: History,
    voter_contact: facts::VoterContact,
    /// Why the node was not ready at the last decision; empty if it was ready. `None` until the
    /// node has been ready once.
    reasons: Option<Vec<String>>,
}

/// The readiness state that the old process sends to the new process in an upgrade.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct HandedReadiness {
    reasons: Option<Vec<String>>,
    behind_since: Vec<(u64, StickId, Millis)>,
}

impl Readiness {
    pub fn hand_over(&self) -> HandedReadiness {
        let all = self.history.behind_since.iter();
        let all = all.map(|(&(node, group), &since)| (node.0, group, since));
        HandedReadiness {
            reasons: self.reasons.clone(),
            behind_since: all.collect(),
        }
    }

    pub fn take_over(&mut self, handed: &HandedReadiness) {
        self.reasons.clone_from(&handed.reasons);
        self.history.has_table = handed.reasons.as_ref().is_some_and(Vec::is_empty);
        let behind_since = &mut self.history.behind_since;
        for &(node, group, since) in &handed.behind_since {
            behind_since.insert((NodeId(node), group), since);
        }
    }

    /// Stores the reasons of a readiness decision (empty if the node is ready), and logs a change
    /// between ready and not ready.
    fn record(&mut self, reasons: &[String]) {
        let was_ready = self.reasons.as_ref().map(Vec::is_empty);
        match (was_ready, reasons.is_empty()) {
            (None, false) => return,
            (Some(true), false) => {
                let reasons = reasons.join("; ");
                log::warn!("this node should not get the traffic: {reasons}");
            }
            (Some(false), true) => log::info!("this node should get the traffic again"),
            _ => {}
        }
        self.reasons = Some(reasons.to_vec());
    }
}

impl Statistics {
    /// Decides whether this node should get the traffic. Also updates the node's [`Offer`], which
    /// shows the other nodes whether it can serve and which groups it cannot reach. Must be called
    /// at least once a second.
    pub(in crate::stats) fn decide_ready(&self) -> Ready {
        // Take the lock before reading the facts, so that concurrent calls cannot process older
        // facts after newer facts.
        let mut readiness = self.readiness();
        if self.sources.proxy.generation().config.is_witness {
            self.sources.health.set_offer(Offer::Withdrawn);
            let (ready, reasons) = (false, vec!["this node is a witness".to_owned()]);
            return Ready { ready, reasons };
        }
        let facts = facts::read(&self.sources, &mut readiness.voter_contact);
        let now = self.sources.clock.now();
        if self.is_rejoining() {
            // While the new process of an upgrade rejoins the cluster, repeat the readiness
            // decision from before the upgrade. Decide anew only if the node was ready, but its
            // stick table has now been unusable for too long. If the node begins to serve alone
            // meanwhile, it is ready even if it reaches fewer groups than another node, and the
            // comparison of the nodes begins anew afterwards.
            let reasons = readiness.reasons.clone().unwrap_or_default();
            let ready = reasons.is_empty();
            readiness.history.has_table |= ready;
            let has_table = |cluster| readiness.history.has_table(cluster, now);
            if facts.cluster.as_ref().is_none_or(has_table) || !ready {
                return Ready { ready, reasons };
            }
        }
        let (not_ready, offer) = readiness.history.decide(&facts, now);
        self.sources
            .health
            .set_offer(if self.evacuation.is_leaving() {
                Offer::Withdrawn
            } else {
                offer
            });
        let better = match &not_ready {
            Some(NotReady::Better(node, _) | NotReady::BesideMajority(node)) => {
                self.host_names().remove(node)
            }
            _ => None,
        };
        let not_ready = if self.evacuation.must_leave_for(better) {
            None
        } else {
            not_ready
        };
        let ready = Ready {
            ready: not_ready.is_none(),
            reasons: not_ready.map_or_else(Vec::new, |why| self.explain(why)),
        };
        self.evacuation.note_ready(&ready.reasons);
        if !facts.is_stopping {
            readiness.record(&ready.reasons);
        }
        ready
    }

    pub(super) fn readiness(&self) -> MutexGuard<'_, Readiness> {
        self.readiness.locked()
    }

    fn explain(&self, why: NotReady) -> Vec<String> {
        match why {
            NotReady::Stopping => vec!["the process is stopping".to_owned()],
            NotReady::NoSource(names) => {
                let line = |name| format!("this host holds no address of bind_source{name}");
                limited(names, line, "services have no source address")
            }
            NotReady::NoTable => {
                let mut raft = self.raft();
                // Ignore the Raft group of the health checks, because clients can be served without
                // it.
                raft.healthchecks = None;
                let mut reasons = vec!["the stick table of this node answers no client".to_owned()];
                reasons.extend(cluster_health::reasons(&raft, false));
                reasons
            }
            NotReady::BesideMajority(_) => {
                vec!["this node serves alone, but a majority works without it".to_owned()]
            }
            NotReady::Better(node, groups) => {
                let generation = self.sources.proxy.generation();
                let host = peer_hosts(&generation.config.peers).remove(&node);
                let node = host.unwrap_or_else(|| node.to_string());
                let line = |id| {
                    let title = generation.groups.by_stick_id(id).map(Group::title);
                    let title = title.unwrap_or_else(|| format!("group {id}"));
                    format!("this node cannot reach {title}, but node {node} can")
                };
                limited(groups, line, "groups cannot be reached")
            }
        }
    }
}
