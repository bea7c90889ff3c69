//! What the log says about orders when a start or an upgrade applies an edited file.

use std::net::TcpListener;

use super::{Scene, settings};

const ENDED: &str = "the order has ended, because no group inherits it";

fn file(service: &str, ports: &str) -> String {
    format!(
        "expiration = 300\n[services.{service}]\nports = {ports}\n\
         groups.alder.portmap = '$a'\ngroups.birch.portmap = '$b'\n"
    )
}

fn with_disabled_group(file: &str) -> Scene {
    let scene = Scene::start(file);
    scene.command("disable alder");
    scene
}

/// Returns the log's warnings about orders, up to a command that this function gives.
fn warnings(scene: &Scene) -> Vec<String> {
    let (log, mark) = (&scene.proxy.log, scene.proxy.log.mark());
    scene.command("reload --dry-run");
    log.wait_after(mark, "the command", |it| it.contains("`reload --dry-run`"));
    let text = log.text();
    let about_orders = text
        .lines()
        .filter(|it| it.contains("WARN") && it.contains("order"));
    about_orders.map(str::to_owned).collect()
}

#[track_caller]
fn assert_one_warning(scene: &Scene, parts: &[&str]) {
    let found = warnings(scene);
    let has_parts = |line: &str| parts.iter().all(|it| line.contains(it));
    assert!(matches!(&found[..], [line] if has_parts(line)), "{found:?}");
}

#[test]
fn a_start_logs_inherited_and_ended_orders_and_no_others() {
    let scene = with_disabled_group(&file("trial", "[5280, 5281]"));
    let scene = scene.restart(&file("trial", "[5280, 5281]"));
    assert_eq!(warnings(&scene), [""; 0]);

    let scene = scene.restart(&file("shop", "[5280, 5281]"));
    assert_one_warning(
        &scene,
        &["group trial/alder", "shop/alder inherits the order"],
    );

    let split = file("shop", "5280") + &file("mail", "5281").replace("expiration = 300", "");
    let scene = scene.restart(&split);
    assert_one_warning(
        &scene,
        &["shop/alder stays Disabled", "mail/alder inherits"],
    );

    scene.command("enable mail/alder");
    let scene = scene.restart(&file("store", "5282"));
    assert_one_warning(&scene, &["group shop/alder", ENDED]);
    assert_eq!(scene.of_group("alder", "status"), "Up");
}

#[test]
fn an_upgrade_logs_an_ended_order_only_if_it_succeeds() {
    let mut scene = with_disabled_group(&file("trial", "5280"));
    let edited = settings(&scene.block, &file("shop", "5281"));
    scene.proxy.write_config(&edited.text());
    let obstacle = TcpListener::bind(scene.block.listener(5281)).unwrap();
    assert_eq!(scene.proxy.subcommand(&["upgrade"]).code, 6);
    assert_eq!(scene.of_group("alder", "status"), "Disabled");
    drop(obstacle);
    scene.proxy.upgrade();
    assert_one_warning(&scene, &["group trial/alder", ENDED]);
}
