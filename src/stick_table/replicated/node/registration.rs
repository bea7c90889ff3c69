//! Tracks whether this process is registered in the log.
//!
//! A process registers by writing its configuration to the log. From then on, the cluster relies on
//! the process to report its connections and to answer idle checks. The leader unregisters a silent
//! process, which must then write its configuration again.
//!
//! In the statistics, a registration is called a session.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tcpffee_raft::ids::Index;

use super::Identity;
use crate::stick_table::replicated::agreed::{Agreed, AgreedMember};

/// Tracks whether this process is registered in the log, as far as this node has seen.
#[derive(Debug)]
pub(super) struct Registration {
    is_stated: AtomicBool,
    /// The log index at which this process was last unregistered.
    ended_at: AtomicU64,
    /// A cache for [`Registration::is_registered_in`]: the last `Agreed::index` at which this
    /// process was found to be registered.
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

    /// Returns whether this process's configuration is in the log. Until it is, queued operations
    /// are not proposed.
    pub fn is_stated(&self) -> bool {
        self.is_stated.load(Ordering::Acquire)
    }

    /// Records whether this process's configuration is in the log, and returns the previous value.
    pub fn set_stated(&self, is_stated: bool) -> bool {
        self.is_stated.swap(is_stated, Ordering::AcqRel)
    }

    /// Records that this process was unregistered at log index `index`. Returns `true` if that was
    /// not recorded before.
    pub fn note_end(&self, index: Index) -> bool {
        self.ended_at.fetch_max(index.0, Ordering::AcqRel) < index.0
    }

    /// Returns whether this process was unregistered at or after log index `index`. If so, the log
    /// no longer counts the open connections that the process reported at that index.
    pub fn has_ended_since(&self, index: Index) -> bool {
        index.0 <= self.ended_at.load(Ordering::Acquire)
    }

    /// Returns whether the process `own` is registered in `agreed`, so that the cluster relies on
    /// it to report its connections. After a pause this may be `false` until the node has sent its
    /// configuration again.
    pub fn is_registered_in(&self, agreed: &Agreed, own: Identity) -> bool {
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
    /// Returns the state of the member that `process` belongs to. Returns `None` unless that very
    /// process is registered, and its node has not been declared absent.
    pub(crate) fn registration_of(&self, process: Identity) -> Option<&AgreedMember> {
        let member = self.members.get(&process.node);
        member.filter(|it| it.boot == process.boot && it.present && it.is_registered)
    }
}
