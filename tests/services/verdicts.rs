//! When known clients leave a server that fails its checks, and when it may come back.

use std::time::{Duration, Instant};

use super::{Scene, settings};
use crate::support::client::{self, StreamEnd};
use crate::support::{HealthServer, eventually};

const FAST: &str = "interval = 0.3, timeout = 0.3, fall = 2";

/// The groups "main" and "spare" at the servers "a" and "b".
fn file(service: &str, check: &str) -> String {
    format!(
        "expiration = 300\n[services.db]\nports = 5280\nconnect_timeout = 1\n{service}\n\
         groups.main.portmap = '$a'\ngroups.spare = {{ portmap = '$b', backup = true }}\n\
         healthchecks = [{{ {check} }}]"
    )
}

fn wait_passing(scene: &Scene, mark: usize) {
    scene.proxy.log.wait_after(mark, "the check passes", |it| {
        it.contains("db/main") && it.contains("has passed")
    });
}

#[test]
fn failed_connects_begin_a_streak_early_but_do_not_shorten_it() {
    let mut scene = Scene::start(&file("", "interval = 3600, fall = 1"));
    assert_eq!(scene.ask(0, 5280), "a");
    scene.stop_server("a");
    eventually("the check runs early", || {
        client::ask(scene.block.client(0), scene.block.listener(5280)).is_ok()
    });
    let mut scene = Scene::start(&file("", "interval = 2, fall = 3"));
    assert_eq!(scene.ask(0, 5280), "a");
    let stopped = Instant::now();
    scene.stop_server("a");
    eventually("the client moves", || {
        client::ask(scene.block.client(0), scene.block.listener(5280)).is_ok()
    });
    assert!(
        stopped.elapsed() > Duration::from_millis(3_900),
        "{:?}",
        stopped.elapsed()
    );
}

#[test]
fn a_connection_that_the_server_has_closed_holds_no_client_and_is_not_reset() {
    let mut scene = Scene::start(&file("half_closed_timeout = 3600", FAST));
    let (_, pooled) = scene.open(0, 5280, b"");
    scene.stop_server("a");
    eventually("the client moves", || {
        client::ask(scene.block.client(0), scene.block.listener(5280)).is_ok_and(|it| it == "b")
    });
    assert_ne!(client::drain(&pooled).1, StreamEnd::Reset);
}

#[test]
fn everybody_moves_at_the_verdict_although_nobody_connects() {
    for action in ["Disabled", "Draining"] {
        let check = format!("{FAST}, rise = 1, fall_action = '{action}'");
        let text = file("key = 'everybody'", &check);
        let mut scene = Scene::start(&text);
        assert_eq!(scene.ask(0, 5280), "a");
        // The replica is promoted only after the verdict.
        scene.stop_server("b");
        scene.wait_status("spare", action);
        scene.stop_server("a");
        scene.wait_status("main", action);
        scene.start_server("b");
        let line = "everybody has moved from group db/main to group db/spare";
        scene.proxy.log.wait("the move", |it| it.contains(line));
        scene.start_server("a");
        scene.wait_status("main", "Up");
        assert_eq!(scene.restart(&text).ask(0, 5280), "b", "{action}");
    }
}

#[test]
fn everybody_stays_with_a_draining_server_that_works() {
    let mut scene = Scene::start(&file("key = 'everybody'", FAST));
    let pages = [0, 1].map(|it| HealthServer::start(scene.block.backend(it)));
    scene.reload(&file(
        "key = 'everybody'",
        &format!("{FAST}, port = 5294, http_target = '/'"),
    ));
    assert_eq!(scene.ask(0, 5280), "a");
    pages[0].set_well(false);
    scene.wait_status("main", "Draining");
    pages[0].wait_asked(3);
    assert_eq!(scene.ask(0, 5280), "a");
}

#[test]
fn with_manual_rise_a_server_stays_out_until_it_is_enabled() {
    for action in ["Disabled", "Draining"] {
        let text = file(
            "",
            &format!("{FAST}, rise = 'manual', fall_action = '{action}'"),
        );
        let mut scene = Scene::start(&text);
        assert_eq!(scene.ask(0, 5280), "a");
        scene.stop_server("a");
        let is_held = |scene: &Scene| scene.warnings().contains("stays out until tcpffee enable");
        eventually("it is held", || is_held(&scene));
        assert_eq!(
            scene.ask(0, 5280),
            "b",
            "a hold keeps nobody at a dead server"
        );
        let mark = scene.proxy.log.mark();
        scene.start_server("a");
        wait_passing(&scene, mark);
        scene.reload(&text.replace("300", "301"));
        scene.proxy.upgrade();
        scene = scene.restart(&text);
        assert!(is_held(&scene), "{}", scene.warnings());
        assert_eq!(scene.of_group("main", "status"), action);
        assert_eq!(scene.ask(1, 5280), "b");
        scene.command("enable main");
        eventually("it is back", || scene.warnings() == "[]");
        assert_eq!(scene.ask(2, 5280), "a");
    }
}

#[test]
fn a_server_that_is_enabled_while_it_fails_comes_back_when_it_passes() {
    let mut scene = Scene::start(&file("", &format!("{FAST}, rise = 'manual'")));
    assert_eq!(scene.ask(0, 5280), "a");
    scene.stop_server("a");
    scene.wait_status("main", "Draining");
    scene.command("enable main");
    assert_eq!(scene.of_group("main", "status"), "Draining");
    scene.start_server("a");
    scene.wait_status("main", "Up");
}

const MANUAL: &str =
    "interval = 0.3, timeout = 0.3, fall = 2, rise = 'manual', fall_action = 'Disabled'";

/// Returns a file in which "spare" is no backup.
fn equals(service: &str) -> String {
    file(service, MANUAL).replace(", backup = true", "")
}

fn wait_saved(scene: &Scene) {
    eventually("both passes are saved", || {
        let saved = std::fs::read_to_string(scene.proxy.state().health_path());
        saved.is_ok_and(|it| it.matches("passing").count() == 2)
    });
}

/// Serves a client at "a", stops the proxy, and starts it again while `server` is stopped.
fn restarted_without(server: &str, text: &str) -> Scene {
    let mut scene = Scene::start(text);
    wait_saved(&scene);
    scene.command("drain spare");
    assert_eq!(scene.ask(0, 5280), "a");
    scene.command("enable spare");
    assert_eq!(scene.proxy.stop(), 0);
    scene.stop_server(server);
    scene.proxy = scene.proxy.start_again(&settings(&scene.block, text));
    scene
}

fn assert_main_stays_out(scene: &mut Scene) {
    eventually("the spare serves", || {
        client::ask(scene.block.client(1), scene.block.listener(5280)).is_ok_and(|it| it == "b")
    });
    scene.start_server("a");
    eventually("it is held", || {
        scene.warnings().contains("stays out until tcpffee enable")
    });
    assert_eq!(scene.ask(2, 5280), "b");
    scene.command("enable main");
    scene.wait_status("main", "Up");
}

#[test]
fn a_primary_that_fails_during_a_restart_is_held_once_the_spare_has_served() {
    for service in [
        "",
        "sticky = false",
        "key = 'everybody'",
        "key = 'everybody'\nfailback = true",
    ] {
        let mut scene = restarted_without("a", &file(service, MANUAL));
        scene.wait_status("main", "Disabled");
        assert_main_stays_out(&mut scene);
    }
}

#[test]
fn a_failure_during_a_restart_is_remembered_through_further_restarts_and_upgrades() {
    for text in [file("", MANUAL), equals("key = 'everybody'")] {
        let mut scene = restarted_without("a", &text);
        scene.wait_status("main", "Disabled");
        scene = scene.restart(&text);
        scene.proxy.upgrade();
        assert_main_stays_out(&mut scene);
    }
}

#[test]
fn after_a_restart_the_spare_gets_no_client_of_a_primary_before_the_verdict() {
    let mut scene = restarted_without("a", &file("", &MANUAL.replace("fall = 2", "fall = 1000")));
    scene.expect_reset(1, 5280);
    scene.start_server("a");
    assert_eq!(scene.ask(2, 5280), "a");
}

#[test]
fn a_spare_that_fails_its_check_has_not_replaced_the_primary() {
    let check = format!("{MANUAL}, port = 5294, http_target = '/'").replace("Disabled", "Draining");
    let text = file("", &check);
    let mut scene = Scene::start(&text);
    let pages = [0, 1].map(|it| HealthServer::start(scene.block.backend(it)));
    wait_saved(&scene);
    scene.command("drain main");
    assert_eq!(scene.ask(0, 5280), "b");
    scene.command("enable main");
    assert_eq!(scene.proxy.stop(), 0);
    pages.iter().for_each(|it| it.set_well(false));
    scene.proxy = scene.proxy.start_again(&settings(&scene.block, &text));
    scene.wait_status("main", "Draining");
    assert_eq!(scene.ask(0, 5280), "b");
    pages[0].set_well(true);
    scene.wait_status("main", "Up");
}

#[test]
fn a_primary_that_only_boots_later_than_the_proxy_comes_up_by_itself() {
    for service in ["", "key = 'everybody'\nfailback = true"] {
        let mut scene = restarted_without("a", &file(service, MANUAL));
        scene.wait_status("main", "Disabled");
        scene.start_server("a");
        scene.wait_status("main", "Up");
        assert_eq!(scene.ask(1, 5280), "a");
    }
}

#[test]
fn a_standby_or_an_equal_server_that_boots_late_is_not_held() {
    for text in [file("", MANUAL), equals("key = 'everybody'"), equals("")] {
        let mut scene = restarted_without("b", &text);
        scene.wait_status("spare", "Disabled");
        assert_eq!(scene.ask(0, 5280), "a");
        scene.start_server("b");
        scene.wait_status("spare", "Up");
    }
}

#[test]
fn a_failing_server_that_was_enabled_is_not_held_again_after_a_restart() {
    let text = file("", MANUAL);
    let mut scene = restarted_without("a", &text);
    scene.wait_status("main", "Disabled");
    scene.command("enable main");
    scene = scene.restart(&text);
    assert_eq!(scene.ask(1, 5280), "b");
    scene.start_server("a");
    scene.wait_status("main", "Up");
}
