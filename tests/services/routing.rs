//! Which group a client gets: without sticks, after a backup, and where groups are reserved.

use std::time::Duration;

use super::{Scene, distinct};
use crate::support::client::{self, StreamEnd};
use crate::support::eventually;

#[test]
fn without_stickiness_each_connection_is_balanced_and_nothing_is_remembered() {
    let mut scene = Scene::start("ports = 5280\nsticky = false\nservers = ['$a', '$b', '$c']");
    let ask = |scene: &Scene| distinct((0..12).map(|_| scene.ask(0, 5280)));
    assert_eq!(ask(&scene), ["a", "b", "c"]);
    assert_eq!(scene.list("stick_table").len(), 0);
    let (_, open) = scene.open(0, 5280, b"");
    scene.proxy.upgrade();
    client::exchange(&open, b"it was never cut").unwrap();
    scene.servers[1].stop_listening();
    assert_eq!(ask(&scene), ["a", "c"]);
}

/// A client on the backup server, after the main one is back.
fn on_the_backup(settings: &str) -> (Scene, std::net::TcpStream) {
    let scene = Scene::start(&format!(
        "expiration = '5m'\n[services.db]\nports = 5280\n{settings}\n\
         groups.main.portmap = '$a'\ngroups.spare = {{ portmap = '$b', backup = true }}"
    ));
    assert_eq!(scene.ask(0, 5280), "a");
    scene.command("disable main");
    let (name, open) = scene.open(0, 5280, b"");
    assert_eq!(name, "b");
    scene.command("enable main");
    (scene, open)
}

#[test]
fn without_failback_a_client_stays_on_the_backup() {
    let (scene, open) = on_the_backup("");
    scene.close(open);
    assert_eq!(scene.ask(0, 5280), "b");
}

#[test]
fn with_failback_a_client_returns_after_its_last_connection() {
    let (scene, open) = on_the_backup("failback = true");
    assert_eq!(scene.ask(0, 5280), "b");
    client::exchange(&open, b"it was never cut").unwrap();
    scene.close(open);
    assert_eq!(scene.ask(0, 5280), "a");
}

#[test]
fn everybody_returns_after_the_backup_has_lost_its_connections() {
    let (scene, open) = on_the_backup("failback = true\nkey = 'everybody'");
    assert_eq!(scene.ask(1, 5280), "a");
    assert_eq!(client::drain(&open).1, StreamEnd::Reset);
    scene
        .proxy
        .log
        .wait_session("ends", |it| it.end == "failback");
    scene.proxy.expect_explained("failback");
}

#[test]
fn the_stick_of_everybody_outlasts_the_expiration() {
    let scene = Scene::start(
        "expiration = '200ms'\nports = 5281\nservers = '$c'\n\
         services.db = { ports = 5280, key = 'everybody', servers = ['$a', '$b'] }",
    );
    let active = scene.ask(0, 5280);
    scene.ask(0, 5281);
    std::thread::sleep(Duration::from_millis(500));
    eventually("only one is left", || scene.list("stick_table").len() == 1);
    assert_eq!(scene.list("stick_table")[0]["key"], "db@*");
    assert_eq!(distinct((1..5).map(|it| scene.ask(it, 5280))), [active]);
}

#[test]
fn reserved_groups_serve_their_networks_and_keys_while_they_are_up() {
    let file = |network: &str| {
        format!(
            r#"
            expiration = "5m"
            ports = 5280
            key = {{ regex = '^(.*)\n' }}
            servers = "$a"
            groups.lab = {{ portmap = "$b", clients = "*.lab" }}
            groups.office = {{ portmap = "$c", clients = ["{network}"] }}
            "#
        )
    };
    let mut scene = Scene::start(&file("192.0.2.0/24"));
    scene.reload(&file(&format!("{}/32", scene.block.client(7))));
    let ask = |client, key: &str| scene.ask_with(client, 5280, format!("{key}\n").as_bytes());
    let others = (0..6).map(|number| ask(0, &format!("{number}.label")));
    assert_eq!(distinct(others), ["a"]);
    assert_eq!([ask(0, "one.lab"), ask(7, "desk")], ["b", "c"]);
    scene.command("disable lab");
    assert_eq!(ask(0, "one.lab"), "a");
    scene.command("enable lab");
    assert_eq!(ask(0, "one.lab"), "b");
}

#[test]
fn the_checks_and_group_keys_of_a_service_apply_to_all_its_groups() {
    let mut scene = Scene::start(
        r#"
        expiration = "5m"
        [services.db]
        ports = 5280
        servers = "$a"
        groups.birch.portmap = "$b"
        on_disabled = "reset"
        healthchecks = [{ interval = "200ms", timeout = "200ms", fall = 5, fall_action = "Disabled" }]
        "#,
    );
    let mut open = Vec::new();
    eventually("both have a client", || {
        open.push(scene.open(open.len() as u32, 5280, b""));
        distinct(open.iter().map(|it| it.0.clone())).len() == 2
    });
    scene.servers.iter_mut().for_each(|it| it.stop_listening());
    for (_, stream) in &open {
        assert_eq!(client::drain(stream).1, StreamEnd::Reset);
    }
}
