//! Checks that the random simulation runs detect each planted bug, whichever seeds they start from.

use tcpffee_test_support::scaled;

use super::differing_files::after_differing_files;
use super::lacking_nodes::{after_form, after_refill};
use super::lone_nodes::after_lone_storm;
use super::mutation::{self, Mutation};
use super::outages::{ALL_KINDS, after_outages, fill_disk};
use super::rejoins::{Writers, after_rejoin};
use super::retries::after_retries;
use super::slowness::{Trouble, after_trouble};
use super::storms::{CHANGES, CROWDED, PAUSES, QUEUES, SWITCHES, after_fixed_storm, after_storm};
use super::verdicts::{self, after_failures};
use super::world::World;
use super::{odds::STORMY, seeds};

/// The number of consecutive seeds within which each planted bug must be detected.
const BLOCK: u64 = 100;

fn world_for(fault: Mutation, seed: u64) -> World {
    use Mutation::*;
    match fault {
        TrustsOldRetentions => after_fixed_storm(seed, 3, QUEUES),
        CountsPauses => after_storm(seed, PAUSES),
        ChecksNothing => after_storm(seed, CROWDED),
        RelaysWithoutLease | RelaysByLostEntries => after_storm(seed, SWITCHES),
        EndsOrdersOfRemoved => after_storm(seed, CHANGES),
        ServesBeforeClaims | HashesNumbers => after_outages(seed, ALL_KINDS),
        ForgetsFailedWrites => after_outages(seed, &[fill_disk]),
        ForgetsFallsInUpgrade => after_failures(seed, true, &[verdicts::fail_in_upgrade]),
        ForgetsPassesInRestart => after_failures(seed, true, &[verdicts::fail_in_restart]),
        DelaysLostReleases => after_failures(seed, false, &[verdicts::fail_and_lose_releases]),
        IgnoresLoggedFailures | LeadsWithoutVotes => {
            after_failures(seed, false, &[verdicts::fail_without_votes])
        }
        KeepsLastVotes | FollowsOutdatedVotes => {
            after_failures(seed, false, &[verdicts::return_without_votes])
        }
        DisablesWithoutVotes => after_failures(seed, false, &[verdicts::fail_for_one_node]),
        ForgetsStalls => after_trouble(seed, 2, Trouble::SlowDisk),
        DelaysKnownClients => after_trouble(seed, 2, Trouble::FlappingLink),
        TrustsCopies | SharesOnlyForDisks => after_lone_storm(seed),
        ResetsAtMissingGroups | UsesOnlySharedGroups | IgnoresVotesOnMissingGroups => {
            after_differing_files(seed)
        }
        WritesOutvotedFailures | ClaimsWithoutAsking => after_rejoin(seed, Writers::Connected),
        KeepsOverruledConnections => after_rejoin(seed, Writers::Late),
        CountsSilentMembers | ReplaysLogAtForm => after_form(seed),
        ServesDuringRefill => after_refill(seed),
        TakesLookupsForTraffic => after_retries(seed),
        _ => after_storm(seed, STORMY),
    }
}

#[test]
#[ignore = "takes long"]
fn the_simulation_finds_every_mutation() {
    for fault in Mutation::IN_RANDOM_WORLDS {
        mutation::set(Some(fault));
        let is_found = |seed| !world_for(fault, seed).history.violations().is_empty();
        // The first block begins at this run's first seed. A long run adds two that are far away.
        let firsts = (0..scaled(1, 3)).map(|block| seeds().start + block * 1_000_000);
        let tries: Vec<_> = firsts
            .map(|first| (first..first + BLOCK).position(is_found))
            .collect();
        mutation::set(None);
        println!("{fault:?} is found after {tries:?} seeds");
        assert!(tries.iter().all(Option::is_some), "{fault:?}: {tries:?}");
    }
}

#[test]
fn the_simulation_soon_finds_the_mutations_of_a_cluster_that_lacks_a_node() {
    use Mutation::*;
    for fault in [CountsSilentMembers, ReplaysLogAtForm, ServesDuringRefill] {
        mutation::set(Some(fault));
        let is_found = (0..5).any(|seed| !world_for(fault, seed).history.violations().is_empty());
        mutation::set(None);
        assert!(is_found, "{fault:?}");
    }
}

/// Checks that each planted bug is detected in at least 10 % of its runs. At that rate, a block of
/// 100 seeds misses a bug only once in 37,000 times.
#[test]
#[ignore = "takes long"]
fn every_mutation_shows_in_a_tenth_of_its_worlds() {
    // Each bug gets half of `STICK_SEEDS`. Less than a block says little about a share, and more than 300 hardly change it.
    let seeds = || (seeds().start..).take((seeds().count() / 2).clamp(BLOCK as usize, 300));
    let share = move |fault| {
        mutation::set(Some(fault));
        let found = seeds().filter(|&seed| !world_for(fault, seed).history.violations().is_empty());
        let (found, all) = (found.count(), seeds().count());
        println!("{fault:?}: {found} of {all}");
        (fault, 100 * found / all)
    };
    let percents = Mutation::IN_RANDOM_WORLDS
        .map(|fault| std::thread::spawn(move || share(fault)))
        .map(|thread| thread.join().expect("no panic"));
    assert!(percents.iter().all(|(_, it)| *it >= 10), "{percents:?}");
}
