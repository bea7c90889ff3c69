//! Faults injected on purpose, to show that the simulation finds them.

use std::cell::Cell;

/// A fault, named after what the node then does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// Answers from its replica with or without a lease.
    HitsWithoutLease,
    /// Answers by entries that another node may still move.
    HitsProvisional,
    /// Answers by an entry that it is moving.
    HitsWhileMoving,
    /// Relays data without a last check of the entry.
    BeginsUnchecked,
    /// Treats an entry that was held when it was given as one that never expires.
    TrustsOldHolds,
    /// Assigns groups without asking the log.
    SkipsTheLog,
    /// Takes a pause of its own process for silence of the others.
    CountsPauses,
    /// Answers that entries are idle without looking for connections.
    ChecksNothing,
    /// Answers that entries are idle although sessions without an answer use them.
    ForgetsSenders,
    /// Never reports open connections.
    HoldsNothing,
    /// Goes on relaying open connections without a lease.
    RelaysWithoutLease,
    /// Goes on relaying open connections whose entries were replaced.
    RelaysByLostEntries,
    /// Ends the order of a group that leaves its file.
    EndsOrdersOfRemoved,
    /// After a cold start with an own table, serves before it has what another node has served alone.
    ServesBeforeClaims,
    /// Hashes the number that its file gives a group.
    HashesNumbers,
    /// Never repeats a failed write, and drops its own table if the absence was not saved.
    ForgetsFailedWrites,
}

impl Mutation {
    /// All but [`Mutation::ForgetsSenders`], which breaks no promise that the history checks. A flood in
    /// `unanswered` finds that one.
    pub const IN_RANDOM_WORLDS: [Mutation; 15] = [
        Mutation::HitsWithoutLease,
        Mutation::HitsProvisional,
        Mutation::HitsWhileMoving,
        Mutation::BeginsUnchecked,
        Mutation::TrustsOldHolds,
        Mutation::SkipsTheLog,
        Mutation::CountsPauses,
        Mutation::ChecksNothing,
        Mutation::HoldsNothing,
        Mutation::RelaysWithoutLease,
        Mutation::RelaysByLostEntries,
        Mutation::EndsOrdersOfRemoved,
        Mutation::ServesBeforeClaims,
        Mutation::HashesNumbers,
        Mutation::ForgetsFailedWrites,
    ];
}

thread_local! {
    static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
}

/// Whether a mutation is on in this thread.
pub fn is_on(mutation: Mutation) -> bool {
    ON.get() == Some(mutation)
}

/// Switches a mutation on in this thread, or the one that was on off.
pub fn set(mutation: Option<Mutation>) {
    ON.set(mutation);
}
