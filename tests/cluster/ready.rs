//! `/api/v1/ready`: which nodes should get the traffic.

use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::layouts::{PORT, Site, greet};
use crate::support::backend::Conn;
use crate::support::cluster::{ClusterConfig, TestCluster, api, network};
use crate::support::stopped_thread::StoppedThread;
use crate::support::{eventually, process, proxy};

const ALL: [usize; 3] = [1, 2, 3];
const CHECK: &str = "interval = 0.3\ntimeout = 0.25\nfall = 2\nrise = 1";
/// Longer than a node with [`CHECK`] needs to leave the traffic to another.
const A_WHILE: Duration = Duration::from_secs(6);

/// Three groups with [`CHECK`], and a fourth whose check only watches.
fn start(nodes: &[usize], no_quorum: &str) -> TestCluster {
    let config = ClusterConfig::new(nodes, 4).with(|settings| {
        (0..3)
            .fold(settings, |settings, group| settings.check(group, CHECK))
            .check(3, &format!("{CHECK}\nfall_action = \"Up\""))
            .set("no_quorum", no_quorum)
            .set("no_quorum_after", 2)
            .set("shutdown_grace", 600)
    });
    let cluster = TestCluster::started_with(config, nodes.len());
    wait_ready(&cluster, nodes);
    wait_votes(&cluster, nodes);
    cluster
}

/// Waits until one node's checks alone can no longer take a group out.
fn wait_votes(cluster: &TestCluster, nodes: &[usize]) {
    eventually("the votes of all nodes count", || {
        let page = api::get(cluster.node(1).host(), 1, "/api/v1/healthchecks");
        page.is_some_and(|(_, it)| {
            it[0]["votes"]
                .to_string()
                .matches(r#""counts":true"#)
                .count()
                == nodes.len()
        })
    });
}

fn is_ready(cluster: &TestCluster, node: usize) -> bool {
    let answer = api::get(cluster.node(node).host(), node, "/api/v1/ready");
    matches!(answer, Some((200, _)))
}

fn ready_nodes(cluster: &TestCluster) -> Vec<usize> {
    let running = cluster.running_nodes().into_iter();
    running.filter(|&node| is_ready(cluster, node)).collect()
}

fn wait_ready(cluster: &TestCluster, nodes: &[usize]) {
    eventually(&format!("exactly the nodes {nodes:?} are ready"), || {
        ready_nodes(cluster) == nodes
    });
}

#[track_caller]
fn assert_stay_ready(cluster: &TestCluster, nodes: &[usize], time: Duration) {
    let begin = Instant::now();
    while begin.elapsed() < time {
        assert_eq!(ready_nodes(cluster), nodes, "after {:?}", begin.elapsed());
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_stays_ready_while_it_looks_for_a_leader_after_an_upgrade() {
    let mut cluster = start(&ALL, "refuse");
    // Only the old process has connections from the other nodes.
    cluster
        .network
        .drop_packets(1, "tcp dport 2341-2344 tcp flags == syn");
    let get = |path| api::get(cluster.node(1).host(), 1, path).map(|answer| answer.0);
    let files = cluster.node(1).process().state();
    std::thread::scope(|scope| {
        let upgrade = scope.spawn(|| proxy::subcommand(files, &["upgrade"]));
        eventually("other pages wait", || get("/api/v1/groups").is_none());
        assert_stay_ready(&cluster, &ALL, Duration::from_secs(1));
        assert_eq!(get("/api/v1/health"), Some(200));
        assert!(!upgrade.is_finished());
        cluster.network.pass_packets(1);
        assert_eq!(upgrade.join().unwrap().code, 0);
    });
    assert_eq!(get("/api/v1/groups"), Some(200));
    assert!(is_ready(&cluster, 1));
    assert!(cluster.node_mut(1).process_mut().follow_upgrade().success());
}

#[test]
#[ignore = "takes long, needs root"]
fn only_a_node_that_misses_more_servers_than_another_is_not_ready() {
    let cluster = start(&ALL, "refuse");
    for (node, group) in [(1, 0), (2, 1), (3, 2), (1, 3)] {
        cluster.network.cut_from_server(node, group);
    }
    assert_stay_ready(&cluster, &ALL, A_WHILE);
    assert!(ALL.iter().all(|&node| !cluster.node(node).is_healthy()));

    cluster.network.heal_to_server(1, 0);
    wait_ready(&cluster, &[1]);
    assert!(
        cluster.node(1).is_healthy(),
        "its failing check only watches"
    );
    let (_, body) = api::get(cluster.node(2).host(), 2, "/api/v1/ready").unwrap();
    let reason = "this node cannot reach group 1, but node 10.77.0.1 can";
    assert_eq!(body["reasons"][0], reason);

    // Most nodes miss group 1 now, so it is out for all.
    cluster.network.cut_from_server(3, 1);
    wait_ready(&cluster, &[1, 2]);
}

#[test]
#[ignore = "takes long, needs root"]
fn the_traffic_is_left_to_a_node_that_upgrades_but_not_to_one_that_is_paused_or_stops() {
    let mut cluster = start(&ALL, "refuse");
    cluster.network.cut_from_server(1, 0);
    cluster.network.cut_from_server(2, 1);
    wait_ready(&cluster, &[3]);
    for node in [1, 3] {
        cluster.node_mut(node).upgrade();
        assert_stay_ready(&cluster, &[3], Duration::from_secs(1));
    }
    cluster.node(3).pause();
    eventually("node 1 is ready", || is_ready(&cluster, 1));
    cluster.node(3).resume();
    wait_ready(&cluster, &[3]);

    let _open = cluster.open(0, 3);
    cluster.node(3).process().signal(Signal::TERM);
    wait_ready(&cluster, &[1, 2]);
    cluster.node_mut(3).assert_alive();
    cluster.kill(&[3]);
}

#[test]
#[ignore = "takes long, needs root"]
fn the_traffic_is_not_left_to_a_node_that_could_not_take_its_offer_back() {
    let cluster = start(&[1, 2], "refuse");
    let (_, raft) = api::get(cluster.node(1).host(), 1, "/api/v1/raft").unwrap();
    let first_leads = raft["healthchecks"]["role"] == "leader";
    let (leader, follower) = if first_leads { (1, 2) } else { (2, 1) };
    cluster.network.cut_from_server(leader, 0);
    wait_ready(&cluster, &[follower]);
    cluster.network.drop_packets(leader, "tcp dport 2343");
    wait_ready(&cluster, &[1, 2]);
}

#[test]
#[ignore = "takes long, needs root"]
fn with_assign_the_last_node_stays_ready_even_after_a_restart() {
    let mut cluster = start(&[1, 2], "assign");
    cluster.kill(&[2]);
    assert_stay_ready(&cluster, &[1], Duration::from_secs(8));
    assert!(!cluster.node(1).is_healthy());
    cluster.group_of(0, 1);

    cluster.kill(&[1]);
    let config = cluster.config.clone();
    cluster.node_mut(1).launch(&config);
    cluster.node_mut(1).wait_ready();
    wait_ready(&cluster, &[1]);
    assert_stay_ready(&cluster, &[1], Duration::from_secs(5));
    cluster.node_mut(1).upgrade();
    assert_stay_ready(&cluster, &[1], Duration::from_secs(2));
    cluster.start(&[2]);
    wait_ready(&cluster, &[1, 2]);
}

#[test]
#[ignore = "takes long, needs root"]
fn with_refuse_a_node_is_ready_during_an_election_but_not_without_a_majority() {
    let mut cluster = start(&ALL, "refuse");
    cluster.kill(&[cluster.leader()]);
    assert_stay_ready(&cluster, &cluster.running_nodes(), Duration::from_secs(3));
    cluster.kill(&[cluster.leader()]);
    wait_ready(&cluster, &[]);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_rejected_node_is_not_ready() {
    let mut cluster = start(&ALL, "assign");
    let other = cluster
        .config
        .clone()
        .set("accept_proxy_from", vec!["192.0.2.1"]);
    cluster.reload(&other, &[3]);
    wait_ready(&cluster, &[1, 2]);
}

#[test]
#[ignore = "takes long, needs root"]
fn nodes_stay_ready_while_all_disks_hang_and_serve_once_two_disks_work() {
    let mut cluster = start(&ALL, "refuse");
    let hang = |node| -> Vec<StoppedThread> {
        let threads = process::threads(cluster.node(node).process().pid()).into_iter();
        let writers = threads.filter(|(_, name)| name.starts_with("raft log"));
        writers
            .map(|(id, _)| StoppedThread::stop(id).unwrap())
            .collect()
    };
    let [first, second, _third] = ALL.map(hang);
    let _waiting = cluster.connect(0, 1);
    assert_stay_ready(&cluster, &ALL, Duration::from_secs(10));
    assert!(ALL.iter().all(|&node| !cluster.node(node).is_healthy()));
    drop((first, second));
    eventually("the third node serves", || {
        cluster.ask(1, &[3], A_WHILE)[0].is_served()
    });
    wait_ready(&cluster, &ALL);
}

#[test]
#[ignore = "takes long, needs root"]
fn with_refuse_a_node_that_is_silently_cut_off_is_not_ready_once_it_resets_clients() {
    let mut cluster = start(&ALL, "refuse");
    cluster.cut_off(&[1]);
    // Whatever routes by the page asks it all the time.
    eventually("it has lost the quorum", || {
        is_ready(&cluster, 1);
        let (_, reasons) = api::health(cluster.node(1).host(), 1).unwrap_or_default();
        reasons.iter().any(|it| it.contains("clients are reset"))
    });
    assert!(!is_ready(&cluster, 1));
    cluster.heal();
    wait_ready(&cluster, &ALL);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_finds_no_leader_after_an_upgrade_does_not_stay_ready() {
    let mut cluster = start(&ALL, "refuse");
    cluster
        .network
        .drop_packets(1, "tcp dport 2341-2344 tcp flags == syn");
    let files = cluster.node(1).process().state();
    std::thread::scope(|scope| {
        let upgrade = scope.spawn(|| proxy::subcommand(files, &["upgrade"]));
        let ready = || api::get(cluster.node(1).host(), 1, "/api/v1/ready");
        eventually("it is not ready", || matches!(ready(), Some((503, _))));
        assert!(!upgrade.is_finished());
        cluster.network.pass_packets(1);
        assert_eq!(upgrade.join().unwrap().code, 0);
    });
    wait_ready(&cluster, &ALL);
    assert!(cluster.node_mut(1).process_mut().follow_upgrade().success());
}

/// Greets, except that the servers with a lower number than `refusing` give node 1 a wrong answer.
fn greet_unless(refusing: &AtomicUsize, conn: Conn) {
    let refuses = conn.name.parse::<usize>().unwrap() < refusing.load(Ordering::SeqCst);
    if refuses && conn.peer.ip() == network::address(1) {
        let _ = (&*conn.stream).write_all(b"not from your address\n");
    } else {
        greet(conn);
    }
}

/// Starts two servers, and a pair whose check expects their greeting.
fn checking_pair(serve: fn(Conn), fall_action: &str) -> (Site, impl Sized + use<>) {
    let mut site = Site::new(&[1, 2]);
    let servers = [0, 1].map(|it| site.server(it, &[PORT], serve));
    site.start(&format!(
        "ports = 5290\ngroups.0.portmap = '$0'\ngroups.1.portmap = '$1'\n\
         [[healthchecks]]\n{CHECK}\nfall_action = '{fall_action}'\nsteps = [{{ expect_regex = '^[01]' }}]"
    ));
    wait_ready(&site.cluster, &[1, 2]);
    wait_votes(&site.cluster, &[1, 2]);
    (site, servers)
}

#[test]
#[ignore = "takes long, needs root"]
fn only_a_server_that_takes_new_clients_excuses_a_wrong_answer_that_disables() {
    static DENYING: AtomicUsize = AtomicUsize::new(0);
    let (site, _servers) = checking_pair(|it| greet_unless(&DENYING, it), "Disabled");
    DENYING.store(1, Ordering::SeqCst);
    assert_stay_ready(&site.cluster, &[1, 2], A_WHILE);
    site.command("drain 1");
    wait_ready(&site.cluster, &[2]);
    site.command("enable 1");
    wait_ready(&site.cluster, &[1, 2]);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_gets_wrong_answers_stays_ready_while_another_server_passes() {
    static FULL: AtomicUsize = AtomicUsize::new(0);
    let (site, _servers) = checking_pair(|it| greet_unless(&FULL, it), "Draining");
    FULL.store(1, Ordering::SeqCst);
    eventually("new clients avoid the full server", || {
        site.command("explain 192.0.2.1")
            .contains("group 0 fails a health check on this node")
    });
    assert_eq!(site.ask_all(0..3), "111");
    assert_stay_ready(&site.cluster, &[1, 2], A_WHILE);
    site.command("drain 1");
    assert_stay_ready(&site.cluster, &[1, 2], A_WHILE);
    site.command("disable 1");
    wait_ready(&site.cluster, &[2]);
    site.command("enable 1");
    wait_ready(&site.cluster, &[1, 2]);
    site.expect("sticks move 192.0.2.1 0", &["belongs to group 0"]);
    eventually("the forecast names the wrong answer", || {
        let forecast = site.command("explain 192.0.2.1");
        forecast.contains("may fail") && forecast.contains("of this node wrongly")
    });
    FULL.store(2, Ordering::SeqCst);
    wait_ready(&site.cluster, &[2]);
}

#[test]
#[ignore = "takes long, needs root"]
fn explain_warns_a_known_client_whose_server_is_silent_only_to_this_node() {
    let (site, _servers) = checking_pair(greet, "Draining");
    site.expect("sticks move 192.0.2.1 0", &["belongs to group 0"]);
    let await_forecast =
        |text| eventually(text, || site.command("explain 192.0.2.1").contains(text));
    await_forecast("would be served");
    site.cluster.network.drop_packets(1, "tcp sport 5290");
    await_forecast("group 0 has failed its last health check");
    await_forecast("may fail");
    site.cluster.network.pass_packets(1);
    await_forecast("would be served");
}
