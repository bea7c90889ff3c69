//! Servers fail, and clients' own connects notice it. Also who stands in for a server, and who must not.

use std::io::Write;

use super::{Scene, distinct};
use crate::support::backend::Unresponsive;
use crate::support::{client, eventually, http};

fn failed_connects(scene: &Scene) -> u64 {
    let overview = http::json(scene.proxy.statistics(), "/api/v1/");
    overview["totals"]["connect_failures"].as_u64().unwrap()
}

/// Server "a" is switched off.
fn switch_off(scene: &mut Scene) -> Unresponsive {
    scene.stop_server("a");
    Unresponsive::start((scene.block.backend(0), 5280).into())
}

#[test]
fn a_silent_server_costs_one_new_client_its_time_and_is_reported() {
    for mode in ["expiration = 300", "sticky = false"] {
        let mut scene = Scene::start(&format!(
            "ports = 5280\nconnect_timeout = 0.5\n{mode}\nservers = ['$a', '$b']"
        ));
        let _off = switch_off(&mut scene);
        assert_eq!(distinct((0..12).map(|it| scene.ask(it, 5280))), ["b"]);
        assert_eq!(failed_connects(&scene), 1, "{mode}");
        let warning = format!("{}:5280 does not answer", scene.block.backend(0));
        assert!(scene.warnings().contains(&warning), "{}", scene.warnings());
        assert!(scene.command("status").contains(&warning));
    }
}

#[test]
fn without_a_check_a_backup_takes_new_clients_until_the_main_server_is_back() {
    let mut scene = Scene::start(
        "ports = 5280\nexpiration = 300\nconnect_timeout = 0.3\nservers = '$a'\n\
         groups.spare = { portmap = '$b', backup = true }",
    );
    let summary = scene.command("check");
    assert!(
        summary.contains("backup, no health checks") && summary.contains("no warnings"),
        "{summary}"
    );
    assert_eq!(scene.ask(0, 5280), "a");
    scene.stop_server("a");
    assert_eq!(scene.ask(1, 5280), "b");
    scene.expect_reset(0, 5280); // a known client stays
    scene.start_server("a");
    let mut new_clients = 2..;
    eventually("a new client tries it", || {
        scene.ask(new_clients.next().unwrap(), 5280) == "a"
    });
    assert_eq!(scene.warnings(), "[]");
}

#[test]
fn a_refusal_is_reported_while_the_check_passes_and_starts_no_backup() {
    let mut scene = Scene::start(
        "ports = 5280\nexpiration = 300\nconnect_timeout = 0.3\n\
         groups.spare = { portmap = '$b', backup = true }\n\
         groups.main = { portmap = '$a', healthchecks = [{ command = ['/bin/true'] }] }",
    );
    scene.stop_server("a");
    (0..3).for_each(|client| scene.expect_reset(client, 5280));
    assert_eq!(scene.of_group("main", "status"), "Up");
    assert!(
        scene.warnings().contains(":5280 refuses"),
        "{}",
        scene.warnings()
    );
}

#[test]
fn a_check_that_cannot_start_is_reported() {
    let mut scene = Scene::start("ports = 5280\nsticky = false\nservers = '$a'");
    let program = scene.proxy.state().path("check");
    let link = || std::os::unix::fs::symlink("/bin/true", &program).unwrap();
    link();
    scene.reload(&format!(
        "ports = 5280\nsticky = false\nservers = '$a'\n\
         healthchecks = [{{ command = [{program:?}], interval = 0.2, fall = 1000 }}]"
    ));
    std::fs::remove_file(&program).unwrap();
    eventually("the warning", || scene.warnings().contains("cannot start"));
    link();
    eventually("its end", || scene.warnings() == "[]");
}

#[test]
fn connects_under_way_count_for_least_connections() {
    let mut scene = Scene::start(
        "ports = 5280\nsticky = false\nbalance = 'least-connections'\nconnect_timeout = 60\n\
         groups.0.portmap = '$a'\ngroups.1.portmap = '$b'",
    );
    let _off = switch_off(&mut scene);
    let connect = |number: u32| {
        let stream = client::connect(scene.block.client(0), scene.block.listener(5280));
        eventually("it has a group", || {
            let routed = scene
                .list("connections")
                .into_iter()
                .filter(|it| it["group"].is_number());
            routed.count() > number as usize
        });
        stream.unwrap()
    };
    let _open = Vec::from_iter((0..10).map(connect));
    eventually("half of them are served", || scene.servers[1].open() == 5);
}

#[test]
fn backups_are_used_in_the_order_of_their_numbers() {
    let scene = Scene::start(
        "ports = 5280\nexpiration = 300\nfailback = true\ngroups.main.portmap = '$a'\n\
         groups.last = { portmap = '$c', backup = 2 }\ngroups.next = { portmap = '$b', backup = 1 }",
    );
    for (order, server) in [
        ("disable main", "b"),
        ("disable next", "c"),
        ("enable next", "b"),
    ] {
        scene.command(order);
        assert_eq!(distinct((0..6).map(|it| scene.ask(it, 5280))), [server]);
    }
}

#[test]
fn everybody_takes_the_first_group_in_the_file_whatever_it_is_called() {
    let file = |servers: &str| {
        format!("services.db = {{ ports = 5280, key = 'everybody', servers = [{servers}] }}")
    };
    let mut scene = Scene::start(&file("'$a', '$b', '$c'"));
    assert_eq!(scene.ask(0, 5280), "a");
    for (servers, first) in [("'$c', '$a', '$b'", "c"), ("'$b', '$c', '$a'", "b")] {
        scene.reload(&file(servers));
        scene.command("sticks remove db@*");
        assert_eq!(scene.ask(0, 5280), first);
    }
}

#[test]
fn strict_clients_are_refused_rather_than_sent_elsewhere() {
    let file = |is_strict: bool| {
        format!(
            "ports = 5280\nexpiration = 300\nkey = {{ regex = '^(.*)\\n' }}\nfirst_message_timeout = 1\n\
             strict_clients = {is_strict}\nservers = '$a'\ngroups.lab = {{ portmap = '$b', clients = '*.lab' }}"
        )
    };
    let mut scene = Scene::start(&file(false));
    scene.command("drain lab --keep");
    assert_eq!(scene.ask_with(0, 5280, b"known.lab\n"), "a");
    scene.reload(&file(true));
    for message in ["known.lab\n", "new.lab\n", "late.l"] {
        let mut stream =
            client::connect(scene.block.client(0), scene.block.listener(5280)).unwrap();
        stream.write_all(message.as_bytes()).unwrap();
        assert_eq!(
            client::drain(&stream),
            (0, client::StreamEnd::Reset),
            "{message}"
        );
    }
    assert_eq!(scene.ask_with(0, 5280, b"another site\n"), "a");
    scene.command("enable lab");
    assert_eq!(scene.ask_with(0, 5280, b"known.lab\n"), "b");
}
