//! A virtual IP by keepalived, with the files of docs/PAIR.md.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::cluster::guides::{self, Program};
use crate::support::cluster::config::PORTS;
use crate::support::cluster::{TestCluster, network};
use crate::support::wait::{eventually_some, holds_within};
use crate::support::{client, eventually, process};

/// The clients' address of the cluster, as in the guide.
const VIRTUAL: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);
const ALL: [usize; 3] = [1, 2, 3];
const CLIENTS: u32 = 40;
/// Long enough for keepalived to run its script, and to move the address.
const A_WHILE: Duration = Duration::from_secs(6);
/// Longer than between two advertisements.
const SETTLED: Duration = Duration::from_millis(1_500);

fn pair() -> TestCluster {
    guides::pair(&["keepalived", "curl"])
}

/// keepalived on all nodes.
fn start_keepalived(cluster: &TestCluster) -> Vec<Program> {
    let start = |node: usize| {
        let text = include_str!("../../packaging/examples/keepalived.conf");
        assert_eq!(text.matches("priority 200").count(), 1);
        let text = text.replace("priority 200", &format!("priority {}", 250 - 50 * node));
        let node = cluster.node(node);
        let file = node.path("keepalived.conf");
        std::fs::write(&file, text).unwrap();
        let mut command = Program::command("keepalived");
        command.args(["--dont-fork", "--log-console", "--log-detail", "--vrrp"]);
        command.arg("--use-file").arg(file);
        command.arg("--pid").arg(node.path("keepalived.pid"));
        command.arg("--vrrp_pid").arg(node.path("vrrp.pid"));
        Program::start("keepalived", node.host(), command)
    };
    ALL.into_iter().map(start).collect()
}

/// The nodes that have the virtual IP.
fn holders(cluster: &TestCluster) -> Vec<usize> {
    let holds = |node: &usize| {
        let host = cluster.node(*node).host();
        let output = host.run(|| Command::new("ip").args(["-4", "-o", "address"]).output());
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        text.contains(&format!(" {VIRTUAL}/"))
    };
    ALL.into_iter().filter(holds).collect()
}

/// Waits until exactly one node has the address, and none of `not`. On a busy machine two nodes may
/// take it at once, so the holder has to keep it for a moment.
fn wait_holder(cluster: &TestCluster, not: &[usize]) -> usize {
    eventually_some("one node has the virtual IP", || {
        let [holder] = holders(cluster)[..] else {
            return None;
        };
        let moves = || holds_within(SETTLED, || holders(cluster) != [holder]);
        (!not.contains(&holder) && !moves()).then_some(holder)
    })
}

/// The server that a client gets at the virtual IP, if it is served.
fn ask(cluster: &TestCluster, key: u32, port: u16) -> Option<String> {
    let from = IpAddr::from(network::client(key));
    let to = (IpAddr::from(VIRTUAL), port).into();
    let clients = &cluster.network.clients;
    clients.run(move || client::ask(from, to)).ok()
}

/// The servers of all clients. Each client gets the same one on all ports.
fn servers(cluster: &TestCluster) -> Vec<String> {
    let server = |key| {
        let what = format!("client {key} is served");
        let [first, second] = PORTS.map(|port| eventually_some(&what, || ask(cluster, key, port)));
        assert_eq!(first, second, "client {key} on {PORTS:?}");
        first
    };
    (0..CLIENTS).map(server).collect()
}

/// While a pair is split, both nodes have the address. Each announcement then moves the clients to
/// the announcing node, which resets their connections.
#[test]
fn the_address_is_announced_every_five_seconds_and_after_a_split() {
    let text = include_str!("../../packaging/examples/keepalived.conf");
    for line in ["garp_master_refresh 5 ", "higher_prio_send_advert "] {
        assert!(text.lines().any(|it| it.trim().starts_with(line)), "{line}");
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn the_virtual_ip_leaves_a_killed_node_and_clients_keep_their_servers() {
    let mut cluster = guides::strict_trio(pair());
    let keepalived = start_keepalived(&cluster);
    assert!(
        !holds_within(A_WHILE, || !holders(&cluster).is_empty()),
        "a node without a proxy must not take the address"
    );
    cluster.start(&ALL);
    let first = wait_holder(&cluster, &[]);
    let before = servers(&cluster);
    for group in ["0", "1", "2"] {
        assert!(before.iter().any(|server| server == group), "{before:?}");
    }

    let killed = Instant::now();
    cluster.kill(&[first]);
    eventually("a client is served again", || {
        ask(&cluster, 0, PORTS[0]).is_some()
    });
    let outage = killed.elapsed();
    println!("after kill -9 of the holder's process, a client was served in {outage:.1?}");
    let second = wait_holder(&cluster, &[first]);
    assert_eq!(servers(&cluster), before, "from node {first} to {second}");
    assert!(
        outage < Duration::from_secs(15),
        "some seconds, not {outage:?}"
    );

    cluster.start(&[first]);
    assert!(
        !holds_within(A_WHILE, || holders(&cluster) != [second]),
        "the address stays on a healthy node"
    );
    assert_eq!(servers(&cluster), before);
    cluster.node_mut(second).stop();
    let third = wait_holder(&cluster, &[second]);
    assert_eq!(servers(&cluster), before, "from node {second} to {third}");
    drop(keepalived);
    assert!(holders(&cluster).is_empty());
}

#[test]
#[ignore = "takes long, needs root"]
fn the_virtual_ip_stays_while_all_groups_drain_and_leaves_a_node_that_refuses_clients() {
    let mut cluster = guides::strict_trio(pair());
    cluster.start(&ALL);
    let keepalived = start_keepalived(&cluster);
    let first = wait_holder(&cluster, &[]);
    let before = servers(&cluster);

    guides::drain_all(&mut cluster, true);
    assert!(!holds_within(A_WHILE, || holders(&cluster) != [first]));
    assert_eq!(servers(&cluster), before);
    guides::drain_all(&mut cluster, false);

    // The process runs and can be reached, but has no leader.
    cluster.cut_off(&[first]);
    let second = wait_holder(&cluster, &[first]);
    assert!(!cluster.node(first).is_healthy());
    assert!(process::listens(
        cluster.node(first).process().pid(),
        (VIRTUAL, PORTS[0]).into()
    ));
    assert_eq!(servers(&cluster), before, "from node {first} to {second}");
    cluster.heal();
    assert_eq!(wait_holder(&cluster, &[]), second);

    // Without a majority all nodes refuse clients.
    let others: Vec<usize> = ALL.into_iter().filter(|node| *node != second).collect();
    cluster.kill(&others);
    eventually("no node has the address", || holders(&cluster).is_empty());
    cluster.start(&others);
    wait_holder(&cluster, &[]);
    assert_eq!(servers(&cluster), before);
    drop(keepalived);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_stop_of_one_of_a_pair_tells_waiting_clients_and_the_other_serves_alone() {
    let mut cluster = pair();
    cluster.start(&[1, 2]);
    let _keepalived = start_keepalived(&cluster);
    let first = wait_holder(&cluster, &[]);
    let before = servers(&cluster);
    let (from, to) = (network::client(0).into(), (VIRTUAL, PORTS[0]).into());
    let clients = &cluster.network.clients;
    let (_, waiting) = clients.run(move || client::greet(from, to)).unwrap();
    assert_eq!(cluster.node_mut(first).process_mut().stop(), 5);
    assert_eq!(client::drain(&waiting).1, client::StreamEnd::Reset);
    wait_holder(&cluster, &[first]);
    assert_eq!(servers(&cluster), before);
}
