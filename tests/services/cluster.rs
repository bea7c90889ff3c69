//! Services on a pair and on three nodes.

use std::net::{SocketAddr, TcpStream};

use super::{distinct, mqtt, open};
use crate::support::client::{self, StreamEnd};
use crate::support::cluster::{ClusterConfig, TestCluster, api, network};
use crate::support::{HostNames, Settings, eventually};

const ALL: [usize; 3] = [1, 2, 3];

/// In `services`, the servers "0" to "3" have the addresses `$0` to `$3`.
pub(crate) fn config(nodes: &[usize], services: &str) -> ClusterConfig {
    let no_quorum = if nodes.len() == 2 { "assign" } else { "refuse" };
    let mut text = format!("expiration = 300\nworkers = 2\nno_quorum = '{no_quorum}'\n{services}");
    for server in 0..4 {
        text = text.replace(&format!("${server}"), &network::server(server).to_string());
    }
    ClusterConfig::new(nodes, 0).with(|_| Settings::of_file(&text))
}

pub(crate) fn connect(
    cluster: &TestCluster,
    client: u32,
    to: (usize, u16),
    message: Vec<u8>,
) -> (String, TcpStream) {
    let (from, to) = (
        network::client(client),
        SocketAddr::from((network::address(to.0), to.1)),
    );
    cluster
        .network
        .clients
        .run(move || open(from.into(), to, &message))
}

pub(crate) fn ask(cluster: &TestCluster, client: u32, node: usize, port: u16) -> String {
    connect(cluster, client, (node, port), Vec::new()).0
}

fn order(cluster: &TestCluster, node: usize, line: &str) {
    let answer = cluster
        .node(node)
        .subcommand(&Vec::from_iter(line.split(' ')));
    assert_eq!(answer.code, 0, "{line}: {}", answer.text);
}

fn statuses(cluster: &TestCluster, node: usize) -> Vec<String> {
    let (_, groups) = api::get(cluster.node(node).host(), node, "/api/v1/groups").unwrap();
    let groups = groups.as_array().unwrap().iter();
    let mut statuses = Vec::from_iter(groups.map(|it| it["status"].as_str().unwrap().to_owned()));
    statuses.sort();
    statuses
}

fn keep_their_servers(nodes: &[usize]) {
    let file = |servers: &str| {
        let services = format!(
            "services.devices = {{ ports = 5280, key = 'mqtt-client-id', servers = [{servers}] }}\n\
             services.any = {{ ports = 5281, sticky = false, servers = ['$2', '$3'] }}"
        );
        config(nodes, &services)
    };
    let mut cluster = TestCluster::started_with(file("'$0', '$1', '$2'"), nodes.len());
    let devices = |cluster: &TestCluster, node: usize| {
        let of = |id| {
            connect(
                cluster,
                node as u32,
                (node, 5280),
                mqtt(&format!("meter-{id}")),
            )
        };
        Vec::from_iter((0..12).map(|id| of(id).0))
    };
    let known = devices(&cluster, 1);
    assert_eq!(distinct(known.clone()), ["0", "1", "2"]);
    assert_eq!(
        distinct((0..6).map(|_| ask(&cluster, 0, 2, 5281))),
        ["2", "3"]
    );

    cluster.reload(&file("'$3', '$2', '$1', '$0'"), &[2]);
    cluster.node_mut(2).upgrade();
    assert_eq!(devices(&cluster, 2), known);
    cluster.kill(&[1]);
    assert_eq!(devices(&cluster, 2), known);
    cluster.start(&[1]);
    for &node in nodes {
        assert_eq!(devices(&cluster, node), known, "node {node}");
        eventually("only devices have sticks", || {
            cluster.node(node).entries() == 12
        });
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_of_a_pair_keep_their_servers_through_reload_upgrade_and_crash() {
    keep_their_servers(&[1, 2]);
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_of_three_nodes_keep_their_servers_through_reload_upgrade_and_crash() {
    keep_their_servers(&ALL);
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_return_from_the_backup_only_when_no_node_has_a_connection() {
    let groups = "failback = true\ngroups.main.portmap = '$0'\n\
                  groups.spare = { portmap = '$1', backup = true }";
    let services = format!(
        "[services.each]\nports = 5280\n{groups}\n\
         [services.all]\nports = 5281\nkey = 'everybody'\n{groups}"
    );
    let cluster = TestCluster::started_with(config(&ALL, &services), 3);
    let set = |word: &str, disabled: usize| {
        order(&cluster, 1, &format!("{word} each/main"));
        order(&cluster, 1, &format!("{word} all/main"));
        let count = |node| {
            statuses(&cluster, node)
                .iter()
                .filter(|it| *it == "Disabled")
                .count()
        };
        eventually("all nodes know", || ALL.map(count) == [disabled; 3]);
    };
    set("disable", 2);
    let [each, all] = [5280, 5281].map(|port| connect(&cluster, 0, (2, port), Vec::new()));
    assert_eq!([&*each.0, &*all.0], ["1", "1"]);
    set("enable", 0);

    eventually("everybody is back", || ask(&cluster, 1, 3, 5281) == "0");
    assert_eq!(client::drain(&all.1).1, StreamEnd::Reset);
    assert_eq!(ALL.map(|node| ask(&cluster, 0, node, 5280)), ["1"; 3]);
    client::exchange(&each.1, b"it was never cut").unwrap();
    drop(each);
    eventually("the client is back", || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        ask(&cluster, 0, 3, 5280) == "0"
    });
    assert_eq!(ALL.map(|node| ask(&cluster, 0, node, 5280)), ["0"; 3]);
}

#[test]
#[ignore = "takes long, needs root"]
fn nodes_with_different_answers_split_no_client() {
    let file = config(
        &ALL,
        "services.app = { ports = 5280, discover = 'app.test' }",
    );
    let mut cluster = TestCluster::new(3, 4, file);
    let names = ALL.map(|node| cluster.node(node).host().run(HostNames::new));
    let list = |node: usize, servers: &[u32]| {
        let addresses = servers.iter().map(|&it| ("app.test", network::server(it)));
        names[node - 1].set(&Vec::from_iter(addresses));
    };
    list(1, &[0, 1]);
    list(2, &[1, 2]);
    list(3, &[2, 0]);
    cluster.start(&ALL);
    let wait = |expected: &[&str]| {
        let have_them = || ALL.iter().all(|&node| statuses(&cluster, node) == expected);
        eventually("all nodes have the same groups", have_them);
    };
    wait(&["Up"; 3]);
    let server = |client: u32| {
        let servers = distinct(ALL.map(|node| ask(&cluster, client, node, 5280)));
        assert_eq!(servers.len(), 1, "client {client}: {servers:?}");
        servers.concat()
    };
    let of_first = |known: &[String]| {
        Vec::from_iter((0..known.len() as u32).filter(|&it| known[it as usize] == "0"))
    };
    let mut known = Vec::new();
    eventually("all servers have clients", || {
        known.push(server(known.len() as u32));
        distinct(known.clone()) == ["0", "1", "2"] && of_first(&known).len() >= 2
    });

    ALL.into_iter().for_each(|node| list(node, &[1, 2, 3]));
    wait(&["Draining", "Up", "Up", "Up"]);
    assert_eq!(Vec::from_iter((0..known.len() as u32).map(server)), known);

    // After 30 s only a connection holds a client there, through whichever node.
    let [held, idle] = [0, 1].map(|it| of_first(&known)[it]);
    let (_, open) = connect(&cluster, held, (1, 5280), Vec::new());
    std::thread::sleep(std::time::Duration::from_secs(30));
    eventually("the idle client has moved", || {
        ask(&cluster, idle, 2, 5280) != "0"
    });
    assert_ne!(server(idle), "0");
    assert_eq!(server(held), "0");
    drop(open);
    eventually("the other one too", || ask(&cluster, held, 3, 5280) != "0");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_service_without_sticks_serves_at_once_and_other_keys_are_reported() {
    let devices = |key: &str| {
        format!("services.devices = {{ ports = 5280, key = '{key}', servers = '$0' }}\n")
    };
    let mut cluster = TestCluster::started_with(config(&ALL, &devices("mqtt-client-id")), 3);
    let more =
        devices("rdp-user") + "services.any = { ports = 5281, sticky = false, servers = '$1' }";
    cluster.reload(&config(&ALL, &more), &[1]);
    let warns = |cluster: &TestCluster, node: usize| {
        let status = cluster.node(node).subcommand(&["status"]);
        status
            .text
            .contains("services.devices.key or accept_proxy_from differs")
    };
    eventually("all nodes warn", || {
        ALL.iter().all(|&it| warns(&cluster, it))
    });
    assert_eq!(ask(&cluster, 0, 1, 5281), "1");
    assert!(cluster.node(1).is_healthy());
    cluster.reload(&config(&ALL, &more), &[2, 3]);
    eventually("no node warns", || {
        !ALL.iter().any(|&it| warns(&cluster, it))
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn the_stick_of_everybody_counts_on_a_node_that_is_alone_for_longer_than_the_expiration() {
    let everybody = "key = 'everybody'\ngroups.main.portmap = '$0'\n\
                     groups.spare = { portmap = '$1', backup = true }";
    let services = format!(
        "ports = 5280\n{everybody}\n[services.db]\nports = 5281\n{everybody}\n\
         [services.each]\nports = 5282\nservers = '$0:5280'"
    );
    let file = config(&[1, 2], &services).with(|it| it.set("expiration", 3));
    let mut cluster = TestCluster::started_with(file, 2);
    let sticks = |cluster: &TestCluster| {
        let (_, page) = api::get(cluster.node(1).host(), 1, "/api/v1/stick_table").unwrap();
        let keys = page["entries"].as_array().unwrap().iter();
        distinct(keys.map(|it| it["key"].as_str().unwrap().to_owned()))
    };
    order(&cluster, 1, "sticks move * spare");
    order(&cluster, 1, "sticks move db@* db/spare");
    // Its stick is held until the other node is gone, and ends with the copy of the table.
    let (_, open) = connect(&cluster, 0, (2, 5282), Vec::new());
    eventually("both nodes have all sticks", || sticks(&cluster).len() == 3);
    cluster.kill(&[2]);
    drop(open);
    eventually("the ordinary stick has expired", || {
        sticks(&cluster) == ["*", "db@*"]
    });
    eventually("it no longer counts", || cluster.node(1).entries() == 2);

    order(&cluster, 1, "sticks remove db@*");
    assert_eq!(
        (sticks(&cluster), cluster.node(1).entries()),
        (vec!["*".to_owned()], 1)
    );
    cluster.start(&[2]);
    eventually("the log has the removal", || {
        [1, 2].map(|it| cluster.node(it).entries()) == [1, 1]
    });
    assert_eq!(
        [5280, 5281].map(|port| ask(&cluster, 0, 2, port)),
        ["1", "0"]
    );
}
