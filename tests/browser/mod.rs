//! The dashboard and the API explorer in a real browser (package `chromium`), served by the real proxy.
//! No page may cause an error on the console, violate its policy, or request anything from another
//! host.

mod behind_nginx; // below a path, with a password
pub mod chromium; // drives the browser
mod cluster; // hung and lost nodes
mod details; // time covered, failing checks, focus
mod drained; // when a server may be switched off
mod recovery; // servers and ports that fail, and work again

use std::io::Write;
use std::net::{SocketAddr, TcpStream};

use crate::services::Scene;
use crate::support::cluster::{TestCluster, network};
use crate::support::{Fleet, HealthServer, Proxy, Settings, client, eventually, health, real};
use chromium::Browser;
use serde_json::json;

/// Starts a browser. If none is installed, the test fails and says so.
fn open() -> Browser {
    Browser::start(&real::find("chromium", "chromium"))
}

/// The address of the statistics server.
fn server(fleet: &Fleet) -> SocketAddr {
    fleet.block.statistics(0)
}

/// Checks that the browser had no complaint and sent no request to another host.
fn assert_clean(browser: &mut Browser, fleet: &Fleet) {
    assert_eq!(browser.complaints(), Vec::<String>::new());
    let own = format!("http://{}/", server(fleet));
    let requests = browser.requests();
    assert!(requests.len() > 3, "{requests:?}");
    let foreign = requests.iter().filter(|url| !url.starts_with(&own));
    assert_eq!(foreign.collect::<Vec<_>>(), Vec::<&String>::new());
}

/// Opens the dashboard and waits until it shows values.
fn open_dashboard(browser: &mut Browser, fleet: &Fleet) {
    browser.go(&format!("http://{}/", server(fleet)));
    browser.wait_text("#link-state", "Live");
}

/// Starts a browser that shows the scene's dashboard.
fn open_scene(scene: &Scene) -> Browser {
    let mut browser = open();
    browser.go(&format!("http://{}/", scene.proxy.statistics()));
    browser.wait_text("#link-state", "Live");
    browser
}

/// Starts a browser that shows the dashboard of a cluster node.
fn open_node(nodes: &TestCluster, node: usize) -> Browser {
    let mut browser = nodes.node(node).host().run(open);
    browser.go(&format!("http://{}:2340/", network::address(node)));
    browser.wait_text("#link-state", "Live");
    browser
}

/// Replaces the text of the field with this id, and presses Enter.
fn enter(browser: &mut Browser, id: &str, text: &str) {
    let field = format!("document.getElementById('{id}')");
    browser.evaluate(&format!("{field}.focus(); {field}.select()"));
    browser.type_text(text);
    browser.press_enter();
}

/// How many elements a selector finds.
fn count(browser: &mut Browser, selector: &str) -> serde_json::Value {
    browser.evaluate(&format!("document.querySelectorAll('{selector}').length"))
}

#[test]
#[ignore = "needs chromium"]
fn the_dashboard_shows_status_and_traffic() {
    let mut browser = open();
    let fleet = Fleet::new(2);
    let _proxy = Proxy::start(&fleet.settings);
    let (name, _held) = client::greet(fleet.block.client(0), fleet.listener(5280)).unwrap();
    open_dashboard(&mut browser, &fleet);
    browser.wait_text("#verdict-headline", "All is well");
    browser.wait_text("#groups-summary", "2 up");
    browser.wait_text("#verdict-summary", "2 of 2 groups up, 1 connection");
    let group = format!("[data-group=\"{}\"]", name.trim_start_matches('g'));
    for (figure, wanted) in [(1, "1"), (2, "1")] {
        let selector = format!("{group} .figures > :nth-child({figure}) dd");
        browser.wait_text(&selector, wanted);
    }
    browser.wait_text(&format!("{group} .targets"), "5280–5282");
    browser.wait_text("#events", "ready");
    browser.wait_text("#identity", env!("CARGO_PKG_VERSION"));
    assert_eq!(
        browser.evaluate("document.getElementById('cluster').hidden"),
        json!(true)
    );
    // The page sends one request after the other.
    browser.wait_until(
        "the charts have lines",
        "document.querySelector('.line').getAttribute('d')?.includes('L') ?? false",
    );
    let first_line = browser.evaluate("document.querySelector('.line').getAttribute('d')");
    let begins_at_the_edge = first_line.as_str().unwrap().starts_with("M0.0,");
    assert!(begins_at_the_edge, "{first_line}");
    let overlaps = browser.evaluate(OVERLAPS);
    assert_eq!(overlaps, json!(0));
    assert_eq!(browser.failed_answers(), Vec::<String>::new());
    assert_clean(&mut browser, &fleet);
}

/// How many requests to the API began before the previous one had ended.
const OVERLAPS: &str = "performance.getEntriesByType('resource')
    .filter((one) => one.name.includes('/api/v1/'))
    .sort((a, b) => a.startTime - b.startTime)
    .filter((one, at, all) => at > 0 && one.startTime < all[at - 1].responseEnd)
    .length";

#[test]
#[ignore = "needs chromium"]
fn the_dashboard_shows_what_is_left_of_a_draining_group_and_no_negative_rates() {
    let mut browser = open();
    let fleet = Fleet::new(1);
    let _proxy = Proxy::start(&fleet.settings);
    open_dashboard(&mut browser, &fleet);
    let mut sentence = |sticks: u32, connections: u32, limit: &str| {
        let text = browser.evaluate(&format!(
            "import('./dashboard/format.js').then(({{drainingSentence}}) => drainingSentence({{
                 sticks: {sticks}, connections: {connections}, drained_in_at_most_seconds: {limit}}}))"
        ));
        text.as_str().unwrap().to_owned()
    };
    assert_eq!(
        sentence(3, 1, "41.3"),
        "3 sticks, 1 connection left, empty in 42 s if no client returns"
    );
    assert_eq!(
        sentence(1, 2, "null"),
        "1 stick, 2 connections left, no time limit while connections stay open"
    );
    assert_eq!(sentence(0, 0, "0"), "nothing left");
    let rates = browser.evaluate(
        "import('./dashboard/series.js').then(({Rate}) => {
             const rate = new Rate();
             return [100, 150, 20, 30].map((value, at) => {
                 rate.count(at * 1000, value);
                 return rate.now;
             });
         })",
    );
    assert_eq!(rates, json!([null, 50, null, 10]));
    assert_clean(&mut browser, &fleet);
}

#[test]
#[ignore = "needs chromium"]
fn the_dashboard_updates_itself_when_a_group_drains() {
    let mut browser = open();
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings);
    open_dashboard(&mut browser, &fleet);
    browser.wait_text("[data-group=\"1\"] .status", "Up");
    browser.evaluate("window.isSamePage = true");
    proxy.reload_ok(&fleet.settings.clone().group_set(1, "drain", true));
    browser.wait_text("[data-group=\"1\"] .status", "Draining");
    browser.wait_text("[data-group=\"1\"] .progress", "may be switched off");
    browser.wait_text("#verdict-headline", "This node is healthy, with 1 warning");
    let colour = "getComputedStyle(document.querySelector('[data-group=\"1\"] .badge')).color";
    assert_eq!(browser.evaluate(colour), json!("rgb(138, 82, 0)"), "amber");
    // Groups that are not Up come first.
    let first = browser.evaluate("document.querySelector('#groups > *').dataset.group");
    assert_eq!(first, json!("1"));
    assert_eq!(
        browser.evaluate("window.isSamePage"),
        json!(true),
        "the page was loaded again"
    );
    assert_clean(&mut browser, &fleet);
}

#[test]
#[ignore = "needs chromium"]
fn a_disabled_group_is_shown_even_if_it_is_on_a_later_page_of_the_api() {
    let mut browser = open();
    let fleet = Fleet::new(1);
    let host = fleet.block.backend(0);
    // Targets of health checks make pages shorter: two such groups fill a page.
    let many: Vec<(u16, String)> = (20_000..20_300)
        .map(|port| (port, format!("{host}:{port}")))
        .collect();
    let mut settings = fleet.settings.clone().set("ports", vec!["20000-20299"]);
    for id in 0..5 {
        settings = settings.group_ports(id, &many);
        settings = settings.check(id, "interval = 600\nfall = 100");
    }
    let settings = settings.group_set(4, "disabled", true);
    let _proxy = Proxy::start(&settings);
    open_dashboard(&mut browser, &fleet);
    browser.wait_text("#groups-summary", "1 disabled, 4 up");
    browser.wait_text("[data-group=\"4\"] .status", "Disabled");
    let pages = "performance.getEntriesByType('resource')
        .filter((one) => one.name.includes('/api/v1/groups?limit=1000&after='))
        .length";
    assert_ne!(
        browser.evaluate(pages),
        json!(0),
        "all groups were on one page"
    );
    let overlaps = browser.evaluate(OVERLAPS);
    assert_eq!(overlaps, json!(0));
    assert_clean(&mut browser, &fleet);
}

/// Opens the last row that the list's scroll box shows, and closes it again. Gives whether the
/// figures of its card were in the box.
const OPEN_LAST_VISIBLE_ROW: &str = "(async () => {
    const list = document.getElementById('group-rows');
    const bottom = (element) => element.getBoundingClientRect().bottom;
    const row = [...list.children].findLast((it) => bottom(it) <= bottom(list));
    const toggle = () => new Promise((done) => {
        row.addEventListener('toggle', done, { once: true });
        row.firstChild.click();
    });
    await toggle();
    const isVisible = bottom(row.querySelector('.figures')) <= Math.min(bottom(list), innerHeight);
    await toggle();
    return isVisible;
})()";

#[test]
#[ignore = "needs chromium"]
fn every_dead_server_among_many_is_listed_on_a_short_page_with_a_filter() {
    let mut browser = open();
    let fleet = Fleet::new(0);
    let hosts = |third, amount| -> Vec<String> {
        let host = |fourth| fleet.block.address(third, fourth).to_string();
        (1..=amount).map(host).collect()
    };
    let (unchecked, dead) = (hosts(2, 250), hosts(3, 30));
    let settings = Settings::of_file(&format!(
        "{}
        [services.chat]
        ports = 5280
        servers = {unchecked:?}
        [services.mail]
        ports = 5281
        servers = {dead:?}
        healthchecks = [{{ interval = 0.5, fall = 1 }}]",
        fleet.settings.clone().unset("ports").text()
    ));
    let _proxy = Proxy::start(&settings);
    open_dashboard(&mut browser, &fleet);
    browser.wait_text("#groups-summary", "30 failing, 250 up");
    browser.wait_text("#services li", "0 of 30 groups up, 30 failing");
    browser.wait_text("#services li + li", "chat");
    assert_eq!(count(&mut browser, "#group-rows > [data-level=bad]"), 30);
    assert_eq!(count(&mut browser, "#group-rows > *"), 30);
    for (width, most) in [(360, 4_000), (1280, 3_000)] {
        browser.look_as("light", width);
        let height = browser.evaluate("document.documentElement.scrollHeight");
        assert!(height.as_u64().unwrap() < most, "{height} at {width}");
        let over = "document.documentElement.scrollWidth > innerWidth";
        assert_eq!(browser.evaluate(over), false, "{width}");
    }

    browser.look_as("light", 360);
    assert_eq!(browser.evaluate(OPEN_LAST_VISIBLE_ROW), true);
    browser.look_as("light", 1280);

    browser.click("#group-rows summary");
    browser.wait_text("#group-rows .group h3", &format!("mail/{}", dead[0]));
    assert!(!browser.text("main").contains("switched off"));
    let has_hash = r"/\d{10}/.test(document.body.innerText)";
    assert_eq!(browser.evaluate(has_hash), false);
    browser.click("#groups-more");
    assert_eq!(count(&mut browser, "#group-rows > *"), 280);

    enter(&mut browser, "groups-filter", "failing");
    browser.wait_text("#groups-summary", "30 failing of 280 groups");
    enter(&mut browser, "groups-filter", "Chat .2.250");
    browser.wait_text("#groups h3", &format!("chat/{}", unchecked[249]));
    assert_eq!(count(&mut browser, ".group"), 1);
    assert_clean(&mut browser, &fleet);
}

#[test]
#[ignore = "needs chromium"]
fn a_denied_client_is_counted_listed_and_explained() {
    let mut browser = open();
    let fleet = Fleet::new(1);
    let denied = fleet.block.client(0);
    let settings = fleet.settings.clone().set("deny", vec![denied.to_string()]);
    let _proxy = Proxy::start(&settings);
    client::expect_reset(denied, fleet.listener(5280));
    open_dashboard(&mut browser, &fleet);
    browser.wait_text(".tile:nth-child(5) .note", "1 since the start");
    browser.wait_text("#failures button", &denied.to_string());
    browser.click("#failures button");
    browser.wait_text(".explanation .badge", "Refused");
    browser.wait_text(".explanation > p", "deny");
    browser.wait_text(".explanation .failures", &format!("{denied}:"));
    assert_clean(&mut browser, &fleet);
}

#[test]
#[ignore = "needs chromium"]
fn a_search_finds_a_client_and_shows_markup_as_text() {
    let mut browser = open();
    let fleet = Fleet::new(2);
    let markup = b"<script>document.title='taken'</script><img/src=x>";
    let _proxy = Proxy::builder(&fleet.settings)
        .slice_key(0, markup.len())
        .start();
    let held: Vec<_> = (0..3)
        .map(|number| {
            let stream = client::connect(fleet.block.client(number), fleet.listener(5280)).unwrap();
            (&stream).write_all(markup).unwrap();
            client::read_line(&stream).unwrap();
            stream
        })
        .collect();
    open_dashboard(&mut browser, &fleet);
    let wanted = fleet.block.client(1);
    enter(&mut browser, "search-text", &format!("{wanted}/32"));
    browser.wait_text("#search-state", &format!("1 stick of {wanted}"));
    let key = browser.text("#search-found td");
    assert_eq!(key, format!("{wanted}/{}", String::from_utf8_lossy(markup)));
    browser.wait_text("#search-found", "held by a connection");
    assert_eq!(count(&mut browser, "main script, main img"), 0);
    enter(&mut browser, "search-text", &key);
    browser.wait_text(".explanation .badge", "Served");
    browser.wait_text(".explanation", "1 open connection on this node");
    let shown = browser.text(".explanation tbody");
    let client = held[1].local_addr().unwrap();
    for part in [
        &format!("{client} ({key})"),
        "5280/tcp",
        "idle",
        &format!("{} B in", markup.len()),
    ] {
        assert!(shown.contains(part), "{part} is not in {shown}");
    }
    assert_eq!(count(&mut browser, "main script, main img"), 0);
    enter(&mut browser, "search-text", "192.0.2.0/99");
    browser.wait_text("#search-state", "Search failed: ");
    assert_ne!(browser.evaluate("document.title"), json!("taken"));
    assert_clean(&mut browser, &fleet);
    drop(held);
}

#[test]
#[ignore = "needs chromium"]
fn a_failing_check_is_shown_with_its_target_and_last_results() {
    let mut browser = open();
    let fleet = Fleet::new(1);
    let ward = HealthServer::start(fleet.block.backend(0));
    let keys = "interval = 1\ntimeout = 1\nfall = 2\nrise = 2\nfall_action = \"Disabled\"";
    let settings = fleet.settings.clone().check(0, &health::http(keys));
    let _proxy = Proxy::start(&settings);
    ward.wait_asked(3);
    open_dashboard(&mut browser, &fleet);
    let check = "[data-group=\"0\"] .check";
    browser.wait_text(
        &format!("{check} h4"),
        &format!("HTTP GET /health on port {} every 1 s", health::HEALTH_PORT),
    );
    browser.wait_text(
        &format!("{check} .place"),
        &format!("{}", fleet.block.backend(0)),
    );
    browser.wait_text(&format!("{check} .state"), "passing");
    let drawn = |result: &str| {
        format!("document.querySelector('{check} .history [data-result={result}]') !== null")
    };
    browser.wait_until("a bar of a passed check is drawn", &drawn("passed"));
    assert_eq!(browser.evaluate(&drawn("failed")), json!(false));
    ward.set_well(false);
    browser.wait_text(&format!("{check} h4"), "keeps all clients away");
    browser.wait_text(&format!("{check} .state"), "failing");
    browser.wait_text(&format!("{check} .trouble"), "503");
    browser.wait_until("a bar of a failed check is drawn", &drawn("failed"));
    let label = format!("document.querySelector('{check} .history').getAttribute('aria-label')");
    let label = browser.evaluate(&label);
    let label = label.as_str().unwrap();
    assert!(
        label.starts_with("Last ") && !label.contains(" 0 failed"),
        "{label}"
    );
    browser.wait_text("[data-group=\"0\"] .status", "Failing");
    browser.wait_text("[data-group=\"0\"] .progress", "It gets no clients");
    browser.wait_text("#verdict-concerns", "group 0 is Failing: health check");
    assert_clean(&mut browser, &fleet);
}

#[test]
#[ignore = "needs chromium"]
fn the_nodes_of_a_cluster_are_shown_with_their_state() {
    let mut browser = open();
    let fleet = Fleet::new(1);
    let _proxy = Proxy::start(&fleet.settings);
    open_dashboard(&mut browser, &fleet);
    browser.evaluate(&format!(
        "import('./dashboard/cluster.js').then(({{showCluster}}) => {{
             const raft = {};
             const look = () => showCluster(raft, 'n1', [{{node: 'n2', witness: true}}]);
             look();
             // The page hides the section every three seconds, because this node is standalone.
             window.showing = setInterval(look, 10);
         }})",
        sample_of_a_cluster()
    ));
    browser.wait_until(
        "the cluster is there",
        "!document.getElementById('cluster').hidden",
    );
    let sentence = "This node is leader in term 7, led by this node; has a lease";
    browser.wait_text("#raft-groups .line", sentence);
    for (row, cells) in [
        (
            1,
            ["n1 (this node)", "leader", "0 entries", "–", "connected"],
        ),
        (
            2,
            [
                "b.example (n2)",
                "witness, follower",
                "3 entries",
                "2 s ago",
                "not connected, has received 2.00 KiB of a snapshot",
            ],
        ),
        (3, ["n3", "learner", "–", "–", "another cluster"]),
    ] {
        for (column, words) in cells.into_iter().enumerate() {
            let column = column + 1;
            let cell = format!("#raft-groups tr:nth-child({row}) td:nth-child({column})");
            browser.wait_text(&cell, words);
        }
    }
    browser.wait_text(
        "#raft-groups .note",
        "entries 5 to 90, committed 88, applied 87; snapshot of 1.00 KiB; 2 leader changes",
    );
    browser.wait_text(
        "#cluster-banner",
        "; in services with sticks, clients are reset until one does",
    );
    let since = browser.text("#cluster-banner");
    assert!(
        since.starts_with("Quorum lost: no leader has answered since "),
        "{since}"
    );
    browser.wait_text(
        "#cluster-serving",
        "This node has a lease; commits take 2 ms, p99 20 ms; 4 sticks \
         assigned without a leader, 1 corrected later",
    );
    browser.wait_text(
        "#cluster-differences li",
        "expiration is 1 s in this node's <b>file</b>",
    );
    assert_eq!(browser.text("#raft-groups .trouble"), "");
    browser.wait_until(
        "only the group that there is has a panel",
        "document.querySelectorAll('#raft-groups > *').length === 1",
    );
    assert_clean(&mut browser, &fleet);
}

#[test]
#[ignore = "needs chromium"]
fn a_witness_is_called_one_and_nodes_are_named_by_host() {
    let mut browser = open();
    let fleet = Fleet::new(1);
    let [own, second, third] = [2, 12, 13].map(|fourth| fleet.block.address(0, fourth));
    let settings = Settings::of_file(&format!(
        "peers = [{{ host = '{own}', witness = true }}, {{ host = '{second}' }}, {{ host = '{third}' }}]
        {}",
        fleet.settings.text()
    ));
    // `start` would wait for the proxied ports, which a witness does not open.
    let _proxy = Proxy::builder(&settings).launch();
    eventually("the witness listens", || {
        TcpStream::connect(server(&fleet)).is_ok()
    });
    open_dashboard(&mut browser, &fleet);
    browser.wait_text("#identity", &format!("witness {own} ·"));
    browser.wait_text("#verdict-summary", "This node is a witness");
    browser.wait_text("#raft-groups", &format!("waiting for peer {second}"));
    let unwanted =
        r"(document.title + document.body.innerText).match(/.*(03(:\w\w){5}|Services).*/g)";
    assert_eq!(browser.evaluate(unwanted), json!(null));
    assert_clean(&mut browser, &fleet);
}

#[test]
#[ignore = "needs chromium"]
fn a_failing_group_is_not_counted_as_up_and_the_virtual_ip_is_shown() {
    let mut browser = open();
    let fleet = Fleet::new(0);
    let (own, dead) = (fleet.block.address(0, 2), fleet.block.backend(0));
    let _proxy = Proxy::start(&Settings::of_file(&format!(
        "peers = [{{ host = '{own}' }}]\nservers = '{dead}'\n{}
        [services.other]\nbind_addr = '192.0.2.200'\nfreebind = true\nports = 5289\nservers = '{dead}'",
        fleet.settings.clone().set("connect_timeout", 0.3).text()
    )));
    open_dashboard(&mut browser, &fleet);
    browser.wait_text("#verdict-headline", "with 1 warning");
    browser.wait_text("#verdict-concerns", "keepalived's check of 127.0.0.1 fails");
    client::expect_reset(fleet.block.client(0), fleet.listener(5280));
    browser.wait_text("#groups-summary", "1 failing, 1 up");
    browser.wait_text("#services li", "0 of 1 group up, 1 failing");
    browser.wait_text("#verdict-summary", "1 of 2 groups up");
    browser.wait_text("#identity", "not hold the virtual IP 192.0.2.200");
    assert_clean(&mut browser, &fleet);
}

/// A response of `/api/v1/raft` from a leader.
fn sample_of_a_cluster() -> serde_json::Value {
    let member = |node, votes, connected, lag: Option<u64>, silent: Option<f64>| {
        json!({
            "node": node, "host": null, "votes": votes, "connected": connected, "matched": null,
            "lag": lag, "snapshot_bytes": null, "silent_seconds": silent, "conflict": null,
        })
    };
    let mut stranger = member("n3", false, false, None, None);
    stranger["conflict"] = json!("another cluster");
    let mut second = member("n2", true, false, Some(3), Some(2.0));
    second["host"] = json!("b.example");
    second["snapshot_bytes"] = json!(2048);
    json!({
        "stick_table": {
            "cluster": "c1", "forming": "formed", "role": "leader", "term": 7, "leader": "n1",
            "leader_changes": 2, "commit": 88, "applied": 87, "first": 5, "last": 90,
            "log_bytes": 4096, "snapshot_bytes": 1024, "has_lease": true, "trouble": null,
            "members": [member("n1", true, true, Some(0), None), second, stranger],
        },
        "healthchecks": null,
        "node": {
            "has_lease": true, "stated": true, "quorum_lost": true, "no_quorum": "refuse",
            "no_quorum_after_seconds": 3, "barred": null,
            "counts": {"alone": 4, "yielded": 1},
            "commit_latency": {"count": 9, "p50_seconds": 0.002, "p99_seconds": 0.02},
            "differences": ["expiration is 1 s in this node's <b>file</b>"],
            "agreed": {"groups_total": 3, "groups_taking_new": 2},
        },
    })
}

#[test]
#[ignore = "needs chromium"]
fn the_dashboard_shows_that_the_proxy_is_gone_and_recovers() {
    let mut browser = open();
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings);
    for client in 0..20 {
        fleet.served_by(client, 5280);
    }
    open_dashboard(&mut browser, &fleet);
    proxy.stop();
    browser.wait_text("#link-state", "Lost");
    browser.wait_text("#verdict-headline", "No answer from the proxy since ");
    browser.wait_text("#verdict-headline", "trying again");
    let grey = "getComputedStyle(document.getElementById('groups').parentElement).filter";
    assert_eq!(browser.evaluate(grey), json!("grayscale(1)"));
    assert_eq!(browser.evaluate("document.title"), json!("LOST · tcpffee"));
    let _proxy = proxy.start_again(&fleet.settings);
    browser.wait_text("#link-state", "Live");
    browser.wait_text("#verdict-headline", "All is well");
    // The counters began at 0 again.
    browser.wait_until(
        "a rate is known again",
        "/^[\\d.]+( k)?\\/s$/.test([...document.querySelectorAll('.tile .figure')][1].textContent)",
    );
    assert_clean(&mut browser, &fleet);
}

#[test]
#[ignore = "needs chromium"]
fn the_dashboard_fits_a_phone_in_both_themes() {
    let mut browser = open();
    let fleet = Fleet::new(3);
    let settings = fleet.settings.clone().group_set(2, "disabled", true);
    let _proxy = Proxy::start(&settings);
    let mut grounds = Vec::new();
    for (theme, width) in [("light", 360), ("dark", 360), ("dark", 1280)] {
        browser.look_as(theme, width);
        open_dashboard(&mut browser, &fleet);
        browser.wait_text("#groups-summary", "1 disabled, 2 up");
        let over = "document.documentElement.scrollWidth > innerWidth";
        assert_eq!(browser.evaluate(over), json!(false), "{theme} {width}");
        grounds.push(browser.evaluate("getComputedStyle(document.body).backgroundColor"));
    }
    assert_ne!(grounds[0], grounds[1]);
    assert_clean(&mut browser, &fleet);
}

#[test]
#[ignore = "needs chromium"]
fn the_explorer_lists_the_paths_and_sends_requests() {
    let mut browser = open();
    let fleet = Fleet::new(2);
    let _proxy = Proxy::start(&fleet.settings);
    browser.go(&format!("http://{}/ui/v1/", server(&fleet)));
    for path in ["/api/v1/groups", "/api/v1/stick_table", "/api/v1/health"] {
        let shown = format!(
            "[...document.querySelectorAll('.opblock-summary-path')].some((one) => one.textContent.replace(/\\u200b/g, '') === '{path}')"
        );
        browser.wait_until(&format!("the explorer shows {path}"), &shown);
    }
    execute(&mut browser, "/api/v1/health", "\"ok\"");
    // No id is valid in every configuration, so none is offered.
    let block = ".opblock:has([data-path=\"/api/v1/groups/{id}\"])";
    browser.click(&format!("{block} .opblock-summary-control"));
    let is_empty = format!("document.querySelector('{block} input')?.value === ''");
    browser.wait_until("the field for the group is empty", &is_empty);
    assert_eq!(browser.failed_answers(), Vec::<String>::new());
    assert_clean(&mut browser, &fleet);
}

/// Executes a path in the explorer with unchanged parameters, and waits for `words` in the answer.
fn execute(browser: &mut Browser, path: &str, words: &str) {
    let block = format!(".opblock:has([data-path=\"{path}\"])");
    for button in [".opblock-summary-control", ".try-out__btn", ".execute"] {
        browser.click(&format!("{block} {button}"));
    }
    let answer = format!("{block} .live-responses-table tbody .response-col");
    browser.wait_text(&format!("{answer}_status"), "200");
    browser.wait_text(&format!("{answer}_description"), words);
    let url = browser.text(&format!("{block} .request-url pre"));
    assert!(url.ends_with(path), "{url}");
}

#[test]
#[ignore = "needs chromium"]
fn every_list_of_the_explorer_shows_its_entries_if_executed_unchanged() {
    let mut browser = open();
    let mut fleet = Fleet::new(1);
    let [served, failed] = [0, 1].map(|it| fleet.block.client(it));
    fleet.settings = fleet.settings.check(0, "fall_action = 'Up'");
    let _proxy = Proxy::start(&fleet.settings);
    let _held = client::greet(served, fleet.listener(5280)).unwrap();
    fleet.backends[0].stop_listening();
    client::expect_reset(failed, fleet.listener(5280));
    browser.go(&format!("http://{}/ui/v1/", server(&fleet)));
    for (list, words) in [
        ("stick_table", &*served.to_string()),
        ("connections", &served.to_string()),
        ("failures", &failed.to_string()),
        ("events", "ready"),
        ("groups", "5280"),
        ("healthchecks", "5280"),
        ("services", "5280"),
    ] {
        execute(&mut browser, &format!("/api/v1/{list}"), words);
    }
}
