//! Several services in one process: what operators see, and what lasts.

use super::{Scene, distinct, mqtt};
use crate::support::udp::{ONE_WAY, UdpClient, UdpServer};
use crate::support::{client, eventually};

const THREE: &str = r#"
expiration = "5m"
ports = 5280
servers = ["$a", "$b", "$c"]

[services.devices]
ports = 5281
key = "mqtt-client-id"
servers = ["$a", "$b", "$c"]

[services.users]
ports = 5282
servers = ["$b:5280"]
groups.cedar.portmap = "$c:5281"
"#;

/// The servers of some clients in each service.
fn servers(scene: &Scene, clients: impl Iterator<Item = u32>) -> Vec<[String; 3]> {
    let of = |client| {
        let device = scene.ask_with(0, 5281, &mqtt(&format!("meter-{client}")));
        [scene.ask(client, 5280), device, scene.ask(client, 5282)]
    };
    clients.map(of).collect()
}

#[test]
fn clients_keep_their_servers_in_any_order_through_reload_upgrade_and_restart() {
    let mut scene = Scene::start(THREE);
    let mut known = servers(&scene, 0..12);
    let used = |service: usize| distinct(known.iter().map(|it| it[service].clone())).concat();
    assert_eq!([0, 1, 2].map(used), ["abc", "abc", "bc"]);
    // Clients that were forgotten would get other servers in this order.
    known.reverse();
    let (_, open) = scene.open(0, 5281, &mqtt("meter-0"));

    let turned = THREE.replace(r#""$a", "$b", "$c""#, r#""$c", "$a", "$b""#);
    scene.reload(&turned);
    assert_eq!(servers(&scene, (0..12).rev()), known);
    scene.proxy.upgrade();
    assert_eq!(servers(&scene, (0..12).rev()), known);
    client::exchange(&open, b"it was never cut").unwrap();
    drop(open);
    let scene = scene.restart(THREE);
    assert_eq!(scene.list("stick_table").len(), 36);
    assert_eq!(servers(&scene, (0..12).rev()), known);
}

#[test]
fn services_come_and_go_by_reload() {
    let without = THREE.split("[services.users]").next().unwrap();
    let mut scene = Scene::start(without);
    let first = scene.ask(0, 5280);
    scene.reload(THREE);
    let (_, open) = scene.open(0, 5282, b"");
    scene.reload(without);
    eventually("its port is closed", || {
        client::connect(scene.block.client(0), scene.block.listener(5282)).is_err()
    });
    client::exchange(&open, b"it was never cut").unwrap();
    assert_eq!(scene.ask(0, 5280), first);
}

#[test]
fn commands_api_metrics_and_log_show_the_service() {
    let scene = Scene::start(THREE);
    let b = scene.block.backend(1);
    scene.command(&format!("drain users/{b}:5280"));
    assert_eq!(distinct((0..4).map(|it| scene.ask(it, 5282))), ["c"]);
    assert_eq!(scene.proxy.subcommand(&["drain", &b.to_string()]).code, 0);
    assert_eq!(distinct((0..4).map(|it| scene.ask(it, 5280))), ["a", "c"]);

    let status = scene.command("status");
    let row = status.lines().find(|line| line.contains("cedar")).unwrap();
    let row = Vec::from_iter(row.split_whitespace());
    assert_eq!(row[..3], ["users", "cedar", "Up"], "{status}");
    let client = scene.block.client(0);
    let sticks = scene.command(&format!("sticks --ip {client}"));
    assert!(sticks.contains(&format!("users@{client}")), "{sticks}");
    assert!(sticks.contains("cedar"), "{sticks}");

    let groups = scene.list("groups");
    let cedar = groups.iter().find(|it| it["name"] == "cedar").unwrap();
    assert_eq!(cedar["service"], "users");
    let unnamed = groups.iter().filter(|it| it.get("service").is_none());
    assert_eq!(unnamed.count(), 3);
    let metrics = scene.metrics();
    let id = format!("group=\"{}\"", cedar["id"]);
    let series = Vec::from_iter(metrics.lines().filter(|line| line.contains(&id)));
    assert!(series.len() > 5, "{metrics}");
    assert!(series.iter().all(|it| it.contains("service=\"users\"")));
    let line = |line: &str| {
        line.contains(" group=users/cedar ") && line.contains(" service=users source=")
    };
    scene.proxy.log.wait("a session of the service", line);

    scene.command(&format!("sticks remove users@{client}"));
    assert_eq!(scene.list("stick_table").len(), 7);
}

#[test]
fn a_service_has_settings_of_its_own_and_takes_the_others_from_the_top() {
    let scene = Scene::start(
        r#"
        expiration = "5m"
        idle_timeout = "200ms"
        max_connections_per_client = 1
        services.short = { ports = 5280, servers = "$a" }
        services.long = { ports = 5281, servers = "$a", idle_timeout = "1h", max_connections_per_client = 2 }
        services.closed = { ports = 5282, servers = "$a", deny = ["127.0.0.0/8"] }
        "#,
    );
    let long = [0, 0].map(|client| scene.open(client, 5281, b"").1);
    let _short = scene.open(0, 5280, b"");
    let session = scene.proxy.log.wait_session("idle", |_| true);
    assert_eq!((session.port, &*session.end), (5280, "idle_timeout"));
    client::exchange(&long[0], b"it is still open").unwrap();
    client::expect_reset(scene.block.client(0), scene.block.listener(5281));
    client::expect_reset(scene.block.client(1), scene.block.listener(5282));
}

#[test]
fn a_reload_warns_that_a_renamed_service_loses_its_clients() {
    let mut scene = Scene::start(THREE);
    let renamed = super::settings(
        &scene.block,
        &THREE.replace("services.users", "services.people"),
    );
    let text = scene.proxy.reload(&renamed).text;
    assert!(
        text.contains("warning: port 5282 has moved from service users to service people"),
        "{text}"
    );
    assert_eq!(text.matches("has moved").count(), 1);
}

#[test]
fn probable_mistakes_in_services_get_warnings() {
    let scene = Scene::start(
        "ports = 5280\nkey = 'Everybody'\nservers = ['$a', 'fe80::1']\n\
         groups.lab = { portmap = '$b', clients = '10.9.0.0/16' }",
    );
    for warning in ["two servers can be active", "needs its interface"] {
        scene.proxy.log.wait(warning, |line| line.contains(warning));
    }
}

#[test]
fn a_one_way_stream_follows_its_port_to_another_service_and_stays_if_there_is_none() {
    for rest in [
        "expiration = 300",
        "sticky = false, udp_responses = 0",
        "sticky = false",
    ] {
        let file = |name, port, servers| {
            format!("services.{name} = {{ udp_ports = {port}, servers = [{servers}], {rest} }}")
        };
        let mut scene = Scene::start(&file("old", 5280, "'$a'"));
        let servers =
            [0, 1, 2].map(|it| UdpServer::start("silent", scene.block.backend(it), &[5280]));
        let sender = UdpClient::new(scene.block.client(0), scene.block.listener(5280));
        let counts = || servers.each_ref().map(|it| it.count(ONE_WAY));
        let receiver = || {
            let before = counts();
            sender.send(ONE_WAY);
            crate::support::wait::eventually_some("it has arrived", || {
                (0..3).find(|&at| counts()[at] > before[at])
            })
        };
        assert_eq!(receiver(), 0);
        scene.reload(&file("new", 5280, "'$b', '$c'"));
        eventually("the stream has left", || (0..10).all(|_| receiver() != 0));
        if rest == "sticky = false" {
            let home = receiver();
            scene.reload(&file("other", 5281, "'$a'"));
            assert!((0..50).all(|_| receiver() == home));
        }
    }
}

#[test]
fn the_manuals_filter_logs_one_service_and_the_errors_of_all() {
    let manual = include_str!("../../docs/LOG.md");
    let filter = manual.split("`log = ").nth(1).unwrap();
    let services = "expiration = 300\n[services.ssh]\nports = 5280\nservers = '$a'\n\
                    [services.ssh-2]\nports = 5281\nservers = '$b'";
    let mut scene = Scene::start(services);
    let filter = filter.split('"').nth(1).unwrap();
    assert_eq!(scene.proxy.subcommand(&["log", filter]).code, 0);
    drop(scene.open(0, 5281, b""));
    eventually("the other service's connection has ended", || {
        scene.list("connections").is_empty()
    });
    assert_eq!(scene.ask(0, 5280), "a"); // waits for the session line
    scene.proxy.write_config("a mistake");
    assert_eq!(scene.proxy.subcommand(&["reload"]).code, 1);
    let log = &scene.proxy.log;
    eventually("the refusal is logged", || log.text().contains("[ERROR]"));
    assert!(!log.text().contains("service=ssh-2"));
}
