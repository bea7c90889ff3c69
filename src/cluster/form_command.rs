//! `tcpffee cluster form`: forms a new cluster by hand.

use std::time::{Duration, Instant};

use tcpffee_raft::bootstrap::{
    CannotForm, FormCluster, FormPlan, FormRequest, FormResult, GENESIS, NodeSummary, StoreContent,
};
use tcpffee_raft::driver::Status;
use tcpffee_raft::ids::{ClusterId, NodeId};
use tcpffee_raft::transport::LinkState;

use super::raft_group::RaftMember;
use crate::control::Reply;

/// How long the command waits for a leader to renew this node's lease.
const LEASE_WAIT: Duration = Duration::from_secs(1);

/// One Raft group on which `tcpffee cluster form` acts.
pub struct FormTarget<'a> {
    /// The Raft group's name, for messages.
    pub name: &'static str,
    /// This node's member of the Raft group.
    pub raft: &'a mut dyn FormCluster,
    /// The host of each peer. Messages show hosts beside the node ids, because ids are hard to
    /// recognise.
    pub hosts: Vec<(NodeId, String)>,
}

/// Carries out `tcpffee cluster form`. Replies with a plan for each Raft group, including the data
/// that would be lost. If `yes` is set, also forms the new cluster. `groups` is empty on a
/// standalone node, and the command then fails.
pub fn form(groups: &mut [FormTarget<'_>], yes: bool, reply: Reply) {
    if groups.is_empty() {
        let text = "this node runs alone (it has no [[peers]]): there is no cluster to form";
        reply.failed(text, Vec::new());
        return;
    }
    let mut lines = Vec::new();
    let (mut possible, mut started, mut left_over) = (0, 0, 0);
    for group in groups {
        let (heading, details) = match group.request(yes) {
            FormResult::Possible(plan) => {
                possible += 1;
                ("a new cluster would be formed from this node", plan.lines())
            }
            FormResult::Started(plan) => {
                started += 1;
                ("forming a new cluster from this node", plan.lines())
            }
            FormResult::Refused(plan) => match plan.start {
                Err(reason @ CannotForm::HasLeader { .. }) => (
                    "works already, and stays as it is",
                    vec![reason.to_string()],
                ),
                Err(reason @ CannotForm::InProgress) => {
                    ("is forming already", vec![reason.to_string()])
                }
                _ => {
                    left_over += 1;
                    ("no cluster can be formed from this node", plan.lines())
                }
            },
            FormResult::NoAnswer(reason) => {
                left_over += 1;
                ("no answer", vec![reason])
            }
        };
        lines.push(format!("{}: {heading}", group.name));
        lines.extend(details.iter().map(|line| group.with_hosts(line)));
    }
    match (started, possible) {
        (0, 0) => {
            let text = "no cluster can be formed from this node";
            log::info!("`cluster form`: {text}");
            reply.failed(text, lines);
        }
        (0, _) => {
            let text = "nothing has changed yet; `tcpffee cluster form --yes` does the following";
            reply.done(text, lines);
        }
        (_, _) => {
            log::warn!("forming a new cluster, as ordered by `cluster form --yes`:");
            for line in &lines {
                log::warn!("  {line}");
            }
            if left_over > 0 {
                let text = "only a part was formed: run the command again in a few seconds, here or on the node named below";
                reply.failed(text, lines);
            } else {
                reply.done("forming a new cluster; see the log for its progress", lines);
            }
        }
    }
}

impl FormCluster for RaftMember {
    /// Passes the request to Raft, but accepts a leader as an obstacle only if it renews this node's
    /// lease. A leader that is dead, or has lost its majority, is still named until a timeout ends.
    fn form_cluster(&mut self, request: FormRequest) -> FormResult {
        let before = self.handle.with_status(|it| it.lease_until);
        let deadline = Instant::now() + LEASE_WAIT;
        loop {
            let result = self.handle.form_cluster(request);
            let has_leader = matches!(&result, FormResult::Refused(plan)
                if matches!(plan.start, Err(CannotForm::HasLeader { .. })));
            // A node outside the cluster gets no lease, so it must rely on its peers' reports.
            let is_confirmed = |it: &Status| it.cluster.is_none() || it.lease_until > before;
            if !has_leader || self.handle.with_status(is_confirmed) {
                return result;
            }
            if Instant::now() >= deadline {
                return FormResult::NoAnswer(
                    "its leader has not renewed this node's lease".to_owned(),
                );
            }
            std::thread::sleep(LEASE_WAIT / 20);
        }
    }
}

impl FormTarget<'_> {
    fn request(&mut self, yes: bool) -> FormResult {
        if !yes {
            return self.raft.form_cluster(FormRequest::Plan);
        }
        match ClusterId::draw() {
            Ok(cluster) => self.raft.form_cluster(FormRequest::Form(cluster)),
            Err(error) => FormResult::NoAnswer(format!(
                "cannot get a random cluster id from the system: {error}"
            )),
        }
    }

    /// Indents one line of the plan, and adds each node's host beside its id.
    fn with_hosts(&self, line: &str) -> String {
        let mut line = crate::util::node_hosts::with_hosts(format!("  {line}"));
        for (id, host) in &self.hosts {
            let id = id.to_string();
            line = line.replace(&id, &format!("{host} [{id}]"));
        }
        line
    }
}

/// Returns the voters that are lost for good, each with the reason, if the remaining voters are not
/// a majority. Only `tcpffee cluster form` can repair such a cluster. Otherwise returns an empty
/// list.
pub(super) fn lost_majority(status: &Status, plan: &FormPlan) -> Vec<(NodeId, &'static str)> {
    let is_connected = |id: NodeId| {
        let peer = status.peers.iter().find(|it| it.id == id);
        peer.is_some_and(|it| matches!(it.incoming[0].state, LinkState::Connected { .. }))
    };
    let why_lost = |&id: &NodeId| match plan.nodes.iter().find(|it| it.node == id) {
        None => (!is_connected(id)).then_some((id, "is not in [[peers]] and does not answer")),
        Some(NodeSummary {
            content: Some(StoreContent::Empty | StoreContent::Seed { .. }),
            ..
        }) => Some((id, "has lost its log")),
        Some(_) => None,
    };
    let lost: Vec<_> = status.voters.iter().filter_map(why_lost).collect();
    // Report nothing while the log has only its first entry. The cluster is then still forming, and
    // it is normal that some voters have no log.
    let has_worked = status.last.index > GENESIS;
    if has_worked && 2 * lost.len() >= status.voters.len() {
        lost
    } else {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use tcpffee_raft::bootstrap::{
        Bootstrap, Effect, InitialCluster, LocalState, Message, NodeInfo, Start,
    };
    use tcpffee_raft::ids::{Incarnation, NodeTime, StoreId};
    use tcpffee_raft::membership::Statement;

    use super::*;
    use crate::control::{Response, ResponseKind};

    fn incarnation(number: u64) -> Incarnation {
        Incarnation {
            store: StoreId(number.into()),
            start: 1,
            boot: number,
        }
    }

    fn three_peers() -> Statement {
        Statement {
            peers: [1, 2, 3].map(NodeId).to_vec(),
            version: 1,
        }
    }

    /// Returns the bootstrap state of node 1 of three. Node 1 is connected to node 2, both have
    /// empty stores, and node 3 is missing.
    fn two_of_three() -> Bootstrap {
        let start = Start {
            id: NodeId(1),
            incarnation: incarnation(1),
            statement: three_peers(),
            state: LocalState::Empty { seed: None },
            new_cluster: ClusterId(1),
        };
        let mut bootstrap = Bootstrap::new(start, NodeTime(0));
        bootstrap.peer_up(NodeId(2), incarnation(2));
        let info = NodeInfo {
            statement: three_peers(),
            content: StoreContent::Empty,
        };
        let to = incarnation(1);
        bootstrap.receive(NodeId(2), incarnation(2), Message::NodeInfo { to, info });
        bootstrap.effects();
        bootstrap
    }

    fn group<'a>(name: &'static str, raft: &'a mut dyn FormCluster) -> FormTarget<'a> {
        let hosts = vec![(NodeId(2), "proxy-b.example".to_owned())];
        FormTarget { name, raft, hosts }
    }

    fn answer(groups: &mut [FormTarget<'_>], yes: bool) -> Response {
        let (reply, answers) = Reply::new();
        form(groups, yes, reply);
        answers.try_recv().unwrap()
    }

    fn persisted(bootstrap: &mut Bootstrap) -> Option<InitialCluster> {
        bootstrap
            .effects()
            .into_iter()
            .find_map(|effect| match effect {
                Effect::Persist(cluster) => Some(cluster),
                _ => None,
            })
    }

    #[test]
    fn a_standalone_node_has_no_cluster_to_form() {
        for yes in [false, true] {
            let answer = answer(&mut [], yes);
            assert_eq!((answer.kind, answer.exit), (ResponseKind::Failed, 1));
            assert!(answer.text.contains("runs alone"), "{}", answer.text);
        }
    }

    #[test]
    fn without_yes_the_plan_is_shown_and_nothing_changes() {
        let (mut sticks, mut health) = (two_of_three(), two_of_three());
        let before = sticks.clone();
        let mut groups = [
            group("stick table", &mut sticks),
            group("health checks", &mut health),
        ];
        let answer = answer(&mut groups, false);
        assert_eq!((answer.kind, answer.exit), (ResponseKind::Done, 0));
        assert!(answer.text.contains("--yes"), "{}", answer.text);
        assert_eq!(
            answer.lines[0],
            "stick table: a new cluster would be formed from this node"
        );
        let text = answer.lines.join("\n");
        for part in [
            "health checks: a new cluster would be formed from this node",
            "  node proxy-b.example [00:00:00:00:00:02]: empty",
            "  node 00:00:00:00:00:03: no answer",
            "  may be lost: data that only 00:00:00:00:00:03 has",
        ] {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
        assert_eq!(sticks, before);
    }

    #[test]
    fn with_yes_each_group_forms_a_cluster_of_its_own() {
        let (mut sticks, mut health) = (two_of_three(), two_of_three());
        let mut groups = [
            group("stick table", &mut sticks),
            group("health checks", &mut health),
        ];
        let answer = answer(&mut groups, true);
        assert_eq!((answer.kind, answer.exit), (ResponseKind::Done, 0));
        assert!(answer.lines[0].contains("forming a new cluster"));
        let (sticks, health) = (persisted(&mut sticks), persisted(&mut health));
        let (sticks, health) = (sticks.unwrap(), health.unwrap());
        assert_ne!(sticks.cluster, health.cluster);
        assert_eq!(sticks.membership.voters().count(), 2);
    }

    #[test]
    fn if_no_cluster_can_be_formed_the_reasons_are_shown() {
        let mut sticks = two_of_three();
        let mut groups = [group("stick table", &mut sticks)];
        answer(&mut groups, true);
        // A second `cluster form --yes` fails, because the first is still in progress.
        let answer = answer(&mut groups, true);
        assert_eq!((answer.kind, answer.exit), (ResponseKind::Failed, 1));
        let text = answer.lines.join("\n");
        assert!(text.contains("stick table: is forming already"), "{text}");
        assert!(text.contains("a cluster is being created"), "{text}");
    }

    struct Refusing(FormPlan);

    impl FormCluster for Refusing {
        fn form_cluster(&mut self, _: FormRequest) -> FormResult {
            FormResult::Refused(self.0.clone())
        }
    }

    #[test]
    fn the_command_fails_if_one_group_is_left_without_a_leader() {
        let (cluster, leader) = (ClusterId(7), NodeId(2));
        for (reason, exit) in [
            (CannotForm::HasLeader { cluster, leader }, 0),
            (CannotForm::InProgress, 0),
            (CannotForm::LowerId(leader), 1),
        ] {
            let mut sticks = two_of_three();
            let mut health = Refusing(FormPlan {
                here: NodeId(1),
                nodes: Vec::new(),
                start: Err(reason),
                losses: Vec::new(),
            });
            let mut groups = [
                group("stick table", &mut sticks),
                group("health checks", &mut health),
            ];
            let answer = answer(&mut groups, true);
            assert_eq!(answer.exit, exit, "{:?}", answer.lines);
            let text = answer.lines.join("\n");
            for failure in ["no cluster can be formed", "not possible"] {
                assert_eq!(text.contains(failure), exit != 0, "{text}");
            }
        }
    }

    struct Gone;

    impl FormCluster for Gone {
        fn form_cluster(&mut self, _: FormRequest) -> FormResult {
            FormResult::NoAnswer("its disk has failed".to_owned())
        }
    }

    #[test]
    fn the_command_fails_if_one_group_does_not_answer() {
        let (mut sticks, mut gone) = (two_of_three(), Gone);
        let mut groups = [
            group("stick table", &mut sticks),
            group("health checks", &mut gone),
        ];
        let answer = answer(&mut groups, true);
        assert_eq!((answer.kind, answer.exit), (ResponseKind::Failed, 1));
        assert_eq!(
            answer.lines[0],
            "stick table: forming a new cluster from this node"
        );
        assert!(answer.text.contains("again"), "{}", answer.text);
    }

    #[test]
    fn a_group_without_an_answer_is_named_with_the_reason() {
        let answer = answer(&mut [group("stick table", &mut Gone)], true);
        assert_eq!(answer.kind, ResponseKind::Failed);
        assert_eq!(answer.lines[0], "stick table: no answer");
        assert!(answer.lines[1].contains("disk has failed"));
    }
}
