//! Questions and answers, each from a new port: sessions that are over give way at every limit.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use crate::support::udp::WHO;
use crate::support::{client, netns};
use crate::udp::*;

/// Asks so many questions, one after the other. Each must be answered. The ports are below those that
/// the kernel chooses, and differ.
fn flood(scene: &Scene, clients: u32, questions: u16) {
    for (number, port) in (0_u16..).zip(support::ports::unused(questions)) {
        let from = scene.fleet.block.client(100 + u32::from(number) % clients);
        let client = UdpClient(UdpSocket::bind((from, port)).unwrap());
        client.0.connect(scene.fleet.listener(PORT)).unwrap();
        client.0.set_read_timeout(Some(support::PATIENCE)).unwrap();
        assert_eq!(client.ask(), "g0");
    }
}

#[test]
fn no_question_is_lost_at_a_limit_and_a_quiet_session_outlives_them() {
    let scene = Scene::new(1);
    let settings = scene.settings().set("workers", 2);
    for (clients, settings) in [
        (20, settings.clone().set("max_connections", 80)),
        (1, settings.clone().set("max_connections_per_client", 60)),
        (20, settings.group_set(0, "max_connections", 60)),
    ] {
        let proxy = Proxy::start(&settings);
        let registered = scene.client(1, PORT);
        registered.ask();
        let server = &scene.servers[0];
        let (session, _) = server.arrivals().pop().unwrap();
        flood(&scene, clients, 500);
        assert!(number(&proxy, "/totals/ended/udp_displaced") >= 430);
        assert_eq!(number(&proxy, "/totals/udp/datagrams_dropped"), 0);
        server.send_to(b"a call", session);
        assert_eq!(registered.receive(), b"a call");
    }
}

#[test]
#[ignore = "needs a quiet machine"]
fn a_worker_without_sessions_of_its_own_loses_no_question() {
    let scene = Scene::new(1);
    let settings = scene.settings().ports(&[]).set("workers", 8);
    for settings in [
        settings.clone().set("max_connections", 2),
        settings.clone().group_set(0, "max_connections", 2),
    ] {
        let proxy = Proxy::start(&settings);
        flood(&scene, 20, 60);
        let health = http::get(proxy.statistics(), "/api/v1/health").text();
        assert!(!health.contains("max_connections is reached"), "{health}");
    }
    // The other workers have only a moment to make room, so a few questions may be lost.
    let _proxy = Proxy::start(&settings.set("max_connections_per_client", 2));
    let clients: Vec<_> = (0..40).map(|_| scene.client(1, PORT)).collect();
    let answered = clients.iter().filter_map(UdpClient::try_ask).count();
    assert!(answered >= 30, "{answered}");
}

#[test]
fn tcp_connections_get_the_room_of_answered_questions() {
    let scene = Scene::new(1);
    let _proxy = Proxy::start(&scene.settings().set("workers", 1).set("max_connections", 8));
    flood(&scene, 1, 20);
    let greet =
        |number| client::greet(scene.fleet.block.client(number), scene.fleet.listener(PORT));
    let open: Vec<_> = (0..7).map(|number| greet(number).unwrap()).collect();
    assert!(open.iter().all(|(name, _)| name == "g0"));
}

#[test]
#[ignore = "needs root"]
fn sessions_leave_local_ports_to_other_programs() {
    // The second time, another program has most ports.
    for taken in [20_000..20_000, 20_000..20_200] {
        netns::in_new_namespace(|| {
            netns::sysctl("net.ipv4.ip_local_port_range", "20000 20319");
            let bind = |port| UdpSocket::bind(("0.0.0.0", port)).unwrap();
            let _taken: Vec<_> = taken.map(bind).collect();
            let scene = Scene::new(1);
            let mut proxy = Proxy::start(&scene.settings());
            flood(&scene, 20, 1_000);
            let others: Vec<_> = (0..20).map(|_| bind(0)).collect();
            drop(others);
            proxy.upgrade();
            assert_eq!(number(&proxy, "/totals/ended/no_port"), 0);
        });
    }
}

#[test]
#[ignore = "needs root"]
fn a_worker_without_sessions_gets_a_local_port_from_another_worker() {
    netns::in_new_namespace(|| {
        netns::sysctl("net.ipv4.ip_local_port_range", "20000 20319");
        let bind = |port| UdpSocket::bind(("0.0.0.0", port)).unwrap();
        let _taken: Vec<_> = (20_002..20_320).map(bind).collect();
        let scene = Scene::new(1);
        let _proxy = Proxy::start(&scene.settings().set("workers", 8));
        flood(&scene, 20, 40);
    });
}

#[test]
fn udp_responses_ends_a_session_when_each_datagram_has_had_its_answers() {
    let scene = Scene::new(2);
    let settings = scene.settings().set("udp_responses", 1);
    let proxy = Proxy::start(&settings.group_set(1, "udp_responses", 2));
    for (number, further) in [(0, 1), (1, 3)] {
        let (client, server) = (scene.client(number, PORT), &scene.servers[number as usize]);
        client.send(ONE_WAY);
        client.ask();
        for _ in 0..further {
            server.send_to(b"more", server.senders()[0]);
            assert_eq!(client.receive(), b"more");
        }
        assert_eq!(ended(&proxy, &client).end, "udp_answered");
    }
    assert_eq!(scene.client(1, PORT).ask(), "g1", "its stick has stayed");
}

#[test]
fn a_late_answer_reaches_no_other_client() {
    let scene = Scene::new(1);
    let _proxy = Proxy::start(&scene.settings().set("udp_responses", 1).set("workers", 1));
    let server = &scene.servers[0];
    flood(&scene, 20, 500);
    let finished = server.senders();
    assert_eq!(finished.len(), 500, "each had a port of its own");
    // They get the sockets of the others.
    let waiting: Vec<_> = (0..200).map(|number| scene.client(number, PORT)).collect();
    waiting.iter().for_each(|client| scene.send_one_way(client));
    let late = |&to: &SocketAddr| server.send_to(b"late", to);
    finished.iter().for_each(late);
    for client in waiting {
        assert_eq!(client.ask(), "g0");
    }
}

#[test]
fn a_question_gets_its_answer_although_its_group_is_disabled_meanwhile() {
    let scene = Scene::new(2);
    let proxy = Proxy::start(&scene.settings());
    let (client, server) = (scene.client(0, PORT), &scene.servers[0]);
    let asked = std::time::Instant::now();
    scene.send_one_way(&client);
    assert_eq!(proxy.subcommand(&["disable", "0"]).code, 0);
    server.send_to(b"the answer", server.senders()[0]);
    // On a very slow machine, the session has rightly followed its client by now.
    if asked.elapsed() < Duration::from_millis(1_500) {
        assert_eq!(client.receive(), b"the answer");
    }
    assert_eq!(scene.client(0, PORT).ask(), "g1");
    assert_eq!(scene.servers[1].arrivals()[0].1, WHO, "nothing is repeated");
}

#[test]
fn an_answer_that_waits_in_the_socket_of_an_ended_session_reaches_no_other_client() {
    let scene = Scene::new(0);
    let server = UdpSocket::bind((scene.fleet.block.backend(0), PORT)).unwrap();
    server.set_read_timeout(Some(support::PATIENCE)).unwrap();
    let settings = scene.settings().group(0, scene.fleet.block.backend(0));
    let _proxy = Proxy::start(&settings.set("udp_responses", 1).set("workers", 1));
    for number in 0..400_u32 {
        let client = scene.client(number, PORT);
        client.send(&number.to_be_bytes());
        let mut question = [0; 4];
        let (_, session) = server.recv_from(&mut question).unwrap();
        // Some copies come just while the first one ends the session.
        for _ in 0..20 {
            server.send_to(&question, session).unwrap();
        }
        assert_eq!(client.receive(), number.to_be_bytes());
    }
}
