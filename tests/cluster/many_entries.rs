//! A large stick table: a wiped node gets it by snapshot, and an upgraded one reads it from its disk.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::support::cluster::{
    ClientLoad, ClusterConfig, ConnectionResult, TestCluster, network, saved_table,
};
use crate::support::{eventually, process, scaled};

const ALL: [usize; 3] = [1, 2, 3];
const GROUPS: u32 = 4;

/// The number of entries whose clients connect during the test.
const KNOWN: u32 = 1_000;

/// Memory of a node without its entries: log, snapshots, buffers.
const BASE_BYTES: u64 = 130 << 20;
/// Memory per entry, including the pages kept for a snapshot.
const BYTES_PER_ENTRY: u64 = 500;

/// The `raft_heartbeat` of the nodes that are upgraded.
const HEARTBEAT: Duration = Duration::from_millis(50);

fn entries(count: u32) -> Vec<(Ipv4Addr, u32)> {
    let known = (0..KNOWN).map(|key| (network::client(key), key % GROUPS));
    let others = (KNOWN..count).map(|key| (Ipv4Addr::from(0x1400_0000 + key), key % GROUPS));
    known.chain(others).collect()
}

fn longest<'a>(answers: impl Iterator<Item = &'a ConnectionResult>) -> Duration {
    let waits = answers.map(|answer| answer.finished - answer.started);
    waits.max().unwrap_or_default()
}

fn started_with_entries(config: ClusterConfig, count: u32) -> TestCluster {
    let config = config
        .set("expiration", 3_600)
        .set("stick_table_max_entries", 2_000_000);
    let mut cluster = TestCluster::new(3, GROUPS, config);
    let begin = Instant::now();
    let left = Duration::from_secs(3_600);
    saved_table::write(&cluster.node(1).path("stick_table"), &entries(count), left);
    cluster.start(&ALL);
    for node in ALL {
        wait_entries(&cluster, node, count);
    }
    println!("{count} entries on three nodes after {:?}", begin.elapsed());
    cluster
}

fn wait_entries(cluster: &TestCluster, node: usize, count: u32) {
    eventually(&format!("node {node} has the entries"), || {
        cluster.node(node).entries() >= u64::from(count)
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_wiped_node_gets_many_entries_by_snapshot_while_keys_are_assigned() {
    let count = scaled(100_000, 1_000_000);
    let mut cluster = started_with_entries(ClusterConfig::new(&ALL, GROUPS), count);
    for key in 0..30 {
        let group = cluster.group_of(key, ALL[key as usize % 3]);
        assert_eq!(group, key % GROUPS, "key {key}");
    }
    let wiped = cluster.follower();
    let mut others = ALL.to_vec();
    others.retain(|node| *node != wiped);
    // Every burst is from a new client: there are more than can connect during the test.
    let mut load = ClientLoad::new(60_000, &others);
    load.first_key = KNOWN;
    load.pause = Duration::ZERO;
    cluster.start_clients(load);
    cluster.wait_served();
    cluster.kill(&[wiped]);
    cluster.node_mut(wiped).wipe();
    let from = cluster.timeline.now();
    cluster.start(&[wiped]);
    cluster.wait_all_voters();
    wait_entries(&cluster, wiped, count);
    let until = cluster.timeline.now();
    cluster.wait_served();
    let history = cluster.history();
    let meanwhile = |answer: &&ConnectionResult| {
        answer.is_served() && answer.started >= from && answer.started <= until
    };
    let served: Vec<&ConnectionResult> = history.results.iter().filter(meanwhile).collect();
    let longest = longest(served.iter().copied());
    println!(
        "node {wiped} has them again and votes after {:?}; meanwhile {} new connections were served \
         on two nodes, the longest after {longest:?}",
        until - from,
        served.len()
    );
    let raft_status = cluster.node(wiped).raft_status().expect("it answers");
    assert!(
        raft_status.first > 1,
        "the log begins with {}",
        raft_status.first
    );
    for node in ALL {
        let pid = cluster.node(node).process().pid();
        let most = process::peak_resident_bytes(pid) - process::mapped_file_bytes(pid);
        println!("node {node}: at most {} MB", most >> 20);
        let allowed = BASE_BYTES + BYTES_PER_ENTRY * cluster.node(node).entries();
        assert!(
            most < allowed,
            "node {node}: {most} bytes, {allowed} allowed"
        );
    }
    assert!(
        served.len() > 100,
        "{} connections were served",
        served.len()
    );
    // Generous, because other clusters share the machine.
    assert!(
        longest < Duration::from_secs(5),
        "one waited for {longest:?}"
    );
    for key in 0..300 {
        let group = cluster.group_of(key, wiped);
        assert_eq!(group, key % GROUPS, "key {key} at node {wiped}");
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn known_clients_keep_their_servers_while_an_upgraded_node_reads_many_entries() {
    wait_at_upgrades(scaled(50_000, 1_000_000), 1);
}

mod speed {
    use super::{HEARTBEAT, KNOWN, wait_at_upgrades};
    use crate::support::cannot_run;

    #[test]
    #[ignore = "a measurement; needs --release and root"]
    fn a_million_entries_hardly_prolong_an_upgrade() {
        if cfg!(debug_assertions) {
            cannot_run("its limit is for an optimised build: add --release");
        }
        let [few, many] = [KNOWN, 1_000_000].map(|count| wait_at_upgrades(count, 3));
        println!("known clients wait {few:?} with {KNOWN} entries, and {many:?} with a million");
        // With a table of any size, clients may or may not wait for the new process's first lease. The leader
        // grants it with the third heartbeat, and the node uses it before the fourth.
        let first_lease = HEARTBEAT * 4;
        assert!(many <= few + first_lease);
    }
}

/// The longest wait of a known client during an upgrade: the median of `rounds` upgrades of each node.
fn wait_at_upgrades(count: u32, rounds: usize) -> Duration {
    // The fallback must not choose for clients whose entries are not read yet.
    let config = ClusterConfig::new(&ALL, GROUPS)
        .with(|settings| settings.unset("no_quorum"))
        .set("no_quorum_after", 0.1)
        .set("raft_heartbeat", HEARTBEAT.as_secs_f64())
        .set("connect_timeout", 20);
    let mut cluster = started_with_entries(config, count);
    let mut load = ClientLoad::new(KNOWN, &ALL);
    load.timeout = Duration::from_secs(20);
    cluster.start_clients(load);
    let upgrades = ALL.repeat(rounds).into_iter().map(|node| {
        cluster.wait_served();
        let from = cluster.timeline.now();
        cluster.node_mut(node).upgrade();
        let upgrade = from..cluster.timeline.now();
        // It may have served alone for a moment, and count those clients twice until it has reported them.
        eventually("the node has all entries", || {
            cluster.node(node).entries() == u64::from(count)
        });
        upgrade
    });
    let upgrades: Vec<_> = upgrades.collect();
    cluster.wait_served();
    cluster.assert_one_group_per_key();
    let results = cluster.history().results;
    let unserved: Vec<_> = results.iter().filter(|it| !it.is_served()).collect();
    assert!(unserved.is_empty(), "{unserved:?}");
    let mut waits: Vec<_> = (upgrades.iter())
        .map(|it| longest(results.iter().filter(|one| it.contains(&one.started))))
        .collect();
    waits.sort_unstable();
    waits[waits.len() / 2]
}
