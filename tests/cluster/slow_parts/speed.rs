//! Measures how long clients wait beside a slow disk or link, for docs/PERFORMANCE.md.

use std::thread::{scope, sleep};
use std::time::Duration;

use super::{PAIR, THREE, assigning, start};
use crate::cluster::guides::Program;
use crate::support::cluster::burst::burst;
use crate::support::cluster::config::PORTS;
use crate::support::cluster::{ConnectionResult, TestCluster, api, network};
use crate::support::slow_disk::{HANGS, SlowDisk};

const KNOWN: u32 = 10;
const STEP: Duration = Duration::from_millis(250);
const STEPS: u32 = 96;
const HAPROXY_PORT: u16 = 6280;

#[derive(Clone, Copy, Debug)]
enum Trouble {
    FollowerSyncsIn(u64),
    LeaderSyncsIn(u64),
    FollowerIsReadOnly,
    LinkFlaps,
    LinkToLeaderIsCut,
}

/// A new client, its second connection through the other node, and a known client.
type Visit = [ConnectionResult; 3];

fn start_haproxy(cluster: &TestCluster, nodes: &[usize], node: usize, disk: &SlowDisk) -> Program {
    let peers = nodes
        .iter()
        .map(|&it| format!(" peer n{it} {}:10000", network::address(it)));
    let servers = (0..4).map(|it| format!(" server s{it} {}:{}", network::server(it), PORTS[0]));
    let text = format!(
        "global\n maxconn 500\n localpeer n{node}\npeers all\n{}\nlisten main\n bind :{HAPROXY_PORT}\n \
         timeout connect 5s\n timeout client 1m\n timeout server 1m\n balance roundrobin\n \
         stick-table type ip size 10k expire 300s peers all\n stick on src\n{}\n",
        Vec::from_iter(peers).join("\n"),
        Vec::from_iter(servers).join("\n")
    );
    let (file, mut command) = (
        cluster.node(node).path("haproxy.cfg"),
        Program::command("haproxy"),
    );
    std::fs::write(&file, text).unwrap();
    command
        .args(["-db", "-f"])
        .arg(file)
        .envs(disk.environment());
    Program::start("haproxy", cluster.node(node).host(), command)
}

/// Returns the visits of tcpffee and of HAProxy, each with whether both tcpffee nodes were ready.
fn measure(nodes: &[usize], trouble: Trouble) -> Vec<(bool, [Visit; 2])> {
    let (mut cluster, disks) = start(nodes, assigning(nodes));
    let _haproxies = Vec::from_iter(
        nodes
            .iter()
            .map(|&it| start_haproxy(&cluster, nodes, it, &disks[it - 1])),
    );
    // HAProxy's peers take up to 10 s to find each other.
    sleep(Duration::from_secs(11));
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (hosts, timeline) = (&*cluster.network, cluster.timeline.clone());
    let ask = move |key, node, port| {
        let to = [(node, (network::address(node), port).into())];
        burst(
            key,
            network::client(key),
            &to,
            &timeline,
            Duration::from_secs(15),
        )
        .remove(0)
        .close(&timeline)
    };
    // Threads inherit the network namespace of the thread that starts them.
    let visit = |step: u32, port| {
        let (ask, new) = (ask.clone(), KNOWN + step);
        let [first, second] = if step.is_multiple_of(2) {
            [leader, follower]
        } else {
            [follower, leader]
        };
        hosts.clients.run(move || {
            std::thread::spawn(move || {
                scope(|threads| {
                    let known = threads.spawn(|| ask(step % KNOWN, first, port));
                    let result = ask(new, first, port);
                    sleep(STEP);
                    [result, ask(new, second, port), known.join().unwrap()]
                })
            })
        })
    };
    for port in [PORTS[0], HAPROXY_PORT] {
        let ask = ask.clone();
        assert!(
            hosts
                .clients
                .run(move || (0..KNOWN).all(|key| ask(key, leader, port).is_served()))
        );
    }
    sleep(STEP);
    let visits = Vec::from_iter((0..STEPS).map(|step| {
        match (trouble, step) {
            (Trouble::FollowerSyncsIn(ms), 0) => disks[follower - 1].sync_in(ms),
            (Trouble::LeaderSyncsIn(ms), 0) => disks[leader - 1].sync_in(ms),
            (Trouble::FollowerIsReadOnly, 0) => disks[follower - 1].fail(),
            (Trouble::LinkToLeaderIsCut, 0) => {
                hosts.cut(leader, follower);
                hosts.cut(follower, leader);
            }
            (Trouble::LinkFlaps, _) if step % 16 == 0 => hosts.cut_off(&[follower]),
            (Trouble::LinkFlaps, _) if step % 16 == 8 => hosts.heal_all(),
            _ => {}
        }
        let is_ready = |&it: &usize| {
            matches!(
                api::get(hosts.node(it), it, "/api/v1/ready"),
                Some((200, _))
            )
        };
        let started = (
            [leader, follower].iter().all(is_ready),
            [PORTS[0], HAPROXY_PORT].map(|port| visit(step, port)),
        );
        sleep(STEP);
        started
    }));
    visits
        .into_iter()
        .map(|(is_ready, both)| (is_ready, both.map(|it| it.join().unwrap())))
        .collect()
}

#[test]
#[ignore = "a measurement; needs root and HAProxy"]
fn waits_beside_a_slow_disk_or_link() {
    for (nodes, trouble) in [
        (&THREE[..], Trouble::FollowerSyncsIn(HANGS)),
        (&THREE, Trouble::LeaderSyncsIn(500)),
        (&THREE, Trouble::FollowerIsReadOnly),
        (&THREE, Trouble::LinkToLeaderIsCut),
        (&PAIR, Trouble::FollowerSyncsIn(1_500)),
        (&PAIR, Trouble::LinkFlaps),
    ] {
        let all = measure(nodes, trouble);
        for (at, name) in ["tcpffee", "HAProxy"].into_iter().enumerate() {
            let longest = |skipped: usize, kind: usize| {
                let results = all[skipped..].iter().map(|(_, it)| it[at][kind]);
                results
                    .map(|it| it.finished - it.started)
                    .max()
                    .unwrap()
                    .as_secs_f64()
            };
            let routed = all
                .iter()
                .filter(|(is_ready, _)| *is_ready || name == "HAProxy");
            let split = routed
                .filter(|(_, it)| it[at][0].group() != it[at][1].group())
                .count();
            println!(
                "{} nodes, {trouble:?}, {name}: new {:.2} s, after 4 s {:.2} s, known {:.2} s, \
                 two servers {split} of {STEPS}",
                nodes.len(),
                longest(0, 0),
                longest(16, 0),
                longest(0, 2)
            );
            assert!(
                all.iter()
                    .flat_map(|(_, it)| &it[at])
                    .all(ConnectionResult::is_served)
            );
        }
    }
}
