//! What services share. At a limit, the one that uses most gives way.

use std::net::{Ipv4Addr, TcpStream};

use super::discover::{SOON, on_a_host};
use super::keys::sip;
use super::name_server::{Manner, NameServer};
use super::{Scene, cluster, distinct, mqtt};
use crate::support::cluster::{TestCluster, api};
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::wait::eventually_within;
use crate::support::{client, eventually, http, netns};

fn count_of(page: &[serde_json::Value], service: &str) -> usize {
    page.iter().filter(|it| it["service"] == service).count()
}

fn table(scene: &Scene) -> Vec<serde_json::Value> {
    scene.list("stick_table?limit=1000")
}

fn connect(scene: &Scene, port: u16) -> TcpStream {
    client::connect(scene.block.client(0), scene.block.listener(port)).unwrap()
}

fn wait_for_warning(scene: &Scene, text: &str) {
    eventually(text, || scene.warnings().contains(text));
}

/// The clients of the service "calm".
struct Bystanders {
    homes: Vec<String>,
    open: TcpStream,
    phones: Vec<UdpClient>,
    servers: [UdpServer; 2],
}

impl Bystanders {
    fn notice_nothing(&mut self, scene: &Scene, trouble: &str) {
        assert_eq!(
            count_of(&table(scene), "calm"),
            self.homes.len(),
            "{trouble}"
        );
        self.homes.push(scene.ask(self.homes.len() as u32, 5280));
        for (client, home) in self.homes.iter().enumerate().rev() {
            assert_eq!(scene.ask(client as u32, 5280), *home, "{trouble}");
        }
        client::exchange(&self.open, trouble.as_bytes()).unwrap();
        // Only the servers send, so a phone has no new session.
        for server in &self.servers {
            server
                .senders()
                .into_iter()
                .for_each(|it| server.send_to(trouble.as_bytes(), it));
        }
        for phone in &self.phones {
            assert_eq!(phone.receive(), trouble.as_bytes());
        }
    }
}

const TROUBLES: &str =
    "expiration = '1h'\nudp_timeout = '1h'\nmax_connections = 100\nstick_table_max_entries = 200
    [services]
    calm = { ports = 5280, udp_ports = 5280, discover = 'calm.test', balance = 'round-robin' }
    ids = { ports = 5281, key = 'mqtt-client-id', first_message_timeout = '1h', servers = '$c' }
    queue = { ports = 5282, max_connections = 1, queue_timeout = '10m', servers = '$c' }
    trunk = { udp_ports = 5281, key = 'sip-call-id', servers = '$c' }\n";

#[test]
#[ignore = "takes long, needs root"]
fn no_kind_of_trouble_in_one_service_is_noticed_by_the_clients_of_another() {
    on_a_host(|hosts| {
        let names = NameServer::start();
        names.set("calm", &[Ipv4Addr::LOCALHOST; 0], Manner::Whole);
        let mut scene = Scene::start(TROUBLES);
        let [a, b, c] = [0, 1, 2].map(|it| scene.block.backend(it));
        let list = |scene: &Scene, addresses: &[Ipv4Addr]| {
            names.set("calm", addresses, Manner::Whole);
            eventually_within(SOON, "they are found", || {
                count_of(&scene.list("groups?limit=1000"), "calm") == addresses.len()
            });
        };
        list(&scene, &[a, b]);
        let mut calm = Bystanders {
            homes: (0..10).map(|it| scene.ask(it, 5280)).collect(),
            open: scene.open(0, 5280, b"").1,
            phones: (0..10)
                .map(|it| UdpClient::new(scene.block.client(it), scene.block.listener(5280)))
                .collect(),
            servers: [a, b].map(|it| UdpServer::start("", it, &[5280])),
        };
        calm.phones.iter().for_each(|it| drop(it.ask()));

        for id in 0..250 {
            scene.open(0, 5281, &mqtt(&id.to_string()));
        }
        wait_for_warning(&scene, "ids has");
        calm.notice_nothing(&scene, "ever new ids");

        for (port, trouble) in [(5281, "silent devices"), (5282, "a long queue")] {
            let waiting = Vec::from_iter((0..300).map(|_| connect(&scene, port)));
            wait_for_warning(&scene, "max_connections is reached");
            calm.notice_nothing(&scene, trouble);
            // More than the limit may be exceeded by, so waiting ones have to go.
            let many = Vec::from_iter((0..30).map(|_| scene.open(0, 5280, b"")));
            waiting.into_iter().for_each(client::reset);
            drop(many);
            eventually("they have ended", || {
                scene.metrics().contains("\ntcpffee_open_connections 11\n")
            });
        }

        let _exchange = UdpServer::start("", c, &[5281]);
        let trunk = UdpClient::new(scene.block.client(0), scene.block.listener(5281));
        for call in 0..500 {
            trunk.send(&sip(&call.to_string()));
            trunk.receive();
        }
        for client in 0..10 {
            let phone = UdpClient::new(scene.block.client(client), scene.block.listener(5280));
            phone.ask();
            calm.phones.push(phone);
        }
        calm.notice_nothing(&scene, "a burst of calls");

        let dead = Vec::from_iter((0..60).map(|it| format!("dead-{it}.test")));
        scene.reload(&format!(
            "{TROUBLES}zone = {{ ports = 5283, servers = {dead:?} }}"
        ));
        list(&scene, &[a, b, c]);
        calm.notice_nothing(&scene, "a silent zone");

        let first = u32::from(scene.block.address(100, 0));
        hosts.set(&Vec::from_iter(
            (first..first + 1_030).map(|it| ("pods.test", Ipv4Addr::from(it))),
        ));
        let pods =
            (0..4).map(|it| format!("pods-{it} = {{ ports = 529{it}, discover = 'pods.test' }}\n"));
        scene.reload(&format!("{TROUBLES}{}", String::from_iter(pods)));
        wait_for_warning(&scene, "4096 groups, which is the limit");
        wait_for_warning(&scene, "pods.test has more than 1024 addresses");
        calm.notice_nothing(&scene, "too many addresses");
    });
}

const SMALL_TABLE: &str = "stick_table_max_entries = 20
    services.ids = { ports = 5280, key = 'mqtt-client-id', servers = '$a' }
    services.calm = { ports = 5281, servers = '$a' }";

#[test]
fn a_table_that_refuses_lets_a_service_grow_until_it_is_the_largest() {
    let file = format!("expiration = '1h'\nstick_table_full = 'refuse'\n{SMALL_TABLE}");
    let scene = Scene::start(&file);
    let counts = |scene: &Scene| ["ids", "calm"].map(|it| count_of(&table(scene), it));
    (0..20).for_each(|id| drop(scene.ask_with(0, 5280, &mqtt(&id.to_string()))));
    assert_eq!(counts(&scene), [20, 0]);
    let scene = scene.restart(&file);
    assert_eq!(distinct((0..10).map(|it| scene.ask(it, 5281))), ["a"]);
    scene.expect_reset(10, 5281);
    assert_eq!(counts(&scene), [10, 10]);
}

fn sticks_on(cluster: &TestCluster, node: usize, service: &str) -> usize {
    let (_, page) = api::get(cluster.node(node).host(), node, "/api/v1/stick_table").unwrap();
    count_of(page["entries"].as_array().unwrap(), service)
}

#[test]
#[ignore = "takes long, needs root"]
fn in_the_table_of_a_cluster_the_largest_service_gives_way() {
    for (full, further_ids) in [("evict", 20..50), ("refuse", 0..0)] {
        let file = format!(
            "stick_table_full = '{full}'\n{}",
            SMALL_TABLE.replace("$a", "$0")
        );
        let nodes = TestCluster::started_with(cluster::config(&[1, 2, 3], &file), 3);
        let device = |id: u32| {
            drop(cluster::connect(
                &nodes,
                0,
                (1, 5280),
                mqtt(&id.to_string()),
            ))
        };
        (0..20).for_each(device);
        assert_eq!(
            distinct((0..6).map(|it| cluster::ask(&nodes, it, 2, 5281))),
            ["0"]
        );
        further_ids.for_each(device);
        eventually(full, || {
            ["ids", "calm"].map(|it| sticks_on(&nodes, 3, it)) == [14, 6]
        });
    }
}

const EXPIRATIONS: &str = "services.seats = { ports = 5280, servers = '$a' }
    services.devices = { ports = 5281, expiration = '1h', servers = '$a' }";

#[test]
fn each_service_has_its_own_expiration_also_after_a_restart_and_a_reload() {
    let file = format!("expiration = 1\n{EXPIRATIONS}");
    let scene = Scene::start(&file);
    let counts = |scene: &Scene| ["seats", "devices"].map(|it| count_of(&table(scene), it));
    let outlive_a_seat = |scene: &Scene| {
        scene.ask(0, 5280);
        eventually("the seat expires", || counts(scene)[0] == 0);
        assert_eq!(counts(scene), [0, 1]);
    };
    scene.ask(0, 5281);
    outlive_a_seat(&scene);
    let mut scene = scene.restart(&file);
    outlive_a_seat(&scene);
    scene.proxy.upgrade();
    outlive_a_seat(&scene);
    assert!(
        http::get(scene.proxy.statistics(), "/api/v1/config")
            .text()
            .contains("3600")
    );

    scene.reload(&format!(
        "expiration = '1h'\n{}",
        EXPIRATIONS.replace("'1h'", "1")
    ));
    scene.ask(0, 5280);
    scene.ask(0, 5281);
    eventually("the device expires", || counts(&scene) == [1, 0]);
}

#[test]
#[ignore = "takes long, needs root"]
fn each_service_has_its_own_expiration_in_a_pair_and_on_its_survivor() {
    let file = cluster::config(&[1, 2], &EXPIRATIONS.replace("$a", "$0"))
        .with(|it| it.set("expiration", 3));
    let mut pair = TestCluster::started_with(file, 2);
    let outlive_a_seat = |pair: &TestCluster, devices: usize| {
        cluster::ask(pair, devices as u32, 1, 5281);
        cluster::ask(pair, 0, 1, 5280);
        eventually("the seat expires", || sticks_on(pair, 1, "seats") == 0);
        assert_eq!(sticks_on(pair, 1, "devices"), devices);
    };
    outlive_a_seat(&pair, 1);
    pair.kill(&[2]);
    outlive_a_seat(&pair, 2);
    pair.start(&[2]);
    eventually("the log has both devices", || {
        sticks_on(&pair, 2, "devices") == 2
    });
    outlive_a_seat(&pair, 3);
}

#[test]
fn the_total_of_a_service_counts_for_all_its_servers_and_for_no_other_service() {
    let file = |max: u32| {
        format!(
            "expiration = 60\nservices.other = {{ ports = 5281, servers = '$c' }}
             services.few = {{ ports = 5280, servers = ['$a', '$b'], max_service_connections = {max} }}"
        )
    };
    let mut scene = Scene::start(&file(2));
    let [first, _second] = [0, 1].map(|it| scene.open(it, 5280, b""));
    scene.proxy.upgrade();
    let third = connect(&scene, 5280);
    wait_for_warning(&scene, "few is full (max_service_connections = 2)");
    assert_eq!(scene.ask(0, 5281), "c");
    client::expect_silence(&third);
    drop(first.1);
    assert_eq!(client::read_line(&third).unwrap(), first.0);

    let fourth = connect(&scene, 5280);
    client::expect_silence(&fourth);
    scene.reload(&file(3));
    assert_eq!(client::read_line(&fourth).unwrap(), first.0);
}

const TWO_SIZES: &str = "expiration = 60\nmax_connections = 20\nudp_timeout = '1h'
    services.large = { ports = 5280, servers = '$a' }
    services.small = { ports = 5281, udp_ports = 5281, servers = '$b' }";

#[test]
fn finished_queries_of_another_service_do_not_keep_the_largest_at_half_the_limit() {
    let file = TWO_SIZES.replace("= 20", "= 120");
    let mut scene = Scene::start(&file);
    let _server = UdpServer::start("b", scene.block.backend(1), &[5281]);
    let _open = Vec::from_iter((0..62).map(|_| scene.open(0, 5280, b"")));
    // Connections to a removed server must not count as waiting, also in a new process.
    scene.reload(&file.replace("$a", "$c"));
    scene.proxy.upgrade();
    for client in 0..100 {
        UdpClient::new(scene.block.client(client), scene.block.listener(5281)).ask();
    }
    let more = Vec::from_iter((0..8).map(|_| scene.open(0, 5280, b"")));
    assert!(more.iter().all(|it| it.0 == "c"));
}

#[test]
fn connected_clients_of_the_largest_service_are_not_cut_and_keep_nobody_out() {
    let mut scene = Scene::start(TWO_SIZES);
    let large = Vec::from_iter((0..20).map(|_| scene.open(0, 5280, b"").1));
    let one_more = connect(&scene, 5280);
    let small = Vec::from_iter((0..5).map(|_| scene.open(0, 5281, b"").1));
    client::expect_silence(&one_more);
    scene.reload(&TWO_SIZES.replace("large", "renamed"));
    assert_eq!(scene.ask(0, 5281), "b");
    for stream in large.iter().chain(&small) {
        client::exchange(stream, b"still there").unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn udp_sessions_from_other_source_addresses_do_not_count_against_the_local_ports_of_a_service() {
    netns::in_new_namespace(|| {
        netns::sysctl("net.ipv4.ip_local_port_range", "20000 20099");
        let scene = Scene::start(
            "expiration = 600
            udp_timeout = 600
            services.many = { udp_ports = 5280, servers = '$a', bind_source = ['127.0.0.2', '127.0.0.3', '127.0.0.4'] }
            services.one = { udp_ports = 5281, servers = '$a', bind_source = '127.0.0.5' }",
        );
        let _server = UdpServer::start("a", scene.block.backend(0), &[5280, 5281]);
        let ask = |client, port| {
            UdpClient::new(scene.block.client(client), scene.block.listener(port)).ask();
        };
        // Each source address has room for 75 sessions.
        (0..80).for_each(|client| ask(client, 5280));
        (0..10).for_each(|client| ask(client, 5281));
        assert_eq!(scene.list("connections").len(), 90);
    });
}
