//! The reasons for which a node asks the log to let a known client leave its group. Each reason has
//! its operations and its deadline. [`Proposer::request_leave`](super::Proposer::request_leave)
//! queues them.

use tcpffee_raft::ids::{Index, LogTime};

use crate::stick_table::Key;
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::replicated::replica::Replica;

/// How long a node tries to deliver a request whose reason the log cannot test.
const SHORT_DEADLINE_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum LeaveReason {
    /// Health checks have found the server dead, and the log has that verdict.
    Dead,
    /// Health checks have found the server dead, but some node's file lacks the group, so the log
    /// does not have that verdict.
    DeadAndMissing,
    /// A connect has failed, and the client has had no traffic for `expiration`.
    Overdue,
    /// This node's file lacks the group.
    MissingHere {
        /// Whether the log counts connections of the client, which this node must release first.
        is_in_use: bool,
        /// Whether an `Op::Place` follows, which moves the client by itself.
        is_placed_next: bool,
    },
    /// The group is Disabled, and the client's next group is missing from some node's file. Open
    /// connections do not keep the client.
    Disabled,
    /// A preferred group is Up, or the server's address has left DNS.
    Outranked {
        /// Whether the client leaves even with open connections.
        at_once: bool,
    },
}

impl LeaveReason {
    /// Returns the operations that let the stick with this `key` and `version` leave its group.
    pub fn ops(self, replica: &Replica, key: &Key, version: Index) -> Vec<Op> {
        let leave = |at_once| Op::Leave {
            key: key.clone(),
            version,
            at_once,
        };
        match self {
            LeaveReason::Dead => vec![Op::Unreached {
                key: key.clone(),
                version,
            }],
            LeaveReason::DeadAndMissing | LeaveReason::Overdue => {
                // `Op::Leave` needs a stick that is not provisional, which the renewal ensures.
                let seen = replica.stick(key.as_ref());
                let is_provisional = seen.is_some_and(|it| it.made_by.is_some());
                let renewal = is_provisional.then(|| Op::RenewUnanswered {
                    key: key.clone(),
                    version,
                    activity: LogTime(0),
                });
                renewal.into_iter().chain([leave(false)]).collect()
            }
            LeaveReason::MissingHere {
                is_in_use,
                is_placed_next,
            } => {
                let release = is_in_use.then(|| Op::Release {
                    key: key.clone(),
                    version,
                    activity: LogTime(0),
                });
                let leave = (!is_placed_next).then(|| leave(false));
                release.into_iter().chain(leave).collect()
            }
            LeaveReason::Disabled => vec![leave(true)],
            LeaveReason::Outranked { at_once } => vec![leave(at_once)],
        }
    }

    /// Returns the time after which the request is dropped unless it has reached the leader. `None`
    /// means the usual timeout of a proposal.
    pub fn deadline_ms(self) -> Option<u64> {
        match self {
            // The log tests whether the server is still dead.
            LeaveReason::Dead => None,
            // The log tests whether a preferred group still takes clients. A dropped request would
            // send the connection to an address that has left DNS: with a deadline of 1 s, an
            // election of 1.5 s does that to every client that arrives meanwhile.
            LeaveReason::Outranked { .. } => None,
            // The log cannot test these reasons, so a late request could move a client that another
            // node has served meanwhile.
            LeaveReason::DeadAndMissing
            | LeaveReason::Overdue
            | LeaveReason::MissingHere { .. }
            | LeaveReason::Disabled => Some(SHORT_DEADLINE_MS),
        }
    }
}
