//! The Raft state machine of the health-check votes. It applies the log's entries to the
//! [`VoteState`].

use std::io::{self, Read};

use bytes::Bytes;
use tcpffee_raft::ids::Term;
use tcpffee_raft::machine::{Applied, Event, SnapshotSource, StateMachine};

use super::codec;
use super::command::{Reply, ReplyStatus, VERSION};
use super::shared::SharedVotes;
use super::state::VoteState;
use crate::util::read_at_most;

/// The size of the pieces in which a snapshot is passed to Raft.
const PIECE_BYTES: usize = 64 * 1024;

/// Creates the Raft state machine of the health-check votes, with an empty state. The machine
/// publishes each new state in `shared`.
pub fn machine(shared: &SharedVotes) -> Box<dyn StateMachine> {
    shared.set_state(VoteState::default());
    shared.set_leader_term(None);
    Box::new(Machine {
        state: VoteState::default(),
        shared: shared.clone(),
    })
}

struct Machine {
    state: VoteState,
    shared: SharedVotes,
}

impl Machine {
    fn command(&mut self, version: u16, body: &[u8]) -> ReplyStatus {
        if version != VERSION {
            self.shared.note_skipped();
            return ReplyStatus::Malformed;
        }
        match codec::decode_command(body) {
            Ok(command) => self.state.apply(command),
            Err(why) => {
                log::error!("ignoring a malformed command in the log of health checks: {why}");
                ReplyStatus::Malformed
            }
        }
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, entries: &[Applied<'_>], replies: &mut Vec<Bytes>) {
        let mut has_changed = false;
        for entry in entries {
            match entry.event {
                Event::Command { version, body } => {
                    let status = self.command(version, body);
                    let index = entry.index;
                    replies.push(codec::encode_reply(Reply { index, status }));
                }
                Event::Membership(membership) => self.state.set_members(membership),
                Event::Time => continue,
            }
            self.state.index = entry.index;
            has_changed = true;
        }
        if has_changed {
            self.shared.set_state(self.state.clone());
        }
    }

    fn snapshot(&mut self) -> Box<dyn SnapshotSource> {
        Box::new(Snapshot::State(self.state.clone()))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let bytes = read_at_most(state, codec::MAX_STATE_BYTES as u64 + 1)?;
        let state = codec::decode_state(&bytes);
        self.state = state.map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
        self.shared.set_state(self.state.clone());
        Ok(())
    }

    fn needs_time(&self) -> bool {
        false
    }

    fn became_leader(&mut self, term: Term) {
        self.shared.set_leader_term(Some(term));
    }

    fn ceased_to_lead(&mut self) {
        self.shared.set_leader_term(None);
    }
}

/// A Raft snapshot of the health-check votes. It is encoded only when first read, so that the
/// reading thread does that work.
enum Snapshot {
    State(VoteState),
    Encoded { bytes: Vec<u8>, read: usize },
}

impl SnapshotSource for Snapshot {
    fn next_piece(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        if let Snapshot::State(state) = self {
            let bytes = codec::encode_state(state);
            *self = Snapshot::Encoded { bytes, read: 0 };
        }
        if let Snapshot::Encoded { bytes, read } = self {
            let end = bytes.len().min(*read + PIECE_BYTES);
            out.extend_from_slice(&bytes[*read..end]);
            *read = end;
        }
        Ok(())
    }
}
