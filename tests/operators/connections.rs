//! `tcpffee connections`, and `connections close`.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};

use super::{FILE, assert_reset, expect, words};
use crate::services::{Scene, mqtt, settings};
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{client, eventually, http, named_service, proxy};

fn listed(scene: &Scene, options: &str) -> Vec<Value> {
    let text = scene.command(format!("connections --json {options}").trim());
    text.lines()
        .map(|it| serde_json::from_str(it).unwrap())
        .collect()
}

#[test]
fn each_connection_is_listed_with_its_key_group_times_and_bytes() {
    let scene = Scene::start(&format!(
        "udp_ports = 5280\n{FILE}[services.mq]\nports = 5281\nkey = 'mqtt-client-id'\nservers = '$c'"
    ));
    let _server = UdpServer::start("b", scene.block.backend(1), &[5280]);
    let (_, tcp) = scene.open(0, 5280, b"12345");
    let udp = UdpClient::new(scene.block.client(1), scene.block.listener(5280));
    assert_eq!(udp.ask(), "b");
    let _device = scene.open(2, 5281, &mqtt("a\x1b[2Jb"));
    let (ip, c) = (scene.block.client(0), scene.block.backend(2));
    let of_tcp = || listed(&scene, &format!("--ip {ip}")).remove(0);
    eventually("it is idle", || {
        of_tcp()["idle_seconds"].as_f64() > Some(1.0)
    });
    client::exchange(&tcp, b"67").unwrap();
    let mut found = of_tcp();
    let mut take = |name| {
        found
            .as_object_mut()
            .unwrap()
            .remove(name)
            .unwrap()
            .as_f64()
            .unwrap()
    };
    assert!(take("age_seconds") > take("idle_seconds") + 0.9);
    // `tracing.rs` compares the source with what the server sees.
    assert!(found.as_object_mut().unwrap().remove("source").is_some());
    let expected = json!({
        "client": tcp.local_addr().unwrap(), "key": ip, "protocol": "tcp", "port": 5280, "service": null,
        "group": 0, "group_name": "a", "target": format!("{}:5280", scene.block.backend(0)),
        "bytes_in": 7, "bytes_out": 9, "client_gone": false,
    });
    assert_eq!(found, expected);
    let session = listed(&scene, "--group b");
    assert_eq!((session.len(), &session[0]["protocol"]), (1, &json!("udp")));
    assert_eq!(
        listed(&scene, &format!("--group mq/{c}"))[0]["service"],
        "mq"
    );
    let parts = [
        "CLIENT",
        "5280/tcp  0 (a)",
        "5280/udp  1 (b)",
        r"mq@*/a\x1b[2Jb",
        "7 B",
    ];
    expect(&scene.proxy.subcommand(&["connections"]), 0, &parts);
    expect(
        &scene.proxy.subcommand(&words("connections --group d")),
        1,
        &["no group \"d\""],
    );
    expect(
        &scene.proxy.subcommand(&["sticks"]),
        0,
        &["NAME\n", "  a\n", "  b\n"],
    );
    assert_eq!(
        scene.command("sticks --service mq --json").lines().count(),
        1
    );
    assert_eq!(scene.list("stick_table?service=mq").len(), 1);
}

#[test]
fn the_pages_of_the_api_have_each_connection_once() {
    let scene = Scene::start(FILE);
    let open = Vec::from_iter((0..25).map(|client| scene.open(client, 5280, b"").1));
    let (mut clients, mut query) = (Vec::new(), Some(String::new()));
    while let Some(after) = query {
        let page = http::json(
            scene.proxy.statistics(),
            &format!("/api/v1/connections?limit=4{after}"),
        );
        let entries = page["entries"].as_array().unwrap();
        assert!(entries.len() <= 4 && page["total"] == 25, "{page}");
        clients.extend(
            entries
                .iter()
                .map(|it| it["client"].as_str().unwrap().to_owned()),
        );
        query = page["next"].as_str().map(|next| format!("&after={next}"));
    }
    let expected = open.iter().map(|it| it.local_addr().unwrap().to_string());
    clients.sort();
    assert_eq!(clients, Vec::from_iter(BTreeSet::from_iter(expected)));
    assert_eq!(scene.list("connections?group=1").len(), 8);
    assert_eq!(
        scene
            .list(&format!("connections?ip={}", scene.block.client(3)))
            .len(),
        1
    );
}

#[test]
fn close_ends_the_chosen_connections_and_keeps_their_sticks() {
    let scene = Scene::start(FILE);
    let [a, b, c] = [0, 1, 2].map(|client| scene.open(client, 5280, b"").1);
    expect(
        &scene.proxy.subcommand(&words("connections close")),
        2,
        &["--ip"],
    );
    let ip = scene.block.client(0);
    assert_eq!(
        scene.command(&format!("connections close --ip {ip} --group b")),
        "0 connections closed\n"
    );
    assert_eq!(
        scene.command(&format!("connections close --ip {ip}")),
        "1 connection closed\n"
    );
    assert_reset(&a);
    scene.command("connections close --group b");
    assert_reset(&b);
    client::exchange(&c, b"still here").unwrap();
    scene.proxy.log.wait_session("its end", |it| {
        it.end == "closed_by_operator" && it.group == Some(1)
    });
    assert_eq!([scene.ask(1, 5280), scene.ask(0, 5280)], ["b", "a"]);
}

#[test]
fn hints_have_the_folder_that_the_user_gave() {
    let scene = Scene::start(FILE);
    let (pid_path, folder) = (
        scene.proxy.state().pid_path(),
        scene.proxy.state().path("it's here"),
    );
    std::fs::create_dir(&folder).unwrap();
    for ending in ["pid", "sock"] {
        let link = folder.join("tcpffee").with_extension(ending);
        std::os::unix::fs::symlink(pid_path.with_extension(ending), link).unwrap();
    }
    let mut drain = Command::new(proxy::binary());
    let output = drain
        .env_clear()
        .args(named_service::arguments(&["drain", "b", "--state"]))
        .arg(&folder)
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let hint = text.split('`').nth(1).unwrap();
    let mut shell = Command::new("/bin/sh");
    shell
        .env_clear()
        .env("PATH", proxy::binary().parent().unwrap());
    let output = shell.args(["-c", hint]).output().unwrap();
    assert!(
        String::from_utf8(output.stdout)
            .unwrap()
            .contains("Draining -> Up"),
        "{hint}"
    );
}

#[test]
fn connections_of_a_removed_group_are_found_by_the_listed_name() {
    close_removed_groups(|scene, file| scene.reload(file));
}

#[test]
fn removed_groups_keep_their_names_through_upgrades() {
    close_removed_groups(|scene, file| {
        scene.reload(file);
        scene.proxy.upgrade();
        scene.proxy.upgrade();
    });
}

#[test]
fn groups_that_an_upgrade_removes_keep_their_names() {
    close_removed_groups(|scene, file| {
        let text = settings(&scene.block, file).text();
        scene.proxy.write_config(&text);
        scene.proxy.upgrade();
    });
}

/// Lets `apply` put a file in force that lacks two groups with connections, and closes those connections.
fn close_removed_groups(apply: impl Fn(&mut Scene, &str)) {
    let file = |top_level: &str, cache: &str| {
        format!(
            "expiration = '5m'\nports = 5280\n{top_level}\n[services.cache]\nports = 5281\n{cache}"
        )
    };
    let only_c = "groups.cedar.portmap = '$c'";
    let mut scene = Scene::start(&file(
        "groups.7 = { name = 'alder', portmap = '$a' }",
        "groups.birch.portmap = '$b'",
    ));
    let removed = [5280, 5281].map(|port| scene.open(0, port, b"").1);
    apply(&mut scene, &file(only_c, only_c));
    let (_, kept) = scene.open(1, 5281, b"");
    let run = |line: &str| scene.proxy.subcommand(&words(line));
    expect(&run("connections"), 0, &["7 (alder)", "cache/birch"]);
    assert_eq!(listed(&scene, "--group birch").len(), 1);
    assert_eq!(scene.list("connections?group=cache/birch").len(), 1);
    for (name, stream) in ["alder", "cache/birch"].into_iter().zip(&removed) {
        assert_eq!(listed(&scene, &format!("--group {name}")).len(), 1);
        let close = format!("connections close --group {name}");
        let other_client = format!("{close} --ip {}", scene.block.client(1));
        expect(&run(&other_client), 0, &["0 connections closed"]);
        expect(&run(&close), 0, &["1 connection closed"]);
        assert_reset(stream);
        expect(&run(&close), 1, &["no group"]);
    }
    client::exchange(&kept, b"still open").unwrap();
}

#[test]
fn the_listed_name_of_a_removed_group_wins_over_a_short_name() {
    let top_level =
        "expiration = '5m'\nports = 5280\ngroups.b.portmap = '$b'\ngroups.b.backup = true\n";
    let service = |name: &str, port: u16| {
        format!("[services.{name}]\nports = {port}\ngroups.a.portmap = '$c'\n")
    };
    let mut scene = Scene::start(&format!("{top_level}groups.a.portmap = '$a'"));
    let (_, of_removed) = scene.open(0, 5280, b"");
    let with_web = format!("{top_level}{}", service("web", 5281));
    scene.reload(top_level);
    scene.reload(&with_web);
    let (_, of_configured) = scene.open(0, 5281, b"");
    scene.proxy.upgrade();
    let close = words("connections close --group a");
    expect(&scene.proxy.subcommand(&close), 0, &["1 connection closed"]);
    assert_reset(&of_removed);
    expect(
        &scene.proxy.subcommand(&close),
        1,
        &["removed", "use web/a"],
    );
    client::exchange(&of_configured, b"still open").unwrap();

    scene.reload(&(with_web + &service("mail", 5282)));
    expect(
        &scene.proxy.subcommand(&close),
        1,
        &["has been removed", "mail/a", "web/a"],
    );
    client::exchange(&of_configured, b"still open").unwrap();
}

#[test]
fn a_short_name_closes_connections_unless_a_removed_group_had_it_too() {
    let web = "[services.web]\nports = 5280\nsticky = false\ngroups.a.portmap = '$a'\n";
    let mail = |group: &str| {
        format!("{web}[services.mail]\nports = 5281\nsticky = false\ngroups.{group}.portmap = '$b'")
    };
    let close = words("connections close --group a");
    let mut scene = Scene::start(&mail("b"));
    let (_, first) = scene.open(0, 5280, b"");
    scene.reload(web);
    expect(&scene.proxy.subcommand(&close), 0, &["1 connection closed"]);
    assert_reset(&first);

    let (_, second) = scene.open(0, 5280, b"");
    scene.reload(&mail("a"));
    scene.reload(web);
    expect(&scene.proxy.subcommand(&close), 1, &["use web/a"]);
    client::exchange(&second, b"still open").unwrap();
    scene.command("connections close --group web/a");
    assert_reset(&second);
}

#[test]
fn the_connections_of_a_removed_service_keep_its_name_through_an_upgrade() {
    let mail = "[services.mail]\nports = 5281\nsticky = false\ngroups.a.portmap = '$b'";
    let mut scene = Scene::start(&format!("{FILE}{mail}"));
    let (_, of_removed) = scene.open(0, 5281, b"");
    scene.reload(FILE);
    scene.proxy.upgrade();
    assert_eq!(listed(&scene, "--group mail/a")[0]["service"], "mail");
    scene.command("connections close --group mail/a");
    assert_reset(&of_removed);
}

#[test]
fn a_service_selects_its_connections_even_after_its_removal() {
    let service = |name, port| format!("[services.{name}]\nports = {port}\nservers = '$b'\n");
    let (mail, web) = (service("mail", 5281), service("web", 5282));
    let mut scene = Scene::start(&format!("{FILE}{mail}{web}"));
    assert!(listed(&scene, "--service mail").is_empty());
    let [of_top_level, first, second, of_web] = [(0, 5280), (0, 5281), (1, 5281), (0, 5282)]
        .map(|(client, port)| scene.open(client, port, b"").1);
    assert_eq!(listed(&scene, "--service mail").len(), 2);
    assert_eq!(scene.list("connections?service=mail").len(), 2);
    let client = scene.block.client(0);
    scene.command(&format!("connections close --service mail --ip {client}"));
    assert_reset(&first);

    scene.reload(&format!("{FILE}{web}"));
    scene.proxy.upgrade();
    assert_eq!(listed(&scene, "--service mail")[0]["service"], "mail");
    scene.command("connections close --service mail");
    assert_reset(&second);
    for command in [&["connections"][..], &["connections", "close"]] {
        let answer = scene
            .proxy
            .subcommand(&[command, &["--service", "mail"]].concat());
        expect(&answer, 1, &["there is no service", "web"]);
    }
    for stream in [of_top_level, of_web] {
        client::exchange(&stream, b"still here").unwrap();
    }
}

#[test]
fn a_short_name_is_refused_while_a_group_with_a_forgotten_name_has_connections() {
    let web = "[services.web]\nports = 5280\nsticky = false\ngroups.a.portmap = '$a'\n";
    let mail =
        |groups: &str| format!("{web}[services.mail]\nports = 5281\nsticky = false\n{groups}");
    let mut scene = Scene::start(&mail("groups.a.portmap = '$b'"));
    let [of_web, of_removed] = [5280, 5281].map(|port| scene.open(0, port, b"").1);
    // Two rounds remove more groups than the process remembers.
    for round in 0..2 {
        let groups = (0..2_100).map(|it| format!("groups.g{round}-{it}.portmap = '$c'\n"));
        scene.reload(&mail(&String::from_iter(groups)));
        scene.reload(web);
    }
    let close = words("connections close --group a");
    expect(&scene.proxy.subcommand(&close), 1, &["use web/a"]);
    client::exchange(&of_web, b"still open").unwrap();

    drop(of_removed);
    eventually("only one connection is left", || {
        listed(&scene, "").len() == 1
    });
    expect(&scene.proxy.subcommand(&close), 0, &["1 connection closed"]);
}

#[test]
fn sticks_of_a_service_are_filtered_by_that_services_groups() {
    let mail = "[services.mail]\nports = 5281\ngroups.a.portmap = '$b'";
    let scene = Scene::start(&format!("{FILE}{mail}"));
    let run = |line: &str| scene.proxy.subcommand(&words(line));
    expect(&run("sticks --service mail"), 0, &["KEY"]);
    expect(
        &run("sticks --service mial"),
        1,
        &["no service", "services are mail"],
    );

    let _open = [5280, 5281].map(|port| scene.open(0, port, b"").1);
    for group in ["a", "mail/a"] {
        let line = format!("sticks --service mail --group {group}");
        expect(&run(&line), 0, &["mail@"]);
        let sticks = scene.list(&format!("stick_table?service=mail&group={group}"));
        assert_eq!(sticks.len(), 1, "{group}");
    }
    let of_other_service = run("sticks --service mail --group b");
    expect(&of_other_service, 1, &["no group \"mail/b\""]);
}
