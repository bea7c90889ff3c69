//! Generates commands and memberships from random bytes. Most of them use the same few nodes and
//! checks, so that several nodes vote on the same check.

use tcpffee_raft::ids::{Index, NodeId};
use tcpffee_raft::membership::{Member, Membership, Role};
use tcpffee_raft::wire::source::Source;

use crate::groups::StickId;
use crate::health::check_id::{CheckId, CheckKey};
use crate::health::streak::CheckState;
use crate::health::votes::command::{Command, Reply, ReplyStatus};

pub(super) struct Generator<'a> {
    pub source: Source<'a>,
}

impl<'a> Generator<'a> {
    pub fn new(bytes: &'a [u8]) -> Generator<'a> {
        Generator {
            source: Source::new(bytes),
        }
    }

    pub fn command(&mut self) -> Command {
        match self.source.byte() % 8 {
            0 | 1 => Command::Register {
                node: self.node(),
                boot: self.boot(),
                checks: self.checks(Self::state),
            },
            2 => Command::SetAlive {
                nodes: self.nodes(),
            },
            _ => Command::ChangeVotes {
                node: self.node(),
                boot: self.boot(),
                changes: self.checks(|it| match it.source.byte() % 4 {
                    0 => None,
                    _ => Some(it.state()),
                }),
            },
        }
    }

    pub fn reply(&mut self) -> Reply {
        Reply {
            index: Index(self.source.long()),
            status: match self.source.byte() % 4 {
                0 => ReplyStatus::Done,
                1 => ReplyStatus::NotRegistered,
                2 => ReplyStatus::TooMany,
                _ => ReplyStatus::Malformed,
            },
        }
    }

    pub fn membership(&mut self) -> Membership {
        membership(self.nodes::<Vec<_>>())
    }

    /// Returns a random subset of the nodes 0 to 7.
    fn nodes<T: FromIterator<NodeId>>(&mut self) -> T {
        let nodes = self.source.byte();
        let ids = (0..8).filter(|node| nodes >> node & 1 == 1);
        ids.map(NodeId).collect()
    }

    /// Returns a few random checks, each with a value from `value`. The list is sorted and free of
    /// duplicates, as in an encoded command.
    fn checks<T>(&mut self, mut value: impl FnMut(&mut Self) -> T) -> Vec<(CheckKey, T)> {
        let count = self.source.byte() % 7;
        let mut checks: Vec<_> = (0..count).map(|_| (self.key(), value(self))).collect();
        checks.sort_by_key(|(key, _)| *key);
        checks.dedup_by_key(|(key, _)| *key);
        checks
    }

    fn key(&mut self) -> CheckKey {
        match self.source.byte() {
            255 => CheckKey {
                group: StickId(self.source.short().into()),
                check: CheckId(self.source.long()),
            },
            byte => CheckKey {
                group: StickId(u32::from(byte / 4 % 2)),
                check: CheckId(u64::from(byte % 4)),
            },
        }
    }

    fn state(&mut self) -> CheckState {
        match self.source.bool() {
            true => CheckState::Passing,
            false => CheckState::Failing,
        }
    }

    fn node(&mut self) -> NodeId {
        match self.source.byte() {
            255 => NodeId(self.source.long()),
            byte => NodeId(u64::from(byte % 8)),
        }
    }

    fn boot(&mut self) -> u64 {
        match self.source.byte() {
            255 => self.source.long(),
            byte => u64::from(byte / 128),
        }
    }
}

/// Returns a membership in which all these nodes are voters.
pub fn membership(nodes: impl IntoIterator<Item = NodeId>) -> Membership {
    let member = Member {
        role: Role::Voter,
        incarnation: None,
        statement: None,
    };
    Membership {
        members: nodes
            .into_iter()
            .map(|node| (node, member.clone()))
            .collect(),
        retired: Vec::new(),
    }
}
