//! `tcpffee reload --dry-run`, and the warning about a file that is not applied.

use std::net::{TcpListener, UdpSocket};

use super::expect;
use crate::services::{Scene, settings};
use crate::support::{eventually, http};

const FILE: &str = "expiration = 300\nports = 5280\nservers = ['$a', '$b', '$c']\n";

#[track_caller]
fn preview(scene: &Scene, text: &str, code: i32, parts: &[&str]) {
    let draft = scene.proxy.state().path("draft.toml");
    let comments = "# \"a long file\"\n".repeat(5_000);
    std::fs::write(&draft, comments + &settings(&scene.block, text).text()).unwrap();
    expect(
        &scene.proxy,
        &format!("reload --dry-run --config {}", draft.display()),
        code,
        parts,
    );
}

fn servers(scene: &Scene) -> Vec<String> {
    (0..6).map(|client| scene.ask(client, 5280)).collect()
}

#[test]
fn it_counts_the_clients_that_the_reload_then_moves() {
    let numbered = |lines: &str| format!("expiration = 300\nports = 5280\n{lines}");
    let two = numbered("groups.0.portmap = '$a'\ngroups.1.portmap = '$b'");
    for (before, after, moved) in [
        (FILE, FILE.replace(", '$c'", ""), 2),
        (FILE, format!("{FILE}groups.'$c'.weight = 3"), 0),
        (FILE, format!("{FILE}groups.'$c'.drain = true"), 0),
        (FILE, format!("{FILE}groups.'$c'.disabled = true"), 2),
        (
            FILE,
            format!("{FILE}groups.'$c'.clients = '127.0.0.0/8'"),
            4,
        ),
        (
            &two,
            numbered("groups.1.portmap = '$a'\ngroups.0.portmap = '$b'"),
            0,
        ),
        (&two, two.replace("$b", "$c"), 3),
    ] {
        let mut scene = Scene::start(before);
        let first = servers(&scene);
        preview(
            &scene,
            &after,
            0,
            &[&format!("; {moved} of 6 clients would get another server")],
        );
        assert_eq!(servers(&scene), first);
        assert_eq!(
            http::json(scene.proxy.statistics(), "/api/v1/")["generation"],
            1
        );
        scene.reload(&after);
        assert_eq!(
            first
                .iter()
                .zip(servers(&scene))
                .filter(|(old, new)| *old != new)
                .count(),
            moved,
            "{after}"
        );
    }
}

#[test]
fn it_warns_about_a_new_service_name_denied_clients_and_orders_that_end() {
    let scene = Scene::start(FILE);
    servers(&scene);
    preview(
        &scene,
        &FILE.replace("ports", "[services.web]\nports"),
        0,
        &["up to 6 of 6", "most another server", "service web"],
    );
    preview(
        &scene,
        &format!("{FILE}deny = '{}'", scene.block.client(1)),
        0,
        &["and 1 would be refused"],
    );
    preview(
        &scene,
        &FILE.replace("300", "0.001"),
        0,
        &["expiration becomes shorter"],
    );
    scene.command(&format!("drain {}", scene.block.backend(0)));
    let forecast = scene.command("reload --dry-run");
    assert!(
        forecast.contains("no setting") && !forecast.contains("no longer"),
        "{forecast}"
    );
    assert!(scene.warnings().contains("is Draining"));
}

#[test]
fn it_counts_the_clients_of_a_port_that_moves_to_another_service() {
    let scene = Scene::start(&FILE.replace("5280", "[5280, 5281]"));
    servers(&scene);
    let other = |port: u16| format!("[services.other]\nports = {port}\nservers = '$a'");
    for (text, summary) in [
        (format!("{FILE}{}", other(5281)), "; up to 6 of 6 clients"),
        (
            FILE.replace("5280", "5282") + &other(5281),
            "; up to 6 of 6 clients",
        ),
        (format!("{FILE}{}", other(5282)), "; 0 of 6 clients"),
    ] {
        preview(&scene, &text, 0, &[summary]);
    }
}

#[test]
fn it_warns_that_the_file_would_apply_again_after_enable() {
    let scene = Scene::start(&format!("drain = true\n{FILE}"));
    scene.command(&format!("enable {}", scene.block.backend(0)));
    let parts = ["would no longer be enabled"];
    expect(&scene.proxy, "reload --dry-run", 0, &parts);
}

#[test]
fn it_fails_as_the_reload_would() {
    let mut scene = Scene::start(FILE);
    let taken = scene.block.listener(5281);
    let _others = (
        TcpListener::bind(taken).unwrap(),
        UdpSocket::bind(taken).unwrap(),
    );
    for (text, part) in [
        (
            format!("{FILE}key_ipv6_prefix = 64"),
            "key_ipv6_prefix: 128 → 64: needs a restart",
        ),
        (format!("{FILE}wieght = 3"), "draft.toml:"),
        (format!("{FILE}udp_ports = 5281"), ":5281"),
        (FILE.replace("5280", "[5280, 5281]"), ":5281"),
        (format!("{FILE}bind_source = '192.0.2.99'"), "192.0.2.99"),
    ] {
        preview(&scene, &text, 1, &["would be refused", part]);
    }
    assert_eq!(scene.warnings(), "[]");
    expect(&scene.proxy, "reload --config other.toml", 2, &["--config"]);
    // The first run of a playbook finds no process.
    scene.proxy.stop();
    preview(&scene, FILE, 0, &["no process runs", "is valid"]);
    preview(&scene, "ports = 0", 1, &["is refused"]);
}

#[test]
fn the_health_warns_while_the_file_differs_from_what_runs() {
    let mut scene = Scene::start(FILE);
    let same = settings(&scene.block, FILE).text();
    for (text, warning) in [
        (
            format!("idle_timeout = 60\n{same}"),
            "differs from what runs, in idle_timeout",
        ),
        (format!("# only a comment\n{same}"), "[]"),
        ("ports = ".to_owned(), "a reload or restart would fail"),
        (format!("udp_timeout = 60\n{same}"), "in udp_timeout"),
    ] {
        scene.proxy.write_config(&text);
        eventually(warning, || scene.warnings().contains(warning));
    }
    expect(&scene.proxy, "status", 0, &["differs from what runs"]);
    scene.command("reload");
    assert_eq!(scene.warnings(), "[]");
}

#[test]
fn an_outage_is_not_reported_as_a_move() {
    let scene = Scene::start(FILE);
    let first = servers(&scene);
    for text in [
        FILE.replace("5280", "5281"),
        format!("{FILE}disabled = true"),
        format!("{FILE}drain = true").replace("'$a', '$b', '$c'", "'192.0.2.1'"),
    ] {
        preview(&scene, &text, 0, &["0 of 6", "and 6 would be refused"]);
    }
    assert_eq!(servers(&scene), first);
}

#[test]
fn it_warns_about_a_hash_without_sticks_and_names_swapped_groups() {
    let hashed = format!("{FILE}sticky = false\nbalance = 'hash'");
    preview(
        &Scene::start(&hashed),
        &hashed.replace(", '$c'", ""),
        0,
        &["the hash would give some clients"],
    );
    let named = |one, other| {
        format!(
            "expiration = 300\nports = 5280\ngroups.{one}.portmap = '$a'\ngroups.{other}.portmap = '$b'"
        )
    };
    preview(
        &Scene::start(&named("a", "b")),
        &named("b", "a"),
        0,
        &["groups.a has the targets that groups.b had"],
    );
}

#[test]
fn a_port_that_is_added_to_a_check_gives_a_warning() {
    for header in ["", "[services.named]"] {
        let file = |ports: &str, check: &str| {
            format!(
                "expiration = 300\n{header}\nservers = ['$a', '$b']\nhealthchecks = [{check}]\nports = {ports}"
            )
        };
        let mut scene = Scene::start(&file("5280", ""));
        let udp = "{ protocol = 'udp', steps = [{ send = 'x' }] }";
        // Each row is a reload from the row before it.
        for (ports, check, added) in [
            ("5280", "{}", None),
            ("[5280, 5281]", "{}", Some("port 5281,")),
            ("[5280, '5290-5291']", "{}", None),
            ("'5290-5291'", "{}", Some("ports 5290-5291,")),
            ("'5290-5292'", "{}", Some("port 5292,")),
            ("[5280, 5281]", "{ port = 5280 }", None),
            ("[5280, 5281]", "{}", Some("port 5281,")),
            ("5280\ngroups.new.portmap = '$a:5282'", "{}", None),
            ("5280\nudp_ports = 5283", "{}", None),
            (
                "5280\nudp_ports = [5283, 5284]",
                udp,
                Some("UDP port 5284,"),
            ),
            ("[5280, 5282]", "{ fall_action = 'Up' }", None),
        ] {
            let text = settings(&scene.block, &file(ports, check)).text();
            scene.proxy.write_config(&text);
            for command in ["reload --dry-run", "reload"] {
                let output = scene.command(command);
                let count = output
                    .matches(&format!("also tests {}", added.unwrap_or("")))
                    .count();
                assert_eq!(count, usize::from(added.is_some()), "{text}\n{output}");
            }
        }
    }
}

#[test]
fn a_named_group_keeps_its_clients_at_another_address() {
    let file = |alder, birch| {
        format!(
            "expiration = 300\nports = 5280\ngroups.alder.portmap = '{alder}'\ngroups.birch.portmap = '{birch}'"
        )
    };
    let mut scene = Scene::start(&file("$a", "$b"));
    servers(&scene);
    // These addresses belong to the other server, so its clients do change servers.
    preview(&scene, &file("$b", "$a"), 0, &["; 6 of 6 clients"]);
    preview(&scene, &file("$a", "$a"), 0, &["; 3 of 6 clients"]);
    let readdressed = file("$a", "$c");
    let denied = format!("{readdressed}\ndeny = '127.0.0.0/8'");
    preview(&scene, &denied, 0, &["and 6 would be refused"]);
    let parts = ["; 0 of 6 clients", "birch would get another address"];
    preview(&scene, &readdressed, 0, &parts);

    let groups = |scene: &Scene| {
        let export = scene.command("sticks export");
        let sticks = export.lines().filter_map(|it| it.rsplit_once(' '));
        Vec::from_iter(sticks.map(|(key_and_group, _)| key_and_group.to_owned()))
    };
    let before = groups(&scene);
    scene.reload(&readdressed);
    servers(&scene);
    assert_eq!(groups(&scene), before);
}
