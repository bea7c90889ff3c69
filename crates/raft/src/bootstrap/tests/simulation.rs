//! Simulates bootstrap with random sequences of starts, crashes before and after an initial cluster
//! is on disk, lost and delayed messages, and wiped disks.
//!
//! A failing seed is printed. `BOOTSTRAP_SEED=n` runs only seed `n`, and `BOOTSTRAP_SEEDS=n` runs
//! `n` seeds.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::world::World;
use super::*;

/// The number of random seeds that each test runs by default.
const SEEDS: u64 = 1_000;

/// For each random seed, builds a world with `new` and tests it with `run`. On a panic, prints the
/// seed and the simulation's steps.
fn for_every_seed(run: impl Fn(&mut World), new: impl Fn(u64) -> World) {
    let given = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let seeds = match (given("BOOTSTRAP_SEED"), given("BOOTSTRAP_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, count) => 0..count.unwrap_or(SEEDS),
    };
    for seed in seeds {
        let mut world = new(seed);
        let result = catch_unwind(AssertUnwindSafe(|| run(&mut world)));
        if let Err(panic) = result {
            eprintln!("BOOTSTRAP_SEED={seed}: {:#?}", world.steps);
            std::panic::resume_unwind(panic);
        }
    }
}

fn count(seed: u64) -> u64 {
    2 + seed % 4
}

fn stored_clusters(world: &World) -> Vec<Option<ClusterId>> {
    let disks = world.nodes.values().map(|node| &node.disk);
    let cluster = |initial: &InitialCluster| initial.cluster;
    disks
        .map(|disk| disk.initial.as_ref().map(cluster))
        .collect()
}

#[test]
#[ignore = "takes long"]
fn without_wiped_disks_all_nodes_join_one_cluster() {
    let run = |world: &mut World| {
        for _ in 0..300 {
            world.step(0);
        }
        world.heal();
        let clusters = stored_clusters(world);
        assert!(clusters[0].is_some(), "{clusters:?}");
        assert!(
            clusters.iter().all(|cluster| *cluster == clusters[0]),
            "{clusters:?}"
        );
    };
    for_every_seed(run, |seed| World::new(seed, count(seed), &[]));
}

#[test]
#[ignore = "takes long"]
fn with_one_wiped_disk_one_cluster_gets_a_majority_and_no_node_has_another() {
    let wiped_clusters = Cell::new(0);
    let run = |world: &mut World| {
        for _ in 0..300 {
            world.step(1);
        }
        world.heal();
        wiped_clusters.set(wiped_clusters.get() + world.wiped_clusters);
        let active = world.majorities();
        let clusters = stored_clusters(world);
        // Require an active cluster unless one of only two nodes was wiped. The remaining node may
        // then have no majority, so an operator is needed.
        if world.nodes.len() > 2 || world.wipes == 0 {
            assert_eq!(active.len(), 1, "{clusters:?}");
        }
        let stored: Vec<ClusterId> = clusters.iter().copied().flatten().collect();
        assert!(
            stored.iter().all(|cluster| *cluster == stored[0]),
            "{clusters:?}"
        );
        assert!(!stored.is_empty());
    };
    for_every_seed(run, |seed| World::new(seed, count(seed), &[]));
    eprintln!(
        "{} initial clusters were lost with a disk",
        wiped_clusters.get()
    );
}

#[test]
#[ignore = "takes long"]
fn two_clusters_never_have_a_majority_at_once_however_many_disks_are_wiped() {
    let run = |world: &mut World| {
        for _ in 0..400 {
            world.step(100);
        }
        world.heal();
    };
    for_every_seed(run, |seed| World::new(seed, count(seed), &[1, 3]));
}

#[test]
#[ignore = "takes long"]
fn the_only_table_becomes_the_table_of_the_cluster_despite_all_faults() {
    let run = |world: &mut World| {
        for _ in 0..300 {
            world.step(0);
        }
        world.heal();
        for (id, node) in &world.nodes {
            let log = node.disk.initial.as_ref().map(|initial| initial.log);
            let expected = node.disk.seed.map(|_| InitialLog::Seed);
            assert_eq!(log, expected, "{id:?}");
        }
    };
    for_every_seed(run, |seed| {
        let count = count(seed);
        World::new(seed, count, &[1 + (seed / 4) % count])
    });
}

#[test]
#[ignore = "takes long"]
fn two_tables_never_become_a_cluster_automatically() {
    let run = |world: &mut World| {
        for _ in 0..200 {
            world.step(0);
        }
        world.heal();
        assert!(stored_clusters(world).iter().all(Option::is_none));
    };
    for_every_seed(run, |seed| World::new(seed, count(seed), &[1, 2]));
}
