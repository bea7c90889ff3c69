//! Silent peers: a peer that answers is kept, however long it accepts no data. A peer that does not
//! answer is given up.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::Write;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use crate::layouts::{self, Site};
use crate::support;
use rustix::process::Signal;
use socket2::SockRef;
use support::client::{self, StreamEnd};
use support::wait::eventually_some;
use support::{Backend, Fleet, Proxy, eventually, netns, process};

const PORT: u16 = 5280;
/// More than the kernel buffers for a receiver that does not read.
const SIZE: usize = 24 * 1024 * 1024;
/// More than the 10 s of silence that `tcp_keepalive = 1` allows.
const PAUSE: Duration = Duration::from_secs(12);

/// A backend that sends [`SIZE`] bytes after its name, in pieces of `piece` bytes.
fn sender(fleet: &Fleet, piece: usize) -> Backend {
    Backend::start("sender", fleet.block.backend(8), &[PORT], move |conn| {
        let _ = conn.send_name();
        let _ = conn.stream.set_nodelay(true);
        let bytes = vec![7; piece];
        // The first part in small pieces, the rest at once.
        let small = if piece < 1_000 { 20_000 } else { 0 };
        for _ in 0..small {
            if (&*conn.stream).write_all(&bytes).is_err() {
                return;
            }
        }
        let _ = (&*conn.stream).write_all(&vec![7; SIZE - small * piece]);
    })
}

#[test]
#[ignore = "takes long"]
fn a_client_that_stops_reading_for_a_while_gets_everything() {
    let fleet = Fleet::new(1);
    let _sender = sender(&fleet, 64 * 1024);
    let settings = fleet.settings.clone().set("tcp_keepalive", 1);
    let _proxy = Proxy::start(&settings.group(0, fleet.block.backend(8)));
    let (_, stream) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    std::thread::sleep(PAUSE);
    assert_eq!(client::drain(&stream), (SIZE as u64, StreamEnd::Finished));
}

/// The client's kernel drops what it has no room for, so that the proxy's kernel repeats segments
/// instead of sending probes. The client still answers.
#[test]
#[ignore = "takes long"]
fn a_client_whose_window_shrinks_to_nothing_gets_everything() {
    let fleet = Fleet::new(1);
    let _sender = sender(&fleet, 1);
    let settings = fleet.settings.clone().set("tcp_keepalive", 1);
    let _proxy = Proxy::start(&settings.group(0, fleet.block.backend(8)));
    let small = |socket: &socket2::Socket| socket.set_recv_buffer_size(4096);
    let stream = client::connect_with(fleet.block.client(0), fleet.listener(PORT), small).unwrap();
    client::read_line(&stream).unwrap();
    std::thread::sleep(PAUSE);
    SockRef::from(&stream)
        .set_recv_buffer_size(1 << 20)
        .unwrap();
    assert_eq!(client::drain(&stream), (SIZE as u64, StreamEnd::Finished));
}

#[test]
#[ignore = "takes long"]
fn a_server_that_stops_reading_for_a_while_gets_everything() {
    let fleet = Fleet::new(1);
    let (done, count) = std::sync::mpsc::channel();
    let _printer = Backend::start("printer", fleet.block.backend(8), &[PORT], move |conn| {
        let _ = conn.send_name();
        std::thread::sleep(PAUSE);
        let _ = done.send(client::drain(&conn.stream));
    });
    let settings = fleet.settings.clone().set("tcp_keepalive", 1);
    let _proxy = Proxy::start(&settings.group(0, fleet.block.backend(8)));
    let (_, stream) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    (&stream).write_all(&vec![7; SIZE]).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let got = count.recv_timeout(support::PATIENCE).unwrap();
    assert_eq!(got, (SIZE as u64, StreamEnd::Finished));
}

#[test]
#[ignore = "takes long"]
fn a_client_that_vanishes_with_a_closed_window_is_noticed() {
    netns::in_new_namespace(|| {
        let (fleet, proxy, stream) = vanishing_client(1);
        // The echo is larger than the client's window.
        let mut writer = stream.try_clone().unwrap();
        writer
            .set_write_timeout(Some(Duration::from_millis(300)))
            .unwrap();
        let _ = writer.write_all(&vec![7; SIZE]);
        std::thread::sleep(Duration::from_secs(3));
        assert_eq!(proxy.log.sessions().len(), 0, "it answers");
        netns::ip("address del 10.9.0.2/24 dev void0").unwrap();
        let session = proxy.log.wait_session("the vanished one", |_| true);
        assert_eq!(session.end, "client_lost");
        proxy.expect_explained("client_lost");
        eventually("the target is told", || fleet.backends[0].open() == 0);
    });
}

#[test]
fn keep_alive_is_set_on_both_sides_of_a_connection() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::start(&fleet.settings.clone().set("tcp_keepalive", 100));
    let from = fleet.block.client(0);
    let (_, stream) = client::greet(from, fleet.listener(PORT)).unwrap();
    let client = stream.local_addr().unwrap();
    let towards_target = fleet.backends[0].arrivals()[0].0;
    let target = SocketAddr::new(fleet.block.backend(0).into(), PORT);
    for (local, peer) in [(fleet.listener(PORT), client), (towards_target, target)] {
        // It is set only after a moment, to save short connections the system call.
        let what = format!("keep-alive from {local} to {peer}");
        let seconds = eventually_some(&what, || process::keepalive_seconds(local, peer));
        assert!((50..=100).contains(&seconds), "first probe in {seconds} s");
    }
    drop((stream, proxy));
}

/// A client connected from 10.9.0.2. Once that address is removed, packets to it vanish: they go to a
/// pair of interfaces whose other end nobody reads.
fn vanishing_client(keepalive: u32) -> (Fleet, Proxy, TcpStream) {
    netns::sysctl("net.ipv6.conf.all.disable_ipv6", "1"); // its packets would be counted
    netns::sysctl("net.ipv6.conf.default.disable_ipv6", "1");
    if let Err(reason) = netns::ip("link add void0 type veth peer name void1") {
        support::cannot_run(reason);
    }
    for words in [
        "address add 10.9.0.1/24 dev void0",
        "address add 10.9.0.2/24 dev void0",
        "link set void0 up",
        "link set void1 up",
        "neighbour add 10.9.0.2 lladdr 02:00:00:00:00:01 dev void0",
    ] {
        netns::ip(words).unwrap();
    }
    let fleet = Fleet::new(1);
    let settings = fleet
        .settings
        .clone()
        .bind(&["10.9.0.1".parse().unwrap()])
        .set("tcp_keepalive", keepalive);
    let proxy = Proxy::start(&settings);
    let from = "10.9.0.2".parse().unwrap();
    let listener = SocketAddr::new("10.9.0.1".parse().unwrap(), PORT);
    let (_, stream) = client::greet(from, listener).unwrap();
    (fleet, proxy, stream)
}

#[test]
#[ignore = "takes long"]
fn a_client_that_vanishes_is_noticed_by_nine_keep_alive_probes() {
    netns::in_new_namespace(|| {
        let (fleet, proxy, stream) = vanishing_client(2);
        netns::ip("address del 10.9.0.2/24 dev void0").unwrap();
        let before = packets_into_the_void();
        let session = proxy.log.wait_session("the vanished one", |_| true);
        assert_eq!(session.end, "client_lost");
        // The probes, and the reset.
        assert_eq!(packets_into_the_void() - before, 9 + 1);
        eventually("the target is told", || fleet.backends[0].open() == 0);
        drop(stream);
    });
}

/// Packets sent to the removed address.
fn packets_into_the_void() -> u64 {
    const SENT_PACKETS: usize = 9;
    let table = std::fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    let line = table
        .lines()
        .find_map(|line| line.trim().strip_prefix("void0:"));
    let field = line.unwrap().split_whitespace().nth(SENT_PACKETS);
    field.unwrap().parse().unwrap()
}

#[test]
#[ignore = "needs root"]
fn a_client_that_vanishes_with_unacknowledged_bytes_is_noticed() {
    netns::in_new_namespace(|| {
        let (fleet, proxy, stream) = vanishing_client(1);
        // The client is gone when the echo arrives, and never acknowledges it.
        let target = fleet.backends[0].arrivals()[0].0;
        (&stream).write_all(b"last words").unwrap();
        let server = SocketAddr::new(fleet.block.backend(0).into(), PORT);
        netns::ip("address del 10.9.0.2/24 dev void0").unwrap();
        let session = proxy.log.wait_session("the vanished one", |_| true);
        assert_eq!(session.end, "client_lost");
        eventually("the target is told", || {
            process::queues(server, target).is_none()
        });
    });
}

#[test]
#[ignore = "needs root"]
fn a_client_that_vanishes_is_noticed_by_a_proxy_that_stalls_repeatedly() {
    const STALL: Duration = Duration::from_millis(600);
    netns::in_new_namespace(|| {
        let (_fleet, proxy, stream) = vanishing_client(1);
        // The echo is sent when the client is gone.
        proxy.pause();
        (&stream).write_all(b"last words").unwrap();
        netns::ip("address del 10.9.0.2/24 dev void0").unwrap();
        eventually("it is noticed", || {
            proxy.signal(Signal::CONT);
            std::thread::sleep(STALL);
            let sessions = proxy.log.sessions();
            if sessions.is_empty() {
                proxy.pause();
                std::thread::sleep(STALL);
            }
            sessions.iter().any(|session| session.end == "client_lost")
        });
    });
}

#[test]
#[ignore = "takes very long, needs root"]
fn idle_connections_outlive_a_network_that_is_away_for_100_s() {
    let mut site = Site::new(&[]);
    let _server = site.server(0, &[layouts::PORT, layouts::SECOND], layouts::greet);
    site.start(
        "ports = 5290\nservers = ['$0']\n\
         services.checked = { ports = 5291, servers = ['$0'], healthchecks = [{}] }",
    );
    // The connections have been idle for 0 to 58 s when the network goes.
    let mut streams = Vec::new();
    for pause in [0, 18, 20, 20] {
        std::thread::sleep(Duration::from_secs(pause));
        streams.extend([layouts::PORT, layouts::SECOND].map(|it| site.connect(0, it)));
    }
    assert!(streams.iter().all(|it| layouts::greeting(it) == "0"));
    site.cluster.network.drop_packets(1, "iifname != lo");
    std::thread::sleep(Duration::from_secs(100));
    site.cluster.network.pass_packets(1);
    site.wait_statuses(&["Up", "Up"]);
    for stream in &streams {
        client::exchange(stream, b"still there").unwrap();
    }
}

#[test]
#[ignore = "takes very long, needs root"]
fn data_that_is_sent_during_such_a_gap_arrives_after_it() {
    let pause = |seconds| std::thread::sleep(Duration::from_secs(seconds));
    let mut site = Site::new(&[]);
    let _server = site.server(0, &[layouts::PORT], |conn| {
        std::thread::sleep(Duration::from_secs(95));
        let _ = conn.send_name();
        std::thread::sleep(Duration::from_secs(120));
    });
    site.start("ports = 5290\nservers = ['$0']");
    let stream = site.connect(0, layouts::PORT);
    pause(55);
    let client = stream.local_addr().unwrap().ip();
    site.cluster
        .network
        .drop_packets(1, &format!("ip saddr {client}"));
    pause(97);
    site.cluster.network.pass_packets(1);
    // The next retransmission comes after more than 195 s of silence.
    pause(55);
    assert_eq!(site.page("")["totals"]["connections"], 1);
    assert_eq!(layouts::greeting(&stream), "0");
}
