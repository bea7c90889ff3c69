//! The UDP sessions that a stop ends continue from their old source ports after the next start.

use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use super::stop;
use crate::layouts::*;
use crate::services::cluster::config;
use crate::support::cluster::network;
use crate::support::eventually;
use crate::support::udp::{ONE_WAY, UdpClient, UdpServer};

in_both_layouts! {
    sessions_that_a_stop_cuts_continue,
    sessions_that_fall_idle_in_a_stop_continue,
    sessions_that_a_stop_has_ended_continue_after_a_kill,
    only_an_unanswered_session_begins_again_with_a_header,
    a_session_continues_only_from_a_configured_source,
}

/// Starts a node with `shutdown_grace`, whose clients 0 to 39 have a session. An operator has
/// closed that of client 40.
fn open_sessions(site: &mut Site, grace: u32) -> (UdpServer, Vec<UdpClient>) {
    let server = site.udp_server(0);
    site.start(&format!(
        "ports = 5290\nudp_ports = 5290\nudp_timeout = 600\nshutdown_grace = {grace}\nservers = ['$0']"
    ));
    let mut clients = Vec::from_iter((0..=40).map(|it| site.udp_client(it)));
    clients.iter().for_each(|it| assert_eq!(it.ask(), "0"));
    clients.pop();
    site.command(&format!("connections close --ip {}", network::client(40)));
    await_sessions(site, 40);
    (server, clients)
}

fn await_sessions(site: &Site, count: usize) {
    eventually(&format!("there are {count} UDP sessions"), || {
        site.page("")["totals"]["udp"]["sessions"] == count
    });
}

fn expect_continued(site: &mut Site, server: &UdpServer, clients: &[UdpClient]) {
    site.cluster.start(&[1]);
    let sources = server.senders();
    await_sessions(site, clients.len());
    for (client, source) in clients.iter().zip(&sources) {
        assert_eq!(client.ask(), "0");
        assert_eq!(server.arrivals().pop().unwrap().0, *source);
    }
    assert_eq!(server.senders(), sources);
}

fn sessions_that_a_stop_cuts_continue(mut site: Site) {
    let (server, clients) = open_sessions(&mut site, 0);
    for _ in 0..2 {
        stop(&mut site.cluster);
        expect_continued(&mut site, &server, &clients);
    }
}

fn sessions_that_fall_idle_in_a_stop_continue(mut site: Site) {
    let (server, clients) = open_sessions(&mut site, 600);
    site.cluster.node_mut(1).stop();
    expect_continued(&mut site, &server, &clients);
}

fn sessions_that_a_stop_has_ended_continue_after_a_kill(mut site: Site) {
    let _tcp_server = site.server(0, &[PORT], greet);
    let (server, clients) = open_sessions(&mut site, 600);
    let open = site.connect(50, PORT);
    assert_eq!(greeting(&open), "0");
    site.cluster.node(1).process().signal(Signal::TERM);
    await_sessions(&site, 0);
    sleep(Duration::from_secs(3)); // the file follows the sessions within 1.4 s
    site.cluster.kill(&[1]);
    expect_continued(&mut site, &server, &clients);
}

/// Returns a file with one UDP port, followed by `more`.
fn udp_file(more: &str) -> String {
    format!("udp_ports = 5290\nudp_timeout = 600\nshutdown_grace = 0\nservers = ['$0']\n{more}")
}

fn only_an_unanswered_session_begins_again_with_a_header(mut site: Site) {
    const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
    let server = site.udp_server(0);
    site.start(&udp_file("send_proxy = 'v2'\nsend_proxy_udp = 'first'"));
    let [remembered, forgotten] = [0, 1].map(|it| site.udp_client(it));
    for client in [&remembered, &forgotten] {
        client.send(b"first");
        assert!(client.receive().starts_with(SIGNATURE));
    }
    let sources = server.senders();
    stop(&mut site.cluster);
    site.cluster.start(&[1]);
    await_sessions(&site, 2);
    // Neither a keep-alive nor a wait for a slow answer shows that the server has forgotten a session.
    remembered.send(ONE_WAY);
    (0..2).for_each(|_| forgotten.send(ONE_WAY));
    sleep(Duration::from_millis(1_200));
    remembered.send(b"second");
    assert_eq!(remembered.receive(), b"second");
    assert_eq!(server.senders(), sources);

    eventually("the unanswered session gets a header", || {
        forgotten.send(ONE_WAY);
        let has_both = |it: &[u8]| it.starts_with(SIGNATURE) && it.ends_with(ONE_WAY);
        server.arrivals().iter().any(|it| has_both(&it.1))
    });
    remembered.send(b"third");
    assert_eq!(remembered.receive(), b"third");
}

fn a_session_continues_only_from_a_configured_source(mut site: Site) {
    let server = site.udp_server(0);
    let host = site.cluster.network.node(1);
    for address in ["10.77.0.51", "10.77.0.52"] {
        host.ip(format!("address add {address}/24 dev eth0"));
    }
    site.start(&udp_file(""));
    let client = site.udp_client(0);
    let source = || {
        // An answer alone proves nothing: it may be a late one to an earlier try.
        let earlier = server.arrivals().len();
        eventually("the client is answered", || {
            client.try_ask().is_some() && server.arrivals().len() > earlier
        });
        server.arrivals().pop().unwrap().0
    };
    let mut restart_with = |sources: &str| {
        let before = source();
        stop(&mut site.cluster);
        site.cluster.config = config(site.peers, &udp_file(sources));
        site.cluster.start(&[1]);
        (before, source())
    };
    for (setting, address) in [
        ("bind_source = '10.77.0.51'", "10.77.0.51"),
        ("bind_source = '10.77.0.52'", "10.77.0.52"),
    ] {
        assert_eq!(restart_with(setting).1.ip().to_string(), address);
    }
    let (before, after) = restart_with("bind_source = ['10.77.0.51', '10.77.0.52']");
    assert_eq!(before, after);
    assert_eq!(restart_with("").1.ip(), network::address(1));
}

#[test]
#[ignore = "needs root"]
fn neither_connections_nor_sessions_that_ended_before_the_stop_are_saved() {
    let mut site = Site::new(&[]);
    let _servers = (site.server(0, &[PORT], greet), site.udp_server(0));
    site.start(
        "ports = 5290\nudp_ports = 5290\nudp_timeout = 1\nshutdown_grace = 0\nservers = ['$0']",
    );
    let open = site.connect(0, PORT);
    assert_eq!(greeting(&open), "0");
    site.udp_client(1).ask();
    await_sessions(&site, 0);
    let table = site.cluster.node(1).process().state().stick_table_path();
    let list = table.with_extension("sessions");
    eventually("the connection is listed", || list.exists());
    stop(&mut site.cluster);
    assert!(!list.exists());
}
