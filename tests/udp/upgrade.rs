//! UDP sessions go on through `tcpffee upgrade`.

use crate::support::{Proxy, Traffic};
use crate::udp::{OTHER, PORT, Scene, await_closed, await_number, ended, number};

#[test]
fn sessions_lose_no_datagram_and_keep_their_port_towards_the_server() {
    let scene = Scene::new(2);
    let mut proxy = Proxy::start(&scene.settings());
    let mut traffic = Traffic::new();
    for number in 0..8 {
        let (client, mut count) = (scene.client(number, PORT), 0_u64);
        client.ask();
        traffic.spawn(move || {
            count += 1;
            client.send(&count.to_be_bytes());
            assert_eq!(client.receive(), count.to_be_bytes());
        });
    }
    for _ in 0..5 {
        proxy.upgrade();
    }
    traffic.finish();
    assert!(scene.servers.iter().all(|it| it.senders().len() == 4));
    assert_eq!(number(&proxy, "/totals/accepted"), 8);
}

#[test]
fn an_unanswered_session_keeps_its_server_and_repeats_nothing() {
    let scene = Scene::new(2);
    let mut proxy = Proxy::start(&scene.settings());
    assert_eq!(scene.client(0, PORT).ask(), "g0");
    let client = scene.client(1, PORT);
    scene.send_one_way(&client);
    proxy.upgrade();
    assert_eq!(scene.fleet.served_by(1, PORT), "g1");
    assert_eq!(client.ask(), "g1");
    let server = &scene.servers[1];
    assert_eq!((server.arrivals().len(), server.senders().len()), (2, 1));
}

#[test]
fn datagrams_that_wait_for_a_slot_are_delivered() {
    let scene = Scene::new(1);
    let settings = scene.settings().set("queue_timeout", 600);
    let mut proxy = Proxy::start(&settings.group_set(0, "max_connections", 1));
    let open =
        crate::support::client::greet(scene.fleet.block.client(0), scene.fleet.listener(PORT))
            .unwrap();
    let client = scene.client(1, PORT);
    client.send(b"1");
    client.send(b"2");
    await_number(&proxy, "/totals/accepted", 2);
    proxy.upgrade();
    drop(open);
    assert_eq!([client.receive(), client.receive()], [b"1", b"2"]);
}

#[test]
fn a_removed_port_serves_its_session_and_then_closes() {
    let scene = Scene::new(1);
    let mut proxy = Proxy::start(&scene.settings());
    let client = scene.client(0, OTHER);
    client.ask();
    let without = scene.settings().udp_ports(&[PORT]);
    proxy.reload_ok(&without);
    proxy.upgrade();
    assert_eq!(client.ask(), "g0");
    proxy.write_config(&without.set("udp_timeout", 1).text());
    proxy.upgrade();
    assert_eq!(ended(&proxy, &client).end, "udp_timeout");
    await_closed(scene.fleet.listener(OTHER));
}
