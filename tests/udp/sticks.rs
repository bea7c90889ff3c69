//! One client, one server: on all ports, with and without answers.

use std::thread::sleep;
use std::time::Duration;

use crate::udp::*;

#[test]
fn a_client_has_one_server_on_all_tcp_and_udp_ports() {
    let scene = Scene::new(3);
    let _proxy = Proxy::start(&scene.settings().set("workers", 4));
    for number in 0..30 {
        let expected = format!("g{}", number % 3);
        if number % 2 == 0 {
            assert_eq!(scene.fleet.served_by(number, PORT), expected);
        }
        for port in [PORT, OTHER, PORT] {
            assert_eq!(scene.client(number, port).ask(), expected);
        }
        assert_eq!(scene.fleet.served_by(number, PORT), expected);
    }
}

#[test]
fn sessions_keep_their_clients_beyond_expiration_even_without_answers() {
    let scene = Scene::new(4);
    let _proxy = Proxy::start(&scene.settings().set("expiration", 2));
    assert_eq!(scene.client(0, PORT).ask(), "g0");
    scene.send_one_way(&scene.client(1, PORT));
    assert_eq!(scene.fleet.served_by(2, PORT), "g2");
    scene.send_one_way(&scene.client(2, PORT));
    sleep(Duration::from_secs(3));
    for number in 0..3 {
        assert_eq!(scene.client(number, OTHER).ask(), format!("g{number}"));
    }
}

#[test]
fn senders_keep_their_collector_through_pauses_restarts_and_upgrades() {
    let scene = Scene::new(3);
    let settings = scene.settings().set("udp_timeout", 0.3);
    let mut proxy = Proxy::start(&settings);
    let mut round = 0;
    let mut export = |proxy: &Proxy| {
        // In another order each time: new clients would get other groups.
        for number in (0..3).map(|number| (number + round) % 3) {
            let (collector, client) = (&scene.servers[number as usize], scene.client(number, PORT));
            scene.send_one_way(&client);
            assert_eq!(
                collector.count(ONE_WAY),
                round as usize + 1,
                "round {round}"
            );
        }
        await_number(proxy, "/totals/connections", 0);
        round += 1;
    };
    export(&proxy);
    export(&proxy);
    assert_eq!(proxy.stop(), 0);
    let mut proxy = proxy.start_again(&settings);
    export(&proxy);
    export(&proxy);
    proxy.upgrade();
    export(&proxy);
}

#[test]
fn the_slice_of_a_key_comes_from_the_first_datagram() {
    let scene = Scene::new(3);
    let _proxy = Proxy::builder(&scene.settings()).slice_key(1, 3).start();
    let mut open = Vec::new();
    for (first, expected) in [("1ab1", "g0"), ("1cd1", "g1"), ("2ab2", "g0"), ("", "g2")] {
        let client = scene.client(1, PORT);
        client.send(first.as_bytes());
        assert_eq!(client.receive(), first.as_bytes());
        assert_eq!(client.ask(), expected);
        open.push(client);
    }
}

#[test]
fn a_one_way_session_follows_its_client_out_of_a_disabled_group() {
    let scene = Scene::new(2);
    let proxy = Proxy::start(&scene.settings().set("connect_timeout", 0.2));
    let client = scene.client(1, PORT);
    scene.send_one_way(&client);
    assert_eq!(proxy.subcommand(&["disable", "0"]).code, 0);
    eventually("the other server gets the datagrams", || {
        scene.send_one_way(&client);
        !scene.servers[1].arrivals().is_empty()
    });
    assert_eq!(
        http::json(proxy.statistics(), "/api/v1/groups/0")["connections"],
        0
    );
    assert_eq!(number(&proxy, "/totals/accepted"), 1);
}
