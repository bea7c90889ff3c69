//! Resets never hit a connection that is alive.

use std::time::Duration;

use super::{
    MOVABLE, PAIR, Scene, Sessions, VIRTUAL, change_addresses, expect_alive, expect_resets,
};
use crate::support::eventually;
use crate::support::wait::holds_within;

/// Longer than the wait for a silent peer, or than four rounds of resets.
const WATCHED_FOR: Duration = Duration::from_millis(3_500);

fn expect_untouched(scene: &Scene, sessions: &Sessions) {
    assert!(!holds_within(WATCHED_FOR, || [1, 2]
        .map(|it| scene.counts(it))
        != [[0; 3]; 2]));
    for (client, server) in sessions.clients.iter().zip(&sessions.servers) {
        expect_alive(client, server);
    }
    scene.expect_continued(sessions);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_new_connection_with_the_same_ports_outlives_the_repeated_resets() {
    let mut scene = Scene::new(&[]);
    scene.boot(1);
    let old = scene.connect(0, 9_000, 1);
    assert!(
        !holds_within(Duration::from_secs(1), || scene.list_path().exists()),
        "a short connection is listed"
    );
    scene.wait_listed();
    scene.cut_power(1);
    scene.boot(1);
    expect_resets(&<[_; 2]>::from(old));
    let (client, server) = scene.connect(0, 9_000, 1);
    assert!(!holds_within(WATCHED_FOR, || client
        .take_error()
        .unwrap()
        .is_some()));
    expect_alive(&client, &server);
}

#[test]
#[ignore = "takes long, needs root"]
fn nothing_is_sent_while_the_peer_has_the_address_too_or_with_ecmp() {
    let mut scene = Scene::new(&[PAIR, MOVABLE]);
    scene.boot_pair();
    let sessions = scene.open(4, VIRTUAL);
    change_addresses(scene.host(2), "add", VIRTUAL);
    expect_untouched(&scene, &sessions);
    change_addresses(scene.host(2), "delete", VIRTUAL);
    scene.switch.ip("link set port2 nomaster");
    scene.host(2).ip("address add 10.77.0.200/32 dev lo");
    expect_untouched(&scene, &sessions);
}

/// Starts a pair, and evacuates some sessions from node 1 to node 2.
fn evacuate() -> (Scene, Sessions) {
    let mut scene = Scene::new(&[PAIR, MOVABLE]);
    scene.boot_pair();
    let sessions = scene.open(4, VIRTUAL);
    std::thread::scope(|scope| {
        let disk = &scene.disks[0];
        let command = scope.spawn(|| crate::support::proxy::subcommand(disk, &["evacuate"]));
        eventually("node 1 is on standby", || {
            std::fs::read(disk.path("tcpffee.standby")).unwrap() == b"1\n"
        });
        change_addresses(scene.host(1), "delete", VIRTUAL);
        scene.give_virtual_ips(2);
        assert_eq!(command.join().unwrap().code, 0);
    });
    (scene, sessions)
}

#[test]
#[ignore = "takes long, needs root"]
fn a_stop_saves_no_evacuated_session() {
    let (mut scene, sessions) = evacuate();
    scene.proxy(1).stop();
    assert!(!scene.list_path().exists());
    scene.expect_continued(&sessions);
}

#[test]
#[ignore = "takes long, needs root"]
fn evacuated_sessions_are_not_lost_until_their_new_node_loses_power() {
    let (mut scene, sessions) = evacuate();
    expect_untouched(&scene, &sessions);
    scene.cut_power(2);
    scene.give_virtual_ips(1);
    expect_resets(&sessions.clients);
    scene.expect_continued(&sessions);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_standby_that_is_cut_off_and_takes_the_address_sends_nothing() {
    let mut scene = Scene::new(&[PAIR]);
    scene.boot_pair();
    let sessions = scene.open(4, VIRTUAL);
    scene.switch.ip("link set port2 nomaster");
    change_addresses(scene.host(2), "add", VIRTUAL);
    expect_untouched(&scene, &sessions);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_client_with_a_port_below_1024_gets_no_reset_but_its_server_does() {
    let mut scene = Scene::new(&[]);
    scene.boot(1);
    let [low, high] = [1_023, 1_024].map(|port| scene.connect(0, port, 1));
    scene.wait_listed();
    scene.cut_power(1);
    scene.boot(1);
    expect_resets(&[low.1, high.0, high.1]);
    crate::support::client::expect_silence(&low.0);
    scene.wait_counts(1, [1, 2, 0]);
}

/// Starts a pair with `setting` in place of its `reset_lost_after`, and lends the virtual IPs to node 2
/// for `seconds`. The TCP connections must outlive that.
fn lend_addresses(setting: &str, seconds: u64) -> (Scene, Sessions) {
    let mut scene = Scene::new(&[&PAIR.replace("reset_lost_after = 0", setting), MOVABLE]);
    scene.boot_pair();
    let sessions = scene.open(4, VIRTUAL);
    change_addresses(scene.host(1), "delete", VIRTUAL);
    scene.give_virtual_ips(2);
    std::thread::sleep(Duration::from_secs(seconds));
    scene.expect_continued(&sessions);
    change_addresses(scene.host(2), "delete", VIRTUAL);
    scene.give_virtual_ips(1);
    for (client, server) in sessions.clients.iter().zip(&sessions.servers) {
        expect_alive(client, server);
    }
    (scene, sessions)
}

#[test]
#[ignore = "takes long, needs root"]
fn idle_connections_outlive_a_short_failover() {
    assert_eq!(lend_addresses("", 3).0.counts(2), [0, 0, 4]);
}

#[test]
#[ignore = "takes very long, needs root"]
fn both_nodes_wait_for_15_s_by_default() {
    let (mut scene, sessions) = lend_addresses("", 11);
    scene.wait_listed();
    scene.cut_power(1);
    let began = std::time::Instant::now();
    scene.give_virtual_ips(2);
    expect_resets(&sessions.clients);
    expect_resets(&sessions.servers);
    assert!(began.elapsed() >= Duration::from_secs(15));
}

#[test]
#[ignore = "takes very long, needs root"]
fn with_never_no_node_resets_the_connections() {
    assert_eq!(
        lend_addresses("reset_lost_after = 'never'", 25).0.counts(2),
        [0, 0, 4]
    );
}
