//! Bugs that can be switched on in the real code, to prove that the simulation detects them.

use std::cell::Cell;

/// A deliberately planted bug. Each variant is named after the node's wrong behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The node routes clients by its replica of the stick table even without a lease.
    HitsWithoutLease,
    /// The node routes clients by another node's new stick before any connection has succeeded with
    /// it. The other node may still move such a stick to another group.
    HitsProvisional,
    /// The node routes a client by its old stick while moving that stick to another group.
    HitsWhileMoving,
    /// The node starts relaying without checking the stick again after the connect.
    BeginsUnchecked,
    /// A lookup has shown that open connections keep a stick from expiring. The node keeps relying
    /// on that, although those connections may have ended since.
    TrustsOldRetentions,
    /// The node relies on a retained stick of its replica, however far the replica is behind the log.
    TrustsLateReplica,
    /// The node assigns groups to new clients without going through the Raft log.
    SkipsTheLog,
    /// The node mistakes a pause of its own process for a time in which the other nodes were
    /// silent.
    CountsPauses,
    /// The node reports sticks as idle without checking for open connections.
    ChecksNothing,
    /// The node reports sticks as idle although UDP sessions without a server reply still use them.
    ForgetsSenders,
    /// The node never reports its open connections, so their sticks can expire.
    RetainsNothing,
    /// The node keeps relaying open connections after losing its lease.
    RelaysWithoutLease,
    /// The node keeps relaying open connections whose sticks were replaced.
    RelaysByLostEntries,
    /// The node ends a group's drain or disable order when the group is removed from its
    /// configuration file.
    EndsOrdersOfRemoved,
    /// After a restart with a saved fallback table, the node serves clients before the other nodes
    /// have submitted the sticks that they made without a leader.
    ServesBeforeClaims,
    /// Without a leader, the node chooses a client's group by hashing the group numbers in its own
    /// file, instead of the ids that all nodes share.
    HashesNumbers,
    /// The node never retries a failed file write, and discards its fallback stick table if the
    /// `absence` file is missing.
    ForgetsFailedWrites,
    /// The new process of an upgrade does not learn that a check with `rise = "manual"` has failed.
    ForgetsFallsInUpgrade,
    /// The node treats a primary that fails during a restart like a replica that has never passed.
    ForgetsPassesInRestart,
    /// The node repeats a lost release of a stick only with its next regular report.
    DelaysLostReleases,
    /// Open connections do not probe a server that fails only according to the stick table's log.
    IgnoresLoggedFailures,
    /// A leader of the stick table that receives no health-check votes does not resign.
    LeadsWithoutVotes,
    /// A node that receives no health-check votes keeps the last verdicts for ever.
    KeepsLastVotes,
    /// A node that receives no health-check votes disables groups by its own results.
    DisablesWithoutVotes,
    /// The node applies old health-check votes as soon as their Raft group works again.
    FollowsOutdatedVotes,
    /// The node does not add up short stalls, and rejoins a slow cluster at its first quick answer.
    ForgetsStalls,
    /// The node makes known clients wait without a lease, even with `no_quorum = "assign"`.
    DelaysKnownClients,
    /// A lone node treats the sticks that it has received as its own, and sends them back. An import
    /// keeps a stick's age, so that those copies look newer.
    TrustsCopies,
    /// A lone node sends its sticks to its peers only while a disk is slow.
    SharesOnlyForDisks,
    /// The node resets the clients of a group that its file lacks.
    ResetsAtMissingGroups,
    /// The node gives new clients only to groups that all nodes have.
    UsesOnlySharedGroups,
    /// The node acts on a failing group only if the leader writes its verdict, and all nodes have it.
    IgnoresVotesOnMissingGroups,
    /// A returning leader writes its own failed checks for all nodes, although they pass by vote.
    WritesOutvotedFailures,
    /// A returning node claims a moved client without asking the other nodes for its connections.
    ClaimsWithoutAsking,
    /// The node keeps its connections when another node's claim moves the stick of "everybody".
    KeepsOverruledConnections,
    /// The node takes a member that has stated no version for one that reads only version 1.
    CountsSilentMembers,
    /// `cluster form` empties the node's replica, and applies the log again.
    ReplaysLogAtForm,
    /// A lone node takes known clients for new ones while its replica is refilled.
    ServesDuringRefill,
    /// The node keeps a client at a dead server for as long as its failing attempts renew its stick.
    TakesLookupsForTraffic,
    /// A node that was cut off still delivers its request to move a client.
    SendsLateRequests,
}

impl Mutation {
    /// The planted bugs that random simulation runs must detect. [`Mutation::ForgetsSenders`] is
    /// left out, because it breaks no promise that the history checks; a flood test in `unanswered`
    /// detects that bug. [`Mutation::TrustsLateReplica`] and [`Mutation::SendsLateRequests`] are left
    /// out because random runs rarely detect them; tests in `races` and `differing_files` do.
    pub const IN_RANDOM_WORLDS: [Mutation; 37] = [
        Mutation::HitsWithoutLease,
        Mutation::HitsProvisional,
        Mutation::HitsWhileMoving,
        Mutation::BeginsUnchecked,
        Mutation::TrustsOldRetentions,
        Mutation::SkipsTheLog,
        Mutation::CountsPauses,
        Mutation::ChecksNothing,
        Mutation::RetainsNothing,
        Mutation::RelaysWithoutLease,
        Mutation::RelaysByLostEntries,
        Mutation::EndsOrdersOfRemoved,
        Mutation::ServesBeforeClaims,
        Mutation::HashesNumbers,
        Mutation::ForgetsFailedWrites,
        Mutation::ForgetsFallsInUpgrade,
        Mutation::ForgetsPassesInRestart,
        Mutation::DelaysLostReleases,
        Mutation::IgnoresLoggedFailures,
        Mutation::LeadsWithoutVotes,
        Mutation::KeepsLastVotes,
        Mutation::DisablesWithoutVotes,
        Mutation::FollowsOutdatedVotes,
        Mutation::ForgetsStalls,
        Mutation::DelaysKnownClients,
        Mutation::TrustsCopies,
        Mutation::SharesOnlyForDisks,
        Mutation::ResetsAtMissingGroups,
        Mutation::UsesOnlySharedGroups,
        Mutation::IgnoresVotesOnMissingGroups,
        Mutation::WritesOutvotedFailures,
        Mutation::ClaimsWithoutAsking,
        Mutation::KeepsOverruledConnections,
        Mutation::CountsSilentMembers,
        Mutation::ReplaysLogAtForm,
        Mutation::ServesDuringRefill,
        Mutation::TakesLookupsForTraffic,
    ];
}

thread_local! {
    static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
}

/// Returns whether the planted bug `mutation` is switched on in this thread.
pub fn is_on(mutation: Mutation) -> bool {
    ON.get() == Some(mutation)
}

/// Switches a planted bug on in this thread, replacing any other. `None` switches the current bug
/// off.
pub fn set(mutation: Option<Mutation>) {
    ON.set(mutation);
}
