//! The dashboard shows a failure while it lasts, and no longer.

use super::chromium::Browser;
use super::{enter, open_scene};
use crate::services::Scene;
use crate::support::{Backend, eventually};

/// Two servers whose checks run often, but take no server out during a test.
const CHECKED: &str = "expiration = 300\nconnect_timeout = 0.3\nhealthchecks = [{ interval = 0.3, timeout = 0.3, fall = 1000 }]\n\
                       groups.a.portmap = '$a'\ngroups.b.portmap = '$b'\n";

/// Repeats the search for a client until the answer has this badge, and returns the answer.
fn search(browser: &mut Browser, scene: &Scene, client: u32, badge: &str) -> String {
    eventually(badge, || {
        enter(
            browser,
            "search-text",
            &scene.block.client(client).to_string(),
        );
        browser.wait_text("#search-state", "as of");
        browser.text(".explanation .badge") == badge
    });
    browser.text(".explanation")
}

#[test]
#[ignore = "needs chromium"]
fn a_client_is_served_again_once_the_check_of_its_server_passes() {
    let mut scene = Scene::start(&format!("ports = 5280\n{CHECKED}"));
    let mut browser = open_scene(&scene);
    let own = scene.ask(0, 5280);
    scene.stop_server(&own);
    scene.expect_reset(0, 5280);
    browser.wait_text("#groups-summary", "1 failing, 1 up");
    browser.wait_text("#groups .targets", "failed connect");
    assert_eq!(browser.text("#groups .ended"), "", "a second count");
    let answer = search(&mut browser, &scene, 0, "May fail");
    assert!(answer.contains(&format!("disable {own}")), "{answer}");

    scene.start_server(&own);
    browser.wait_text("#groups-summary", "2 up");
    browser.wait_text("#verdict-headline", "All is well");
    let answer = search(&mut browser, &scene, 0, "Served");
    assert!(!answer.contains("What to do"), "{answer}");
    assert!(!scene.command("status").contains("Failing"));
}

#[test]
#[ignore = "needs chromium"]
fn an_added_port_may_fail_until_the_servers_open_it() {
    let mut scene = Scene::start(&format!("ports = 5280\n{CHECKED}"));
    let mut browser = open_scene(&scene);
    eventually("both servers have passed", || {
        let checks = scene.list("healthchecks");
        checks.iter().all(|it| it["targets"][0]["passed"] != 0)
    });
    scene.ask(0, 5280);
    search(&mut browser, &scene, 0, "Served");
    scene.reload(&format!("ports = [5280, 5289]\n{CHECKED}"));
    browser.wait_text("#verdict-concerns", "health checks ignore port 5289");
    for client in [0, 1] {
        let answer = search(&mut browser, &scene, client, "May fail");
        assert!(answer.contains(":5289: connection refused"), "{answer}");
        let other_port = format!("explain {} --port 5280", scene.block.client(client));
        eventually("the open port is served", || {
            scene.command(&other_port).contains("would be served")
        });
    }

    scene.expect_reset(0, 5289);
    browser.wait_text("#groups .status", "Failing");
    eventually(
        "a move is not advised, as the other server lacks the port too",
        || !search(&mut browser, &scene, 0, "May fail").contains("disable"),
    );

    let _servers = [0, 1].map(|it| Backend::echo("new", scene.block.backend(it), &[5289]));
    browser.wait_text("#groups-summary", "2 up");
    browser.wait_text("#verdict-headline", "All is well");
    search(&mut browser, &scene, 0, "Served");
}
