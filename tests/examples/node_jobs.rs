//! The everyday jobs of docs/OPERATING.md that restart or restore a node.

use std::net::{SocketAddr, TcpStream};
use std::ops::Range;

use super::jobs::{Site, example_file, job};
use super::page::read;
use super::pair::{Pair, address, await_healthy, new_node};
use super::stage::Machine;
use crate::cluster::guides::{find, pair_file};
use crate::support::host::WITH_ITS_PARENT;
use crate::support::wait::eventually_some;
use crate::support::{cannot_run, client, eventually};

/// The last numbers of the clients' addresses.
const CLIENTS: Range<u8> = 10..22;

/// While this file exists, the unit does not start tcpffee again.
pub(super) const STAYS_STOPPED: &str = "/run/stays-stopped";

/// Starts tcpffee as its unit does, and makes `systemctl restart tcpffee` work.
fn start_unit(node: &Machine) {
    let unit = format!(
        "export TCPFFEE_PID_PATH=/run/tcpffee/tcpffee.pid
        while :; do
            {} tcpffee run 2>>/run/log
            while [ -e {STAYS_STOPPED} ]; do sleep 0.02; done
        done",
        WITH_ITS_PARENT.join(" ")
    );
    node.background(&["sh", "-c", &unit]);
    // `stop` exits with 5 if it has cut connections. The loop above then starts a new process.
    let restart = "[ \"$*\" = 'restart tcpffee' ] && { tcpffee stop || [ $? = 5 ]; }";
    node.stand_in("systemctl", restart);
}

/// Returns keepalived's packaged file.
pub(super) fn keepalived_file(priority: u8) -> String {
    let file = read("packaging/examples/keepalived.conf");
    file.replace("priority 200", &format!("priority {priority}"))
}

pub(super) fn configure_keepalived(node: &Machine, file: &str) {
    node.ok(&format!("cat >/run/keepalived.conf <<'END'\n{file}END"));
}

pub(super) fn start_keepalived(node: &Machine, file: &str) {
    let Some(program) = find("keepalived") else {
        cannot_run("keepalived is not installed");
    };
    configure_keepalived(node, file);
    let command = format!(
        "exec {} --dont-fork --log-console --vrrp --use-file /run/keepalived.conf 2>/run/keepalived.log",
        program.display()
    );
    node.background(&["sh", "-c", &command]);
}

pub(super) fn await_keepalived(node: &Machine, line: &str) {
    eventually(line, || {
        node.shell(&format!("grep '{line}' /run/keepalived.log"))
            .is_success
    });
}

/// Starts a pair with this configuration. Node 1 is active.
pub(super) fn running_pair(file: &str) -> Pair {
    pair_with_keepalived(file, keepalived_file)
}

/// Works like [`running_pair`], with the file that `keepalived_file` returns for a priority.
pub(super) fn pair_with_keepalived(file: &str, keepalived_file: fn(u8) -> String) -> Pair {
    let pair = Pair::new();
    for last in CLIENTS {
        let add = format!("address add {}/24 dev switch", address(last));
        pair.switch.host().ip(add);
    }
    for node in &pair.nodes {
        node.configure(file);
        start_unit(node);
    }
    pair.nodes.iter().for_each(await_healthy);
    let [active, standby] = &pair.nodes;
    start_keepalived(active, &keepalived_file(200));
    await_virtual_ip(active);
    start_keepalived(standby, &keepalived_file(150));
    await_keepalived(standby, "Entering BACKUP");
    pair
}

fn await_virtual_ip(node: &Machine) {
    eventually("the node holds the virtual IP", || {
        node.ok("ip address").contains("10.77.0.200/")
    });
}

/// Connects to the virtual IP until the client is served. Returns its server and the connection.
pub(super) fn connect(switch: &Machine, last: u8) -> (String, TcpStream) {
    let virtual_ip = SocketAddr::from((address(200), 5280));
    let greet = move || client::greet(address(last).into(), virtual_ip).ok();
    eventually_some("the client is served", || switch.host().run(greet))
}

/// Gives each client a server.
fn first_servers(switch: &Machine) -> Vec<String> {
    Vec::from_iter(CLIENTS.map(|last| connect(switch, last).0))
}

fn expect_same_servers(switch: &Machine, before: &[String]) {
    // In this order, new clients would get other servers.
    for (last, server) in CLIENTS.zip(before).rev() {
        assert_eq!(&connect(switch, last).0, server, "client {last}");
    }
}

/// Restarts a pair as printed. Returns whether an open connection has survived.
fn restart_pair(file: &str) -> bool {
    let [commands] = job("Restart a pair");
    let restart = |node: &Machine| {
        let pid = || node.ok("cat /run/tcpffee/tcpffee.pid");
        let old_pid = pid();
        node.ok(&commands);
        assert_ne!(pid(), old_pid);
    };
    let pair = running_pair(file);
    let before = first_servers(&pair.switch);
    let (_, stream) = connect(&pair.switch, CLIENTS.start);
    let [active, standby] = &pair.nodes;
    restart(standby);
    client::exchange(&stream, b"the standby's restart cuts nothing").unwrap();
    restart(active);
    expect_same_servers(&pair.switch, &before);
    for node in &pair.nodes {
        await_healthy(node);
    }
    client::exchange(&stream, b"still here").is_ok()
}

#[test]
#[ignore = "needs root and keepalived"]
fn a_restart_of_a_pair_cuts_connections_but_clients_keep_their_servers() {
    assert!(!restart_pair(&pair_file()));
}

#[test]
#[ignore = "needs root and keepalived"]
fn a_restart_of_a_pair_with_movable_addresses_cuts_no_connection() {
    let file = format!("movable_addresses = ['10.77.0.200']\n{}", pair_file());
    assert!(restart_pair(&file));
}

#[test]
#[ignore = "needs root and keepalived"]
fn a_pair_serves_with_a_new_key_after_both_nodes_restart_at_once() {
    let pair = running_pair(&pair_file());
    let file = format!("key_ipv6_prefix = 64\n{}", pair_file());
    std::thread::scope(|scope| {
        for node in &pair.nodes {
            node.configure(&file);
            scope.spawn(|| node.ok("systemctl restart tcpffee"));
        }
    });
    pair.nodes.iter().for_each(await_healthy);
    connect(&pair.switch, CLIENTS.start);
}

/// The commands that make the backup, that form the cluster, and that import the sticks.
fn restore_commands() -> [String; 3] {
    job("Restore a node whose disk has died")
}

#[test]
#[ignore = "needs root and keepalived"]
fn a_restored_node_of_a_pair_gets_the_sticks_and_orders_of_the_survivor() {
    let [_, form_cluster, _] = restore_commands();
    let pair = running_pair(&pair_file());
    let before = first_servers(&pair.switch);
    let ([broken, survivor], switch) = (pair.nodes, &pair.switch);
    broken.ok("tcpffee drain 10.77.0.100");
    // On a busy machine, a node can serve alone for a moment, and share its changes only later.
    eventually("the survivor has all sticks, and the order", || {
        let sticks = survivor.shell("tcpffee sticks export").text;
        let known = CLIENTS.filter(|&last| sticks.contains(&format!("{} ", address(last))));
        known.count() == CLIENTS.len() && survivor.shell("tcpffee status").text.contains("Draining")
    });
    switch.host().ip("link delete node1");
    drop(broken);
    eventually("the survivor forms a cluster", || {
        survivor.shell(&form_cluster).is_success
    });
    expect_same_servers(switch, &before);

    let restored = new_node(switch, 1);
    start_unit(&restored);
    start_keepalived(&restored, &keepalived_file(200));
    await_healthy(&restored);
    await_healthy(&survivor);
    survivor.ok("kill $(cat /run/keepalived.pid)");
    await_virtual_ip(&restored);
    expect_same_servers(switch, &before);
    assert!(restored.ok("tcpffee status").contains("Draining"));
}

#[test]
#[ignore = "needs root"]
fn a_restored_standalone_node_gives_clients_their_old_servers() {
    let [back_up, _, import] = restore_commands();
    let broken = Site::start(&example_file());
    let before = [1, 2, 3].map(|last| broken.server_of(last));
    broken.run("tcpffee drain birch");
    broken.run(back_up);
    let [status, sticks] = ["cat status.txt", "cat sticks.txt"].map(|it| broken.run(it));
    drop(broken);
    assert!(status.contains("drained by an operator"), "{status}");

    let restored = Site::start(&example_file());
    restored.run(format!("cat >sticks.txt <<'END'\n{sticks}END"));
    restored.run("tcpffee drain birch");
    restored.run(import);
    // In this order, new clients would get other servers.
    for last in [3, 2, 1] {
        assert_eq!(restored.server_of(last), before[usize::from(last) - 1]);
    }
}
