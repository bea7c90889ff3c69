//! The same in a cluster whose file has no `mac_address`.

use std::time::{Duration, Instant};

use super::expect;
use crate::cluster::guides;
use crate::services::cluster::ask;
use crate::support::cluster::{ClusterConfig, TestCluster, network};
use crate::support::{PATIENCE, eventually, http};

#[test]
#[ignore = "needs root"]
fn nodes_go_by_their_hosts_and_answers_say_what_is_local() {
    let [one, two, three] = [1, 2, 3].map(network::address);
    let file = format!(
        "expiration = 300\nports = 5280\nservers = '{}'\nraft_bind_addr = '0.0.0.0'\nno_quorum = 'refuse'\n\
         peers = [{{ host = '{one}' }}, {{ host = '{two}' }}, {{ host = '{three}', witness = true }}]",
        network::server(0)
    );
    let mut cluster = TestCluster::started_with(ClusterConfig::from_file(&file), 3);
    ask(&cluster, 1, 1, 5280);
    let explain = format!("explain {}", network::client(1));
    let says = |cluster: &TestCluster, line: &str, part: &str| {
        eventually(part, || {
            cluster
                .node(2)
                .subcommand(&Vec::from_iter(line.split(' ')))
                .text
                .contains(part)
        });
    };
    says(&cluster, &explain, "its stick has group");
    says(
        &cluster,
        &explain,
        &format!("those of this node ({two}) alone"),
    );
    says(&cluster, "reload --dry-run", "0 of 1 client");
    says(&cluster, "status", "connected; witness");
    expect(cluster.node(3).process(), &explain, 1, &["is a witness"]);
    // A witness without lists may run the proxies' cron job.
    for (node, code, text) in [(1, 1, "no allow_file"), (3, 0, "nothing has changed")] {
        expect(
            cluster.node(node).process(),
            "reload --lists",
            code,
            &[text],
        );
    }
    assert!(
        cluster
            .node(3)
            .subcommand(&["status"])
            .text
            .contains(&format!("witness {three}:"))
    );

    cluster.kill(&[1, 3]);
    says(&cluster, &explain, "would be refused");
    cluster.ask(1, &[2], PATIENCE);
    says(
        &cluster,
        &explain,
        "5280/tcp: no leader of the cluster answers",
    );
    says(&cluster, "status", &format!("node {one} does not answer"));
    let node = cluster.node(2);
    let shown = [
        node.subcommand(&["status"]).text,
        node.subcommand(&["cluster", "form"]).text,
        node.process().log.text(),
    ]
    .concat();
    assert_eq!(
        shown.lines().find(|it| [" 03:", "(03:", "[03:"]
            .iter()
            .any(|id| format!(" {it}").contains(id))),
        None
    );
}

#[test]
#[ignore = "takes long, needs root"]
fn status_names_the_holder_of_the_virtual_ip_and_warns_if_there_is_none() {
    const WARNING: &str = "no node holds the virtual IP 10.77.0.200";
    let mut cluster = guides::pair(&[]);
    cluster.config = cluster
        .config
        .clone()
        .set("bind_addr", vec!["10.77.0.200", "10.88.0.1"]);
    cluster
        .node(1)
        .host()
        .ip("route add local 10.88.0.1 dev lo");
    let began = Instant::now();
    cluster.start(&[1, 2]);
    let status = || cluster.node(1).subcommand(&["status"]).text;
    eventually("status warns", || status().contains(WARNING));
    assert!(began.elapsed() >= Duration::from_secs(10));
    assert!(
        !status().contains("virtual IP 10.88.0.1"),
        "a local route is enough"
    );
    expect(
        cluster.node(1).process(),
        "explain 192.0.2.7",
        0,
        &["may fail", WARNING],
    );
    let ready = || http::get(([127, 0, 0, 1], 2340).into(), "/api/v1/ready").status;
    assert_eq!(cluster.node(1).host().run(ready), 200);
    let gauges = |address: &str| {
        let metrics = || http::get(([127, 0, 0, 1], 2340).into(), "/metrics").text();
        let metrics = cluster.node(1).host().run(metrics);
        ["held", "unheld"].map(|name| {
            let series = format!("tcpffee_virtual_ip_{name}{{address=\"{address}\"}} ");
            let value = metrics.lines().find_map(|it| it.strip_prefix(&series));
            value.unwrap().to_owned()
        })
    };
    assert_eq!(gauges("10.77.0.200"), ["0", "1"]);
    assert_eq!(gauges("10.88.0.1"), ["0", "0"]);
    for (node, line, held) in [
        (2, "does not hold 10.77.0.200; node 10.77.0.2 holds it", "0"),
        (
            1,
            "this node holds 10.77.0.200; node 10.77.0.2 holds it too",
            "1",
        ),
    ] {
        cluster
            .node(node)
            .host()
            .ip("address add 10.77.0.200/24 dev eth0");
        eventually(line, || status().contains(line));
        assert!(!status().contains(WARNING));
        assert_eq!(gauges("10.77.0.200"), [held, "0"]);
    }
}
