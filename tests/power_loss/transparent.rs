//! With `transparent`, a server on another host sees the client's own port.

use std::net::{TcpStream, UdpSocket};

use super::{CLIENT, PORTS, SERVER, Scene, addresses, expect_alive, expect_resets, nft};
use crate::support::host::Host;
use crate::support::{client, eventually, netns};

fn route_answers(host: &Host) {
    nft(host, "add table inet test; add chain inet test marks { type filter hook prerouting priority mangle; }
        add rule inet test marks socket transparent 1 meta mark set 1");
    for family in ["-4", "-6"] {
        host.ip(format!("{family} rule add fwmark 1 lookup 100"));
        host.ip(format!("{family} route add local default dev lo table 100"));
    }
}

fn scene(more: &str) -> Scene {
    let mut scene = Scene::new(&["transparent = true", more]);
    scene.prepare = route_answers;
    for (client, node) in addresses(CLIENT).into_iter().zip(addresses(1)) {
        scene.servers.ip(format!("route add {client} via {node}"));
    }
    scene.boot(1);
    scene
}

fn has_same_source((client, server): &(TcpStream, TcpStream)) -> bool {
    expect_alive(client, server);
    client.local_addr().unwrap() == server.peer_addr().unwrap()
}

#[test]
#[ignore = "needs root"]
fn the_server_sees_the_clients_port_also_after_quick_reconnects() {
    let scene = scene("");
    // A low port, one that the proxy listens on, and one of the local port range.
    for (family, port) in [(0, 700), (0, PORTS[0]), (0, 40_000), (1, 700), (1, 40_000)] {
        for round in 0..6 {
            let ends = scene.connect(family, port, 1);
            assert!(has_same_source(&ends), "port {port}, round {round}");
            let (first, second) = if round % 2 == 0 {
                ends
            } else {
                (ends.1, ends.0)
            };
            drop(first);
            client::drain(&second);
            drop(second);
            eventually("the connection has ended", || {
                scene.metric(1, "tcpffee_open_connections") == 0
            });
        }
        let from = (addresses(CLIENT)[family], port);
        let socket = scene.clients.run(move || UdpSocket::bind(from)).unwrap();
        socket.set_read_timeout(Some(client::STALL)).unwrap();
        socket
            .send_to(b"?", (addresses(1)[family], PORTS[family]))
            .unwrap();
        socket.recv(&mut [0]).unwrap();
        assert_eq!(scene.udp_servers[family].senders().pop(), Some(from.into()));
        scene.nodes[0].as_ref().unwrap().0.subcommand(&[
            "connections",
            "close",
            "--ip",
            &from.0.to_string(),
        ]);
    }
}

#[test]
#[ignore = "needs root"]
fn another_port_is_used_if_the_clients_is_taken_or_the_client_has_dialled_the_target() {
    let scene = scene("transparent_listen = true");
    super::change_addresses(scene.host(1), "add", super::VIRTUAL);
    let both = [1, super::VIRTUAL].map(|to| scene.connect(0, 40_000, to));
    assert_eq!(both.each_ref().map(has_same_source), [true, false]);
    scene.clients.ip("route add 10.77.0.100 via 10.77.0.1");
    nft(
        scene.host(1),
        "add rule inet test marks ip daddr 10.77.0.100 tcp dport 7004 meta mark set 1",
    );
    assert!(!has_same_source(&scene.connect(0, 700, SERVER)));
}

#[test]
#[ignore = "needs root"]
fn clients_ports_leave_the_host_able_to_connect() {
    let scene = scene("");
    scene
        .host(1)
        .run(|| netns::sysctl("net.ipv4.ip_local_port_range", "20000 20031"));
    let _open = Vec::from_iter((20_000..20_032).map(|port| scene.connect(0, port, 1)));
    scene
        .host(1)
        .run(|| TcpStream::connect((addresses(SERVER)[0], PORTS[0])))
        .unwrap();
}

#[test]
#[ignore = "takes long, needs root"]
fn transparent_sessions_are_mended_at_both_ends() {
    let mut scene = scene("");
    let sessions = scene.open(10, 1);
    scene.cut_power(1);
    scene.boot(1);
    expect_resets(&sessions.clients);
    expect_resets(&sessions.servers);
    scene.expect_continued(&sessions);
}
