//! A cluster node that starts without `[[peers]]` takes the sticks in its Raft directory. When it
//! gets its peers back, it brings the sticks of its standalone time.

use std::fs;
use std::path::{Path, PathBuf};

use super::*;

/// Returns the content of all files below `folder`.
fn files_in(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()) {
        if path.is_dir() {
            files.extend(files_in(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

fn launch_standalone(cluster: &mut TestCluster) {
    let config = cluster.config.clone().peers(&[]);
    launch(cluster, &config);
}

/// Starts a pair whose clients 0 to 7 have group 1.
fn pair() -> TestCluster {
    let cluster = start(&[1, 2], |it| it);
    import(&cluster, 1, 0..8, 1, 200);
    eventually("node 1 has the sticks", || cluster.node(1).entries() == 8);
    cluster
}

#[test]
#[ignore = "needs root"]
fn a_standalone_start_keeps_the_clusters_sticks_once_and_changes_no_raft_file() {
    let mut cluster = pair();
    cluster.node_mut(2).stop();
    cluster.node_mut(1).stop();
    let before = files_in(&cluster.node(1).raft_path());
    launch_standalone(&mut cluster);
    cluster.kill(&[1]);
    launch_standalone(&mut cluster);
    assert_eq!(groups_of(&mut cluster, 0..8), [1; 8]);

    // The previous process is no cluster node now, so an operator can empty the table.
    let table = cluster.node(1).process().state().stick_table_path();
    cluster.node_mut(1).stop();
    fs::remove_file(table).unwrap();
    launch_standalone(&mut cluster);
    assert!(seconds_left(&cluster).is_empty());
    cluster.node_mut(1).stop();

    assert!(files_in(&cluster.node(1).raft_path()) == before);
    cluster.start(&[1, 2]);
    assert_eq!(groups_of(&mut cluster, 0..8), [1; 8]);
}

#[test]
#[ignore = "needs root"]
fn the_newest_sticks_of_a_crashed_cluster_follow_their_renumbered_servers() {
    let mut cluster = pair();
    let newest = groups_of(&mut cluster, 8..16);
    cluster.kill(&[1, 2]);
    let config = (0..4).fold(cluster.config.clone().peers(&[]), |config, group| {
        config.with(|it| it.group(group, network::server(3 - group)))
    });
    launch(&mut cluster, &config);
    assert_eq!(seconds_left(&cluster).len(), 16);
    assert_eq!(groups_of(&mut cluster, 0..8), [1; 8]);
    assert_eq!(groups_of(&mut cluster, 8..16), newest);
}

#[test]
#[ignore = "needs root"]
fn sticks_that_the_node_has_served_alone_replace_those_of_the_log() {
    let mut cluster = pair();
    cluster.kill(&[2]);
    await_alone(&cluster, 1);
    import(&cluster, 1, 6..10, 2, 200);
    cluster.node_mut(1).stop();
    launch_standalone(&mut cluster);
    assert_eq!(
        groups_of(&mut cluster, 0..10),
        [1, 1, 1, 1, 1, 1, 2, 2, 2, 2]
    );
}

#[test]
#[ignore = "takes long, needs root"]
fn sticks_that_have_expired_on_a_lone_node_stay_gone() {
    let mut cluster = start(&[1, 2], |it| it.set("expiration", 4));
    import(&cluster, 1, 0..8, 1, 4);
    let open = cluster.open(9, 1);
    cluster.kill(&[2]);
    await_alone(&cluster, 1);
    eventually("one stick is left", || seconds_left(&cluster).len() == 1);
    cluster.config = cluster.config.clone().set("expiration", 300);
    drop(open);
    cluster.node_mut(1).stop();
    launch_standalone(&mut cluster);
    assert!(seconds_left(&cluster).into_keys().eq([9]));
}

#[test]
#[ignore = "needs root"]
fn a_damaged_raft_directory_is_logged_and_left_as_it_is() {
    let mut cluster = pair();
    cluster.kill(&[2]);
    await_alone(&cluster, 1);
    import(&cluster, 1, 8..10, 2, 200);
    cluster.node_mut(1).stop();
    let raft = cluster.node(1).raft_path();
    for (path, mut bytes) in files_in(&raft) {
        bytes.iter_mut().rev().take(1).for_each(|it| *it ^= 0x55);
        fs::write(path, bytes).unwrap();
    }
    let damaged = files_in(&raft);
    launch_standalone(&mut cluster);
    for part in ["without the sticks of that log", "cannot be used"] {
        let log = &cluster.node(1).process().log;
        log.wait(part, |it| it.contains("ERROR") && it.contains(part));
    }
    cluster.group_of(0, 1);
    assert!(files_in(&raft) == damaged);
}

#[test]
#[ignore = "needs root"]
fn a_node_without_its_raft_directory_starts_with_an_empty_table() {
    let mut cluster = pair();
    cluster.kill(&[1, 2]);
    fs::remove_dir_all(cluster.node(1).raft_path()).unwrap();
    launch_standalone(&mut cluster);
    assert!(seconds_left(&cluster).is_empty());
    assert!(!cluster.node(1).process().log.text().contains("ERROR"));
    assert!(!cluster.node(1).raft_path().exists());
}

#[test]
#[ignore = "needs root"]
fn the_sticks_of_a_standalone_time_survive_the_return_to_a_cluster_and_a_crash() {
    let mut cluster = pair();
    cluster.node_mut(2).stop();
    cluster.node_mut(1).stop();
    launch_standalone(&mut cluster);
    import(&cluster, 1, 6..10, 2, 200);
    cluster.node_mut(1).stop();
    let config = cluster.config.clone();
    launch(&mut cluster, &config);
    cluster.kill(&[1]);
    cluster.start(&[1, 2]);
    assert_eq!(
        groups_of(&mut cluster, 0..10),
        [1, 1, 1, 1, 1, 1, 2, 2, 2, 2]
    );
}

#[test]
#[ignore = "needs root"]
fn a_standalone_time_undoes_no_change_of_the_partner_even_if_groups_are_renumbered() {
    let mut cluster = pair();
    cluster.node_mut(1).stop();
    await_alone(&cluster, 2);
    import(&cluster, 2, 0..4, 3, 200);
    let renumbered = (0..4).fold(cluster.config.clone(), |config, group| {
        config.with(|it| it.group(group, network::server(3 - group)))
    });
    launch(&mut cluster, &renumbered.clone().peers(&[]));
    // The node uses its old sticks later than the partner has changed them.
    assert_eq!(groups_of(&mut cluster, 0..8), [1; 8]);
    let newest = groups_of(&mut cluster, 8..12);
    cluster.node_mut(1).stop();
    launch(&mut cluster, &renumbered);
    cluster.wait_healthy(&[1, 2]);
    assert_eq!(groups_of(&mut cluster, 0..8), [3, 3, 3, 3, 1, 1, 1, 1]);
    let log = &cluster.node(1).process().log;
    log.wait("the claims", |it| it.contains("brings 4 sticks"));
    assert_eq!(groups_of(&mut cluster, 8..12), newest);
}
