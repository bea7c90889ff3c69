//! Puts faults into the core, and checks that the tests find each of them.
//!
//! `cargo test -p tcpffee-raft --features mutations --test simulation mutations::`

use std::process::Command;
use std::sync::Arc;

use tcpffee_raft::mutation::{Mutation, set};

use crate::world::runs::Runs;

/// The test that finds a fault.
enum FoundBy {
    /// The simulation, within this many seeds from 0 on.
    Simulation(u64),
    /// A scenario. This fault only costs time, or causes needless elections, so the simulation's
    /// invariants still hold. Or the simulation meets its situation too rarely.
    Scenario(&'static str),
}

use FoundBy::{Scenario, Simulation};

/// All faults, each with the test that finds it.
const FAULTS: &[(Mutation, FoundBy)] = &[
    (Mutation::SendsBeforeTermIsStored, Simulation(300)),
    (Mutation::VotesTwice, Simulation(300)),
    (Mutation::ForgetsVoteAtStart, Simulation(300)),
    (Mutation::CommitsOldTermsByCounting, Simulation(300)),
    (Mutation::HintOffByOne, Simulation(300)),
    (Mutation::AcknowledgesBeforeStored, Simulation(300)),
    (Mutation::CountsOwnBeforeStored, Simulation(300)),
    (Mutation::TruncatesMatchingEntries, Simulation(300)),
    (
        Mutation::UpToDateByLengthOnly,
        Scenario("elections::only_an_up_to_date_log_gets_a_vote"),
    ),
    (Mutation::UpToDateByTermOnly, Simulation(300)),
    (
        Mutation::CampaignsWithoutPreVote,
        Scenario("partitions::a_node_that_was_cut_off_returns_without_an_election"),
    ),
    (
        Mutation::VotesDespiteLiveLeader,
        Scenario("elections::no_node_votes_while_the_leader_is_alive"),
    ),
    (
        Mutation::LeadsWithoutMajority,
        Scenario("partitions::a_leader_without_answers_from_a_majority_steps_down"),
    ),
    (Mutation::LearnersCount, Simulation(300)),
    (Mutation::MembershipWaitsForCommit, Simulation(300)),
    (Mutation::ChangesTwoAtOnce, Simulation(300)),
    (Mutation::ChangesBeforeOwnEntry, Simulation(300)),
    (Mutation::SnapshotReplacesLongerLog, Simulation(1000)),
    (Mutation::SnapshotLowersCommit, Simulation(300)),
    (Mutation::CountsAcknowledgementsOfNewStores, Simulation(300)),
    (Mutation::CountsVotesOfNewStores, Simulation(300)),
    (Mutation::AcceptsRestoredCopies, Simulation(300)),
    (Mutation::CountsUnrecordedIncarnations, Simulation(300)),
    (Mutation::LeaseWithoutRound, Simulation(1000)),
    (Mutation::LeaseBeforeApplied, Simulation(300)),
    (
        Mutation::LeaseOfEarlierBoot,
        Scenario("leases::a_stamp_from_before_a_reboot_gives_no_lease"),
    ),
    (Mutation::FenceForgetsEarlierLeaders, Simulation(300)),
    (Mutation::FenceForgetsFormerMembers, Simulation(300)),
    (Mutation::RemovedLeaderKeepsLeading, Simulation(300)),
    (
        Mutation::LeavingVoterNeverCampaigns,
        Scenario("membership::a_leaving_voter_with_the_longest_log_is_elected"),
    ),
    (Mutation::NeverResends, Simulation(300)),
    (Mutation::TimeGoesBack, Simulation(300)),
    (
        Mutation::ProposesDuringTransfer,
        Scenario(
            "leadership_transfer::proposals_are_rejected_until_a_transfer_succeeds_or_times_out",
        ),
    ),
    (Mutation::TruncationKeepsMembership, Simulation(300)),
    (Mutation::HeartbeatCommitsUnmatched, Simulation(300)),
    (Mutation::IgnoresPreviousTerm, Simulation(300)),
    (Mutation::AcceptsEarlierTerms, Simulation(300)),
    (Mutation::AppliesBeforeStored, Simulation(300)),
    (Mutation::NoEntryAtTermStart, Simulation(300)),
    (
        Mutation::IgnoresHangingDisk,
        Scenario("slow_disks::a_leader_whose_disk_hangs_steps_down_after_a_timeout"),
    ),
    (
        Mutation::FenceWaitsForApplying,
        Scenario("leases::a_member_that_cannot_apply_delays_the_fence_by_one_lease"),
    ),
];

#[test]
fn the_simulation_finds_its_faults() {
    let mut not_found = Vec::new();
    for (mutation, found_by) in FAULTS {
        let Simulation(seeds) = found_by else {
            continue;
        };
        let mutation = *mutation;
        let runs = Runs {
            prepare: Arc::new(move || set(Some(mutation))),
            ..Runs::default()
        };
        match runs.many(0, *seeds) {
            Ok(_) => not_found.push(mutation),
            Err(failure) => println!(
                "{mutation:?}: seed {}, step {}: {}",
                failure.seed, failure.step, failure.violation.invariant
            ),
        }
    }
    assert!(not_found.is_empty(), "not found: {not_found:?}");
}

#[test]
fn scenarios_find_all_other_faults() {
    for (mutation, found_by) in FAULTS {
        let Scenario(name) = found_by else {
            continue;
        };
        for (fault, passes) in [(String::new(), true), (format!("{mutation:?}"), false)] {
            let run = Command::new(env!("CARGO"))
                .args([
                    "test",
                    "-q",
                    "-p",
                    "tcpffee-raft",
                    "--features",
                    "mutations",
                ])
                .args(["--test", "scenarios", "--", "--exact", name])
                .env("RAFT_MUTATION", &fault)
                .output()
                .expect("cargo runs");
            let output = String::from_utf8_lossy(&run.stdout);
            let ran = match passes {
                true => output.contains("1 passed"),
                false => output.contains("1 failed"),
            };
            assert!(
                ran && run.status.success() == passes,
                "{name} with the fault \"{fault}\": {output}"
            );
        }
        println!("{mutation:?}: {name}");
    }
}
