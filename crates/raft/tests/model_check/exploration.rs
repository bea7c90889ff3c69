//! Where an exploration starts, which steps it can take, and how many.

use stateright::{Model, Property};
use tcpffee_raft::core::Role;
use tcpffee_raft::message::Message;

use crate::cluster::{Action, Cluster, StepCounts};
use crate::node::{Disk, NODES, has_command};
use crate::properties::{self, Goal};

/// An exploration: takes the allowed steps in every order, up to a depth.
#[derive(Clone, Debug)]
pub struct Exploration {
    /// The name in the output.
    pub name: &'static str,
    pub start: Start,
    pub disk: Disk,
    /// The most steps of each kind.
    pub limits: StepCounts,
    /// States that the exploration must reach.
    pub goals: &'static [Goal],
    /// The number of steps.
    pub depth: usize,
}

/// A start state. Real steps lead to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// A new cluster.
    Formed,
    /// Node 0 leads in term 2. All logs are equal, and no message is on its way.
    Led,
    /// Then node 0 has committed a command with node 1, which does not know that yet. Node 0 also
    /// has another command that no other node has.
    HalfCommitted,
    /// After `Led`, node 0 got a command that no other node has, and crashed. Node 1 was elected in
    /// term 3, and has an entry that no other node has. This is figure 8 (b) of the Raft paper,
    /// with three nodes.
    Diverged,
    /// Then node 0 was elected in term 4 with the vote of node 2. Node 2 has that command now, but
    /// nothing of term 4 yet. This is figure 8 (c): the command is on a majority, and can still be
    /// lost, because nodes 1 and 2 have not heard from a leader for a while.
    Reelected,
}

impl Start {
    fn cluster(self, disk: Disk) -> Cluster {
        let mut cluster = Cluster::new(disk);
        if self == Start::Formed {
            return cluster;
        }
        elect(&mut cluster, 0, &[0, 1, 2]);
        cluster.run_all(&[0, 1, 2]);
        // The heartbeat sends the commit index to all nodes.
        cluster.step(&Action::Heartbeat(0));
        cluster.run_all(&[0, 1, 2]);
        cluster.forget();
        if self == Start::Led {
            return cluster;
        }
        cluster.step(&Action::Propose(0));
        if self == Start::HalfCommitted {
            cluster.run_until(&[0, 1], |cluster| {
                !cluster.nodes[0].applied_commands().is_empty()
            });
            cluster.forget();
            cluster.step(&Action::Propose(0));
            cluster.run_all(&[0]);
            cluster.forget();
            return cluster;
        }
        cluster.run_all(&[0]);
        cluster.step(&Action::Crash(0));
        cluster.step(&Action::Timeout(2));
        cluster.forget();
        elect(&mut cluster, 1, &[1, 2]);
        cluster.run_all(&[1]);
        cluster.forget();
        if self == Start::Diverged {
            return cluster;
        }
        // With the first attempt, it only learns of term 3.
        cluster.step(&Action::Timeout(0));
        cluster.run_all(&[0, 2]);
        elect(&mut cluster, 0, &[0, 2]);
        cluster.run_until(&[0, 2], |cluster| {
            let core = &cluster.nodes[2].core;
            core.persisted_index() == core.last().index && has_command(&cluster.nodes[2])
        });
        // Node 2 has not heard from a leader for a while. Node 1 no longer leads, and has learned
        // of term 4 from a reply of node 2.
        cluster.step(&Action::Timeout(2));
        cluster.step(&Action::Timeout(1));
        cluster.step(&Action::Timeout(1));
        cluster.run_all(&[1, 2]);
        // Keeps only node 2's acknowledgement of the command.
        cluster
            .network
            .retain(|envelope| matches!(envelope.message, Message::Appended { .. }));
        cluster.counts = StepCounts::default();
        cluster
    }

    /// A node with a command that can be lost.
    pub fn holder(self) -> Option<usize> {
        match self {
            Start::Formed | Start::Led => None,
            Start::HalfCommitted | Start::Diverged => Some(0),
            Start::Reelected => Some(2),
        }
    }
}

/// Makes a node the leader with the votes of these nodes.
fn elect(cluster: &mut Cluster, node: usize, among: &[usize]) {
    cluster.step(&Action::Timeout(node));
    let leads = |cluster: &Cluster| cluster.nodes[node].core.role() == Role::Leader;
    cluster.run_until(among, leads);
}

impl Exploration {
    /// If the start state is the same for several nodes, their first timeouts come in a fixed
    /// order. Another order gives the same states with other ids.
    fn is_first_to(&self, node: usize, counts: &StepCounts) -> bool {
        let stood = |node: usize| counts.timeouts[node] > 0;
        match self.start {
            Start::Formed => node == 0 || stood(0),
            Start::Led => node != 2 || stood(1),
            Start::HalfCommitted | Start::Diverged | Start::Reelected => true,
        }
    }
}

impl Model for Exploration {
    type State = Cluster;
    type Action = Action;

    fn init_states(&self) -> Vec<Cluster> {
        vec![self.start.cluster(self.disk)]
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Action>) {
        let (counts, limits) = (&cluster.counts, &self.limits);
        for envelope in &cluster.network {
            actions.push(Action::Deliver(envelope.clone()));
        }
        for node in 0..NODES {
            let leads = cluster.nodes[node].core.role() == Role::Leader;
            let mut may = |allowed: bool, action: Action| {
                if allowed {
                    actions.push(action);
                }
            };
            may(cluster.nodes[node].is_writing(), Action::Persist(node));
            may(
                counts.timeouts[node] < limits.timeouts[node] && self.is_first_to(node, counts),
                Action::Timeout(node),
            );
            may(
                leads && counts.heartbeats < limits.heartbeats,
                Action::Heartbeat(node),
            );
            may(
                leads && counts.proposals < limits.proposals,
                Action::Propose(node),
            );
            may(counts.crashes < limits.crashes, Action::Crash(node));
            for to in (0..NODES).filter(|to| *to != node) {
                may(
                    leads && counts.transfers < limits.transfers,
                    Action::Transfer(node, to),
                );
            }
        }
    }

    fn next_state(&self, cluster: &Cluster, action: Action) -> Option<Cluster> {
        cluster.after(&action)
    }

    fn properties(&self) -> Vec<Property<Exploration>> {
        let mut all = properties::always();
        all.extend(self.goals.iter().map(|goal| goal.property()));
        all
    }
}
