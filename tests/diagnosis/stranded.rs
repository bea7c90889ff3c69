//! Known clients stay at a dead server that is drained, or has no check. `status`, the log and `explain`
//! name the command that moves them.

use super::expect;
use crate::layouts::{PORT, Site, greet};
use crate::services::{Scene, settings};
use crate::support::cluster::network;
use crate::support::host::Host;
use crate::support::{AddressBlock, Backend, Proxy, cannot_run, client, eventually};

const TWO: &str = "expiration = '5m'\nports = 5280\nconnect_timeout = 1\ngroups.a.portmap = '$a'\ngroups.b.portmap = '$b'\n";
const CHECK: &str = "groups.a.healthchecks = [{ interval = 0.2, timeout = 0.2 }]\n";

/// Starts a proxy whose client 0 belongs to the group "a".
fn with_known_client(file: &str) -> Scene {
    let scene = Scene::start(file);
    scene.command(&format!("sticks move {} a", scene.block.client(0)));
    scene
}

/// Stops the server "a", and lets client 0 connect.
fn lose_server(scene: &mut Scene) {
    scene.stop_server("a");
    let _ = client::ask(scene.block.client(0), scene.block.listener(5280));
}

/// Returns the lines of `status` and of the log about the refused connect.
fn warnings(proxy: &Proxy) -> [String; 2] {
    let logged = proxy
        .log
        .wait("a refusal", |it| it.contains("does not answer at"));
    let status = proxy.subcommand(&["status"]).text;
    let shown = status.lines().find(|it| it.contains("refuses the clients"));
    [shown.expect(&status).to_owned(), logged]
}

#[track_caller]
fn assert_advice(proxy: &Proxy, client: &str, group: &str, why: &str) {
    let command = format!("disable {group}`");
    for line in warnings(proxy) {
        for part in ["known clients stay", why, &command] {
            assert!(line.contains(part), "{part:?} is not in {line:?}");
        }
    }
    expect(proxy, &format!("explain {client}"), 0, &[&command]);
}

#[track_caller]
fn assert_no_advice(scene: &Scene) {
    for line in warnings(&scene.proxy) {
        assert!(
            !line.contains("stay") && !line.contains("disable"),
            "{line}"
        );
    }
}

#[test]
fn the_advice_moves_stranded_clients_and_outlasts_a_reload() {
    let in_file = format!("{CHECK}groups.a.drain = true");
    for (lines, order, why) in [
        (CHECK, Some("drain a"), "is drained"),
        (&in_file, None, "is drained"),
        ("", None, "no health check"),
    ] {
        let mut scene = with_known_client(&format!("{TWO}{lines}"));
        if let Some(order) = order {
            scene.command(order);
        }
        lose_server(&mut scene);
        assert_advice(&scene.proxy, &scene.block.client(0).to_string(), "a", why);
        scene.command("disable a");
        assert!(!scene.warnings().contains("known clients stay"));
        scene.command("reload");
        assert_eq!(scene.ask(0, 5280), "b");
    }
}

#[test]
fn there_is_no_advice_if_no_other_group_of_the_service_would_take_the_clients() {
    let other_service = "services.other = { ports = 5281, servers = ['$c'] }";
    for line in ["groups.b.drain = true", "groups.b.clients = '192.0.2.0/24'"] {
        let mut scene = with_known_client(&format!("{TWO}{line}\n{other_service}"));
        lose_server(&mut scene);
        assert_no_advice(&scene);
    }
}

#[test]
fn there_is_no_advice_while_the_other_server_fails_clients_too() {
    let mut scene = with_known_client(TWO);
    scene.command(&format!("sticks move {} b", scene.block.client(1)));
    let explain = format!("explain {}", scene.block.client(0));
    let advises = |scene: &Scene| {
        ["status", &explain].map(|line| {
            let output = scene.proxy.subcommand(&Vec::from_iter(line.split(' ')));
            output.text.contains("`tcpffee disable")
        })
    };
    lose_server(&mut scene);
    assert_eq!(advises(&scene), [true; 2]);
    scene.stop_server("b");
    scene.expect_reset(1, 5280);
    assert_eq!(advises(&scene), [false; 2]);
    scene.start_server("b");
    assert_eq!(scene.ask(1, 5280), "b");
    assert_eq!(advises(&scene), [true; 2]);
}

/// Starts `tcpffee OPTION run` in the folder `/`, and returns the command that its log advises for a
/// dead server.
fn logged_advice(option: &str) -> String {
    let block = AddressBlock::claim();
    let [mut dying, _other] = [0, 1].map(|it| Backend::echo("a", block.backend(it), &[5280]));
    let proxy = Proxy::builder(&settings(&block, &format!("{TWO}groups.b.backup = true")))
        .wrapped(&["sh", "-c", &format!(r#"cd / && exec "$0" {option} "$@""#)])
        .launch();
    proxy.log.wait("the start", |it| it.contains(" ready: "));
    let ask = || client::ask(block.client(0), block.listener(5280));
    ask().unwrap();
    dying.stop_listening();
    let _ = ask();
    let line = proxy.log.wait("advice", |it| it.contains("moves them"));
    line.split('`').nth(1).unwrap().to_owned()
}

#[test]
fn the_log_advises_commands_with_the_state_folder_of_its_process() {
    assert_eq!(logged_advice(""), "tcpffee disable a");
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().display();
    assert_eq!(
        logged_advice(&format!("--state .{folder}")),
        format!("tcpffee --state {folder} disable a")
    );
}

#[test]
fn neither_log_nor_commands_add_the_state_folder_to_the_text_of_a_user() {
    let (block, folder) = (AddressBlock::claim(), tempfile::tempdir().unwrap());
    let words = "tcpffee check failed, see `tcpffee status`";
    let check = format!(
        "healthchecks = [{{ interval = 1, timeout = 1, fall = 1, command = ['/bin/sh', '-c', 'echo \"$0\"; exit 1', '{words}'] }}]"
    );
    let script = format!(r#"exec "$0" --state {} "$@""#, folder.path().display());
    let proxy = Proxy::builder(&settings(&block, &format!("{check}\n{TWO}")))
        .wrapped(&["sh", "-c", &script])
        .launch();
    let line = proxy
        .log
        .wait("the check's output", |it| it.contains("check failed"));
    assert!(line.contains(words), "{line}");
    proxy.log.wait("the start", |it| it.contains(" ready: "));
    for command in [&["status"][..], &["explain", "192.0.2.7"]] {
        let state = ["--state", folder.path().to_str().unwrap()];
        let text = || proxy.subcommand(&[&state, command].concat()).text;
        eventually("the check's output is shown unchanged", || {
            text().contains(words)
        });
    }
}

#[test]
#[ignore = "needs root"]
fn the_log_of_an_instance_advises_commands_with_its_name() {
    let host = Host::new().unwrap_or_else(|reason| cannot_run(reason));
    for folder in ["/run", "/var/lib"] {
        host.mount_small_disk(folder.as_ref(), 1 << 20);
    }
    let advice = host.run(|| logged_advice("--name licences"));
    assert_eq!(advice, "tcpffee --name licences disable a");
}

#[test]
fn there_is_no_advice_if_a_check_will_move_the_clients() {
    let slow_check = "groups.a.healthchecks = [{ interval = 1, fall = 1000 }]";
    let mut scene = with_known_client(&format!("{TWO}{slow_check}"));
    lose_server(&mut scene);
    assert_no_advice(&scene);
}

#[test]
fn there_is_no_advice_if_only_a_new_client_has_tried_the_server() {
    let mut scene = Scene::start(&format!("{TWO}groups.b.backup = true"));
    scene.stop_server("a");
    assert_eq!(scene.ask(0, 5280), "b");
    assert_no_advice(&scene);
}

#[test]
#[ignore = "needs root"]
fn in_a_pair_the_node_that_resets_the_clients_gives_the_advice() {
    let check = "healthchecks = [{ interval = 1, timeout = 1 }]";
    for (check, is_in_file, why) in [
        (check, false, "is drained"),
        (check, true, "is drained"),
        ("", false, "no health check"),
    ] {
        let mut site = Site::new(&[1, 2]);
        let [mut dying, _other] = [0, 1].map(|it| site.server(it, &[PORT], greet));
        site.start(&format!(
            "ports = 5290\nconnect_timeout = 1\ngroups.0.portmap = '$0'\ngroups.1.portmap = '$1'\n{check}"
        ));
        site.import(0..1, 0, 200);
        site.wait_sticks(1);
        // Node 2 drains the group, but the client uses node 1.
        if is_in_file {
            let config = site.cluster.config.clone();
            let config = config.with(|it| it.group_set(0, "drain", true));
            assert_eq!(site.cluster.node_mut(2).reload(&config).code, 0);
            site.wait_statuses(&["Draining", "Up"]);
        } else if !check.is_empty() {
            site.expect("drain 0", &[]);
            site.wait_statuses(&["Draining", "Up"]);
        }
        dying.stop_listening();
        eventually("the check, if any, has failed", || {
            check.is_empty()
                || site.page("groups")[0]["reason"]
                    .to_string()
                    .contains("health check")
        });
        assert_eq!(site.ask(0, PORT), "-");
        let client = network::client(0).to_string();
        let node = site.cluster.node(1).process();
        assert_advice(node, &client, "0", why);
        site.expect("disable 0", &[]);
        site.expect("reload", &[]);
        site.command("reload");
        site.wait_statuses(&["Disabled", "Up"]);
        assert_eq!(site.ask(0, PORT), "1");
    }
}
