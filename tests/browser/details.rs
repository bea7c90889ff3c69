//! The dashboard says what its values cover, hides no failing check, and keeps the operator's place.

use std::io::Write;

use super::{count, enter, open_scene};
use crate::services::Scene;
use crate::support::{Backend, client};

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

    for typo in [
        "127.0.0.256",
        "127.0.9/24",
        "127,0,9,1",
        "127.0.9.l",
        "127.0.*.*",
        "2001:db8:1",
    ] {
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

#[test]
#[ignore = "needs chromium"]
fn checks_have_different_titles_and_their_latest_errors_are_shown() {
    let scene = Scene::start(
        "expiration = 300\nports = 5280\n[groups.a]\nportmap = '$a'\n\
         healthchecks = [{ interval = 9 }, { interval = 9, port = 5281 }, { interval = 9, fall = 7 }]\n\
         [groups.b]\nportmap = '$b'\n\
         healthchecks = [{ http_target = '/health', port = 5289, interval = 0.3, timeout = 0.3, fall = 1 }]",
    );
    scene.wait_status("b", "Draining");
    let mut browser = open_scene(&scene);
    let titles =
        "[...document.querySelectorAll('.check h4')].map((it) => it.textContent).sort().slice(1)";
    let expected = [
        "TCP every 9 s (fall 3)",
        "TCP every 9 s (fall 7)",
        "TCP on port 5281 every 9 s",
    ];
    assert_eq!(browser.evaluate(titles), serde_json::json!(expected));

    browser.wait_text("#verdict-concerns", "group b is Failing: health check");
    let _server = Backend::start("b", scene.block.backend(1), &[5289], |it| {
        // The check may leave at any time.
        let _ = (&*it.stream).write_all(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n");
        client::drain(&it.stream);
    });
    for place in ["#verdict-concerns", "#groups .reason"] {
        browser.wait_text(place, "answered 503");
    }
}

#[test]
#[ignore = "needs chromium"]
fn backups_a_denied_network_and_a_connection_to_a_removed_service_are_found() {
    let web = "expiration = 300\n[services.web]\nports = 5280\ndeny = '192.0.2.0/24'\n\
               groups.a.portmap = '$a'\ngroups.b = { portmap = '$b', backup = true }";
    let mut scene = Scene::start(&format!(
        "{web}\n[services.old]\nports = 5281\nservers = '$c'"
    ));
    let _open = scene.open(0, 5281, b"");
    scene.reload(web);
    let mut browser = open_scene(&scene);
    enter(&mut browser, "groups-filter", "backup");
    browser.wait_text("#groups-summary", "1 up of 2 groups");
    browser.wait_text("#groups h3", "web/b");

    enter(&mut browser, "search-text", "192.0.2.128/25");
    browser.wait_text(".explanation .badge", "Refused");
    browser.wait_text(".explanation > p", "deny has 192.0.2.0/24");
    enter(&mut browser, "search-text", "198.51.100.0/24");
    browser.wait_text("#search-state", "No stick of 198.51.100.0/24");
    assert_eq!(browser.text("#search-found"), "");

    enter(
        &mut browser,
        "search-text",
        &scene.block.client(0).to_string(),
    );
    browser.wait_text("#search-found > table", "5281/tcp");
    browser.wait_text("#search-found > p", "no longer configured");
    assert_eq!(browser.failed_answers(), Vec::<String>::new());
}
