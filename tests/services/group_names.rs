//! Which group a name means, if several services have or had a group with that name.

use super::Scene;
use crate::operators::expect;

const TOP_LEVEL: &str = "expiration = 300\nports = 5280\ngroups.birch.portmap = '$b'\n";
const ALDER: &str = "groups.alder.portmap = '$a'\n";
const MAIL: &str = "[services.mail]\nports = 5281\ngroups.alder.portmap = '$a'\n";

#[track_caller]
fn run(scene: &Scene, line: &str, code: i32, parts: &[&str]) {
    let words = Vec::from_iter(line.split(' '));
    expect(&scene.proxy.subcommand(&words), code, parts);
}

#[test]
fn no_command_for_a_removed_group_reaches_another_service() {
    let mut scene = Scene::start(&format!("{TOP_LEVEL}{ALDER}{MAIL}"));
    scene.reload(&format!("{TOP_LEVEL}{MAIL}"));
    let list = scene.proxy.state().path("list");
    std::fs::write(&list, "192.0.2.1 alder\n").unwrap();
    for line in [
        "drain alder",
        "drain alder --wait",
        "disable alder",
        "enable alder",
        "enable alder --wait",
        "connections close --group alder",
        "sticks --group alder",
        "sticks move 192.0.2.1 alder",
        "sticks rebalance --group alder",
        &format!("sticks import {}", list.display()),
    ] {
        run(&scene, line, 1, &["has been removed", "use mail/alder"]);
    }
    assert_eq!(scene.ask(0, 5281), "a");
    assert!(scene.command("sticks --group mail/alder").contains("mail@"));
}

#[test]
fn the_sticks_that_a_removed_group_has_left_are_listed_by_its_name() {
    let mut scene = Scene::start(&format!("{TOP_LEVEL}{ALDER}{MAIL}"));
    scene.command("sticks move 192.0.2.1 alder");
    scene.command("sticks move mail@192.0.2.2 mail/alder");
    scene.reload(&format!("{TOP_LEVEL}{MAIL}"));
    let listed = scene.command("sticks --group alder");
    assert!(
        listed.contains("192.0.2.1") && !listed.contains("mail@"),
        "{listed}"
    );
}

#[test]
fn enable_ends_the_order_of_the_removed_group_and_no_other_also_after_a_restart() {
    let (with_alder, without) = (
        format!("{TOP_LEVEL}{ALDER}{MAIL}"),
        format!("{TOP_LEVEL}{MAIL}"),
    );
    let mut scene = Scene::start(&with_alder);
    scene.command("disable alder --keep");
    scene.command("disable mail/alder");
    scene.reload(&without);
    let mut scene = scene.restart(&without);
    run(
        &scene,
        "enable alder",
        0,
        &["the order that was kept for it has ended"],
    );
    run(&scene, "enable alder", 1, &["use mail/alder"]);
    scene.reload(&with_alder);
    let out = Vec::from_iter(
        scene
            .list("groups")
            .into_iter()
            .filter(|it| it["status"] != "Up"),
    );
    assert_eq!((out.len(), out[0]["service"].as_str()), (1, Some("mail")));
}

#[test]
fn a_short_name_works_while_no_other_group_or_kept_order_has_it() {
    let mut scene = Scene::start(&format!("{TOP_LEVEL}{MAIL}"));
    run(&scene, "drain alder", 0, &["mail/alder: Up -> Draining"]);
    let web = MAIL.replace("mail", "web").replace("5281", "5282");
    scene.reload(&format!("{TOP_LEVEL}{MAIL}{web}"));
    let host = format!("--host {}", scene.block.backend(0));
    run(&scene, "drain alder", 1, &["more than one group", &host]);
    scene.command("drain mail/alder --keep");
    scene.reload(&format!("{TOP_LEVEL}{web}"));
    let refusal = ["mail/alder (removed)", "use web/alder"];
    run(&scene, "drain alder", 1, &refusal);
    scene.command("enable mail/alder");
    run(&scene, "drain alder", 0, &["web/alder: Up -> Draining"]);
}

#[test]
fn a_name_follows_its_server_into_a_renamed_service() {
    let mut scene = Scene::start(&format!("expiration = 300\nports = 5281\n{ALDER}"));
    for service in ["mail", "post"] {
        scene.command("drain alder");
        scene.reload(&format!(
            "expiration = 300\n{}",
            MAIL.replace("mail", service)
        ));
        scene.proxy.upgrade();
        run(
            &scene,
            "enable alder",
            0,
            &[&format!("{service}/alder: Draining -> Up")],
        );
    }
}

#[test]
fn all_groups_of_a_host_get_their_orders_in_one_command() {
    let check = "healthchecks = [{ port = 5280, interval = 0.2 }]\n";
    let web = MAIL.replace("mail", "web").replace("5281", "5282");
    let scene = Scene::start(&format!("expiration = 300\n{MAIL}{check}{web}{check}"));
    let commands = [
        "drain",
        "disable",
        "enable",
        "drain --wait",
        "enable --wait",
    ];
    for command in commands {
        let line = format!("{command} --host {}", scene.block.backend(0));
        run(
            &scene,
            &line,
            0,
            &["group mail/alder: ", "group web/alder: "],
        );
    }
    let mark = scene.proxy.log.mark();
    scene.command("reload");
    scene
        .proxy
        .log
        .wait_after(mark, "the reload", |it| it.contains("`reload` received"));
    let received = scene
        .proxy
        .log
        .text()
        .matches("received by the control socket")
        .count();
    assert_eq!(received, commands.len() + 1);
}
