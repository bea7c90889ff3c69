//! Tests of the conditions under which nodes create a cluster automatically.

use super::*;

fn states(nodes: &[Bootstrap]) -> Vec<BootstrapState> {
    nodes.iter().map(Bootstrap::state).collect()
}

fn text(node: &Bootstrap) -> String {
    node.state().to_string()
}

/// Connects empty nodes with these ids, and returns the initial cluster that the node with the
/// lowest id creates.
fn new_initial_cluster(peers: &[u64]) -> InitialCluster {
    let mut nodes: Vec<Bootstrap> = peers.iter().map(|&id| empty(id, peers)).collect();
    let effects = connect_all(&mut nodes);
    let persisted = effects.into_iter().find_map(|effect| match effect {
        Effect::Persist(initial) => Some(initial),
        _ => None,
    });
    persisted.unwrap()
}

#[test]
fn empty_nodes_create_one_cluster_in_which_all_vote() {
    let mut nodes: Vec<Bootstrap> = (1..=3).map(|id| empty(id, &[1, 2, 3])).collect();
    let effects = connect_all(&mut nodes);
    let member = BootstrapState::Member {
        cluster: ClusterId(0xc001),
        lacking: Vec::new(),
    };
    assert_eq!(states(&nodes), vec![member; 3]);
    let initials: Vec<&InitialCluster> = effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Persist(initial) => Some(initial),
            _ => None,
        })
        .collect();
    assert_eq!(initials.len(), 3);
    assert!(initials.iter().all(|initial| *initial == initials[0]));
    assert_eq!(initials[0].log, InitialLog::Empty);
    assert_eq!(initials[0].membership.voters().count(), 3);
    for (id, member) in &initials[0].membership.members {
        assert_eq!(member.incarnation.unwrap().incarnation, incarnation(id.0));
        assert_eq!(member.statement, Some(list(&[1, 2, 3])));
    }
}

#[test]
fn a_node_without_other_peers_creates_a_cluster_alone() {
    let mut nodes = [empty(1, &[1])];
    deliver_all(&mut nodes);
    assert_eq!(cluster_of(&nodes[0]), Some(ClusterId(0xc001)));
}

#[test]
fn a_missing_peer_delays_the_cluster() {
    let mut nodes = vec![empty(1, &[1, 2, 3]), empty(2, &[1, 2, 3])];
    connect_all(&mut nodes);
    for node in &nodes {
        assert_eq!(
            text(node),
            format!("no cluster yet: waiting for peer {}", n(3))
        );
        assert!(!node.state().needs_operator());
    }
    nodes.push(empty(3, &[1, 2, 3]));
    connect_all(&mut nodes);
    assert!(nodes.iter().all(|node| cluster_of(node).is_some()));
}

#[test]
fn different_peer_lists_prevent_a_cluster_until_a_reload_makes_them_equal() {
    let mut nodes = vec![
        empty(1, &[1, 2, 3]),
        empty(2, &[1, 2, 3]),
        empty(3, &[2, 3, 4]),
    ];
    connect_all(&mut nodes);
    assert!(nodes.iter().all(|node| cluster_of(node).is_none()));
    let text = text(&nodes[1]);
    let other = format!(
        "peer {} has different [[peers]], with {}, without {}",
        n(3),
        n(4),
        n(1)
    );
    assert!(text.contains(&other), "{text}");
    assert!(text.contains("tcpffee cluster form"), "{text}");
    nodes[2].set_statement(list(&[1, 2, 3]));
    connect_all(&mut nodes);
    assert!(nodes.iter().all(|node| cluster_of(node).is_some()));
}

#[test]
fn a_peer_with_a_log_prevents_a_new_cluster() {
    let mut nodes = [
        empty(1, &[1, 2, 3]),
        empty(2, &[1, 2, 3]),
        member(3, &[1, 2, 3], log(7, 12, 3)),
    ];
    connect_all(&mut nodes);
    assert!(cluster_of(&nodes[0]).is_none() && cluster_of(&nodes[1]).is_none());
    assert!(nodes[0].state().needs_operator());
    let part = format!("peer {} already belongs to cluster {}", n(3), ClusterId(7));
    assert!(text(&nodes[0]).contains(&part), "{}", text(&nodes[0]));
    // Once the peer's cluster has a leader, no operator is needed, because the leader will add this
    // node.
    let with_leader = LogInfo {
        leader: Some(n(3)),
        ..log(7, 12, 3)
    };
    nodes[2].update_log(with_leader);
    deliver_all(&mut nodes);
    assert!(!nodes[0].state().needs_operator(), "{}", text(&nodes[0]));
    nodes[0].update_log(with_leader);
    assert_eq!(cluster_of(&nodes[0]), Some(ClusterId(7)));
}

#[test]
fn a_peer_that_rejects_connections_for_its_cluster_is_reported() {
    let mut node = empty(1, &[1, 2]);
    node.peer_in_cluster(n(2), ClusterId(7));
    assert!(text(&node).contains("already belongs"), "{}", text(&node));
    node.peer_up(n(2), incarnation(2));
    assert!(text(&node).contains("waiting"), "{}", text(&node));
}

#[test]
fn the_only_node_with_a_table_creates_the_cluster_and_the_others_join_as_learners() {
    let mut nodes = [
        empty(1, &[1, 2, 3]),
        seeded(2, &[1, 2, 3], 40),
        empty(3, &[1, 2, 3]),
    ];
    let effects = connect_all(&mut nodes);
    let [Effect::Persist(initial)] = effects.as_slice() else {
        panic!("{effects:?}");
    };
    assert_eq!(initial.log, InitialLog::Seed);
    assert_eq!(initial.membership.voters().collect::<Vec<_>>(), [n(2)]);
    for id in [1, 3] {
        let learner = &initial.membership.members[&n(id)];
        assert_eq!(learner.role, Role::Learner { promote: true });
        assert_eq!(learner.incarnation.unwrap().incarnation, incarnation(id));
    }
    assert!(cluster_of(&nodes[0]).is_none());
    assert!(nodes[0].may_join(initial.cluster));
}

#[test]
fn two_nodes_with_tables_create_no_cluster_automatically() {
    let mut nodes = [seeded(1, &[1, 2], 4), seeded(2, &[1, 2], 5)];
    connect_all(&mut nodes);
    assert!(nodes.iter().all(|node| cluster_of(node).is_none()));
    assert!(nodes[0].state().needs_operator());
    assert!(text(&nodes[0]).contains("several nodes have a table"));
}

#[test]
fn reports_from_an_earlier_incarnation_of_a_peer_are_ignored() {
    let mut nodes = [empty(1, &[1, 2]), empty(2, &[1, 2])];
    let text = Message::NodeInfo {
        to: incarnation(1),
        info: NodeInfo {
            statement: list(&[1, 2]),
            content: StoreContent::Empty,
        },
    };
    let restarted = Incarnation {
        start: 2,
        boot: 99,
        ..incarnation(2)
    };
    nodes[0].peer_up(n(2), restarted);
    nodes[0].receive(n(2), incarnation(2), text);
    std::assert_matches!(nodes[0].state(), BootstrapState::Blocked(_));
}

#[test]
fn reports_to_an_earlier_incarnation_of_this_node_are_ignored() {
    let mut node = empty(1, &[1, 2]);
    node.peer_up(n(2), incarnation(2));
    let earlier = Incarnation {
        boot: 1,
        ..incarnation(1)
    };
    for (to, counts) in [(earlier, false), (incarnation(1), true)] {
        let info = NodeInfo {
            statement: list(&[1, 2]),
            content: StoreContent::Empty,
        };
        node.receive(n(2), incarnation(2), Message::NodeInfo { to, info });
        assert_eq!(matches!(node.state(), BootstrapState::Joining(_)), counts);
    }
}

#[test]
fn a_lost_connection_drops_the_report_of_the_peer() {
    let mut nodes = [empty(2, &[1, 2, 3]), empty(3, &[1, 2, 3])];
    connect_all(&mut nodes);
    nodes[0].peer_down(n(3));
    let BootstrapState::Blocked(obstacles) = nodes[0].state() else {
        panic!("{:?}", nodes[0].state());
    };
    assert_eq!(
        obstacles,
        [Obstacle::Waiting(n(1)), Obstacle::Waiting(n(3))]
    );
}

#[test]
fn a_new_incarnation_of_a_peer_drops_its_earlier_report() {
    let mut nodes = [empty(2, &[1, 2, 3]), empty(3, &[1, 2, 3])];
    connect_all(&mut nodes);
    let restarted = Incarnation {
        start: 2,
        boot: 99,
        ..incarnation(3)
    };
    nodes[0].peer_up(n(3), restarted);
    let BootstrapState::Blocked(obstacles) = nodes[0].state() else {
        panic!("{:?}", nodes[0].state());
    };
    assert!(obstacles.contains(&Obstacle::Waiting(n(3))));
}

#[test]
fn an_initial_cluster_is_sent_only_once_it_is_on_disk() {
    let mut initiator = empty(1, &[1, 2]);
    initiator.peer_up(n(2), incarnation(2));
    initiator.effects();
    let info = NodeInfo {
        statement: list(&[1, 2]),
        content: StoreContent::Empty,
    };
    initiator.receive(
        n(2),
        incarnation(2),
        Message::NodeInfo {
            to: incarnation(1),
            info,
        },
    );
    let before = initiator.effects();
    let is_initial = |effect: &Effect| {
        matches!(
            effect,
            Effect::Send {
                message: Message::InitialCluster(_),
                ..
            }
        )
    };
    std::assert_matches!(before[0], Effect::Persist(_));
    assert!(!before.iter().any(is_initial));
    // Even before the write has finished, the initiator reports `Joining` instead of an empty
    // store.
    let Effect::Send {
        message: Message::NodeInfo { info, .. },
        ..
    } = &before[1]
    else {
        panic!("{before:?}");
    };
    std::assert_matches!(info.content, StoreContent::Joining(_));
    initiator.persisted(ClusterId(0xc001));
    std::assert_matches!(initiator.state(), BootstrapState::Member { .. });
    let after = initiator.effects();
    assert!(after.iter().any(is_initial));
}

#[test]
fn a_lost_initial_cluster_is_sent_again_even_after_a_restart() {
    let initial = new_initial_cluster(&[1, 2, 3]);
    let state = LocalState::Member {
        log: log(initial.cluster.0, 1, 1),
        initial: Some(initial.clone()),
    };
    // Node 2 did not create the initial cluster, but must forward it too, because it has stored it.
    let restarted = Start {
        incarnation: Incarnation {
            start: 2,
            boot: 5,
            ..incarnation(2)
        },
        ..start(2, &[1, 2, 3], state)
    };
    let mut nodes = [Bootstrap::new(restarted, NodeTime(0)), empty(3, &[1, 2, 3])];
    connect_all(&mut nodes);
    assert_eq!(cluster_of(&nodes[1]), Some(initial.cluster));
    // Drop the first messages to a fresh node 3. Node 2 must send the initial cluster again after
    // `REPEAT_MS`.
    let mut late = empty(3, &[1, 2, 3]);
    nodes[0].peer_down(n(3));
    nodes[0].peer_up(n(3), incarnation(3));
    nodes[0].receive(n(3), incarnation(3), free_report(2, 5));
    nodes[0].effects();
    nodes[0].tick(NodeTime(REPEAT_MS));
    for effect in nodes[0].effects() {
        if let Effect::Send { to, message } = effect
            && to == n(3)
        {
            late.peer_up(n(2), nodes[0].incarnation);
            late.receive(n(2), nodes[0].incarnation, message);
        }
    }
    assert_eq!(cluster_of(&late), Some(initial.cluster));
}

/// Returns the `NodeInfo` message of a node with no data, whose peers are 1 to 3. The message is
/// addressed to the second process run of node `to`.
fn free_report(to: u64, boot: u64) -> Message {
    Message::NodeInfo {
        to: Incarnation {
            start: 2,
            boot,
            ..incarnation(to)
        },
        info: NodeInfo {
            statement: list(&[1, 2, 3]),
            content: StoreContent::Empty,
        },
    }
}

#[test]
fn an_initial_cluster_for_another_store_an_older_copy_or_other_nodes_is_rejected() {
    let initial = new_initial_cluster(&[1, 2, 3]);
    let peers = list(&[1, 2, 3]).peers;
    let own = incarnation(2);
    assert_eq!(initial.check(n(2), &own, &peers), Ok(()));
    let later = Incarnation {
        start: 4,
        boot: 1,
        ..own
    };
    assert_eq!(initial.check(n(2), &later, &peers), Ok(()));
    let wiped = Incarnation {
        store: StoreId(9),
        ..own
    };
    let named = own.store;
    assert_eq!(
        initial.check(n(2), &wiped, &peers),
        Err(RejectReason::OtherStore { named })
    );
    let copy = Incarnation { boot: 1, ..own };
    assert_eq!(
        initial.check(n(2), &copy, &peers),
        Err(RejectReason::OlderCopy { named: 1 })
    );
    let others = list(&[2, 3]).peers;
    assert_eq!(
        initial.check(n(2), &own, &others),
        Err(RejectReason::OtherPeers)
    );
    let seed = InitialCluster {
        log: InitialLog::Seed,
        ..initial.clone()
    };
    assert_eq!(
        seed.check(n(2), &own, &peers),
        Err(RejectReason::Inconsistent)
    );
}

#[test]
fn a_member_of_a_cluster_rejects_another_initial_cluster() {
    let initial = new_initial_cluster(&[1, 2, 3]);
    let mut node = member(2, &[1, 2, 3], log(7, 3, 1));
    node.peer_up(n(1), incarnation(1));
    node.effects();
    node.receive(
        n(1),
        incarnation(1),
        Message::InitialCluster(initial.clone()),
    );
    let refused = Effect::Rejected {
        from: n(1),
        cluster: initial.cluster,
        reason: RejectReason::OtherCluster(ClusterId(7)),
    };
    assert_eq!(node.effects(), [refused]);
    assert!(!node.may_join(initial.cluster));
    assert!(node.may_join(ClusterId(7)));
}

#[test]
fn an_initial_cluster_from_an_earlier_incarnation_is_ignored() {
    let initial = new_initial_cluster(&[1, 2, 3]);
    let mut node = empty(2, &[1, 2, 3]);
    let wiped = Incarnation {
        store: StoreId(9),
        ..incarnation(1)
    };
    node.peer_up(n(1), wiped);
    node.receive(n(1), incarnation(1), Message::InitialCluster(initial));
    assert!(cluster_of(&node).is_none());
}

#[test]
fn a_wiped_initiator_creates_no_second_cluster_while_a_peer_has_the_first() {
    let initial = new_initial_cluster(&[1, 2, 3]);
    let state = LocalState::Member {
        log: log(initial.cluster.0, 1, 1),
        initial: Some(initial.clone()),
    };
    let wiped = Start {
        incarnation: Incarnation {
            store: StoreId(9),
            ..incarnation(1)
        },
        new_cluster: ClusterId(0xd00d),
        ..start(1, &[1, 2, 3], LocalState::Empty { seed: None })
    };
    let mut nodes = [
        Bootstrap::new(wiped, NodeTime(0)),
        Bootstrap::new(start(2, &[1, 2, 3], state), NodeTime(0)),
        empty(3, &[1, 2, 3]),
    ];
    connect_all(&mut nodes);
    assert_eq!(cluster_of(&nodes[0]), None);
    assert_eq!(cluster_of(&nodes[2]), Some(initial.cluster));
    let lacking = vec![n(1)];
    let cluster = initial.cluster;
    assert_eq!(
        nodes[1].state(),
        BootstrapState::Member { cluster, lacking }
    );
}

#[test]
fn the_initial_cluster_is_recovered_from_a_log_that_has_nothing_else() {
    use crate::durable::Recovered;
    use crate::entry::{Entry, Payload};
    let initial = new_initial_cluster(&[1, 2, 3]);
    let entry = Entry {
        index: GENESIS,
        term: Term(1),
        time: crate::ids::LogTime(0),
        payload: Payload::Membership(Arc::clone(&initial.membership)),
    };
    let mut recovered = Recovered {
        entries: vec![entry],
        ..Recovered::default()
    };
    assert_eq!(
        InitialCluster::of_log(initial.cluster, &recovered),
        Some(initial.clone())
    );
    recovered.entries[0].index = Index(5);
    assert_eq!(InitialCluster::of_log(initial.cluster, &recovered), None);
    // A log with a second entry yields no initial cluster. Such a log may continue the log of an
    // older cluster, and its first entry would then describe that older cluster.
    recovered.entries[0].index = GENESIS;
    let next = Entry {
        index: Index(2),
        payload: Payload::Empty,
        ..recovered.entries[0].clone()
    };
    recovered.entries.push(next);
    assert_eq!(InitialCluster::of_log(initial.cluster, &recovered), None);
}

#[test]
fn an_initial_cluster_is_no_longer_sent_once_there_is_a_leader() {
    let initial = new_initial_cluster(&[1, 2, 3]);
    let state = LocalState::Member {
        log: log(initial.cluster.0, 1, 1),
        initial: Some(initial.clone()),
    };
    let member = Bootstrap::new(start(1, &[1, 2, 3], state), NodeTime(0));
    let mut nodes = [member, empty(3, &[1, 2, 3])];
    nodes[0].update_log(LogInfo {
        leader: Some(n(1)),
        ..log(initial.cluster.0, 2, 2)
    });
    connect_all(&mut nodes);
    assert_eq!(cluster_of(&nodes[1]), None);
    let lacking = Vec::new();
    let cluster = initial.cluster;
    assert_eq!(
        nodes[0].state(),
        BootstrapState::Member { cluster, lacking }
    );
}

#[test]
fn a_node_that_receives_its_first_entries_is_not_free() {
    let mut nodes = [empty(1, &[1, 2]), empty(2, &[1, 2])];
    nodes[1].update_log(log(7, 1, 1));
    connect_all(&mut nodes);
    assert_eq!(cluster_of(&nodes[0]), None);
    assert!(nodes[0].state().needs_operator());
}
