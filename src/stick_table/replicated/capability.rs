//! Names what each version of the stick table's commands and snapshots has added.
//!
//! Nodes propose the newest version that all members support, and none before `OLDEST_VERSION`. A
//! stored log can have older commands, and each is applied by the rules of its time. Code asks
//! whether a version has a [`Capability`], and does not compare version numbers.
//!
//! # Adding a setting that the nodes agree on
//!
//! Such a setting is part of the log's commands and snapshots, so both need a new format version.
//! `git grep service_expirations` shows an example. Declare the setting as `docs/ARCHITECTURE.md` says,
//! then change these files. Paths without `src/` are in `src/stick_table/replicated/`.
//!
//! | step | files |
//! | --- | --- |
//! | Add a field to `MemberConfig`, raise `VERSION`, and add a `Capability`. In `Op::version`, require it for a `SetConfig` that uses the field. | `ops.rs`, `capability.rs` |
//! | Fill the field from this node's configuration, but only once all members support that version. | `src/cluster/sync/statement.rs` |
//! | Encode the field in commands, as a new kind of `SetConfig`, and in snapshots. | `codec.rs`, `codec/values.rs`, `snapshot/format.rs` |
//! | Compute the majority's value, and publish it. | `state/agreement.rs`, `agreed.rs` |
//! | Log a difference between this node's value and the agreed one. | `src/cluster/differences.rs` |
//! | Give the field values in tests. | `exercise/generate.rs`, `codec/tests.rs`, `state/tests/agreement.rs`, `state/tests/fixtures.rs`, `state/tests/random.rs` |

/// A feature of the replicated stick table that older commands and snapshots do not have.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Capability {
    /// All nodes report whether a client has open connections (`Op::Returned`, `Op::Unreached`,
    /// `Op::Checked`).
    IdleChecks,
    /// The state records when each group was last Disabled, and `Op::Unreached` also applies to
    /// sticks without an established connection.
    StatusHistory,
    /// UDP clients that no server has answered get a rank of their own (`Op::AssignUnanswered`,
    /// `Op::RenewUnanswered`).
    UnansweredClients,
    /// A second connection is not enough to give a client the rank that is evicted last. The client
    /// must have exchanged data (`Op::Exchanged`).
    Exchanges,
    /// A node writes the clients that it has served without a leader into the log (`Op::Claim`,
    /// `Op::Claiming`, `Op::Expire`).
    Claims,
    /// The log holds operators' orders, and records which nodes are witnesses (`Op::Order`,
    /// `Op::Witness`).
    Orders,
    /// The log holds the labels of stick ids, and the addresses in use (`Op::Labels`,
    /// `Op::Address`).
    Labels,
    /// The log has operations for services (`Op::Leave`, `Op::Discovered`, `Op::ServiceKeys`). The
    /// stick of `key = "everybody"` lasts a year, regardless of `expiration`.
    Services,
    /// Operators can place a client, and ask all nodes about open connections (`Op::Place`,
    /// `Op::Ask`, `Op::Answer`).
    Questions,
    /// A node announces its start (`Op::Starting`). The flags of `Op::Claiming` and `Op::Starting`
    /// are cleared when their node goes silent. A claim for a client last seen before a crash never
    /// makes the stick look recently used.
    Starts,
    /// The state machine itself applies operators' drain and disable orders (`Op::DerivedOrder`). A
    /// node's configuration therefore gives each group's status without those orders, and includes
    /// `MemberGroup::identity`.
    AppliedOrders,
    /// The log has `Op::FailOver` and the ranks of backup groups. It also records whether an order
    /// came from an operator, or from a health check with `rise = "manual"`.
    Failovers,
    /// Each service has its own `expiration`, and a full table evicts from the service with the
    /// most sticks.
    Shares,
    /// Sticks can be imported (`Op::Import`), and `Op::RenewUnanswered` also cancels an operator's
    /// pending move of the client.
    Imports,
    /// A stick is removed after a hang-up on its first connection (`Op::HungUp`).
    HangUps,
}

impl Capability {
    /// Returns the first command version that has this capability.
    pub const fn since(self) -> u16 {
        match self {
            Self::IdleChecks => 2,
            Self::StatusHistory
            | Self::UnansweredClients
            | Self::Exchanges
            | Self::Claims
            | Self::Orders
            | Self::Labels
            | Self::Services
            | Self::Questions => 3,
            Self::Starts | Self::AppliedOrders | Self::Failovers | Self::Shares | Self::Imports => {
                4
            }
            Self::HangUps => 5,
        }
    }

    /// Returns whether the command version or snapshot format `version` has this capability.
    pub fn is_in(self, version: u16) -> bool {
        version >= self.since()
    }
}
