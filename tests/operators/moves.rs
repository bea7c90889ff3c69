//! `tcpffee sticks move` on a standalone node.

use super::{FILE, assert_reset, expect, words};
use crate::services::{Scene, mqtt, settings};
use crate::support::proxy::CommandOutput;
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{client, eventually};

fn run(scene: &Scene, arguments: &str) -> CommandOutput {
    scene
        .proxy
        .subcommand(&words(&format!("sticks move {arguments}")))
}

#[test]
fn a_client_gets_the_group_known_or_not_and_keeps_it_through_a_crash() {
    let file = format!("stick_table_save_interval = 3600\n{FILE}");
    let mut scene = Scene::start(&file);
    let [known, new, removed] = [0, 1, 2].map(|it| scene.block.client(it));
    assert_eq!([scene.ask(0, 5280), scene.ask(2, 5280)], ["a", "b"]);
    expect(
        &run(&scene, &format!("{known} c")),
        0,
        &["from group 0 (a) to group 2 (c)"],
    );
    expect(&run(&scene, &format!("{new} 2")), 0, &["it had no stick"]);
    scene.command(&format!("sticks remove {removed}"));
    scene.proxy.kill9();
    scene.proxy = scene.proxy.start_again(&settings(&scene.block, &file));
    assert_eq!(scene.list("stick_table").len(), 2);
    assert_eq!([scene.ask(0, 5280), scene.ask(1, 5280)], ["c", "c"]);
}

#[test]
fn open_connections_prevent_a_move_unless_they_are_closed() {
    let scene = Scene::start(FILE);
    let ((_, open), (_, other)) = (scene.open(0, 5280, b""), scene.open(1, 5280, b""));
    let ip = scene.block.client(0);
    expect(&run(&scene, &format!("{ip} a --close")), 0, &["stays with"]);
    assert_eq!(
        scene.list(&format!("stick_table?ip={ip}"))[0]["connections"],
        1
    );
    expect(
        &run(&scene, &format!("{ip} b")),
        1,
        &["1 open connection", "--close"],
    );
    // The connection counts without a stick too.
    scene.command(&format!("sticks remove {ip}"));
    expect(&run(&scene, &format!("{ip} b")), 1, &["1 open connection"]);
    client::exchange(&open, b"untouched").unwrap();
    expect(
        &run(&scene, &format!("{ip} b --close")),
        0,
        &["1 connection closed"],
    );
    assert_reset(&open);
    assert_eq!(scene.ask(0, 5280), "b");
    client::exchange(&other, b"untouched").unwrap();
}

#[test]
fn a_sender_that_gets_no_answer_counts_as_open() {
    let scene = Scene::start(&format!("udp_ports = 5280\n{FILE}"));
    let servers = [0, 1].map(|it| UdpServer::start("silent", scene.block.backend(it), &[5280]));
    servers.iter().for_each(UdpServer::freeze);
    let ip = scene.block.client(0);
    let sender = UdpClient::new(ip, scene.block.listener(5280));
    sender.send(b"before");
    eventually("it has arrived", || servers[0].count(b"before") == 1);
    expect(&run(&scene, &format!("{ip} b")), 1, &["1 open connection"]);
    expect(&run(&scene, &format!("{ip} b --close")), 0, &[]);
    sender.send(b"after");
    eventually("it has arrived", || servers[1].count(b"after") == 1);
}

#[test]
fn keys_follow_the_service_and_a_move_that_would_not_last_is_refused() {
    let scene = Scene::start(
        "expiration = 300
        services.one = { ports = 5280, key = 'everybody', servers = ['$a', '$b'] }
        services.any = { ports = 5282, sticky = false, groups.x.portmap = '$a' }
        [services.mq]
        ports = 5281
        key = 'mqtt-client-id'
        first_message_ports = 5281
        failback = true
        groups = { m.portmap = '$a', n.portmap = '$b', spare = { portmap = '$c', backup = true } }",
    );
    let (first, open) = scene.open(0, 5280, b"");
    let (number, second) = if first == "a" { (1, "b") } else { (0, "a") };
    let group = scene.block.backend(number);
    expect(
        &run(&scene, &format!("* {group} --close")),
        0,
        &["one@* is moved"],
    );
    assert_reset(&open);
    assert_eq!(scene.ask(1, 5280), second);
    for (key, group, server) in [("*/meter", "n", "b"), ("mq@*/meter", "m", "a")] {
        expect(&run(&scene, &format!("{key} {group}")), 0, &["mq@*/meter"]);
        assert_eq!(scene.ask_with(0, 5281, &mqtt("meter")), server);
    }
    scene.command("disable n");
    for (arguments, why) in [
        (format!("192.0.2.1 {group}"), "expected '*'"),
        ("192.0.2.1/meter m".to_owned(), "expected '*/TEXT'"),
        ("one@* m".to_owned(), "another service"),
        ("192.0.2.1 x".to_owned(), "sticky = false"),
        ("*/meter n".to_owned(), "is Disabled"),
        ("*/meter spare".to_owned(), "would not stay"),
        ("meter m".to_owned(), "not an IP address"),
    ] {
        expect(&run(&scene, &arguments), 1, &[why]);
    }
}

#[test]
fn a_full_table_takes_no_new_client_but_moves_a_known_one() {
    let scene = Scene::start(&format!(
        "stick_table_max_entries = 1\nstick_table_full = 'refuse'\n{FILE}"
    ));
    assert_eq!(scene.ask(0, 5280), "a");
    expect(&run(&scene, "192.0.2.1 b"), 1, &["full"]);
    expect(
        &run(&scene, &format!("{} b", scene.block.client(0))),
        0,
        &[],
    );
    let sticks = scene
        .list("groups")
        .into_iter()
        .map(|it| it["sticks"].as_u64().unwrap());
    assert_eq!(Vec::from_iter(sticks), [0, 1, 0]);
}

#[test]
fn a_key_that_is_probably_not_meant_is_refused() {
    let scene = Scene::start(&format!("key = ['address', {{ slice = [0, 4] }}]\n{FILE}"));
    scene.ask_with(0, 5280, b"alice");
    let ip = scene.block.client(0);
    expect(
        &run(&scene, &format!("{ip} b")),
        1,
        &[&format!("'{ip}/alic'")],
    );
    expect(
        &run(&scene, &format!("{ip}/alice b")),
        1,
        &["the slice has 4 bytes"],
    );
    expect(
        &run(&scene, &format!("{ip}/bert b")),
        0,
        &["it had no stick"],
    );
}
