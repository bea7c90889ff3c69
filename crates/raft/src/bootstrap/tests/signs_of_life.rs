//! Every connected node gets a report at least every 5 s, and these reports create no cluster.

use super::*;

/// Returns three connected members of a cluster. They have a leader if `leader` is given.
fn members(leader: Option<NodeId>) -> [Bootstrap; 3] {
    let log = LogInfo {
        leader,
        ..log(7, 3, 1)
    };
    let mut nodes = [1, 2, 3].map(|it| member(it, &[1, 2, 3], log));
    connect_all(&mut nodes);
    nodes
}

/// Ticks `node` every 100 ms for 20 s, and returns how many messages it sends to `receiver`. Asserts
/// that no two of them are over 5 s apart.
fn reports_in_20_s(node: &mut Bootstrap, receiver: NodeId) -> usize {
    let mut times = vec![0];
    for now in (0..=20_000).step_by(100) {
        node.tick(NodeTime(now));
        let is_report = |it: &Effect| matches!(it, Effect::Send { to, .. } if *to == receiver);
        times.extend(node.effects().into_iter().filter(is_report).map(|_| now));
    }
    assert!(times.windows(2).all(|it| it[1] - it[0] <= 5_000));
    times.len() - 1
}

#[test]
fn a_node_reports_at_least_every_5_s_and_more_often_only_without_a_leader() {
    assert_eq!(reports_in_20_s(&mut members(Some(n(1)))[1], n(3)), 4);
    assert_eq!(reports_in_20_s(&mut members(None)[1], n(3)), 40);
}

#[test]
fn a_node_that_the_file_has_dropped_gets_reports_while_it_is_connected() {
    for (is_connected, is_listed_again, expected) in
        [(true, false, 4), (true, true, 4), (false, false, 0)]
    {
        let [_, mut node, _] = members(Some(n(1)));
        node.set_statement(list(&[1, 2]));
        if is_listed_again {
            node.set_statement(list(&[1, 2, 3]));
        }
        if !is_connected {
            node.peer_down(n(3));
        }
        assert_eq!(reports_in_20_s(&mut node, n(3)), expected);
    }
}

#[test]
fn a_node_with_a_leader_answers_the_report_of_an_idle_peer() {
    let [_, mut second, mut third] = members(Some(n(1)));
    second.tick(NodeTime(IDLE_REPEAT_MS));
    third.tick(NodeTime(REPEAT_MS));
    assert_eq!(third.effects(), []);
    let Some(Effect::Send { message, .. }) = second.effects().pop() else {
        panic!("no report is sent");
    };
    third.receive(n(2), incarnation(2), message);
    std::assert_matches!(third.effects()[..], [Effect::Send { to: NodeId(2), .. }]);
}

#[test]
fn a_report_to_an_unlisted_node_changes_nothing_there() {
    for sender in [
        empty(2, &[2, 3]),
        seeded(2, &[2, 3], 5),
        member(2, &[2, 3], log(7, 3, 1)),
    ] {
        let mut nodes = [empty(1, &[1, 2]), sender];
        connect_all(&mut nodes);
        let before = nodes[0].clone();
        nodes[1].tick(NodeTime(IDLE_REPEAT_MS));
        assert_eq!(nodes[1].effects.len(), 1);
        assert_eq!(deliver_all(&mut nodes), []);
        assert_eq!(nodes[0], before);
    }

    // The report of a node that lists the receiver does count.
    let mut nodes = [empty(1, &[1, 2]), empty(2, &[1, 2])];
    connect_all(&mut nodes);
    assert!(cluster_of(&nodes[0]).is_some());
}
