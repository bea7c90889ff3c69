//! The send queue of one connection. Urgent messages are sent first, and snapshot chunks last.

use std::collections::VecDeque;

use bytes::Bytes;

use super::config::Limits;
use crate::ids::Term;
use crate::message::Message;
use crate::wire::frame::{FrameError, FrameType, put_frame};
use crate::wire::proposal::{self, ProposalReply, ProposalRequest};
use crate::wire::{Purpose, message};

/// The maximum number of queued urgent messages (heartbeats and election messages). These messages
/// are small, but further ones would be useless while so many are still unsent.
const MAX_URGENT: usize = 1024;

/// A queued message or batch, which will be sent as one frame.
#[derive(Debug)]
pub(super) enum Outgoing {
    Message(Term, Message),
    Bootstrap(Bytes),
    Proposals(Vec<ProposalRequest>),
    Replies(Vec<ProposalReply>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Priority {
    Urgent,
    Normal,
    Bulk,
}

impl Outgoing {
    fn priority(&self) -> Priority {
        let Outgoing::Message(_, message) = self else {
            return Priority::Normal;
        };
        match message {
            Message::PreVote { .. }
            | Message::PreVoteReply { .. }
            | Message::Vote { .. }
            | Message::VoteReply { .. }
            | Message::Heartbeat { .. }
            | Message::HeartbeatReply { .. }
            | Message::TimeoutNow => Priority::Urgent,
            Message::SnapshotChunk { .. } => Priority::Bulk,
            Message::Append { .. }
            | Message::Appended { .. }
            | Message::AppendRejected { .. }
            | Message::SnapshotProgress { .. }
            | Message::Excluded(_) => Priority::Normal,
        }
    }

    fn size_bytes(&self) -> usize {
        match self {
            Outgoing::Message(_, message) => message::size_bytes(message),
            Outgoing::Bootstrap(bytes) => bytes.len(),
            Outgoing::Proposals(batch) => batch.iter().map(ProposalRequest::size_bytes).sum(),
            Outgoing::Replies(batch) => batch.iter().map(ProposalReply::size_bytes).sum(),
        }
    }

    /// Encodes this item as one frame, and appends the frame to `out`.
    pub fn put(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Outgoing::Message(term, message) => message::put(out, *term, message),
            Outgoing::Bootstrap(bytes) => put_frame(out, FrameType::Bootstrap, |out| {
                out.extend_from_slice(bytes)
            }),
            Outgoing::Proposals(batch) => proposal::put_requests(out, batch),
            Outgoing::Replies(batch) => proposal::put_replies(out, batch),
        }
    }

    /// Returns the number of messages, proposals or replies in this item.
    pub fn count(&self) -> u64 {
        match self {
            Outgoing::Message(..) | Outgoing::Bootstrap(_) => 1,
            Outgoing::Proposals(batch) => batch.len() as u64,
            Outgoing::Replies(batch) => batch.len() as u64,
        }
    }

    /// Returns which of the two connections to a peer carries this item.
    pub fn purpose(&self) -> Purpose {
        match self {
            Outgoing::Message(..) | Outgoing::Bootstrap(_) => Purpose::Logs,
            Outgoing::Proposals(_) | Outgoing::Replies(_) => Purpose::Proposals,
        }
    }
}

/// The error that is returned if a send queue has no room for another item.
#[derive(Debug)]
pub(super) struct Full;

/// The items that wait to be sent on one connection, in three queues by priority.
#[derive(Debug)]
pub(super) struct SendQueue {
    urgent: VecDeque<Outgoing>,
    normal: LimitedQueue,
    bulk: LimitedQueue,
}

impl SendQueue {
    pub fn new(limits: &Limits) -> SendQueue {
        SendQueue {
            urgent: VecDeque::new(),
            normal: LimitedQueue::new(limits.queue_bytes),
            bulk: LimitedQueue::new(limits.snapshot_queue_bytes),
        }
    }

    pub fn push(&mut self, outgoing: Outgoing) -> Result<(), Full> {
        match outgoing.priority() {
            Priority::Urgent if self.urgent.len() >= MAX_URGENT => return Err(Full),
            Priority::Urgent => self.urgent.push_back(outgoing),
            Priority::Normal => self.normal.push(outgoing)?,
            Priority::Bulk => self.bulk.push(outgoing)?,
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.normal.items.is_empty() && self.bulk.items.is_empty()
    }

    /// Removes the next items to send, and passes them to `put`: all urgent messages, then about
    /// `bytes` of normal messages. If no normal message was waiting, one snapshot chunk follows.
    pub fn take(&mut self, bytes: usize, mut put: impl FnMut(Outgoing)) {
        self.urgent.drain(..).for_each(&mut put);
        let mut taken = 0;
        while taken < bytes
            && let Some((size, outgoing)) = self.normal.pop()
        {
            taken += size;
            put(outgoing);
        }
        if taken == 0
            && let Some((_, outgoing)) = self.bulk.pop()
        {
            put(outgoing);
        }
    }

    #[cfg(test)]
    pub fn queued_bytes(&self) -> usize {
        self.normal.bytes + self.bulk.bytes
    }
}

/// A queue that is limited to `max_bytes`. An empty queue accepts an item of any size.
#[derive(Debug)]
struct LimitedQueue {
    items: VecDeque<(usize, Outgoing)>,
    bytes: usize,
    max_bytes: usize,
}

impl LimitedQueue {
    fn new(max_bytes: usize) -> LimitedQueue {
        LimitedQueue {
            items: VecDeque::new(),
            bytes: 0,
            max_bytes,
        }
    }

    fn push(&mut self, outgoing: Outgoing) -> Result<(), Full> {
        let size = outgoing.size_bytes();
        if self.bytes > 0 && self.bytes + size > self.max_bytes {
            return Err(Full);
        }
        self.bytes += size;
        self.items.push_back((size, outgoing));
        Ok(())
    }

    fn pop(&mut self) -> Option<(usize, Outgoing)> {
        let (size, outgoing) = self.items.pop_front()?;
        self.bytes -= size;
        Some((size, outgoing))
    }
}
