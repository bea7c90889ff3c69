//! The registration of this process in the log.
//!
//! A process registers by stating its configuration. From then on, the log relies on it to report its
//! connections and to answer checks for idle entries. The leader unregisters a process that is
//! silent; then the process has to state its configuration again.
//!
//! The statistics call a registration a session.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tcpffee_raft::ids::Index;

use crate::stick_table::replicated::agreed::{Agreed, AgreedMember};
use crate::stick_table::replicated::ops::{MemberConfig, ORDERS, Op};

use super::records::Hold;
use super::{Node, Submission, for_each_slot};

/// What the log is known to say about this process.
#[derive(Debug)]
pub(super) struct Registration {
    is_stated: AtomicBool,
    /// The index at which this process was last unregistered.
    pub ended_at: AtomicU64,
    /// The last change of what is agreed on, by index, in which this process was seen to be
    /// registered.
    pub seen_at: AtomicU64,
}

impl Registration {
    pub fn new() -> Registration {
        Registration {
            is_stated: AtomicBool::new(false),
            ended_at: AtomicU64::new(0),
            seen_at: AtomicU64::new(u64::MAX),
        }
    }

    /// Whether the log has what this process states. Before that it proposes nothing else.
    pub fn is_stated(&self) -> bool {
        self.is_stated.load(Ordering::Acquire)
    }
}

/// Submits this node's configuration, one at a time.
#[derive(Debug, Default)]
pub struct RegistrationSync {
    pending: Option<Submission>,
}

impl RegistrationSync {
    /// Makes sure that the log has this node's configuration, together with `labels` that the log lacks.
    pub(crate) fn state_config(
        &mut self,
        node: &Node,
        agreed: &Agreed,
        wanted: MemberConfig,
        labels: Option<Op>,
    ) {
        let own = node.registration_in(agreed);
        node.set_stated(own.is_some());
        let is_stated = own.is_some_and(|own| *own.config == wanted);
        let config = (!is_stated).then_some(Op::SetConfig(wanted));
        let ops: Vec<Op> = config.into_iter().chain(labels).collect();
        if ops.is_empty() {
            self.pending = None;
        } else if self.pending.as_ref().is_none_or(Submission::is_done) {
            self.pending = Some(node.submit_ops(ops));
        }
    }

    /// Makes sure that the log knows this node as a witness, if the log can.
    pub(crate) fn set_witness(&mut self, node: &Node) {
        let witnesses = &node.replica.roles().witnesses;
        let is_known = witnesses.contains(&node.identity.node) || node.replica.version() < ORDERS;
        node.set_stated(is_known);
        if !is_known && self.pending.as_ref().is_none_or(Submission::is_done) {
            self.pending = Some(node.submit_ops(vec![Op::Witness]));
        }
    }
}

impl Node {
    /// What the log says about this process, if it is registered and counts.
    pub(crate) fn registration_in<'a>(&self, agreed: &'a Agreed) -> Option<&'a AgreedMember> {
        let own = agreed.members.get(&self.identity.node);
        own.filter(|own| own.boot == self.identity.boot && own.present && own.is_registered)
    }

    fn set_stated(&self, is_stated: bool) {
        let was_stated = self
            .registration
            .is_stated
            .swap(is_stated, Ordering::AcqRel);
        if is_stated && !was_stated {
            self.propose_queued();
        }
    }

    /// This process was unregistered at this index: the log holds no entries for it, until it has
    /// reported them again.
    pub(super) fn note_unregistered(&self, index: Index) {
        if self
            .registration
            .ended_at
            .fetch_max(index.0, Ordering::AcqRel)
            >= index.0
        {
            return;
        }
        self.note_cut_off();
        for shard in &self.shards {
            for_each_slot(shard, |shard, slot| {
                let entry = shard.entry_mut(slot);
                if let Some(entry) = entry.filter(|entry| entry.hold == Hold::Yes) {
                    entry.hold = Hold::Unknown; // it may be newer than that index
                    shard.mark_due(slot);
                }
            });
        }
    }
}
