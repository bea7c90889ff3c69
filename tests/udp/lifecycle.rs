//! Timeouts, reloads, drains and the stop.

use std::net::{IpAddr, Ipv4Addr};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::udp::*;

#[test]
fn datagrams_of_either_side_keep_a_session_until_its_groups_timeout() {
    let scene = Scene::new(1);
    let proxy = Proxy::start(&scene.settings().group_set(0, "udp_timeout", 2));
    let [listens, talks] = [1, 2].map(|number| scene.client(number, PORT));
    listens.ask();
    talks.ask();
    let server = &scene.servers[0];
    let mut last = Instant::now();
    for _ in 0..25 {
        sleep(Duration::from_millis(100));
        last = Instant::now();
        talks.send(ONE_WAY);
        server.send_to(b"more", server.senders()[0]);
        assert_eq!(listens.receive(), b"more");
    }
    assert_eq!(ended(&proxy, &talks).end, "udp_timeout");
    assert!(last.elapsed() > Duration::from_millis(1_900));
    assert_eq!(server.senders().len(), 2);
}

#[test]
fn reloads_lose_no_datagram_even_if_they_remove_the_port() {
    let scene = Scene::new(1);
    let settings = scene.settings().set("workers", 4);
    let mut proxy = Proxy::start(&settings);
    // Fewer sessions than workers: some sockets of the port have none.
    let clients = [1, 2, 3].map(|number| scene.client(number, OTHER));
    let ask_all = || clients.iter().for_each(|it| assert_eq!(it.ask(), "g0"));
    ask_all();
    scope(|scope| {
        let reloads = scope.spawn(|| {
            for round in 1..=3 {
                proxy.reload_ok(&settings.clone().udp_ports(&[PORT]));
                scene.client(9, OTHER).send(ONE_WAY);
                await_number(&proxy, "/totals/udp/datagrams_dropped", round.into());
                proxy.reload_ok(&settings);
                scene.client(10 + round, OTHER).ask();
            }
        });
        while !reloads.is_finished() {
            ask_all();
        }
    });
    assert_eq!(scene.servers[0].senders().len(), 6);
}

#[test]
fn a_removed_port_closes_with_its_last_session_and_a_taken_one_changes_nothing() {
    let scene = Scene::new(1);
    let settings = scene.settings().set("udp_timeout", 2);
    let mut proxy = Proxy::start(&settings);
    scene.client(1, OTHER).ask();
    proxy.reload_ok(&settings.clone().udp_ports(&[PORT]));
    await_closed(scene.fleet.listener(OTHER));
    let _holder = UdpServer::start("other", scene.fleet.block.proxy(), &[OTHER]);
    let refused = proxy.reload(&settings.udp_ports(&[PORT + 1, OTHER]));
    assert!(
        refused.text.contains("the UDP port is taken"),
        "{}",
        refused.text
    );
    await_closed(scene.fleet.listener(PORT + 1));
    assert_eq!(scene.client(2, PORT).ask(), "g0");
}

#[test]
#[ignore = "needs IPv6"]
fn old_and_new_clients_are_served_when_bind_addr_changes() {
    let scene = Scene::new(1);
    let (block, port) = (&scene.fleet.block, scene.fleet.block.port(0));
    let settings = scene.settings().ports(&[]).udp_ports(&[port]);
    let settings = settings.group_ports(0, &[(port, format!("{}:{PORT}", block.backend(0)))]);
    let mut proxy = Proxy::start(&settings);
    let old = scene.client(0, port);
    old.ask();
    let all: [IpAddr; 3] = [
        Ipv4Addr::UNSPECIFIED.into(),
        [0_u8; 16].into(),
        block.proxy().into(),
    ];
    for (number, bound) in (1..).zip(all) {
        proxy.reload_ok(&settings.clone().bind(&[bound]));
        old.ask();
        scene.client(number, port).ask();
    }
}

#[test]
fn a_drain_keeps_sessions_until_drain_timeout_and_on_disabled_ends_them() {
    let scene = Scene::new(2);
    let settings = scene.settings().group_set(1, "on_disabled", "reset");
    let mut proxy = Proxy::start(&settings);
    let clients = [0, 1, 2].map(|number| scene.client(number, PORT));
    clients[0].ask();
    let draining = settings.group_set(0, "drain", true);
    proxy.reload_ok(&draining);
    assert_eq!(clients.each_ref().map(UdpClient::ask), ["g0", "g1", "g1"]);
    proxy.reload_ok(&draining.group_set(0, "drain_timeout", 1));
    assert_eq!(ended(&proxy, &clients[0]).end, "drain_timeout");
    proxy.subcommand(&["disable", "1"]);
    assert_eq!(ended(&proxy, &clients[1]).end, "group_disabled");
}

#[test]
fn a_stop_serves_active_sessions_until_shutdown_grace_and_starts_none() {
    let scene = Scene::new(1);
    let mut proxy = Proxy::start(&scene.settings().set("shutdown_grace", 3));
    let client = scene.client(1, PORT);
    client.ask();
    proxy.signal(Signal::TERM);
    proxy
        .log
        .wait("it stops", |line| line.contains("stopping:"));
    scene.client(2, PORT).send(ONE_WAY);
    client.ask();
    eventually("it has ended", || {
        let _ = client.0.send(ONE_WAY);
        proxy.poll_exit().is_some()
    });
    assert_eq!(ended(&proxy, &client).end, "shutdown");
    assert_eq!(scene.servers[0].senders().len(), 1);
}

#[test]
fn a_sender_does_not_hold_up_a_stop_but_is_served_as_long_as_a_connection_does() {
    let scene = Scene::new(1);
    let mut proxy = Proxy::start(&scene.settings().set("shutdown_grace", 600));
    let client = scene.client(1, PORT);
    let (_, open) =
        support::client::greet(scene.fleet.block.client(1), scene.fleet.listener(PORT)).unwrap();
    scene.send_one_way(&client);
    proxy.signal(Signal::TERM);
    let stopped = Instant::now();
    while stopped.elapsed() < Duration::from_millis(2_500) {
        scene.send_one_way(&client);
    }
    drop(open);
    eventually("it has ended", || {
        let _ = client.0.send(ONE_WAY);
        proxy.poll_exit().is_some()
    });
    assert_eq!(proxy.poll_exit().unwrap().code(), Some(0));
}

#[test]
fn a_stream_goes_on_when_a_reload_removes_its_port_and_its_group() {
    let scene = Scene::new(2);
    let mut proxy = Proxy::start(&scene.settings());
    let client = scene.client(1, OTHER);
    scene.send_one_way(&client);
    proxy.reload_ok(&scene.settings().udp_ports(&[PORT]).without_group(0));
    (0..50).for_each(|_| scene.send_one_way(&client));
    assert_eq!(scene.servers[0].senders().len(), 1);
}
