//! Sessions count as connections, and those without an answer cannot crowd out real clients.

use crate::support::udp::WHO;
use crate::support::{client, netns};
use crate::udp::*;

#[test]
fn many_unanswered_sources_cost_no_real_client_its_entry() {
    let scene = Scene::new(2);
    let proxy = Proxy::start(&scene.settings().set("stick_table_max_entries", 60));
    for number in 0..30 {
        scene.fleet.served_by(number, PORT);
    }
    let steady = scene.client(99, PORT);
    for number in 100..300 {
        scene.client(number, PORT).send(ONE_WAY);
        scene.send_one_way(&steady);
    }
    eventually("all have come", || {
        number(&proxy, "/totals/accepted") >= 231
    });
    scene.client(50, PORT).ask();
    assert_eq!(number(&proxy, "/sticks/evictions"), 0);
    assert!(number(&proxy, "/totals/ended/udp_displaced") > 170);
}

#[test]
fn the_session_that_was_silent_longest_is_displaced_and_tcp_keeps_its_share() {
    let scene = Scene::new(1);
    let proxy = Proxy::start(&scene.settings().set("max_connections", 4).set("workers", 1));
    let [steady, silent, first, second, late] = [1, 2, 3, 4, 5].map(|it| scene.client(it, PORT));
    for client in [&steady, &silent, &steady] {
        scene.send_one_way(client);
    }
    first.ask();
    second.ask();
    assert_eq!(ended(&proxy, &silent).end, "udp_displaced");
    steady.ask();
    late.send(WHO);
    await_number(&proxy, "/totals/udp/datagrams_dropped", 1);
    assert_eq!(scene.fleet.served_by(5, PORT), "g0");
}

#[test]
fn deny_and_the_limit_of_a_client_apply() {
    let scene = Scene::new(1);
    let deny = vec![scene.fleet.block.client(2).to_string()];
    let settings = scene.settings().set("deny", deny);
    let proxy = Proxy::start(&settings.set("max_connections_per_client", 1));
    scene.client(1, PORT).ask();
    for (number, end) in [(1, "client_connections"), (2, "denied")] {
        let client = scene.client(number, OTHER);
        client.send(WHO);
        assert_eq!(ended(&proxy, &client).end, end);
    }
    client::expect_reset(scene.fleet.block.client(1), scene.fleet.listener(PORT));
    assert_eq!(scene.servers[0].arrivals().len(), 1);
}

#[test]
fn the_first_64_datagrams_wait_for_a_slot() {
    let scene = Scene::new(1);
    let settings = scene.settings().group_set(0, "max_connections", 1);
    let proxy = Proxy::start(&settings.set("queue_timeout", 60));
    let open = client::greet(scene.fleet.block.client(1), scene.fleet.listener(PORT)).unwrap();
    let client = scene.client(2, PORT);
    (0..70).for_each(|number| client.send(&[number]));
    await_number(&proxy, "/totals/udp/datagrams_dropped", 6);
    assert!(scene.servers[0].arrivals().is_empty());
    drop(open);
    (0..64).for_each(|number| assert_eq!(client.receive(), [number]));
    assert_eq!(client.ask(), "g0");
    let metrics = http::get(proxy.statistics(), "/metrics").text();
    assert!(metrics.contains("\ntcpffee_held_bytes 0\n"));
}

#[test]
#[ignore = "needs root"]
fn a_lack_of_local_ports_is_not_the_servers_fault() {
    netns::in_new_namespace(|| {
        let scene = Scene::new(1);
        let proxy = Proxy::start(&scene.settings());
        let clients = [1, 2, 3].map(|number| scene.client(number, PORT));
        netns::sysctl("net.ipv4.ip_local_port_range", "20000 20001");
        clients[0].ask();
        clients[1].ask();
        clients[2].send(WHO);
        assert_eq!(ended(&proxy, &clients[2]).end, "no_port");
    });
}
