//! `slow_start` in a cluster: each node applies it to the new keys for which it proposes a group,
//! from when it knows that the group is Up.
//!
//! The expected share of new keys is a range: from the time just before the group was enabled to
//! the time when every node had it Up. A slow machine only widens the range. A test fails if the
//! share is outside and would be by chance with a probability below e⁻²⁵, if keys were distributed
//! at random. Round-robin, which the nodes use, deviates less. For all tests here together this is
//! below 1e-9.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::support::cluster::{ClientLoad, ClusterConfig, ConnectionResult, TestCluster, api};
use crate::support::{eventually, scaled};

const ALL: [usize; 3] = [1, 2, 3];
/// The group with `slow_start`. Its weight is 2, the two others have 1: it gets half of the new
/// keys.
const SLOW: u32 = 2;
/// A slow start that lasts longer than any test.
const FOREVER: Duration = Duration::from_secs(3_600);
/// New keys per measurement.
const KEYS: u32 = 100;
/// Minus the logarithm of the lowest accepted probability.
const MAX_SURPRISE: f64 = 25.0;

fn config(slow_start: Duration) -> ClusterConfig {
    ClusterConfig::new(&ALL, 3)
        .set("balance", "round-robin")
        .set("expiration", 600)
        .group_set(SLOW, "weight", 2)
        .group_set(SLOW, "slow_start", slow_start.as_secs_f64())
}

/// A cluster whose group [`SLOW`] is drained and enabled again.
struct SlowStart {
    cluster: TestCluster,
    over: Duration,
    next_key: u32,
    /// When the group was enabled: just before the order, and when all nodes had it Up.
    returned: Option<(Duration, Duration)>,
}

impl SlowStart {
    fn begin(over: Duration) -> SlowStart {
        let mut cluster = TestCluster::new(3, 3, config(over));
        cluster.start(&ALL);
        SlowStart {
            cluster,
            over,
            next_key: 0,
            returned: None,
        }
    }

    /// The slow start has ended already: only because this machine is slow.
    fn assert_over(&self) {
        let (ordered, _) = self.returned.expect("it has come back");
        let passed = self.cluster.timeline.now() - ordered;
        assert!(passed >= self.over, "it ended after {passed:?}");
    }

    /// Drains the group by a command on one node.
    fn drain(&mut self, at: usize) {
        let answer = self
            .cluster
            .node(at)
            .subcommand(&["drain", &SLOW.to_string()]);
        assert_eq!(answer.code, 0, "{}", answer.text);
        self.wait_status("Draining");
    }

    /// Enables it again.
    fn enable(&mut self, at: usize) {
        self.returns(|cluster| {
            let answer = cluster.node(at).subcommand(&["enable", &SLOW.to_string()]);
            assert_eq!(answer.code, 0, "{}", answer.text);
        });
    }

    fn returns(&mut self, order: impl FnOnce(&mut TestCluster)) {
        let ordered = self.cluster.timeline.now();
        order(&mut self.cluster);
        self.wait_status("Up");
        self.returned = Some((ordered, self.cluster.timeline.now()));
    }

    fn wait_status(&self, status: &str) {
        let nodes = self.cluster.running_nodes();
        self.cluster.wait_status(&nodes, SLOW, status);
    }

    /// How much of the slow start is left, as a node reports it.
    fn left(&self, node: usize) -> Option<Duration> {
        let host = self.cluster.network.node(node);
        let (_, group) = api::get(host, node, &format!("/api/v1/groups/{SLOW}"))?;
        let left = group["slow_start_seconds_left"].as_f64()?;
        Some(Duration::from_secs_f64(left))
    }

    /// Waits until this part of the slow start is over on a node.
    fn wait_risen(&self, node: usize, part: f64) {
        let most = self.over.mul_f64(1.0 - part);
        eventually("the share has risen", || {
            self.left(node).unwrap_or_default() <= most
        });
    }

    /// Connects new clients to these nodes, and returns how many got the group.
    fn ask(&mut self, keys: u32, nodes: &[usize]) -> usize {
        let mut load = ClientLoad::new(keys, nodes);
        load.first_key = self.next_key;
        self.next_key += keys;
        let answers = self.cluster.ask_all_keys(load);
        let unserved: Vec<&ConnectionResult> = answers
            .iter()
            .filter(|answer| !answer.is_served())
            .collect();
        assert!(unserved.is_empty(), "{unserved:?}");
        let asked: BTreeSet<u32> = answers.iter().map(|answer| answer.key).collect();
        assert_eq!(asked.len(), keys as usize, "every key was asked for");
        let given = answers
            .iter()
            .filter(|answer| answer.group() == Some(SLOW))
            .map(|answer| answer.key);
        given.collect::<BTreeSet<u32>>().len()
    }

    /// Checks that the group gets the share of new keys that it should have now, and returns it.
    fn expect_risen(&mut self, keys: u32, nodes: &[usize]) -> f64 {
        let (ordered, seen) = self.returned.expect("it has come back");
        let begun = self.cluster.timeline.now();
        let given = self.ask(keys, nodes);
        let ended = self.cluster.timeline.now();
        let least = share((begun - seen).as_secs_f64() / self.over.as_secs_f64());
        let most = share((ended - ordered).as_secs_f64() / self.over.as_secs_f64());
        expect_within(given, keys, (least, most), nodes)
    }

    /// Checks that the group gets its full share of new keys.
    fn expect_whole(&mut self, keys: u32, nodes: &[usize]) {
        let given = self.ask(keys, nodes);
        expect_within(given, keys, (share(1.0), share(1.0)), nodes);
    }

    /// Checks that no key was sent to two groups, at any time.
    fn assert_one_group_per_key(&mut self) {
        self.cluster.assert_one_group_per_key();
        let mut groups: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
        for answer in self.cluster.history().results {
            groups.entry(answer.key).or_default().extend(answer.group());
        }
        groups.retain(|_, groups| groups.len() > 1);
        assert!(groups.is_empty(), "{groups:?}");
    }
}

/// The group's share of new keys when this part of the slow start is over. Its weight starts at a
/// hundredth; the other groups together have the same full weight.
fn share(part: f64) -> f64 {
    let part = part.clamp(0.01, 1.0);
    part / (1.0 + part)
}

/// Checks that the group's number of keys is plausible for a share within these bounds.
fn expect_within(given: usize, keys: u32, (least, most): (f64, f64), nodes: &[usize]) -> f64 {
    let seen = given as f64 / f64::from(keys);
    println!("{given} of {keys} keys at {nodes:?}, a share of {least:.3} to {most:.3} expected");
    let nearest = seen.clamp(least, most);
    let surprise = f64::from(keys) * divergence(seen, nearest);
    assert!(
        surprise < MAX_SURPRISE,
        "{given} of {keys} keys at {nodes:?} where {least:.3} to {most:.3} was due: e^-{surprise:.0}"
    );
    seen
}

/// The Kullback-Leibler divergence of two Bernoulli distributions, in nats per key. By Chernoff's
/// bound it limits the probability of the observed share.
fn divergence(seen: f64, due: f64) -> f64 {
    let term = |seen: f64, due: f64| match seen > 0.0 {
        true => seen * (seen / due).ln(),
        false => 0.0,
    };
    term(seen, due) + term(1.0 - seen, 1.0 - due)
}

#[test]
#[ignore = "takes long, needs root"]
fn the_share_rises_on_every_node_even_if_the_leader_is_killed() {
    let over = Duration::from_secs(scaled(20, 40));
    let mut test = SlowStart::begin(over);
    for node in ALL {
        assert_eq!(test.left(node), None, "not at the start");
        test.expect_whole(KEYS, &[node]);
    }
    let follower = test.cluster.follower();
    test.drain(follower);
    assert_eq!(test.ask(KEYS, &ALL), 0);
    test.enable(follower);
    for node in ALL {
        test.expect_risen(KEYS, &[node]);
    }
    test.expect_risen(KEYS, &ALL);

    let leader = test.cluster.leader();
    let mut survivors = ALL.to_vec();
    survivors.retain(|node| *node != leader);
    test.wait_risen(survivors[0], 0.4);
    let before: Vec<_> = survivors.iter().map(|&node| test.left(node)).collect();
    let killed = test.cluster.timeline.now();
    test.cluster.kill(&[leader]);
    for &node in &survivors {
        // Enough keys to distinguish it from a new slow start, and from the full share.
        test.expect_risen(scaled(500, 800), &[node]);
    }
    for (&node, before) in survivors.iter().zip(before) {
        let (Some(before), Some(left)) = (before, test.left(node)) else {
            test.assert_over();
            continue;
        };
        let passed = test.cluster.timeline.now() - killed + Duration::from_secs(1);
        assert!(left < before, "node {node}: {left:?} after {before:?}");
        let least = before.saturating_sub(passed);
        assert!(left >= least, "node {node}: {left:?} after {before:?}");
    }
    test.cluster.start(&[leader]);

    eventually("the share is whole", || {
        survivors.iter().all(|&node| test.left(node).is_none())
    });
    for node in ALL {
        test.expect_whole(2 * KEYS, &[node]);
    }
    test.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_starts_does_not_repeat_slow_starts_of_the_past() {
    let mut test = SlowStart::begin(FOREVER);
    // The log gets long enough to take a moment at the next start.
    for _ in 0..3 {
        test.drain(1);
        assert_eq!(test.ask(1_000, &ALL), 0);
        test.enable(1);
        test.expect_risen(2 * KEYS, &ALL);
    }
    let leader = test.cluster.leader();
    let follower = test.cluster.follower();
    for node in [follower, leader] {
        let other = ALL
            .into_iter()
            .find(|other| ![leader, node].contains(other));
        let other = other.expect("there are three");
        test.cluster.kill(&[node]);
        test.cluster.start(&[node]);
        let log = test.cluster.node(node).process().log.text();
        let tells = |line: &&str| line.contains(&format!("group {SLOW}: "));
        let told: Vec<&str> = log.lines().filter(tells).collect();
        assert!(told.is_empty(), "it has seen no change: {told:?}");
        assert_eq!(test.left(node), None, "node {node}");
        test.expect_whole(KEYS, &[node]);
        if node == follower {
            assert!(test.left(other).is_some(), "node {other} goes on");
            test.expect_risen(KEYS, &[other]);
        }
    }

    // A group that is out when a node starts also has a slow start there.
    test.drain(leader);
    test.cluster.kill(&[follower]);
    test.cluster.start(&[follower]);
    test.wait_status("Draining");
    test.enable(leader);
    for node in ALL {
        assert!(test.left(node).is_some(), "node {node}");
        test.expect_risen(KEYS, &[node]);
    }
    test.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_group_starts_slowly_on_every_node_whatever_the_reason_it_was_out() {
    let mut test = SlowStart::begin(FOREVER);
    // Drained in one node's file.
    let usual = test.cluster.config.clone();
    let follower = test.cluster.follower();
    let drained = usual.clone().group_set(SLOW, "drain", true);
    test.cluster.reload(&drained, &[follower]);
    test.wait_status("Draining");
    test.returns(|cluster| cluster.reload(&usual, &[follower]));
    for node in ALL {
        test.expect_risen(KEYS, &[node]);
    }

    // Out by a check that fails, and passes again, on all nodes.
    let check = "interval = 1\ntimeout = 1\nfall = 3\nrise = 2";
    let checked = usual.with(|settings| settings.check(SLOW, check));
    test.cluster.reload(&checked, &ALL);
    for node in ALL {
        test.cluster.network.cut_from_server(node, SLOW);
    }
    test.wait_status("Draining");
    test.returns(|cluster| {
        for node in ALL {
            cluster.network.heal_to_server(node, SLOW);
        }
    });
    for node in ALL {
        test.expect_risen(KEYS, &[node]);
    }

    // Missing: the slow start begins at the last reload, not at the first.
    let without = checked
        .clone()
        .with(|settings| settings.without_group(SLOW));
    test.assert_one_group_per_key();
    test.cluster.timeline.outage_begins(SLOW);
    test.cluster.reload(&without, &ALL);
    let (last, first) = (follower, ALL.into_iter().filter(|node| *node != follower));
    test.cluster.reload(&checked, &first.collect::<Vec<_>>());
    assert_eq!(test.ask(KEYS, &ALL), 0);
    test.returns(|cluster| cluster.reload(&checked, &[last]));
    test.cluster.timeline.outage_ends(SLOW);
    for node in ALL {
        test.expect_risen(KEYS, &[node]);
    }
    test.cluster.assert_one_group_per_key();
}
