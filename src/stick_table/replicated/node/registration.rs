//! The registration of this process in the log.
//!
//! A process registers by stating its configuration. From then on, the log relies on it to report its
//! connections and to answer checks for idle entries. The leader unregisters a process that is
//! silent; then the process has to state its configuration again.
//!
//! The statistics call a registration a session.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tcpffee_raft::ids::Index;

use super::Identity;
use crate::stick_table::replicated::agreed::{Agreed, AgreedMember};

/// What the log is known to say about this process.
#[derive(Debug)]
pub(super) struct Registration {
    is_stated: AtomicBool,
    /// The index at which this process was last unregistered.
    ended_at: AtomicU64,
    /// The last change of what is agreed on, by index, in which this process was seen to be
    /// registered.
    seen_at: AtomicU64,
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

    /// Returns the value before.
    pub fn set_stated(&self, is_stated: bool) -> bool {
        self.is_stated.swap(is_stated, Ordering::AcqRel)
    }

    /// This process was unregistered at this index. Returns whether that is news.
    pub fn note_end(&self, index: Index) -> bool {
        self.ended_at.fetch_max(index.0, Ordering::AcqRel) < index.0
    }

    /// Whether a hold from this index has ended with a registration.
    pub fn has_ended_since(&self, index: Index) -> bool {
        index.0 <= self.ended_at.load(Ordering::Acquire)
    }

    /// Whether the log counts on this process to report its connections. After a pause it may not,
    /// until this node has stated its configuration again.
    pub fn is_in(&self, agreed: &Agreed, own: Identity) -> bool {
        let index = agreed.index.0;
        if self.seen_at.load(Ordering::Relaxed) == index {
            return true;
        }
        let member = agreed.members.get(&own.node);
        let is_registered = member.is_some_and(|it| it.boot == own.boot && it.is_registered);
        if is_registered {
            self.seen_at.store(index, Ordering::Relaxed);
        }
        is_registered
    }
}

impl Agreed {
    /// What the log says about a process, if it is registered and counts.
    pub(crate) fn registration_of(&self, process: Identity) -> Option<&AgreedMember> {
        let member = self.members.get(&process.node);
        member.filter(|it| it.boot == process.boot && it.present && it.is_registered)
    }
}
