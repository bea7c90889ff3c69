//! Tests the readiness decision in simulated clusters. Each node publishes the groups that it
//! cannot reach, and the other nodes read that list one second later.

use std::time::Duration;

use tcpffee_raft::driver::{Status as RaftStatus, Trouble};
use tcpffee_raft::ids::NodeId;

use super::decision::Table::{Assigning, CutOff, Leased, NoLeaderAnywhere, Refusing, Waiting};
use super::decision::{ClusterFacts, Facts, GroupFacts, History, Source};
use super::facts::{ReachedVoters, VoterContact};
use crate::config::NoQuorum;
use crate::groups::Status::{Disabled, Draining, Up};
use crate::groups::StickId;
use crate::health::votes::{Offer, Offers};
use crate::stats::api::cluster_node::tests::serving_node;
use crate::stats::api::raft::tests::leader;
use crate::util::clock::Millis;

/// The number of seconds by which one node may be later than another in detecting that a server has
/// died or returned.
const LAG: u64 = 4;
/// The number of seconds that every node's readiness needs to settle after a change in the cluster.
const LONG: u64 = 9;
const GROUPS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Serves,
    /// The node serves clients, but runs an older release that does not report its unreachable
    /// groups to the other nodes.
    Older,
    /// The node serves clients, but has no leader in the Raft group of the health checks.
    WithoutVotes,
    Assigns,
    Refuses,
    Waits,
    Stops,
    /// The node is dead or paused.
    Silent,
}
use State::{Assigns, Older, Refuses, Serves, Silent, Stops, Waits, WithoutVotes};

/// A simulated node: its state, and a bit mask of the groups that it cannot reach.
type Node = (State, u8);

fn cluster_facts(node: usize, unreachable: u8) -> ClusterFacts {
    let group = |id| GroupFacts {
        id: StickId(id),
        status: Up,
        fails_checks: false,
        is_backup: false,
        has_sticks: false,
        unreachable: ((unreachable >> id) & 1 == 1).then_some(Duration::from_secs(LAG)),
    };
    ClusterFacts {
        node: NodeId(node as u64),
        table: Leased,
        no_quorum_after: Duration::from_secs(3),
        groups: (0..GROUPS).map(group).collect(),
        offers: Offers::new(),
        are_offers_current: true,
    }
}

fn facts(cluster: ClusterFacts) -> Facts {
    Facts {
        is_stopping: false,
        source: Source::Held,
        cluster: Some(cluster),
    }
}

#[derive(Clone, Default)]
struct Cluster {
    /// For each node, the state of its readiness decision, and its last copy of `log` (every node's
    /// unreachable groups).
    nodes: [(History, Offers); 3],
    log: Offers,
    second: u64,
}

impl Cluster {
    /// Advances the simulation by one second. Returns one character per node: `+` if the node is
    /// ready, and otherwise `-`.
    fn step(&mut self, nodes: &[Node]) -> String {
        self.second += 1;
        let log = std::mem::take(&mut self.log);
        let mut answers = String::new();
        for (at, &(state, unreachable)) in nodes.iter().enumerate() {
            let (history, read) = &mut self.nodes[at];
            if state != WithoutVotes {
                read.clone_from(&log);
            }
            let mut facts = facts(ClusterFacts {
                table: match state {
                    Assigns => Assigning,
                    Refuses => Refusing,
                    Waits => Waiting,
                    _ => Leased,
                },
                offers: read.clone(),
                are_offers_current: state != WithoutVotes,
                ..cluster_facts(at, unreachable)
            });
            facts.is_stopping = state == Stops;
            let (not_ready, offer) = history.decide(&facts, Millis(self.second * 1_000));
            if let Offer::Serves { unreachable } = offer
                && !matches!(state, Older | WithoutVotes | Silent)
            {
                self.log.insert(NodeId(at as u64), unreachable);
            }
            let is_ready = not_ready.is_none() && !matches!(state, Older | Silent);
            answers.push(if is_ready { '+' } else { '-' });
        }
        answers
    }

    fn settle(&mut self, nodes: &[Node]) -> String {
        for _ in 0..LONG {
            self.step(nodes);
        }
        self.step(nodes)
    }
}

fn serving(unreachable: &[u8]) -> Vec<Node> {
    unreachable.iter().map(|&bits| (Serves, bits)).collect()
}

#[test]
fn a_node_leaves_the_traffic_only_to_one_that_reaches_more_groups() {
    for (unreachable, expected) in [
        (&[0b000, 0b000, 0b000][..], "+++"),
        (&[0b001, 0b000, 0b000], "-++"),
        (&[0b001, 0b010, 0b000], "--+"),
        (&[0b001, 0b010, 0b100], "+++"),
        (&[0b001, 0b001, 0b001], "+++"),
        (&[0b011, 0b001, 0b001], "-++"),
        (&[0b011, 0b100], "-+"),
        (&[0b001, 0b010], "++"),
        (&[0b111], "+"),
    ] {
        let answers = Cluster::default().settle(&serving(unreachable));
        assert_eq!(answers, expected, "{unreachable:?}");
    }
}

#[test]
fn a_node_is_ready_again_soon_after_the_better_one_has_failed() {
    for (state, seconds) in [
        (Stops, 1),
        (Silent, 1),
        (Older, 1),
        (Assigns, 1),
        (Refuses, 3),
        (Waits, 9),
    ] {
        let mut cluster = Cluster::default();
        assert_eq!(cluster.settle(&serving(&[1, 0])), "-+");
        let took = (0..=LONG).find(|_| cluster.step(&[(Serves, 1), (state, 0)]).starts_with('+'));
        assert_eq!(took, Some(seconds), "{state:?}");
    }
}

#[test]
#[ignore = "takes long"]
fn if_any_node_can_serve_such_a_node_is_ready_and_shared_trouble_counts_for_none() {
    let others = [Older, WithoutVotes, Assigns, Refuses, Waits, Stops, Silent];
    let mut kinds: Vec<Node> = (0..1 << GROUPS).map(|bits| (Serves, bits)).collect();
    kinds.extend(others.iter().flat_map(|&it| [(it, 0), (it, 0b011)]));
    let mut before = Cluster::default();
    assert_eq!(before.settle(&serving(&[0b011, 0b001, 0])), "--+");
    let count = kinds.len();
    for case in 0..count.pow(3) {
        let nodes = [1, count, count * count].map(|digit| kinds[case / digit % count]);
        let answers = before.clone().settle(&nodes);
        let can_serve = |node: &Node| matches!(node.0, Serves | WithoutVotes | Assigns);
        let able = || nodes.iter().filter(|node| can_serve(node));
        assert_eq!(answers.contains('+'), able().count() > 0, "{nodes:?}");
        let fewest = able().map(|node| node.1.count_ones()).min();
        for (node, answer) in nodes.iter().zip(answers.chars()) {
            if !can_serve(node) {
                assert_eq!(answer, '-', "{node:?} of {nodes:?}");
            } else if node.0 != Serves || Some(node.1.count_ones()) == fewest {
                assert_eq!(answer, '+', "{node:?} of {nodes:?}");
            }
        }
    }
}

#[test]
fn some_node_is_ready_at_every_moment_of_any_change_of_reach() {
    let all = || (0..64).map(|case| serving(&[case & 7, case >> 3]));
    for from in all() {
        let mut before = Cluster::default();
        before.settle(&from);
        for to in all() {
            let mut cluster = before.clone();
            let is_served = (0..LONG).all(|_| cluster.step(&to).contains('+'));
            assert!(is_served, "from {from:?} to {to:?}");
        }
    }
}

#[test]
fn a_change_that_nodes_notice_at_different_times_moves_nothing() {
    let (none, same, each) = ([0, 0, 0], [1, 1, 1], [1, 2, 4]);
    for (from, to) in [(none, same), (same, none), (none, each), (each, none)] {
        let count = LAG + 1;
        for case in 0..count.pow(3) {
            let delays = [1, count, count * count].map(|digit| case / digit % count);
            let mut cluster = Cluster::default();
            cluster.settle(&serving(&from));
            for second in 0..LONG {
                let seen = [0, 1, 2].map(|at| if second < delays[at] { from } else { to }[at]);
                let answers = cluster.step(&serving(&seen));
                assert_eq!(answers, "+++", "{from:?} to {to:?} after {delays:?}");
            }
        }
    }
}

#[test]
fn servers_that_restart_in_turn_move_nothing_although_only_the_busy_node_notices() {
    let mut cluster = Cluster::default();
    for bits in [0b001, 0b011, 0b110, 0b100] {
        for _ in 0..LAG / 2 {
            assert_eq!(cluster.step(&serving(&[bits, 0, 0])), "+++");
        }
    }
}

#[test]
fn an_election_changes_no_answer() {
    for state in [Waits, WithoutVotes] {
        let mut cluster = Cluster::default();
        cluster.settle(&serving(&[1, 0]));
        let log = cluster.log.clone();
        for state in [state, state, Serves, Serves] {
            cluster.log.clone_from(&log);
            assert_eq!(cluster.step(&[(state, 1), (state, 0)]), "-+", "{state:?}");
        }
    }
}

#[test]
fn only_groups_that_clients_need_count() {
    for case @ (status, fails_checks, is_backup, has_sticks, others, counts) in [
        (Up, false, false, false, Up, true),
        (Up, false, true, false, Up, false),
        (Up, false, true, true, Up, true),
        (Up, false, true, false, Draining, true),
        (Draining, false, false, true, Up, true),
        (Draining, false, false, false, Up, false),
        (Draining, true, false, true, Up, false),
        (Draining, true, false, true, Draining, true),
        (Disabled, false, false, true, Up, false),
        (Disabled, true, false, true, Disabled, false),
    ] {
        let mut cluster = cluster_facts(0, 1);
        cluster.groups.truncate(2);
        cluster.groups[1].status = others;
        cluster.groups[0] = GroupFacts {
            status,
            fails_checks,
            is_backup,
            has_sticks,
            ..cluster.groups[0]
        };
        let (_, offer) = History::default().decide(&facts(cluster), Millis(0));
        let unreachable = counts.then_some(StickId(0)).into_iter().collect();
        assert_eq!(offer, Offer::Serves { unreachable }, "{case:?}");
    }
}

#[test]
fn a_node_whose_checks_cannot_run_is_ready_but_makes_no_offer() {
    let mut facts = facts(cluster_facts(0, 0));
    facts.source = Source::Awaited;
    let decision = History::default().decide(&facts, Millis(0));
    assert_eq!(decision, (None, Offer::Withdrawn));
}

#[test]
fn only_lasting_trouble_of_its_own_table_makes_a_node_not_ready() {
    // In `tables`, each letter is the initial of the `Table` variant during one second. In
    // `expected`, `+` means that the node is ready in that second.
    for (what, tables, expected) in [
        ("start", "WWNNWL", "-----+"),
        ("election", "LWWL", "++++"),
        ("shared settings change", "LRRL", "++++"),
        ("rejected", "LRRRL", "+++-+"),
        ("cut off", "LCWL", "+--+"),
        ("refuse", "LWWWRRWL", "++++---+"),
        ("assign", "LWWWWWWAAAWL", "++++++++++++"),
        ("alone for moments", "LWWWAWWWWWAWL", "+++++++++++++"),
        ("clients keep waiting", "LWWWWWWWWWWL", "+++++++++--+"),
        ("all disks hang", "LWNNNNNNNNNRL", "+++++++++++++"),
    ] {
        let mut history = History::default();
        let answer = |(letter, second): (char, u64)| {
            let mut cluster = cluster_facts(0, 0);
            cluster.table = match letter {
                'L' => Leased,
                'W' => Waiting,
                'A' => Assigning,
                'R' => Refusing,
                'C' => CutOff,
                _ => NoLeaderAnywhere,
            };
            let (not_ready, _) = history.decide(&facts(cluster), Millis(second * 1_000));
            if not_ready.is_none() { '+' } else { '-' }
        };
        let answers: String = tables.chars().zip(0..).map(answer).collect();
        assert_eq!(answers, expected, "{what}");
    }
}

#[test]
fn after_its_disk_has_failed_a_node_follows_no_quorum_unless_it_is_rejected() {
    let raft = RaftStatus {
        leader: None,
        voters: vec![leader().node],
        trouble: Some(Trouble::Disk("no space".to_owned())),
        ..leader()
    };
    for (no_quorum, rejected, expected) in [
        (NoQuorum::Assign, None, Assigning),
        (NoQuorum::Refuse, None, Refusing),
        (NoQuorum::Assign, Some("removed".to_owned()), Refusing),
    ] {
        let mut node = serving_node();
        (node.has_lease, node.has_lost_quorum) = (false, true);
        (node.policy.no_quorum, node.rejected) = (no_quorum, rejected);
        assert_eq!(
            super::facts::table(&node, &raft, ReachedVoters::All),
            expected
        );
    }
}

#[test]
fn a_node_without_a_leader_is_cut_off_if_it_hears_nobody_although_its_connections_look_open() {
    let mut raft = RaftStatus {
        leader: None,
        ..leader()
    };
    raft.voters = raft
        .peers
        .iter()
        .map(|it| it.id)
        .chain([raft.node])
        .collect();
    let mut node = serving_node();
    (node.has_lease, node.has_lost_quorum, node.policy.no_quorum) = (false, true, NoQuorum::Refuse);
    let mut voter_contact = VoterContact::default();
    assert_eq!(
        voter_contact.update(&raft, Millis(0)),
        ReachedVoters::Some,
        "it is too early to say"
    );
    assert_eq!(
        voter_contact.update(&raft, Millis(1_000)),
        ReachedVoters::Nobody
    );
    assert_eq!(
        super::facts::table(&node, &raft, ReachedVoters::Nobody),
        CutOff
    );
    for peer in &mut raft.peers {
        peer.incoming[0].counters.received_messages += 1;
    }
    assert_eq!(
        voter_contact.update(&raft, Millis(2_000)),
        ReachedVoters::All
    );
}

#[test]
fn a_node_that_is_alone_stays_ready_through_an_upgrade() {
    let mut old = super::Readiness::default();
    old.record(&[]);
    let mut new = super::Readiness::default();
    new.take_over(&old.hand_over());
    let mut cluster = cluster_facts(0, 0);
    cluster.table = Assigning;
    assert_eq!(new.history.decide(&facts(cluster), Millis(0)).0, None);
}
