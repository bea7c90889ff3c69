//! Servers that refuse datagrams, or are silent.

use crate::support::udp::WHO;
use crate::udp::*;

#[test]
fn a_new_client_takes_its_first_datagrams_to_the_next_group() {
    let mut scene = Scene::new(2);
    scene.stop_first();
    let proxy = Proxy::start(&scene.settings());
    let client = scene.client(1, PORT);
    (0..5).for_each(|number| client.send(&[number]));
    (0..5).for_each(|number| assert_eq!(client.receive(), [number]));
    assert_eq!(client.ask(), "g1");
    assert_eq!(scene.fleet.served_by(1, PORT), "g1");
    assert_eq!(number(&proxy, "/sticks/moves"), 1);
}

#[test]
fn simultaneous_sessions_of_a_new_client_leave_a_refusing_group_together() {
    let mut scene = Scene::new(3);
    scene.stop_first();
    let settings = scene.settings().unset("balance").set("workers", 1);
    let _proxy = Proxy::start(&settings.set("connect_timeout", 30));
    let clients = [(); 4].map(|()| scene.client(1, PORT));
    clients.iter().for_each(|client| client.send(WHO));
    clients
        .iter()
        .for_each(|client| assert_eq!(client.receive(), b"g1"));
}

#[test]
fn a_known_client_waits_for_its_restarting_server() {
    let mut scene = Scene::new(2);
    let proxy = Proxy::start(&scene.settings().set("connect_timeout", 30));
    let client = scene.client(1, PORT);
    assert_eq!(client.ask(), "g0");
    scene.stop_first();
    client.send(WHO);
    assert_eq!(ended(&proxy, &client).end, "udp_refused");
    client.send(WHO);
    eventually("it is refused again", || {
        number(&proxy, "/totals/connect_failures") > 1
    });
    let _server = scene.server(0);
    assert_eq!(client.receive(), b"g0");
}

#[test]
fn a_refusal_triggers_the_check_that_frees_a_known_client() {
    let mut scene = Scene::new(2);
    let settings = scene.settings().check(0, "interval = 600\nfall = 1");
    let _proxy = Proxy::start(&settings.set("connect_timeout", 30));
    assert_eq!(scene.fleet.served_by(1, PORT), "g0");
    scene.stop_first();
    scene.fleet.backends[0].stop_listening();
    assert_eq!(scene.client(1, PORT).ask(), "g1");
}

#[test]
fn a_client_that_keeps_sending_leaves_a_silent_server_that_fails_its_checks() {
    let mut scene = Scene::new(2);
    let settings = scene.settings().check(0, "interval = 1\nfall = 1");
    let proxy = Proxy::start(&settings.set("connect_timeout", 0.3).set("udp_timeout", 2));
    let client = scene.client(1, PORT);
    assert_eq!(client.ask(), "g0");
    scene.fleet.backends[0].stop_listening();
    eventually("the other server gets the datagrams", || {
        client.send(ONE_WAY);
        !scene.servers[1].arrivals().is_empty()
    });
    assert_eq!(ended(&proxy, &client).end, "target_lost");
}

#[test]
fn sessions_shorter_than_connect_timeout_free_their_client_from_such_a_server_too() {
    let mut scene = Scene::new(2);
    let settings = scene.settings().check(0, "interval = 1\nfall = 1");
    let proxy = Proxy::start(&settings.set("connect_timeout", 30).set("udp_timeout", 1));
    assert_eq!(scene.fleet.served_by(1, PORT), "g0");
    scene.fleet.backends[0].stop_listening();
    proxy
        .log
        .wait("the check fails", |line| line.contains("Up -> Draining"));
    scene.client(1, PORT).send(ONE_WAY);
    eventually("the other server gets the datagram", || {
        !scene.servers[1].arrivals().is_empty()
    });
}

#[test]
fn an_idle_session_does_not_tie_its_client_to_a_dead_server() {
    let mut scene = Scene::new(2);
    let settings = scene.settings().check(0, "interval = 1\nfall = 1");
    let proxy = Proxy::start(&settings.set("connect_timeout", 30));
    let idle = scene.client(1, PORT);
    assert_eq!(idle.ask(), "g0");
    scene.stop_first();
    scene.fleet.backends[0].stop_listening();
    assert_eq!(scene.fleet.served_by(1, PORT), "g1");
    assert_eq!(ended(&proxy, &idle).end, "target_lost");
}
