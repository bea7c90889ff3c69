//! A connection's source in the log and in `connections`, and `connections --host`.

use std::net::{SocketAddr, TcpListener};

use super::{FILE, assert_reset, expect, words};
use crate::services::Scene;
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{client, eventually};

/// Returns the clients that `connections` lists with these options.
fn clients(scene: &Scene, options: &str) -> Vec<String> {
    let listed = scene.command(&format!("connections --json {options}"));
    let client = |line: &str| {
        let entry: serde_json::Value = serde_json::from_str(line).unwrap();
        entry["client"].as_str().unwrap().to_owned()
    };
    listed.lines().map(client).collect()
}

/// Waits for the line of `client` that has `part`, and returns its last field.
fn last_field(scene: &Scene, client: SocketAddr, part: &str) -> String {
    let is_wanted = |it: &str| it.contains(&format!("client={client} ")) && it.contains(part);
    let line = scene.proxy.log.wait("the session's line", is_wanted);
    line.rsplit(' ').next().unwrap().to_owned()
}

#[test]
fn the_source_is_what_the_server_sees_with_tcp_and_udp_and_after_an_upgrade() {
    let mut scene =
        Scene::start("expiration = 300\nports = 5290\nudp_ports = 5290\ngroups.0.portmap = '$a'");
    let server = SocketAddr::from((scene.block.backend(0), 5290));
    let listener = TcpListener::bind(server).unwrap();
    let udp_server = UdpServer::start("a", server.ip(), &[5290]);
    let (from, to) = (scene.block.client(0), scene.block.listener(5290));
    scene.command("log info,tcpffee::session=debug");
    let tcp = client::connect(from, to).unwrap();
    let (accepted, tcp_source) = listener.accept().unwrap();
    let udp = UdpClient::new(from, to);
    udp.ask();
    let sessions = [
        (tcp.local_addr().unwrap(), tcp_source),
        (udp.address(), udp_server.senders()[0]),
    ];
    for (client, source) in sessions {
        assert_eq!(
            last_field(&scene, client, "[DEBUG]"),
            format!("source={source}")
        );
    }
    scene.proxy.upgrade();
    for (client, source) in sessions {
        // A TCP and a UDP socket can have the same port.
        assert!(clients(&scene, &format!("--source {source}")).contains(&client.to_string()));
    }
    assert!(clients(&scene, "--source [::1]:1").is_empty());
    expect(
        &scene.proxy.subcommand(&words("connections --source 33258")),
        2,
        &["with a port"],
    );
    client::reset(accepted);
    last_field(&scene, sessions[0].0, "end=target_reset");
    scene.command(&format!("connections close --source {}", sessions[1].1));
    for (client, source) in sessions {
        assert_eq!(
            last_field(&scene, client, " end="),
            format!("source={source}")
        );
    }
}

#[test]
fn a_client_without_a_server_has_no_source() {
    let scene = Scene::start(&format!("deny = '127.0.0.0/8'\n{FILE}"));
    scene.command("log info,tcpffee::session=trace");
    scene.expect_reset(0, 5280);
    let line = scene
        .proxy
        .log
        .wait("its line", |it| it.contains("end=denied"));
    assert!(line.ends_with(" source=-"), "{line}");
}

#[test]
fn a_host_selects_the_connections_of_its_removed_groups_too() {
    let other = "[services.other]\nports = 5281\nservers = ['$a']\n";
    let mut scene = Scene::start(&format!("{FILE}{other}"));
    let [a, b, c] = [0, 1, 2].map(|it| scene.block.backend(it));
    let open =
        [(0, 5280), (0, 5281), (1, 5280)].map(|(client, port)| scene.open(client, port, b""));
    assert_eq!(open.each_ref().map(|it| &it.0), ["a", "a", "b"]);
    let count = |scene: &Scene, host| clients(scene, &format!("--host {host}")).len();
    assert_eq!([a, b, c].map(|it| count(&scene, it)), [2, 1, 0]);

    scene.reload(&FILE.replace("groups.0", "#"));
    assert_eq!(count(&scene, a), 2);
    let closed = scene.command(&format!("connections close --host {a}"));
    assert!(closed.contains("2 connections closed"), "{closed}");
    open[..2].iter().for_each(|it| assert_reset(&it.1));
    client::exchange(&open[2].1, b"still here").unwrap();
    for command in ["connections", "connections close"] {
        let line = format!("{command} --host {a}");
        expect(
            &scene.proxy.subcommand(&words(&line)),
            1,
            &["no group has a target at"],
        );
    }
    eventually("the log names the account", || {
        let uid = rustix::process::geteuid().as_raw();
        scene
            .proxy
            .log
            .text()
            .contains(&format!(", from uid {uid}\n"))
    });
}
