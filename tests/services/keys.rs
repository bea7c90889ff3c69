//! Keys in first messages, through the running proxy. The readers have tests of their own.

use std::io::Write;
use std::net::Ipv4Addr;

use super::{Scene, distinct, mqtt};
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{client, eventually};

fn start(key: &str) -> Scene {
    Scene::start(&format!(
        "expiration = '5m'\nports = 5280\nudp_ports = 5280\nfirst_message_timeout = '1h'\n\
         key = {key}\nservers = ['$a', '$b', '$c']"
    ))
}

fn rdp(cookie: &str) -> Vec<u8> {
    let cookie = format!("Cookie: {cookie}\r\n");
    let length = u8::try_from(cookie.len()).unwrap();
    let head = [3, 0, 0, length + 11, length + 6, 0xe0, 0, 0, 0, 0, 0];
    [&head[..], cookie.as_bytes()].concat()
}

pub(super) fn sip(call: &str) -> Vec<u8> {
    format!("INVITE sip:bob@example.net SIP/2.0\r\nCall-ID: {call}\r\n\r\n").into_bytes()
}

fn radius(attribute: u8, value: &str) -> Vec<u8> {
    let length = u8::try_from(value.len()).unwrap() + 2;
    let head = [1, 7, 0, length + 20];
    [&head[..], &[0; 16], &[attribute, length], value.as_bytes()].concat()
}

type Message = fn(&str) -> Vec<u8>;

#[test]
fn a_key_keeps_its_server_from_any_address() {
    let kinds: [(&str, Message); 5] = [
        ("'mqtt-client-id'", mqtt),
        ("'rdp-user'", |user| rdp(&format!("mstshash={user}"))),
        ("'sip-call-id'", sip),
        ("{ slice = [2, 6] }", |it| format!("> {it}").into_bytes()),
        (r"{ regex = 'user=(\w+)' }", |it| {
            format!("v=1 user={it};").into_bytes()
        }),
    ];
    for (key, message) in kinds {
        let scene = start(key);
        let ask = |client, id| scene.ask_with(client, 5280, &message(&format!("key{id}")));
        let known = Vec::from_iter((0..6).map(|id| ask(0, id)));
        assert_eq!(distinct(known.clone()), ["a", "b", "c"], "{key}");
        for (id, server) in known.iter().enumerate().rev() {
            assert_eq!(ask(1, id), *server, "{key}");
        }
        assert_eq!(scene.proxy.log.sessions()[0].key, "*/key0");
    }
}

#[test]
fn with_the_address_a_key_is_another_client_behind_each_address() {
    let scene = start("['address', 'mqtt-client-id']");
    let servers = (0..3).map(|client| scene.ask_with(client, 5280, &mqtt("meter")));
    assert_eq!(distinct(servers), ["a", "b", "c"]);
    let key = format!("{}/meter", scene.block.client(0));
    assert_eq!(scene.proxy.log.sessions()[0].key, key);
}

#[test]
fn a_message_in_pieces_has_its_key_even_across_an_upgrade() {
    let mut scene = start("'mqtt-client-id'");
    let server = scene.ask_with(0, 5280, &mqtt("meter"));
    let mut stream = client::connect(scene.block.client(1), scene.block.listener(5280)).unwrap();
    for (at, byte) in mqtt("meter").into_iter().enumerate() {
        if at == 16 {
            scene.proxy.upgrade();
        }
        stream.write_all(&[byte]).unwrap();
    }
    assert_eq!(client::read_line(&stream).unwrap(), server);
}

#[test]
fn without_a_key_the_address_counts_at_once_and_a_counter_shows_it() {
    let scene = start("'mqtt-client-id'");
    let servers = [&b"GET /"[..], &mqtt("")].map(|it| scene.ask_with(0, 5280, it));
    assert_eq!(servers[0], servers[1]);
    let key = scene.block.client(0).to_string();
    assert_eq!(scene.list("stick_table")[0]["key"], key);
    assert!(scene.metrics().contains("\ntcpffee_keys_missing_total 2\n"));
}

#[test]
fn a_key_stays_one_field_of_the_log() {
    let scene = start("'mqtt-client-id'");
    scene.ask_with(0, 5280, &mqtt("a end=x\n\x1b"));
    let key = &scene.proxy.log.sessions()[0].key;
    assert_eq!(key, r"*/a\x20end=x\x0a\x1b");
}

#[test]
fn a_routing_token_chooses_its_server_only_if_that_is_a_target() {
    let scene = start("'rdp-user'");
    let token = |ip: Ipv4Addr| {
        let (ip, port) = (u32::from_le_bytes(ip.octets()), 5280_u16.swap_bytes());
        rdp(&format!("msts={ip}.{port}.0000"))
    };
    for (number, name) in [(2, "c"), (0, "a"), (2, "c"), (1, "b")] {
        let message = token(scene.block.backend(number));
        assert_eq!(scene.ask_with(0, 5280, &message), name);
    }
    let other = crate::support::Backend::echo("other", scene.block.backend(9), &[5280]);
    scene.ask_with(0, 5280, &token(scene.block.backend(9)));
    assert_eq!(other.accepted(), 0);
}

#[test]
fn each_datagram_of_one_socket_goes_to_the_server_of_its_key() {
    let kinds: [(&str, Message); 3] = [
        ("'radius-calling-station-id'", |it| radius(31, it)),
        ("'radius-user-name'", |it| radius(1, it)),
        ("'sip-call-id'", sip),
    ];
    for (key, message) in kinds {
        let mut scene = start(key);
        let servers = [0, 1, 2].map(|it| UdpServer::start("", scene.block.backend(it), &[5280]));
        let messages = Vec::from_iter((0..9).map(|id| message(&format!("device-{id}"))));
        let sockets =
            [0, 1].map(|it| UdpClient::new(scene.block.client(it), scene.block.listener(5280)));
        let ask = |socket: &UdpClient, message: &Vec<u8>| {
            socket.send(message);
            assert_eq!(socket.receive(), *message, "{key}");
        };
        messages.iter().for_each(|it| ask(&sockets[0], it));
        messages.iter().rev().for_each(|it| ask(&sockets[1], it));
        scene.proxy.upgrade();
        messages.iter().rev().for_each(|it| ask(&sockets[0], it));
        for message in &messages {
            let counts = servers.each_ref().map(|server| server.count(message));
            assert!(counts.contains(&3), "{key}: {counts:?}");
        }
        assert_eq!(servers.each_ref().map(|it| it.arrivals().len()), [9; 3]);
        assert_eq!(servers.each_ref().map(|it| it.senders().len()), [6; 3]);
    }
}

#[test]
fn the_answer_to_a_call_that_a_sip_server_begins_reaches_that_server() {
    let mut scene = start("'sip-call-id'");
    let servers = [0, 1, 2].map(|it| UdpServer::start("", scene.block.backend(it), &[5280]));
    let phone = UdpClient::new(scene.block.client(0), scene.block.listener(5280));
    phone.send(&sip("registration"));
    phone.receive();
    let registrar = servers.iter().find(|it| !it.senders().is_empty()).unwrap();
    let calls = ["one", "two", "three"].map(sip);
    for call in &calls {
        registrar.send_to(call, registrar.senders()[0]);
        assert_eq!(phone.receive(), *call);
    }
    scene.proxy.upgrade();
    for call in &calls {
        phone.send(call);
        assert_eq!(phone.receive(), *call);
        assert_eq!(registrar.count(call), 1);
    }
    assert_eq!(registrar.senders().len(), 1);
}

#[test]
fn a_match_up_to_the_last_byte_counts_at_the_timeout() {
    let scene = Scene::start(
        r"expiration = '5m'
          ports = 5280
          servers = '$a'
          first_message_timeout = '1s'
          key = { regex = 'user=(\w+)' }",
    );
    scene.ask_with(0, 5280, b"user=alice");
    assert_eq!(scene.proxy.log.sessions()[0].key, "*/alice");
}

fn request(method: &str, call: &str) -> Vec<u8> {
    [method.as_bytes(), &sip(call)["INVITE".len()..]].concat()
}

#[test]
fn keep_alives_keep_a_call_alive_but_not_one_that_is_over() {
    for keep_alive in [b"\r\n\r\n".to_vec(), request("OPTIONS", "ping")] {
        let scene = Scene::start(
            "expiration = '5m'\nudp_ports = 5280\nudp_timeout = 2\nkey = 'sip-call-id'\nservers = '$a'",
        );
        let server = UdpServer::start("", scene.block.backend(0), &[5280]);
        let phone = UdpClient::new(scene.block.client(0), scene.block.listener(5280));
        let send = |message: &[u8]| {
            phone.send(message);
            assert_eq!(phone.receive(), message);
        };
        let has_ended = |key: &str| scene.proxy.log.sessions().iter().any(|it| it.key == key);
        send(&sip("long"));
        send(&sip("short"));
        std::thread::sleep(std::time::Duration::from_millis(300));
        send(&request("BYE", "short"));
        eventually("udp_timeout has passed", || {
            send(&keep_alive);
            has_ended("*/short")
        });
        server.send_to(b"from the server", server.senders()[0]);
        assert_eq!(phone.receive(), b"from the server");
        eventually("the call ends when the phone is silent", || {
            has_ended("*/long")
        });
    }
}

#[test]
fn datagrams_without_a_key_follow_the_latest_real_key_of_their_address() {
    for part in ["sip-call-id", "rdp-user"] {
        let scene = start(&format!("['address', '{part}']"));
        let servers = [(0, "a"), (1, "b"), (2, "c")].map(|(it, name)| {
            (
                name,
                UdpServer::start(name, scene.block.backend(it), &[5280]),
            )
        });
        let sockets =
            [(); 7].map(|()| UdpClient::new(scene.block.client(0), scene.block.listener(5280)));
        let (phone, media) = sockets.split_first().unwrap();
        let begin = |id: &str| {
            if part == "rdp-user" {
                return scene.ask_with(0, 5280, &rdp(&format!("mstshash={id}")));
            }
            for message in [sip(id), request("OPTIONS", &format!("ping-{id}"))] {
                phone.send(&message);
                phone.receive();
            }
            servers
                .iter()
                .find(|(_, it)| it.count(&sip(id)) == 1)
                .unwrap()
                .0
                .to_owned()
        };
        let used = media.iter().enumerate().map(|(id, socket)| {
            let server = begin(&id.to_string());
            assert_eq!(socket.ask(), server, "{part}");
            server
        });
        assert_eq!(distinct(used), ["a", "b", "c"], "{part}");
    }
}

#[test]
fn the_media_of_a_call_that_a_server_begins_reach_that_server() {
    let scene = start("['address', 'sip-call-id']");
    let servers = [0, 1, 2].map(|it| UdpServer::start("", scene.block.backend(it), &[5280]));
    let [phone, media] =
        [(); 2].map(|()| UdpClient::new(scene.block.client(0), scene.block.listener(5280)));
    let send = |socket: &UdpClient, message: &[u8]| {
        socket.send(message);
        socket.receive();
        servers.iter().position(|it| it.count(message) > 0).unwrap()
    };
    let registrar = send(&phone, &request("REGISTER", "registration"));
    assert_ne!(send(&phone, &sip("outgoing")), registrar);
    servers[registrar].send_to(&sip("incoming"), servers[registrar].senders()[0]);
    phone.receive();
    assert_ne!(send(&phone, &request("PUBLISH", "presence")), registrar);
    assert_eq!(send(&media, b"\x80 sound"), registrar);
}
