//! A node keeps the sticks that its leader has imported just before dying.

use super::*;

#[test]
#[ignore = "needs root"]
fn sticks_imported_just_before_the_leader_dies_outlast_a_restart() {
    let mut cluster = start(&[1, 2], |it| it);
    let status = cluster.node(1).subcommand(&["status"]).text;
    let (leader, survivor) = if status.contains("stick table  leader") {
        (1, 2)
    } else {
        (2, 1)
    };
    import(&cluster, leader, 0..8, 1, 200);
    cluster.kill(&[leader]);
    await_alone(&cluster, survivor);
    let config = cluster.config.clone();
    let node = cluster.node_mut(survivor);
    node.stop();
    node.launch(&config);
    node.wait_ready();
    await_alone(&cluster, survivor);
    for client in 0..8 {
        assert_eq!(cluster.group_of(client, survivor), 1);
    }
}
