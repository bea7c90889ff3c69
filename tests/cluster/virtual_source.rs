//! A pair has its virtual IP as `bind_source`, so only the node that holds the address can run checks.

use crate::cluster::health_votes::votes;
use crate::operators::expect;
use crate::support::cluster::{ClusterConfig, TestCluster, network};
use crate::support::health::{changes, http};
use crate::support::{HealthServer, eventually, netns};

const BOTH: [usize; 2] = [1, 2];
const SOURCE: &str = "10.77.0.50";

struct Pair {
    cluster: TestCluster,
    servers: [HealthServer; 2],
}

impl Pair {
    /// Starts a pair with a main server and a backup. Node 1 holds the address.
    fn start(rise: &str, nonlocal_bind: &'static str) -> Pair {
        let check = http(&format!(
            "interval = 0.5\ntimeout = 0.5\nrise = {rise}\nfall_action = 'Disabled'"
        ));
        let config = ClusterConfig::new(&BOTH, 2)
            .set("no_quorum", "assign")
            .set("no_quorum_after", 1)
            .set("key", "everybody")
            .set("failback", true)
            .set("freebind", true)
            .set("bind_source", SOURCE)
            .group_set(1, "backup", true)
            .with(|it| it.check(0, &check).check(1, &check));
        let mut cluster = TestCluster::new(2, 2, config);
        let start = || [0, 1].map(|it| HealthServer::start(network::server(it)));
        let servers = cluster.network.servers.run(start);
        for node in BOTH {
            let host = cluster.network.node(node);
            host.run(move || netns::sysctl("net.ipv4.ip_nonlocal_bind", nonlocal_bind));
        }
        cluster
            .network
            .node(1)
            .ip(format!("address add {SOURCE} dev eth0"));
        cluster.start(&BOTH);
        let pair = Pair { cluster, servers };
        pair.wait_runs();
        pair
    }

    fn move_address(&self, from: usize, to: usize) {
        let hosts = &self.cluster.network;
        hosts
            .node(from)
            .ip(format!("address del {SOURCE}/32 dev eth0"));
        hosts.servers.ip(format!(
            "neighbour replace {SOURCE} lladdr {} dev eth0",
            network::mac(to)
        ));
        hosts.node(to).ip(format!("address add {SOURCE} dev eth0"));
    }

    /// Waits until both servers have been checked, and only one node votes.
    fn wait_runs(&self) {
        self.servers.iter().for_each(|it| it.wait_asked(2));
        eventually("only the address's holder votes", || {
            [0, 1]
                .iter()
                .all(|&it| votes(&self.cluster, 1, it).is_some_and(|it| it.1.len() == 1))
        });
    }

    /// Lets only the server of `group` pass, and waits until both nodes have that verdict.
    fn promote(&self, group: u32) {
        for (it, server) in (0..).zip(&self.servers) {
            server.set_well(it == group);
        }
        for (group, status, verdict) in
            [(group, "Up", "passing"), (1 - group, "Disabled", "failing")]
        {
            self.cluster.wait_status(&BOTH, group, status);
            eventually("both nodes have the verdict", || {
                BOTH.iter()
                    .all(|&it| votes(&self.cluster, it, group).is_some_and(|it| it.0 == verdict))
            });
        }
    }

    /// Connects through `node` again and again, until that node has checked group 0 more often than `fall`.
    fn assert_only_backup_serves(&self, node: usize) {
        let before = self.servers[0].count();
        eventually("the node has its own results", || {
            assert_eq!(self.cluster.open(0, node).0, 1);
            self.servers[0].count() > before + 4
        });
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn the_holder_of_the_source_address_takes_a_server_out_and_brings_it_back() {
    for nonlocal_bind in ["0", "1"] {
        let pair = Pair::start("2", nonlocal_bind);
        for group in [1, 0] {
            pair.promote(group);
            assert_eq!(pair.cluster.open(0, 1).0, group);
        }
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn enable_waits_only_on_the_node_that_can_run_the_checks() {
    let pair = Pair::start("2", "0");
    let run = |node, words: &[&str]| pair.cluster.node(node).subcommand(words);
    expect(&run(2, &["drain", "0", "--keep"]), 0, &[]);
    let parts = ["nothing has changed", "does not hold", "another proxy"];
    expect(&run(2, &["enable", "0", "--wait"]), 1, &parts);
    pair.cluster.wait_status(&BOTH, 0, "Draining");
    expect(&run(1, &["enable", "0", "--wait"]), 0, &["is Up after"]);
    pair.cluster.wait_status(&BOTH, 0, "Up");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_former_primary_gets_no_client_when_the_source_address_moves() {
    for holder_dies in [false, true] {
        let mut pair = Pair::start("2", "0");
        pair.promote(0);
        pair.move_address(1, 2);
        pair.wait_runs();
        pair.promote(1);
        if holder_dies {
            pair.cluster.kill(&[2]);
            eventually("node 1 serves alone", || !pair.cluster.node(1).is_healthy());
        }
        pair.move_address(2, 1);
        pair.assert_only_backup_serves(1);
        assert_eq!(
            changes(pair.cluster.node(1).process(), 0),
            ["Up -> Disabled"]
        );
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_hold_survives_a_move_of_the_source_address() {
    let pair = Pair::start("'manual'", "0");
    pair.promote(1);
    eventually("the standby has the hold", || {
        pair.cluster
            .node(2)
            .subcommand(&["status"])
            .text
            .contains("tcpffee enable")
    });
    pair.servers[0].set_well(true);
    eventually("the former primary passes by vote", || {
        votes(&pair.cluster, 2, 0).is_some_and(|it| it.0 == "passing")
    });
    pair.move_address(1, 2);
    pair.assert_only_backup_serves(2);
    assert_eq!(pair.cluster.node(2).subcommand(&["enable", "0"]).code, 0);
    pair.cluster.wait_status(&BOTH, 0, "Up");
}
