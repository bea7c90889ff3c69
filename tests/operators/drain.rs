//! `tcpffee drain --wait` on a standalone node.

use std::thread;

use super::{FILE, expect, words};
use crate::services::Scene;
use crate::support::{eventually, proxy};

#[test]
fn it_names_who_is_left_and_returns_when_nobody_is() {
    let mut scene = Scene::start(&FILE.replace("\"5m\"", "1"));
    let (_, open) = scene.open(0, 5280, b"");
    let left = format!("1 stick, 1 connection: {}", scene.block.client(0));
    let timed_out = scene
        .proxy
        .subcommand(&words("drain a --wait --timeout 0.5"));
    expect(&timed_out, 1, &["Up -> Draining", "not empty", &left]);
    expect(
        &scene.proxy.subcommand(&words("drain b --wait")),
        0,
        &["is empty"],
    );
    expect(
        &scene.proxy.subcommand(&words("drain b --timeout 5")),
        2,
        &["--wait"],
    );

    let (state, mark) = (scene.proxy.state().clone(), scene.proxy.log.mark());
    let waiting =
        thread::spawn(move || proxy::subcommand(&state, &words("drain a --wait --timeout 1m")));
    scene
        .proxy
        .log
        .wait_after(mark, "the order", |it| it.contains("`drain a` received"));
    scene.proxy.upgrade();
    assert!(!waiting.is_finished());
    drop(open);
    expect(&waiting.join().unwrap(), 0, &[&left, "group a is empty"]);
    assert_eq!(scene.list("groups")[0]["drained"], true);
}

#[test]
fn no_end_is_promised_and_a_timeout_names_the_remedy() {
    let scene = Scene::start(FILE);
    let give_up = || {
        scene
            .proxy
            .subcommand(&words("drain a --wait --timeout 0.001"))
    };
    assert_eq!(scene.ask(0, 5280), "a");
    expect(&give_up(), 1, &["sticks rebalance"]);
    eventually("status names the condition", || {
        scene.command("status").contains("if no client returns")
    });
    let _open = scene.open(0, 5280, b"");
    scene.command(&format!("sticks remove {}", scene.block.client(0)));
    expect(&give_up(), 1, &["connections close --group"]);
}

#[test]
fn it_fails_if_the_drain_ends_and_says_how_everybody_leaves() {
    let scene = Scene::start(&format!("key = 'everybody'\n{FILE}"));
    assert_eq!(scene.ask(0, 5280), "a");
    let timed_out = scene.proxy.subcommand(&words("drain a --wait --timeout 1"));
    expect(&timed_out, 1, &["sticks move '*' GROUP --close"]);
    scene.command("enable a");
    let state = scene.proxy.state().clone();
    let waiting = thread::spawn(move || proxy::subcommand(&state, &words("drain a --wait")));
    eventually("it drains", || {
        scene.list("groups")[0]["status"] == "Draining"
    });
    scene.command("enable a");
    expect(&waiting.join().unwrap(), 1, &["is Up again"]);
}

#[test]
fn sticks_count_while_only_a_check_disables_the_group() {
    let well = tempfile::NamedTempFile::new().unwrap();
    let check = format!(
        "healthchecks = [{{ command = ['/bin/ls', {:?}], interval = 1, timeout = 1, fall = 1, \
         fall_action = 'Disabled' }}]",
        well.path()
    );
    let scene = Scene::start(&FILE.replace("\"$a\"", &format!("\"$a\", {check}")));
    let has_status = |status: &str| scene.list("groups")[0]["status"] == status;
    eventually("it is Up", || has_status("Up"));
    assert_eq!(scene.ask(0, 5280), "a");
    drop(well);
    eventually("it is Disabled", || has_status("Disabled"));
    let answer = scene
        .proxy
        .subcommand(&words("drain a --wait --timeout 0.3"));
    expect(&answer, 1, &["not empty", "1 stick"]);
}
