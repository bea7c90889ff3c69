//! The leader's side of proposals: records which requester gets a reply when a log entry is
//! applied.

use std::collections::{HashMap, VecDeque};

use crate::entry::{ClientId, Command};
use crate::ids::{Index, Position};

/// The requesters that wait for log entries which this node has appended as the leader, in log
/// order. The list is bounded, because the Raft core limits the number of uncommitted and unapplied
/// entries.
#[derive(Debug)]
pub struct PendingReplies<R> {
    replies: VecDeque<PendingReply<R>>,
    /// The log index of each pending command, by client and sequence number. It keeps a repeated
    /// command from being appended twice.
    indexes: HashMap<(ClientId, u64), Index>,
}

#[derive(Debug)]
struct PendingReply<R> {
    position: Position,
    command: (ClientId, u64),
    requester: R,
}

impl<R> Default for PendingReplies<R> {
    fn default() -> Self {
        PendingReplies {
            replies: VecDeque::new(),
            indexes: HashMap::new(),
        }
    }
}

impl<R> PendingReplies<R> {
    /// Returns `true` if no requester is waiting for a reply.
    pub fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// Returns the number of requesters that are waiting for a reply.
    pub fn len(&self) -> usize {
        self.replies.len()
    }

    /// Records that `requester` must get a reply when the log entry at `position`, which contains
    /// `command`, is applied.
    pub fn wait(&mut self, position: Position, command: &Command, requester: R) {
        debug_assert!(
            self.replies
                .back()
                .is_none_or(|last| last.position.index < position.index)
        );
        let command = (command.client, command.sequence);
        self.indexes.insert(command, position.index);
        self.replies.push_back(PendingReply {
            position,
            command,
            requester,
        });
    }

    /// Attaches a repeated command to the pending log entry of its earlier copy. The reply then
    /// goes to `requester` instead of the earlier requester; both are the same client.
    ///
    /// # Errors
    /// Returns `requester` if no copy of the command is pending.
    pub fn join(&mut self, command: &Command, requester: R) -> Result<(), R> {
        let index = self.indexes.get(&(command.client, command.sequence));
        match index.and_then(|index| self.at(*index)) {
            Some(at) => {
                self.replies[at].requester = requester;
                Ok(())
            }
            None => Err(requester),
        }
    }

    /// Removes and returns the requester that waits at the index of an applied log entry, if there
    /// is one.
    ///
    /// The requester is wrapped in `Ok` if its command was applied, and in `Err` if an entry of
    /// another term has replaced its command.
    pub fn applied(&mut self, position: Position) -> Option<Result<R, R>> {
        let at = self.at(position.index)?;
        debug_assert_eq!(at, 0, "entries are applied in order");
        let reply = self.remove(at)?;
        Some(if reply.position == position {
            Ok(reply.requester)
        } else {
            Err(reply.requester)
        })
    }

    /// Removes and returns the requesters that wait at index `from` or later. Call this when the
    /// log is truncated at `from`.
    pub fn truncated(&mut self, from: Index) -> Vec<R> {
        let keep = self
            .replies
            .partition_point(|reply| reply.position.index < from);
        let removed = self.replies.split_off(keep);
        for reply in &removed {
            self.indexes.remove(&reply.command);
        }
        removed.into_iter().map(|reply| reply.requester).collect()
    }

    /// Removes and returns all waiting requesters. Call this when this node stops being the leader.
    pub fn clear(&mut self) -> Vec<R> {
        self.truncated(Index(0))
    }

    fn at(&self, index: Index) -> Option<usize> {
        let at = self
            .replies
            .partition_point(|reply| reply.position.index < index);
        let reply = self.replies.get(at)?;
        (reply.position.index == index).then_some(at)
    }

    fn remove(&mut self, at: usize) -> Option<PendingReply<R>> {
        let reply = self.replies.remove(at)?;
        self.indexes.remove(&reply.command);
        Some(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LogTime, NodeId, Term};
    use bytes::Bytes;

    fn at(index: u64, term: u64) -> Position {
        Position {
            term: Term(term),
            index: Index(index),
        }
    }

    fn command(sequence: u64) -> Command {
        Command {
            client: ClientId {
                node: NodeId(1),
                boot: 1,
            },
            sequence,
            answered_below: 0,
            issued: LogTime(0),
            version: 1,
            body: Bytes::new(),
        }
    }

    #[test]
    fn an_entry_of_another_term_means_that_the_command_is_lost() {
        let mut pending = PendingReplies::default();
        pending.wait(at(5, 2), &command(1), 'a');
        pending.wait(at(7, 2), &command(2), 'b');
        assert_eq!(pending.applied(at(4, 2)), None);
        assert_eq!(pending.applied(at(5, 2)), Some(Ok('a')));
        assert_eq!(pending.applied(at(5, 2)), None);
        assert_eq!(pending.applied(at(7, 3)), Some(Err('b')));
        assert!(pending.is_empty() && pending.indexes.is_empty());
    }

    #[test]
    fn a_copy_of_a_pending_command_waits_for_the_same_entry() {
        let mut pending = PendingReplies::default();
        pending.wait(at(5, 2), &command(1), 'a');
        assert_eq!(pending.join(&command(1), 'b'), Ok(()));
        assert_eq!(pending.join(&command(2), 'c'), Err('c'));
        assert_eq!(pending.applied(at(5, 2)), Some(Ok('b')));
        assert_eq!(pending.join(&command(1), 'd'), Err('d'));
    }

    #[test]
    fn truncation_returns_the_requesters_of_dropped_entries() {
        let mut pending = PendingReplies::default();
        for index in 1..=4 {
            pending.wait(at(index, 1), &command(index), index);
        }
        assert_eq!(pending.truncated(Index(3)), [3, 4]);
        assert_eq!(pending.clear(), [1, 2]);
        assert!(pending.indexes.is_empty());
    }
}
