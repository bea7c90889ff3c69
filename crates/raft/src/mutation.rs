//! Bugs that can be injected into the core on purpose. `tests/simulation/mutations.rs` checks that
//! the tests detect each bug.
//!
//! The bugs are compiled only with the feature `mutations`. Without that feature, `mutated!` is
//! always `false`.

#[cfg(not(feature = "mutations"))]
macro_rules! mutated {
    ($fault:ident) => {
        $crate::mutation::never()
    };
}

/// Returns `false`. `mutated!` calls this function instead of using the literal, because Clippy
/// warns about constant conditions.
#[cfg(not(feature = "mutations"))]
pub(crate) const fn never() -> bool {
    false
}

/// Evaluates to `true` if the named [`Mutation`] (an injected bug) is active.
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

    /// A bug that tests can inject into the core. Each variant is named after the wrong behaviour
    /// that it causes.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    #[allow(missing_docs, reason = "the names say it")]
    pub enum Mutation {
        // Bugs in votes and terms
        SendsBeforeTermIsStored,
        VotesTwice,
        ForgetsVoteAtStart,
        UpToDateByLengthOnly,
        UpToDateByTermOnly,
        CampaignsWithoutPreVote,
        VotesDespiteLiveLeader,
        LeadsWithoutMajority,
        AcceptsEarlierTerms,
        // Bugs in replication and commitment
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
        // Bugs in installing snapshots
        SnapshotReplacesLongerLog,
        SnapshotLowersCommit,
        // Bugs in membership changes
        LearnersCount,
        MembershipWaitsForCommit,
        ChangesTwoAtOnce,
        ChangesBeforeOwnEntry,
        TruncationKeepsMembership,
        RemovedLeaderKeepsLeading,
        LeavingVoterNeverCampaigns,
        // Bugs in detecting restarts, wiped disks and restored backups
        CountsAcknowledgementsOfNewStores,
        CountsVotesOfNewStores,
        AcceptsRestoredCopies,
        CountsUnrecordedIncarnations,
        // Bugs in leases and log time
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

    /// Injects the given bug into all cores that run on this thread. `None` removes the injected
    /// bug.
    pub fn set(mutation: Option<Mutation>) {
        ACTIVE.set(mutation);
    }

    /// Returns whether `mutation` was activated, either by `set` on this thread or by the
    /// environment variable `RAFT_MUTATION`.
    pub(crate) fn is_active(mutation: Mutation) -> bool {
        static NAME: OnceLock<Option<String>> = OnceLock::new();
        let name = NAME.get_or_init(|| std::env::var("RAFT_MUTATION").ok());
        ACTIVE.get() == Some(mutation)
            || name
                .as_ref()
                .is_some_and(|name| *name == format!("{mutation:?}"))
    }
}
