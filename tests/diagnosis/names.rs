//! People see names, no hashes and no secrets, and a short `status` even with many groups.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use super::expect;
use crate::services::{Scene, settings};
use crate::support::{Backend, client, eventually, http};

const FILE: &str = "expiration = 300\nservices.shop = { ports = 5280, servers = '$a' }\n\
                    services.mail = { ports = 5281, servers = ['$a:5281', '$b'] }";

#[test]
fn groups_have_their_names_in_commands_api_and_metrics() {
    let scene = Scene::start(FILE);
    let _open = scene.open(1, 5280, b"");
    let (a, name) = (
        scene.block.backend(0),
        format!("shop/{}", scene.block.backend(0)),
    );
    let id =
        http::json(scene.proxy.statistics(), &format!("/api/v1/groups/{name}"))["id"].to_string();
    for command in ["sticks", "connections"] {
        assert!(!expect(&scene.proxy, command, 0, &[&name]).contains(&id));
    }
    for path in ["stick_table", "connections"] {
        assert_eq!(scene.list(&format!("{path}?group={name}")).len(), 1);
        assert_eq!(scene.list(&format!("{path}?group=mail/{a}:5281")).len(), 0);
    }
    let metrics = scene.metrics();
    assert!(metrics.contains(&format!(
        "tcpffee_group_sticks{{group=\"{id}\",name=\"{a}\",service=\"shop\"}} 1"
    )));
    assert!(metrics.contains("tcpffee_service_groups_up{service=\"mail\"} 2"));
}

#[test]
fn an_order_for_a_host_reaches_all_its_groups() {
    let scene = Scene::start(FILE);
    for (order, status, count) in [
        ("drain --wait", "Draining", 2),
        ("disable --keep", "Disabled", 2),
        ("enable", "Up", 3),
    ] {
        scene.command(&format!("{order} --host {}", scene.block.backend(0)));
        assert_eq!(
            scene
                .list("groups")
                .iter()
                .filter(|it| it["status"] == status)
                .count(),
            count
        );
    }
    expect(
        &scene.proxy,
        "drain --host 192.0.2.1",
        1,
        &["no group has a target"],
    );
    expect(&scene.proxy, "drain", 2, &["GROUP"]);
    expect(
        &scene.proxy,
        "enable a --host 192.0.2.1",
        2,
        &["cannot be used with"],
    );
}

#[test]
fn the_query_of_a_check_is_shown_nowhere() {
    let file = |query: &str| {
        format!(
            "expiration = 9\nports = 5280\nservers = '$a'\nhealthchecks = [{{ http_target = '/up?{query}', port = 5297, interval = 0.1, fall = 1 }}]"
        )
    };
    let mut scene = Scene::start(&file("token=sesame"));
    eventually("the check fails", || scene.warnings().contains("/up?***"));
    let mut shown =
        scene.proxy.subcommand(&["status"]).text + &scene.command("check") + &scene.metrics();
    for query in ["token=sesame2", "token=sesame with spaces"] {
        shown += &scene
            .proxy
            .reload(&settings(&scene.block, &file(query)))
            .text;
    }
    for path in ["", "groups", "healthchecks", "config", "events", "health"] {
        shown += &http::get(scene.proxy.statistics(), &format!("/api/v1/{path}")).text();
    }
    shown += &scene.proxy.log.text();
    assert_eq!(shown.lines().find(|it| it.contains("sesame")), None);
}

/// Runs a check with these `keys` against a server that sends this `answer`, until the statistics
/// show the `quoted` text.
fn expect_quoted(keys: &str, answer: &str, quoted: &str) {
    let scene = Scene::start(&format!(
        "expiration = 9\nports = 5280\nservers = '$a'\n\
        healthchecks = [{{ {keys}, port = 5289, interval = 1, timeout = 1, fall = 1 }}]"
    ));
    let answer = answer.to_owned();
    let _server = Backend::start("web", scene.block.backend(0), &[5289], move |it| {
        // The check may leave at any time.
        let _ = (&*it.stream).write_all(answer.as_bytes());
        client::drain(&it.stream);
    });
    let shown = || http::get(scene.proxy.statistics(), "/api/v1/healthchecks").text();
    eventually("the answer is quoted", || shown().contains(quoted));
}

fn http_response(body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}")
}

#[test]
fn the_query_is_masked_in_an_answer_that_repeats_it() {
    expect_quoted(
        "http_target = '/up?a=1&token=sesame', http_expect = 'ready'",
        &http_response("no /up?a=1&amp;token=sesame"),
        "no /up?***&amp;************",
    );
}

#[test]
fn headers_and_body_are_masked_in_an_answer_that_repeats_them() {
    expect_quoted(
        r#"http_headers = { Authorization = 'Token sesame', Host = 'example.net', X-Depth = '1' },
        http_method = 'POST', http_body = '{"pw":"hunter2"}', http_expect = 'ready'"#,
        &http_response("example.net: error 1 for sesame and hunter2"),
        "example.net: error 1 for ****** and *******",
    );
}

#[test]
fn the_text_of_a_send_is_masked_in_an_answer_that_repeats_it() {
    expect_quoted(
        r"steps = [{ send = 'AUTH sesame\r\n' }, { expect = '+OK' }]",
        "-ERR unknown command AUTH sesame",
        "-ERR unknown command AUTH ******",
    );
}

#[test]
fn check_warns_about_a_secret_that_everybody_can_read() {
    let mut scene = Scene::start(FILE);
    let path = scene.proxy.state().path("secret");
    fs::write(&path, "x".repeat(32)).unwrap();
    scene.proxy.write_config(
        &settings(
            &scene.block,
            &format!("peer_secret_file = {path:?}\n{FILE}"),
        )
        .text(),
    );
    for (mode, is_open) in [(0o644, true), (0o640, false)] {
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        assert_eq!(
            scene.command("check").contains("everybody can read"),
            is_open
        );
    }
}

#[test]
fn of_many_groups_status_lists_those_in_trouble() {
    let group = |number| {
        let check = if number % 10 == 0 {
            ", healthchecks = [{ port = 5297, fall = 1, interval = 1 }]"
        } else {
            ""
        };
        format!("groups.g{number} = {{ portmap = '$a'{check} }}\n")
    };
    let scene = Scene::start(&format!(
        "expiration = 300\nports = 5280\n{}",
        String::from_iter((100..400).map(group))
    ));
    eventually("all checks fail", || {
        scene.list("services")[0]["groups_failing"] == 30
    });
    let text = expect(
        &scene.proxy,
        "status",
        0,
        &["270 of 300", "g100", "g390", "refused"],
    );
    assert!(
        text.lines().nth(2).unwrap().starts_with("SERVICE"),
        "{text}"
    );
    assert!(
        text.lines().count() < 45 && text.lines().all(|it| it.chars().count() <= 120),
        "{text}"
    );
    assert!(!text.contains("drained"), "{text}");
    let rows = |line| {
        scene
            .command(line)
            .lines()
            .filter(|it| it.starts_with('g'))
            .count()
    };
    assert_eq!(
        [
            "status --all",
            "status --filter G12",
            "status --filter failing",
            "status --filter nothing"
        ]
        .map(rows),
        [300, 10, 30, 0]
    );
}
