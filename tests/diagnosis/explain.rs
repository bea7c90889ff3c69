//! `tcpffee explain` and `tcpffee log`. Failures that need more than a file are explained in the tests that
//! cause them, by `Proxy::expect_explained`.

use std::io::Write;
use std::net::TcpStream;

use super::expect;
use crate::services::{Scene, mqtt};
use crate::support::backend::Unresponsive;
use crate::support::wait::holds_within;
use crate::support::{Backend, PATIENCE, client, http};

const TOP: &str = "expiration = 300\nports = [5280, 5281]\n";
const A: &str = "groups.a.portmap = '$a'\n";
const AB: &str = "groups.a.portmap = '$a'\ngroups.b.portmap = '$b'\n";

fn start(lines: &[&str]) -> Scene {
    Scene::start(&format!("{TOP}{}", lines.join("\n")))
}

/// Waits until the answer has all these parts.
#[track_caller]
fn explains_key(scene: &Scene, client: &str, parts: &[&str]) -> String {
    let mut text = String::new();
    let has_all = holds_within(PATIENCE, || {
        text = scene.command(&format!("explain {client}"));
        parts.iter().all(|it| text.contains(it))
    });
    assert!(has_all, "{parts:?} are not all in:\n{text}");
    text
}

#[track_caller]
fn explains(scene: &Scene, client: u32, parts: &[&str]) -> String {
    explains_key(scene, &scene.block.client(client).to_string(), parts)
}

fn send(scene: &Scene, client: u32, message: &[u8]) -> TcpStream {
    let mut stream =
        client::connect(scene.block.client(client), scene.block.listener(5280)).unwrap();
    stream.write_all(message).unwrap();
    stream
}

#[test]
fn a_new_client_is_told_its_groups_and_why_the_others_are_out() {
    let scene = start(&[
        AB,
        "balance = 'round-robin'",
        "groups.spare = { portmap = '$c', backup = true }",
        "groups.lab = { portmap = '$c', clients = '192.0.2.0/24' }",
        "groups.old = { portmap = '192.0.2.1', drain = true }",
    ]);
    let parts = [
        "would be served",
        "no stick",
        "one of the groups a, b",
        "spare is a backup",
        "lab is reserved",
        "old is Draining: drain = true",
        "firewall",
    ];
    explains(&scene, 1, &parts);
    explains_key(
        &scene,
        "192.0.2.9:4711",
        &["would get group lab", "group a is passed over"],
    );
    assert!(scene.list("stick_table").is_empty());
    let (first, _open) = scene.open(1, 5280, b"");
    explains(
        &scene,
        1,
        &[
            &format!("its stick has group {first}, which is Up"),
            "is held",
            "5280/tcp",
        ],
    );
    explains(&scene, 2, &["no stick"]);
    assert_ne!(scene.ask(2, 5280), first, "the question has taken no turn");
    assert!(scene.list("failures").is_empty(), "successes leave nothing");
}

#[test]
fn with_the_hash_it_names_the_group_that_the_client_gets() {
    let scene = start(&[AB, "balance = 'hash'"]);
    for client in 0..8 {
        let text = explains(&scene, client, &[]);
        assert!(
            text.contains(&format!("would get group {}", scene.ask(client, 5280))),
            "{text}"
        );
    }
}

#[test]
fn deny_and_allow_are_named_in_their_service() {
    let scene = start(&[
        A,
        "deny = ['192.0.2.1', '127.0.0.0/8']",
        "services.x = { ports = 5282, servers = '$b', deny = [], allow = '10.0.0.0/8' }",
    ]);
    (0..3).for_each(|_| scene.expect_reset(1, 5280));
    scene.expect_reset(1, 5282);
    let ip = scene.block.client(1);
    let text = explains_key(
        &scene,
        &format!("{ip} --port 5280"),
        &["refused", "deny has 127.0.0.0/8", "(3 times)", "advice"],
    );
    // Without the space, this would also match a client's random port, such as `:52829`.
    assert!(!text.contains(" 5282"), "{text}");
    let text = explains_key(
        &scene,
        &format!("{ip} --service x"),
        &["no entry of allow", "(it is not in allow)"],
    );
    assert!(!text.contains("in deny"), "{text}");
    assert_eq!(scene.list(&format!("failures?ip={ip}"))[0]["service"], "x");
    assert_eq!(
        http::json(scene.proxy.statistics(), "/api/v1/")["failed"],
        4
    );
    let answer = http::json(
        scene.proxy.statistics(),
        &format!("/api/v1/explain?client={ip}"),
    );
    assert_eq!(answer["services"][0]["outcome"], "refused");
}

#[test]
fn each_limit_is_named_with_its_value() {
    for (limit, client, parts) in [
        (
            "max_connections_per_client = 1",
            1,
            ["refused", "max_connections_per_client = 1"],
        ),
        (
            "max_new_connections_per_second_per_client = 0.01",
            1,
            ["refused", "per_second_per_client = 0.01"],
        ),
        (
            "stick_table_max_entries = 1\nstick_table_full = 'refuse'",
            2,
            ["refused", "stick_table_max_entries = 1"],
        ),
        (
            "groups.a.max_connections = 1\nqueue_timeout = 0.05",
            2,
            ["no free slot", "a is full (max_connections = 1)"],
        ),
    ] {
        let scene = start(&[A, limit]);
        explains(&scene, 1, &["would be served"]);
        let _open = scene.open(1, 5280, b"");
        scene.expect_reset(client, 5280);
        explains(&scene, client, &[&parts[..], &["failed", "raise"]].concat());
    }
    for limit in ["max_connections = 1", "max_service_connections = 1"] {
        let scene = start(&[A, limit]);
        let _open = scene.open(1, 5280, b"");
        explains(&scene, 2, &["would have to wait", limit]);
    }
}

#[test]
fn a_client_of_a_dead_server_is_told_why_it_stays() {
    let mut scene = start(&[AB, "connect_timeout = 0.3"]);
    let own = scene.ask(1, 5280);
    scene.stop_server(&own);
    scene.expect_reset(1, 5280);
    explains(
        &scene,
        1,
        &[
            "may fail",
            "no health check",
            "the target failed: Connection refused",
            &format!("disable {own}`"),
        ],
    );
    scene.command("disable a");
    scene.command("disable b");
    scene.expect_reset(1, 5280);
    explains(
        &scene,
        1,
        &[
            "would be refused",
            "5280/tcp: no group is Up",
            "disabled by an operator",
        ],
    );
}

#[test]
fn ports_that_differ_are_explained_apart() {
    let scene = start(&["groups.a.portmap = { 5280 = '$a:5280' }"]);
    scene.ask(1, 5280);
    scene.expect_reset(1, 5281);
    explains(
        &scene,
        1,
        &[
            "port 5281: that group has no target",
            "5281/tcp: its group has no target",
        ],
    );
    explains_key(
        &scene,
        &format!("{} --port 5280", scene.block.client(1)),
        &["would be served"],
    );
}

#[test]
fn a_server_that_closes_resets_or_hangs_is_noticed() {
    let mut scene = start(&[A, "connect_timeout = 60"]);
    scene.ask(0, 5280);
    scene.stop_server("a");
    let address = scene.block.backend(0);
    let closing = Backend::start("a", address, &[5280], drop);
    client::drain(&send(&scene, 1, b""));
    explains(
        &scene,
        1,
        &[
            "may fail",
            "closed the connection without an answer",
            "send_proxy",
        ],
    );
    drop(closing);

    // Unread data turns the close into a reset.
    let resetting = Backend::start("a", address, &[5280], |it| drop(it.stream.peek(&mut [0])));
    client::drain(&send(&scene, 2, b"hello"));
    explains(&scene, 2, &["reset the connection without an answer"]);
    drop(resetting);

    // A client that has sent data does not give up by a reset, because the data is still delivered.
    let give_up = |client, message: &[u8], cause| {
        let waiting = send(&scene, client, message);
        crate::support::eventually("it has waited", || {
            scene
                .list("connections")
                .iter()
                .any(|it| it["age_seconds"].as_f64() > Some(0.3))
        });
        client::reset(waiting);
        explains(&scene, client, &[cause]);
    };
    give_up(0, b"", "gave up while its target refused");
    let hanging = Backend::start("a", address, &[5280], |it| {
        drop(client::read_to_end(&it.stream))
    });
    give_up(3, b"hello", "the target sent nothing");
    drop(hanging);
    let _unresponsive = Unresponsive::start((address, 5280).into());
    give_up(4, b"", "gave up while its target did not answer");
}

#[test]
fn a_missing_header_is_named() {
    let scene = start(&[A, "accept_proxy_from = '127.0.0.0/8'"]);
    client::drain(&send(&scene, 1, b"hello, anybody there?"));
    explains(
        &scene,
        1,
        &[
            "may fail",
            "must begin with a PROXY protocol header",
            "sent no valid PROXY",
        ],
    );
}

#[test]
fn keys_are_found_by_themselves_and_by_the_address() {
    let scene = Scene::start(
        "expiration = 300\n[services.iot]\nports = 5280\nkey = 'mqtt-client-id'\ngroups.a = { portmap = '$a', clients = 'lamp*' }",
    );
    let _open = scene.open(1, 5280, &mqtt("lamp-1"));
    for client in ["lamp-1", "iot@*/lamp-1", &scene.block.client(1).to_string()] {
        explains_key(
            &scene,
            client,
            &[
                "would be served",
                "iot@*/lamp-1",
                "its stick has group iot/a",
                "open",
            ],
        );
    }
    client::drain(&send(&scene, 2, &mqtt("fan\x1b[2J")));
    assert!(
        !explains_key(
            &scene,
            "fan\x1b[2J",
            &["5280/tcp: the groups that are Up are reserved"]
        )
        .contains('\x1b')
    );
    client::drain(&send(&scene, 3, b"GET / HTTP/1.0\r\n\r\n"));
    explains(
        &scene,
        3,
        &["5280/tcp: its key (mqtt-client-id) is missing"],
    );
    assert!(!scene.proxy.log.text().contains("no group is Up"));
}

#[test]
fn connections_that_were_cut_are_listed() {
    for (setting, order, end) in [
        ("idle_timeout = 0.3", "status", "idle_timeout"),
        (
            "groups.a.on_disabled = 'reset'",
            "disable a",
            "group_disabled",
        ),
        ("groups.a.drain_timeout = 0.1", "drain a", "drain_timeout"),
        ("", "connections close --group a", "closed_by_operator"),
    ] {
        let scene = start(&[A, setting]);
        let _open = send(&scene, 1, b"");
        crate::support::eventually("it has its server", || {
            scene.of_group("a", "connections") == 1 || end == "idle_timeout"
        });
        scene.command(order);
        scene.proxy.expect_explained(end);
    }
}

#[test]
fn a_wrong_question_is_told_what_is_wrong() {
    let scene = start(&[A]);
    for (question, part) in [
        ("192.0.2.777", "is no IP address"),
        ("192.0.2.7 --port udp/5280", "the ports are 5280"),
        ("192.0.2.7 --port http", "expected a port"),
        ("192.0.2.7 --service mail", "no named services"),
    ] {
        expect(&scene.proxy, &format!("explain {question}"), 1, &[part]);
    }
}

#[test]
fn the_log_filter_changes_while_the_process_runs() {
    let scene = start(&[A]);
    let at_start = scene.command("log");
    expect(&scene.proxy, "log debg", 1, &["is no level"]);
    expect(&scene.proxy, "log info/(", 1, &["regular expression"]);
    expect(
        &scene.proxy,
        "log tcpffee::health=debug",
        0,
        &["all other modules log nothing"],
    );
    scene.command("log warn");
    assert_eq!(scene.command("log").trim(), "warn");
    scene.command("reload");
    assert_eq!(scene.command("log default"), at_start);
    scene.ask(1, 5280); // waits for its line
    assert!(!scene.proxy.log.text().contains("configuration read again"));
}

#[test]
fn a_family_without_a_listener_and_a_table_of_connected_clients_are_named() {
    let scene = start(&[A, "stick_table_max_entries = 1"]);
    let text = explains_key(
        &scene,
        "[::1]",
        &["would be refused", "bind_addr has no IPv6 address"],
    );
    assert!(!text.contains("firewall"), "{text}");
    let _open = scene.open(1, 5280, b"");
    explains(
        &scene,
        2,
        &["may fail", "no client with a connection gives way"],
    );
}

#[test]
fn a_client_at_a_server_that_fails_its_check_and_accepts_is_told_the_remedies() {
    let scene = start(&[
        AB,
        "groups.a.healthchecks = [{ http_target = '/ready', interval = 1, fall = 1 }]",
    ]);
    scene.command(&format!("sticks move {} a", scene.block.client(1)));
    explains(
        &scene,
        1,
        &[
            "may fail",
            "/ready",
            "`tcpffee disable a`",
            "fall_action = \"Disabled\"",
        ],
    );
}

#[test]
fn a_backup_and_an_exemption_from_the_limits_are_named() {
    let scene = start(&[
        AB,
        "groups.b.backup = true",
        "max_connections_per_client = 9",
        "unlimited_clients = '127.0.0.0/8'",
    ]);
    let text = explains_key(&scene, "192.0.2.7", &["would get group a"]);
    assert!(
        !text.contains("unlimited") && !text.contains("gets a backup"),
        "{text}"
    );
    assert_eq!(scene.ask(0, 5280), "a");
    let text = explains(&scene, 0, &["unlimited_clients has this address"]);
    assert!(!text.contains("backup"), "{text}");
    scene.command("drain a");
    explains(&scene, 1, &["would get group b", "it gets a backup"]);
    assert_eq!(scene.ask(1, 5280), "b");
    scene.command("enable a");
    explains(&scene, 1, &["that group is a backup; without failback"]);
}

#[test]
fn a_network_is_told_which_list_keeps_it_out() {
    let folder = tempfile::tempdir().unwrap();
    let list = folder.path().join("denied");
    std::fs::write(&list, "192.0.2.0/25\n").unwrap();
    let scene = start(&[
        A,
        &format!("deny_file = '{}'", list.display()),
        "services.iot = { ports = 5282, servers = '$b', key = ['address', 'mqtt-client-id'] }",
    ]);
    for (network, parts) in [
        (
            "192.0.2.0/26",
            ["would be refused", "deny_file has 192.0.2.0/25"],
        ),
        (
            "192.0.2.0/24",
            ["may fail", "deny_file has parts of this network"],
        ),
        (
            "192.0.2.128/25 --port 5280",
            ["is a network", "neither allow nor deny"],
        ),
        ("192.0.2.128/25", ["with the key", "iot@192.0.2.128/25"]),
    ] {
        explains_key(&scene, network, &parts);
    }
}

#[test]
fn a_connection_to_a_removed_service_is_listed() {
    let mut scene = start(&[A, "services.old = { ports = 5282, servers = '$b' }"]);
    let (_, open) = scene.open(0, 5282, b"");
    assert!(!explains(&scene, 0, &["5282/tcp"]).contains("removed"));
    scene.reload(&format!("{TOP}{A}"));
    let text = explains(&scene, 0, &["open in the removed service old", "5282/tcp"]);
    assert!(!text.contains("firewall"), "{text}");
    assert!(!explains(&scene, 1, &["firewall"]).contains("removed"));
    scene.close(open);
    assert!(!explains(&scene, 0, &[]).contains("removed"));
}

#[test]
fn a_port_that_fails_a_check_without_effect_may_fail() {
    let scene = Scene::start(
        "expiration = 300\nports = [5280, 5297]\nservers = '$a'\n\
         healthchecks = [{ interval = 0.2, fall_action = 'Up' }]",
    );
    explains(
        &scene,
        0,
        &["may fail", "port 5297: group", ":5297: connection refused"],
    );
    let open_port = format!("{} --port 5280", scene.block.client(0));
    explains_key(&scene, &open_port, &["would be served"]);
}
