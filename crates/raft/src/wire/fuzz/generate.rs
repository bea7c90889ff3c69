//! Generates any valid message of the protocol between nodes from arbitrary bytes.

use std::sync::Arc;

use bytes::Bytes;

use super::Source;
use crate::bootstrap::{self, InitialCluster, InitialLog, LogInfo, NodeInfo, StoreContent};
use crate::codec::MAX_NUMBER;
use crate::entry::{ClientId, Command, Entry, Payload};
use crate::ids::{
    ClusterId, Incarnation, Index, LogTime, NodeId, NodeTime, Position, StoreId, Term,
};
use crate::membership::{Member, Membership, RecordedIncarnation, Role, Statement};
use crate::message::{Exclusion, LeaseGrant, Message, SnapshotMeta};
use crate::wire::Purpose;
use crate::wire::hello::{Hello, MAX_GROUP_BYTES, MAX_SETTINGS_TEXT_BYTES, SharedSettings};
use crate::wire::proposal::{
    MAX_REFUSAL_TEXT_BYTES, ProposalOutcome, ProposalReply, ProposalRequest,
};
use crate::wire::rejection::Rejection;

impl Source<'_> {
    fn u128(&mut self) -> u128 {
        u128::from_le_bytes(self.array())
    }

    /// Generates a number that is valid as a term, log index or log time.
    fn number(&mut self) -> u64 {
        self.long() & MAX_NUMBER
    }

    fn bytes(&mut self) -> Bytes {
        Bytes::copy_from_slice(self.slice(usize::MAX))
    }

    fn node(&mut self) -> NodeId {
        NodeId(self.long())
    }

    fn cluster(&mut self) -> ClusterId {
        ClusterId(self.u128())
    }

    fn index(&mut self) -> Index {
        Index(self.number())
    }

    fn position(&mut self) -> Position {
        Position {
            term: Term(self.number()),
            index: self.index(),
        }
    }

    fn incarnation(&mut self) -> Incarnation {
        Incarnation {
            store: StoreId(self.u128()),
            start: self.long(),
            boot: self.long(),
        }
    }

    fn statement(&mut self) -> Statement {
        Statement {
            peers: self.list(Self::node),
            version: self.short(),
        }
    }

    fn membership(&mut self) -> Arc<Membership> {
        let members = self.list(|source| {
            let role = match source.byte() % 3 {
                0 => Role::Voter,
                1 => Role::Learner { promote: false },
                _ => Role::Learner { promote: true },
            };
            let incarnation = source.option(|source| RecordedIncarnation {
                incarnation: source.incarnation(),
                recorded_at: source.index(),
            });
            let statement = source.option(Self::statement);
            let member = Member {
                role,
                incarnation,
                statement,
            };
            (source.node(), member)
        });
        Arc::new(Membership {
            members: members.into_iter().collect(),
            retired: self.list(|source| StoreId(source.u128())),
        })
    }

    fn command(&mut self) -> Command {
        Command {
            client: ClientId {
                node: self.node(),
                boot: self.long(),
            },
            sequence: self.long(),
            answered_below: self.long(),
            issued: LogTime(self.long()),
            version: self.short(),
            body: self.bytes(),
        }
    }

    fn payload(&mut self) -> Payload {
        match self.byte() % 4 {
            0 => Payload::Empty,
            1 => Payload::Time,
            2 => Payload::Membership(self.membership()),
            _ => Payload::Command(self.command()),
        }
    }

    /// Generates an `Append` message with consecutive entries, and a term in which a leader could
    /// send it.
    fn append(&mut self) -> (Term, Message) {
        let previous = Position {
            term: Term(self.number() / 2),
            index: Index(self.number() / 2),
        };
        let (mut at, mut time) = (previous, LogTime(self.number() / 2));
        let entries = self.list(|source| {
            at.index = at.index.next();
            at.term.0 += u64::from(source.byte() / 64);
            time.0 += u64::from(source.byte());
            Entry {
                index: at.index,
                term: at.term,
                time,
                payload: source.payload(),
            }
        });
        let append = Message::Append {
            previous,
            commit: self.index(),
            entries,
        };
        (Term(at.term.0 + u64::from(self.byte())), append)
    }

    fn chunk(&mut self) -> (Term, Message) {
        let last = self.position();
        let snapshot = Arc::new(SnapshotMeta {
            last,
            time: LogTime(self.number()),
            membership: self.membership(),
            membership_index: self.index().min(last.index),
            size_bytes: self.long(),
            checksum: self.short().into(),
        });
        let chunk = Message::SnapshotChunk {
            snapshot,
            offset: self.long(),
            data: self.bytes(),
        };
        (last.term, chunk)
    }

    /// Generates any Raft message, together with its sender's term.
    pub(in crate::wire) fn message(&mut self) -> (Term, Message) {
        let message = match self.byte() % 16 {
            0 => Message::PreVote {
                last: self.position(),
            },
            1 => Message::PreVoteReply {
                granted: self.bool(),
            },
            2 => Message::Vote {
                last: self.position(),
                transfer: self.bool(),
            },
            3 => Message::VoteReply {
                granted: self.bool(),
            },
            4 => Message::Appended {
                matched: self.index(),
            },
            5 => Message::AppendRejected {
                previous: self.index(),
                hint: self.position(),
            },
            6 => Message::Heartbeat {
                round: self.long(),
                commit: self.index(),
                time: LogTime(self.number()),
                lease: self.option(|source| LeaseGrant {
                    stamp: NodeTime(source.long()),
                    time: LogTime(source.number()),
                    commit: source.index(),
                }),
            },
            7 => Message::HeartbeatReply {
                round: self.long(),
                stamp: NodeTime(self.long()),
                applied: self.index(),
                statement: self.option(Self::statement),
            },
            8 => Message::TimeoutNow,
            9 => Message::SnapshotProgress {
                snapshot: self.position(),
                offset: self.long(),
            },
            10 => Message::Excluded(Exclusion::NotAMember),
            11 => Message::Excluded(Exclusion::StoreRetired(self.incarnation())),
            12 | 13 => return self.chunk(),
            _ => return self.append(),
        };
        (Term(self.number()), message)
    }

    pub(in crate::wire) fn request(&mut self) -> ProposalRequest {
        ProposalRequest {
            id: self.long(),
            command: self.command(),
        }
    }

    pub(in crate::wire) fn reply(&mut self) -> ProposalReply {
        ProposalReply {
            id: self.long(),
            outcome: match self.byte() % 3 {
                0 => ProposalOutcome::Applied(self.bytes()),
                1 => ProposalOutcome::NotLeader {
                    leader: self.option(Self::node),
                },
                _ => ProposalOutcome::Refused {
                    code: self.short(),
                    text: self.text(MAX_REFUSAL_TEXT_BYTES),
                },
            },
        }
    }

    pub(super) fn bootstrap_message(&mut self) -> bootstrap::Message {
        if self.bool() {
            return bootstrap::Message::InitialCluster(InitialCluster {
                cluster: self.cluster(),
                membership: self.membership(),
                log: InitialLog::Empty,
            });
        }
        bootstrap::Message::NodeInfo {
            to: self.incarnation(),
            info: NodeInfo {
                statement: self.statement(),
                content: match self.byte() % 4 {
                    0 => StoreContent::Empty,
                    1 => StoreContent::Seed {
                        entries: self.long(),
                    },
                    2 => StoreContent::Joining(self.cluster()),
                    _ => StoreContent::Log(LogInfo {
                        cluster: self.cluster(),
                        last: self.position(),
                        leader: self.option(Self::node),
                    }),
                },
            },
        }
    }

    fn purpose(&mut self) -> Purpose {
        Purpose::ALL[usize::from(self.bool())]
    }

    pub(in crate::wire) fn hello(&mut self) -> Hello {
        Hello {
            version: self.byte(),
            lowest: self.byte(),
            purpose: self.purpose(),
            group: self.text(MAX_GROUP_BYTES),
            cluster: self.option(Self::cluster),
            id: self.node(),
            incarnation: self.incarnation(),
            shared_settings: SharedSettings {
                hash: self.array(),
                text: self.text(MAX_SETTINGS_TEXT_BYTES),
            },
            expected: self.node(),
        }
    }

    pub(in crate::wire) fn rejection(&mut self) -> Rejection {
        match self.byte() % 9 {
            0 => Rejection::Purpose {
                found: self.purpose(),
                expected: self.purpose(),
            },
            1 => Rejection::Group {
                found: self.text(MAX_GROUP_BYTES),
                expected: self.text(MAX_GROUP_BYTES),
            },
            2 => Rejection::Cluster {
                found: self.cluster(),
                expected: self.cluster(),
            },
            3 => Rejection::SharedSettings {
                found: self.text(MAX_SETTINGS_TEXT_BYTES),
                expected: self.text(MAX_SETTINGS_TEXT_BYTES),
            },
            4 => Rejection::WrongNode {
                expected: self.node(),
                found: self.node(),
            },
            5 => Rejection::SameNode,
            6 => Rejection::SameId(self.node()),
            7 => Rejection::DuplicateId {
                id: self.node(),
                connected: self.incarnation(),
                rejected: self.incarnation(),
            },
            _ => Rejection::NotAPeer(self.node()),
        }
    }
}
