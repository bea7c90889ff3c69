//! The dashboard says what its values cover, hides no failing check, and keeps the operator's place.

use super::{count, enter, open_scene};
use crate::services::Scene;

const FOCUSED: &str = "document.activeElement";

#[test]
#[ignore = "needs chromium"]
fn each_value_names_its_time_and_service_and_old_values_are_marked() {
    let mut scene = Scene::start(
        "[services.web]\nports = 5280\nexpiration = 300\nservers = '$a'\n\
         [services.mq]\nports = 5281\nexpiration = 7\nkey = 'mqtt-client-id'\nservers = '$b'",
    );
    for client in 0..51 {
        scene.open(client, 5280, b"");
    }
    let mut browser = open_scene(&scene);
    browser.wait_text("#endings-period", "Since ");
    browser.wait_text(".tile .scale", "since ");
    browser.wait_text("#process", "mq: mqtt-client-id; web: address");
    browser.wait_text("#process", "mq: 7 s after the last activity; web: 5 min");

    for typo in ["127.0.0.256", "127.0.9/24", "127,0,9,1", "127.0.9.l"] {
        enter(&mut browser, "search-text", typo);
        browser.wait_text("#search-found > p", &format!("{typo:?} is no IP address"));
        browser.wait_text(".explanation .badge", "Unknown key");
        assert!(!browser.text("#search-found").contains("firewall"));
    }
    let explained = scene.command("explain 127,0,9,1");
    assert!(explained.starts_with("the key "), "{explained}");
    enter(&mut browser, "search-text", "meter-17");
    browser.wait_text(".explanation .badge", "Would be served");

    let client = scene.block.client(0).to_string();
    scene.ask(0, 5280);
    scene.command(&format!("sticks remove web@{client}"));
    scene.ask(0, 5280);
    enter(&mut browser, "search-text", &client);
    browser.wait_text(".explanation", "Earlier groups");
    let has_usual_time =
        r"/Earlier groups([\d-]+ )?\d\d:\d\d:\d\d: /.test(document.body.textContent)";
    assert_eq!(browser.evaluate(has_usual_time), true);

    enter(&mut browser, "search-text", "127.0.0.0/8");
    browser.wait_text("#search-state", "50 sticks");
    browser.evaluate("document.getElementById('search-more').focus()");
    browser.press_enter();
    browser.wait_text("#search-state", "51 sticks");
    assert_eq!(browser.evaluate(&format!("{FOCUSED}.id")), "search-found");

    browser.look_as("light", 360);
    scene.proxy.stop();
    browser.wait_text(".link", "the values are old");
    let top = "scrollTo(0, 900); [scrollY, document.querySelector('.bar').getBoundingClientRect().top].join()";
    assert_eq!(browser.evaluate(top), "900,0");
}

#[test]
#[ignore = "needs chromium"]
fn a_check_that_only_watches_is_shown_and_an_open_row_stays() {
    let unchecked = String::from_iter((0..29).map(|id| format!("groups.{id}.portmap = '$a'\n")));
    let scene = Scene::start(&format!(
        "sticky = false\nports = 5280\n{unchecked}groups.29 = {{ portmap = '$b', \
         healthchecks = [{{ port = 5297, fall = 1, fall_action = 'Up' }}] }}"
    ));
    let mut browser = open_scene(&scene);
    browser.wait_text("#group-rows > [data-level=warning]", "refused");
    browser.wait_text("#verdict-concerns", "group 29 is Up, but");
    assert!(scene.command("status --filter failing").contains("refused"));

    scene.command("drain 28");
    let row = "[data-row=\"28\"]";
    browser.click(&format!("{row} summary"));
    browser.evaluate(&format!("document.querySelector('{row} summary').focus()"));
    scene.command("enable 28");
    browser.wait_text(&format!("{row} .group .status"), "Up");
    let focused_row = format!("{FOCUSED}.parentElement.dataset.row");
    assert_eq!(browser.evaluate(&focused_row), "28");

    enter(&mut browser, "groups-filter", "failing");
    browser.wait_text("#groups h3", "Group 29");
    assert_eq!(count(&mut browser, ".group"), 1);
}

#[test]
#[ignore = "needs chromium"]
fn a_failed_connection_keeps_the_focus_when_another_arrives() {
    let scene =
        Scene::start("sticky = false\nports = 5280\nservers = '$a'\ndeny = ['127.0.0.0/8']");
    let [first, second] = [0, 1].map(|it| scene.block.client(it).to_string());
    scene.expect_reset(0, 5280);
    let mut browser = open_scene(&scene);
    browser.wait_text("#failures button", &first);
    browser.evaluate("document.querySelector('#failures button').focus()");
    scene.expect_reset(1, 5280);
    browser.wait_text("#failures button", &second);
    assert_eq!(browser.evaluate(&format!("{FOCUSED}.textContent")), first);
}
