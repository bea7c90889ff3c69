//! Deliberate faults in the core. `tests/simulation/mutations.rs` checks that the tests find each of them.
//!
//! They exist only with the feature `mutations`. Without it, `mutated!` is `false`.

#[cfg(not(feature = "mutations"))]
macro_rules! mutated {
    ($fault:ident) => {
        $crate::mutation::never()
    };
}

/// `false`, as a function: Clippy reports conditions with a constant.
#[cfg(not(feature = "mutations"))]
pub(crate) const fn never() -> bool {
    false
}

/// Whether the core has this [`Mutation`].
#[cfg(feature = "mutations")]
macro_rules! mutated {
    ($fault:ident) => {
        $crate::mutation::is_active($crate::mutation::Mutation::$fault)
    };
}

#[cfg(feature = "mutations")]
pub use active::{Mutation, set};

#[cfg(feature = "mutations")]
pub(crate) use active::is_active;

#[cfg(feature = "mutations")]
mod active {
    use std::cell::Cell;
    use std::sync::OnceLock;

    /// A fault, named after what the core then does.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    #[allow(missing_docs, reason = "the names say it")]
    pub enum Mutation {
        // Votes and terms
        SendsBeforeTermIsStored,
        VotesTwice,
        ForgetsVoteAtStart,
        UpToDateByLengthOnly,
        UpToDateByTermOnly,
        CampaignsWithoutPreVote,
        VotesDespiteLiveLeader,
        LeadsWithoutMajority,
        AcceptsEarlierTerms,
        // Replication and commitment
        CommitsOldTermsByCounting,
        HintOffByOne,
        AcknowledgesBeforeStored,
        CountsOwnBeforeStored,
        TruncatesMatchingEntries,
        HeartbeatCommitsUnmatched,
        IgnoresPreviousTerm,
        AppliesBeforeStored,
        NoEntryAtTermStart,
        NeverResends,
        ProposesDuringTransfer,
        IgnoresHangingDisk,
        // Snapshots
        SnapshotReplacesLongerLog,
        SnapshotLowersCommit,
        // Membership
        LearnersCount,
        MembershipWaitsForCommit,
        ChangesTwoAtOnce,
        ChangesBeforeOwnEntry,
        TruncationKeepsMembership,
        RemovedLeaderKeepsLeading,
        LeavingVoterNeverCampaigns,
        // Incarnations
        CountsAcknowledgementsOfNewStores,
        CountsVotesOfNewStores,
        AcceptsRestoredCopies,
        CountsUnrecordedIncarnations,
        // Leases and log time
        LeaseWithoutRound,
        LeaseBeforeApplied,
        LeaseOfEarlierBoot,
        FenceForgetsEarlierLeaders,
        FenceForgetsFormerMembers,
        FenceWaitsForApplying,
        TimeGoesBack,
    }

    thread_local! {
        static ACTIVE: Cell<Option<Mutation>> = const { Cell::new(None) };
    }

    /// Gives all cores of this thread a fault, or none.
    pub fn set(mutation: Option<Mutation>) {
        ACTIVE.set(mutation);
    }

    /// Whether this thread or the variable `RAFT_MUTATION` has activated the fault.
    pub(crate) fn is_active(mutation: Mutation) -> bool {
        static NAME: OnceLock<Option<String>> = OnceLock::new();
        let name = NAME.get_or_init(|| std::env::var("RAFT_MUTATION").ok());
        ACTIVE.get() == Some(mutation)
            || name
                .as_ref()
                .is_some_and(|name| *name == format!("{mutation:?}"))
    }
}
