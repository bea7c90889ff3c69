//! `tcpffee connections`, and `connections close`.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};

use super::{FILE, assert_reset, expect, words};
use crate::services::{Scene, mqtt};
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
    let expected = json!({
        "client": tcp.local_addr().unwrap(), "key": ip, "protocol": "tcp", "port": 5280, "service": null,
        "group": 0, "group_name": "a", "target": format!("{}:5280", scene.block.backend(0)),
        "bytes_in": 7, "bytes_out": 9,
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
        String::from_utf8(output.stdout).unwrap().contains("--keep"),
        "{hint}"
    );
}
