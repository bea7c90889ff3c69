//! Sessions count as connections, and those without an answer cannot crowd out real clients.

use std::time::Duration;

use crate::support::udp::WHO;
use crate::support::wait::eventually_some;
use crate::support::{client, netns};
use crate::udp::*;

#[test]
fn many_unanswered_sources_cost_no_real_client_its_entry() {
    for (real, full) in [(30, "refuse"), (60, "evict")] {
        let scene = Scene::new(2);
        let settings = scene.settings().set("stick_table_max_entries", 60);
        let proxy = Proxy::start(
            &settings
                .set("stick_table_full", full)
                .set("udp_timeout", 0.02),
        );
        let groups: Vec<_> = (0..real)
            .map(|it| scene.fleet.served_by(it, PORT))
            .collect();
        for number in 100..300 {
            scene.send_one_way(&scene.client(number, PORT));
            if number % 10 == 0 {
                await_number(&proxy, "/totals/connections", 0);
            }
        }
        for (number, group) in (0..real).zip(groups).rev() {
            assert_eq!(scene.fleet.served_by(number, PORT), group, "{full}");
        }
        assert!(
            eventually_some("a new client", || scene.client(99, PORT).try_ask()).starts_with('g')
        );
    }
}

#[test]
fn forged_sources_displace_each_other_and_no_answered_session() {
    let scene = Scene::new(1);
    let proxy = Proxy::start(
        &scene
            .settings()
            .set("max_connections", 16)
            .set("workers", 1),
    );
    let [answered, steady] = [1, 2].map(|number| scene.client(number, PORT));
    answered.ask();
    for number in 100..200 {
        scene.send_one_way(&steady);
        scene.send_one_way(&scene.client(number, PORT));
        // The order of eviction has a precision of 10 ms. New sessions must not take all places
        // within that time.
        std::thread::sleep(Duration::from_millis(3));
    }
    answered.ask();
    assert_eq!(number(&proxy, "/totals/accepted"), 102);
    assert_eq!(number(&proxy, "/totals/ended/udp_displaced"), 90);
    proxy.expect_explained("udp_displaced");
    assert_eq!(scene.fleet.served_by(5, PORT), "g0", "TCP has its share");
}

#[test]
fn deny_and_the_limit_of_a_client_apply() {
    let scene = Scene::new(1);
    let deny = vec![scene.fleet.block.client(2).to_string()];
    let settings = scene.settings().set("deny", deny);
    let proxy = Proxy::builder(&settings.set("max_connections_per_client", 1))
        .env("RUST_LOG", "info,tcpffee::session=trace")
        .start();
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
        let client = scene.client(1, PORT);
        netns::sysctl("net.ipv4.ip_local_port_range", "20000 20001");
        let _taken =
            [20_000, 20_001].map(|port| std::net::UdpSocket::bind(("0.0.0.0", port)).unwrap());
        client.send(WHO);
        assert_eq!(ended(&proxy, &client).end, "no_port");
        proxy.expect_explained("no_port");
        assert_eq!(number(&proxy, "/totals/connect_failures"), 0);
    });
}
