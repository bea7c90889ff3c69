//! Tests of `tcpffee cluster form` in a single Raft group.

use super::*;

const NEW: ClusterId = ClusterId(0xface);

/// Runs `tcpffee cluster form` on `node` and returns the plan. Panics unless the node begins to
/// create the cluster.
fn form(node: &mut Bootstrap) -> FormPlan {
    match node.form_cluster(FormRequest::Form(NEW)) {
        FormResult::Started(plan) => plan,
        other => panic!("{other:?}"),
    }
}

fn lines(node: &Bootstrap) -> String {
    node.plan().lines().join("\n")
}

#[test]
fn a_missing_peer_is_left_out_and_joins_later_as_a_learner() {
    let mut nodes = [empty(2, &[1, 2, 3]), empty(3, &[1, 2, 3])];
    connect_all(&mut nodes);
    assert_eq!(nodes[1].plan().start, Err(CannotForm::LowerId(n(2))));
    let plan = nodes[0].plan();
    let voters = vec![n(2), n(3)];
    assert_eq!(plan.start, Ok(StartFrom::Nothing { voters }));
    assert_eq!(plan.losses, [Loss::Missing(n(1))]);
    let result = nodes[0].form_cluster(FormRequest::Form(NEW));
    assert_eq!(result, FormResult::Started(plan));
    let effects = deliver_all(&mut nodes);
    assert!(nodes.iter().all(|node| cluster_of(node) == Some(NEW)));
    let Effect::Persist(initial) = &effects[0] else {
        panic!("{effects:?}");
    };
    let missing = &initial.membership.members[&n(1)];
    assert_eq!(missing.role, Role::Learner { promote: true });
    assert_eq!(missing.incarnation, None);
    // When the missing node 1 starts later, it must not create a second cluster.
    let mut all = nodes.to_vec();
    all.push(empty(1, &[1, 2, 3]));
    connect_all(&mut all);
    assert_eq!(cluster_of(&all[2]), None);
}

#[test]
fn a_plan_changes_nothing() {
    let mut nodes = [empty(2, &[1, 2, 3]), empty(3, &[1, 2, 3])];
    connect_all(&mut nodes);
    let before = nodes.clone();
    std::assert_matches!(
        nodes[0].form_cluster(FormRequest::Plan),
        FormResult::Possible(_)
    );
    std::assert_matches!(
        nodes[1].form_cluster(FormRequest::Plan),
        FormResult::Refused(_)
    );
    std::assert_matches!(
        nodes[1].form_cluster(FormRequest::Form(NEW)),
        FormResult::Refused(_)
    );
    assert_eq!(nodes, before);
}

#[test]
fn the_operator_chooses_between_two_tables_by_running_the_command_there() {
    let mut nodes = [
        empty(1, &[1, 2, 3]),
        seeded(2, &[1, 2, 3], 40),
        seeded(3, &[1, 2, 3], 50),
    ];
    connect_all(&mut nodes);
    assert_eq!(
        nodes[0].plan().start,
        Err(CannotForm::Seeds(vec![n(2), n(3)]))
    );
    let plan = form(&mut nodes[1]);
    assert_eq!(plan.start, Ok(StartFrom::Seed { entries: 40 }));
    let lost = Loss::Seed {
        node: n(3),
        entries: 50,
    };
    assert_eq!(plan.losses, [lost]);
    deliver_all(&mut nodes);
    assert_eq!(cluster_of(&nodes[1]), Some(NEW));
    // Node 3 now refuses the command, because node 2 has a log.
    std::assert_matches!(nodes[2].plan().start, Err(CannotForm::NewerLog { .. }));
}

#[test]
fn a_survivor_with_the_newest_log_starts_a_new_cluster_with_all_of_it() {
    let mut nodes = [
        member(1, &[1, 2, 3, 4, 5], log(7, 90, 4)),
        member(2, &[1, 2, 3, 4, 5], log(7, 100, 4)),
        empty(3, &[1, 2, 3, 4, 5]),
    ];
    connect_all(&mut nodes);
    let newer = CannotForm::NewerLog {
        node: n(2),
        log: log(7, 100, 4),
    };
    assert_eq!(nodes[0].plan().start, Err(newer.clone()));
    assert_eq!(nodes[2].plan().start, Err(newer));
    let plan = form(&mut nodes[1]);
    assert_eq!(plan.start, Ok(StartFrom::Log(log(7, 100, 4))));
    let old = Loss::Log {
        node: n(1),
        cluster: ClusterId(7),
    };
    let gone = [Loss::Missing(n(4)), Loss::Missing(n(5))];
    let after_end = Loss::After(log(7, 100, 4).last);
    assert_eq!(plan.losses, [after_end, old, gone[0], gone[1]]);
    let effects = deliver_all(&mut nodes);
    let Effect::Persist(initial) = &effects[0] else {
        panic!("{effects:?}");
    };
    let after = log(7, 100, 4).last;
    assert_eq!(initial.log, InitialLog::Continued { after });
    assert_eq!(initial.membership.voters().collect::<Vec<_>>(), [n(2)]);
    let recorded = initial.membership.members[&n(2)].incarnation.unwrap();
    assert_eq!(recorded.recorded_at, Index(101));
    // The new membership records no incarnation for node 1, which cannot join until its old log is
    // removed. It does record the incarnation of node 3, which has no data.
    assert_eq!(initial.membership.members[&n(1)].incarnation, None);
    assert!(initial.membership.members[&n(3)].incarnation.is_some());
    assert_eq!(cluster_of(&nodes[1]), Some(NEW));
    assert_eq!(cluster_of(&nodes[0]), Some(ClusterId(7)));
}

#[test]
fn of_two_nodes_with_equal_logs_only_one_accepts_the_command() {
    let mut nodes = [
        member(1, &[1, 2, 3], log(7, 90, 4)),
        member(2, &[1, 2, 3], log(7, 90, 4)),
    ];
    connect_all(&mut nodes);
    assert!(nodes[0].plan().start.is_ok());
    assert_eq!(nodes[1].plan().start, Err(CannotForm::LowerId(n(1))));
}

#[test]
fn no_node_accepts_the_command_while_there_is_a_leader() {
    let with_leader = LogInfo {
        leader: Some(n(1)),
        ..log(7, 90, 4)
    };
    let mut nodes = [
        member(1, &[1, 2, 3], with_leader),
        member(2, &[1, 2, 3], log(7, 90, 4)),
        empty(3, &[1, 2, 3]),
    ];
    connect_all(&mut nodes);
    let reason = CannotForm::HasLeader {
        cluster: ClusterId(7),
        leader: n(1),
    };
    for node in &mut nodes {
        let FormResult::Refused(plan) = node.form_cluster(FormRequest::Form(NEW)) else {
            panic!("the command succeeded");
        };
        assert_eq!(plan.start, Err(reason.clone()));
    }
}

#[test]
fn a_node_outside_the_cluster_of_the_majority_creates_no_third_one() {
    let mut node = member(1, &[1, 2, 3], log(7, 1, 1));
    node.peer_in_cluster(n(2), ClusterId(8));
    node.peer_in_cluster(n(3), ClusterId(8));
    let cluster = ClusterId(8);
    assert_eq!(
        node.plan().start,
        Err(CannotForm::MajorityElsewhere { cluster })
    );
    assert!(lines(&node).contains("move its Raft directory away"));
}

#[test]
fn the_command_is_refused_while_a_cluster_is_created_automatically() {
    let mut nodes = [empty(1, &[1, 2]), empty(2, &[1, 2])];
    nodes[1].peer_up(n(1), incarnation(1));
    let info = NodeInfo {
        statement: list(&[1, 2]),
        content: StoreContent::Empty,
    };
    nodes[1].receive(
        n(1),
        incarnation(1),
        Message::NodeInfo {
            to: incarnation(2),
            info,
        },
    );
    assert_eq!(nodes[1].plan().start, Err(CannotForm::InProgress));
}

#[test]
fn peers_with_another_list_do_not_vote_and_are_reported() {
    let mut nodes = [
        empty(1, &[1, 2, 3]),
        empty(2, &[1, 2, 3]),
        empty(3, &[1, 3]),
    ];
    connect_all(&mut nodes);
    let text = lines(&nodes[0]);
    let named = format!("node {}: empty; it has different [[peers]]", n(3));
    assert!(text.contains(&named), "{text}");
    form(&mut nodes[0]);
    deliver_all(&mut nodes);
    assert_eq!(cluster_of(&nodes[1]), Some(NEW));
    assert_eq!(cluster_of(&nodes[2]), None);
}

#[test]
fn the_plan_shows_what_each_node_has_and_what_is_lost() {
    let mut nodes = [seeded(1, &[1, 2, 3], 12), seeded(2, &[1, 2, 3], 9)];
    connect_all(&mut nodes);
    let expected = [
        "node 00:00:00:00:00:01 (this node): table of 12 entries from running standalone",
        "node 00:00:00:00:00:02: table of 9 entries from running standalone",
        "node 00:00:00:00:00:03: no answer",
        "new cluster: 00:00:00:00:00:01 starts it with its table of 12 entries; all other peers \
         join it",
        "lost: the table of 9 entries on 00:00:00:00:00:02",
        "may be lost: data that only 00:00:00:00:00:03 has, because it does not answer. Make sure \
         that it is stopped, and move its Raft directory away before it starts again",
    ];
    assert_eq!(nodes[0].plan().lines(), expected);
}
