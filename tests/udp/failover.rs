//! Servers that refuse datagrams, or are silent.

use crate::support::udp::WHO;
use crate::support::wait::eventually_some;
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
    proxy.expect_explained("udp_refused");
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
    proxy.expect_explained("target_lost");
}

#[test]
fn questions_with_a_short_udp_timeout_free_their_client_from_such_a_server_too() {
    let mut scene = Scene::new(2);
    let settings = scene.settings().check(0, "interval = 0.2\nfall = 1");
    let _proxy = Proxy::start(&settings.set("connect_timeout", 30).set("udp_timeout", 0.5));
    assert_eq!(scene.client(1, PORT).ask(), "g0");
    scene.servers[0].freeze();
    scene.fleet.backends[0].stop_listening();
    let server = eventually_some("an answer", || scene.client(1, PORT).try_ask());
    assert_eq!(server, "g1");
}

#[test]
fn a_collector_that_restarts_keeps_its_senders_and_gets_nothing_twice() {
    let mut scene = Scene::new(2);
    let proxy = Proxy::start(&scene.settings().set("connect_timeout", 30));
    let client = scene.client(1, PORT);
    let numbered = |number: u8| [ONE_WAY, &[number]].concat();
    (0..5).for_each(|number| client.send(&numbered(number)));
    await_lasting_stick(&proxy);
    scene.stop_first();
    eventually("it is refused", || {
        client.send(&numbered(5));
        number(&proxy, "/totals/connect_failures") > 0
    });
    client.send(&numbered(6));
    let server = scene.server(0);
    eventually("the collector gets what has waited", || {
        client.send(ONE_WAY);
        server.count(ONE_WAY) > 0
    });
    assert!((0..5).all(|number| server.count(&numbered(number)) == 0));
    assert!(server.count(&numbered(6)) <= 1);
    assert_eq!(scene.servers[0].arrivals(), [], "the other collector");
}

#[test]
fn a_refusal_soon_after_the_first_datagram_repeats_only_the_refused_one() {
    let mut scene = Scene::new(2);
    let _proxy = Proxy::start(&scene.settings().set("connect_timeout", 30));
    let client = scene.client(1, PORT);
    scene.send_one_way(&client);
    scene.stop_first();
    client.send(b"one-way 2");
    let restarted = scene.server(0);
    let count = |bytes| restarted.count(bytes) + scene.servers[0].count(bytes);
    eventually("the stream flows again", || {
        client.send(b"one-way 3");
        count(b"one-way 3") > 0
    });
    assert_eq!(count(ONE_WAY), 0);
    assert!(count(b"one-way 2") <= 1);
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

#[test]
fn the_datagram_that_finds_a_collector_gone_after_a_pause_reaches_the_next_one() {
    let mut scene = Scene::new(2);
    let proxy = Proxy::start(&scene.settings().check(0, "interval = 0.3\nfall = 2"));
    let client = scene.client(1, PORT);
    scene.send_one_way(&client);
    await_lasting_stick(&proxy);
    scene.stop_first();
    scene.fleet.backends[0].stop_listening();
    support::health::wait_change(&proxy, 0, 0, "Up -> Draining");
    client.send(b"one-way 2");
    eventually("it arrives", || scene.servers[0].count(b"one-way 2") == 1);
    assert_eq!(scene.servers[0].count(ONE_WAY), 0);
}

#[test]
fn new_clients_avoid_a_server_that_owes_its_answers() {
    let scene = Scene::new(2);
    let settings = scene.settings().set("udp_responses", 1);
    let proxy = Proxy::start(&settings.set("connect_timeout", 0.5));
    assert_eq!(scene.client(0, PORT).ask(), "g0");
    scene.servers[0].freeze();
    let waiting = scene.client(0, PORT);
    waiting.send(WHO);
    eventually("it is reported", || {
        let health = http::get(proxy.statistics(), "/api/v1/health");
        health.text().contains("does not answer")
    });
    (1..6).for_each(|number| assert_eq!(scene.client(number, PORT).ask(), "g1"));
}

#[test]
fn a_server_that_only_receives_gets_new_clients_again_after_refusals() {
    let mut scene = Scene::new(2);
    scene.stop_first();
    let proxy = Proxy::start(&scene.settings());
    scene.send_one_way(&scene.client(0, PORT));
    let has_warning = || {
        http::get(proxy.statistics(), "/api/v1/health")
            .text()
            .contains("refuses")
    };
    assert!(has_warning());
    scene.servers.push(scene.server(0));
    let mut clients = 1..;
    eventually("it counts as working", || {
        scene.send_one_way(&scene.client(clients.next().unwrap(), PORT));
        !has_warning()
    });
}
