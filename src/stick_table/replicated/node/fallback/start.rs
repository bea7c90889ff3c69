//! The start of a node of a pair. The log of a pair stands still while one node is alone, so that
//! node knows better than the log, and the other one has to wait for it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::config::NoQuorum;
use crate::stick_table::replicated::node::{Node, Submission};
use crate::stick_table::replicated::ops::{CLAIMS, Op};
use crate::util::clock::Millis;

/// How long after the first lease the other node may still announce claims.
const ANNOUNCED_WITHIN: Duration = Duration::from_millis(200);
/// A node whose claims never end must not keep the other from serving.
const MAX_WAIT: Duration = Duration::from_secs(120);

/// What [`Node::follow_start`] remembers.
#[derive(Debug, Default)]
pub(in super::super) struct StartState {
    first_lease: Option<Millis>,
    announcement: Option<Submission>,
}

impl Node {
    /// This process has started cold: clients wait while the other node of a pair has claims.
    pub(crate) fn await_claims(&self) {
        self.fallback.awaits_claims.store(true, Ordering::Release);
    }

    pub(in super::super) fn awaits_claims(&self) -> bool {
        self.fallback.awaits_claims.load(Ordering::Acquire)
    }

    /// Whether clients wait because the other node has announced claims.
    pub(crate) fn is_behind_other(&self) -> bool {
        self.awaits_claims() && self.has_other_claims()
    }

    /// Whether this node's own statuses and checks count. After a start they do so before it is
    /// alone, if the earlier process was: the log's are older.
    pub(crate) fn decides_alone(&self) -> bool {
        self.is_alone() || self.fallback.is_resuming.load(Ordering::Acquire)
    }

    fn has_other_claims(&self) -> bool {
        let roles = self.replica.roles();
        roles.members == 2 && roles.claiming.iter().any(|&it| it != self.identity.node)
    }

    /// To be called at each tick, before [`Node::follow_quorum`].
    pub(in super::super) fn follow_start(&self, state: &mut StartState) {
        let (fallback, now) = (&self.fallback, self.runtime.running_time());
        let has_lease = self.has_lease();
        let is_pair = has_lease && self.replica.roles().members == 2;
        if fallback.is_resuming.load(Ordering::Acquire) {
            let assigns = self.policy.load().no_quorum == NoQuorum::Assign;
            if is_pair && assigns && !self.is_alone() {
                // It returns as a node that was alone all the time does.
                self.quorum.lose(now);
            } else if has_lease || !assigns || self.is_alone() {
                fallback.is_resuming.store(false, Ordering::Release);
            }
        }
        if self.awaits_claims() && (has_lease || self.is_alone()) {
            let waited = now.since(*state.first_lease.get_or_insert(now));
            let is_clear = waited >= ANNOUNCED_WITHIN && !self.has_other_claims();
            if !is_pair || is_clear || waited >= MAX_WAIT || self.is_alone() {
                fallback.awaits_claims.store(false, Ordering::Release);
            }
        }
        self.announce_claims(state);
    }

    /// Without a leader this proposal waits, so it is among the first that the next one gets.
    fn announce_claims(&self, state: &mut StartState) {
        let has_claims = self.decides_alone() || self.has_claims();
        let roles = self.replica.roles();
        if roles.claiming.contains(&self.identity.node) != has_claims
            && self.replica.version() >= CLAIMS
            && state.announcement.as_ref().is_none_or(Submission::is_done)
            && (self.has_lease() || self.has_table())
        {
            state.announcement = Some(self.submit_ops(vec![Op::Claiming(has_claims)]));
        }
    }
}
