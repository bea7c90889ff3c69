//! Connections go on, in whatever state they are.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv6Addr, Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::support::bulk::{self, Pattern};
use crate::support::client::{self, StreamEnd};
use crate::support::proxy::{binary, copy_binary};
use crate::support::{
    AddressBlock, Backend, Fleet, Proxy, Settings, Traffic, Transfer, eventually, netns,
};
use crate::upgrade::{PORT, api, wait_connections};

/// Sends a pattern to an echo server until `is_over`, and checks every byte that comes back.
fn stream_until(stream: &TcpStream, seed: u64, is_over: &AtomicBool) {
    std::thread::scope(|scope| {
        let received = scope.spawn(|| bulk::receive_to_end(stream, seed));
        let mut pattern = Pattern::new(seed);
        while !is_over.load(Ordering::Relaxed) && pattern.position() < 1 << 36 {
            bulk::send_on(stream, &mut pattern, 1 << 20).unwrap();
        }
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(
            received.join().unwrap(),
            (pattern.position(), StreamEnd::Finished)
        );
    });
}

#[test]
#[ignore = "takes long"]
fn upgrades_under_load_lose_no_byte_and_move_no_client() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    const DOWNLOAD: u16 = 5283;
    let fleet = Fleet::new(3);
    let _downloads =
        [0, 1, 2].map(|group| Backend::bulk("bulk", fleet.block.backend(group), &[DOWNLOAD]));
    let settings = fleet
        .settings
        .clone()
        .ports(&[PORT, PORT + 1, DOWNLOAD])
        .set("expiration", 600)
        .set("half_closed_timeout", 600);
    let mut proxy = Proxy::builder(&settings)
        .env("RUST_LOG", "info,tcpffee::session=off")
        .installed()
        .start();
    let other_build = proxy.state().path("other");
    copy_binary(&other_build);
    let greet = |number| {
        client::greet(fleet.block.client(number), fleet.listener(PORT))
            .unwrap()
            .1
    };

    let idle: Vec<_> = (0..100).map(greet).collect();
    let streams = [100, 101].map(|number| {
        let stream = greet(number);
        std::thread::spawn(move || stream_until(&stream, number.into(), &IS_OVER))
    });
    // Half closed, and not read: its bytes wait in the proxy.
    let download = Transfer {
        seed: 7,
        up: 0,
        down: 64 << 20,
        abort: false,
    };
    let half_closed = client::connect(fleet.block.client(102), fleet.listener(DOWNLOAD)).unwrap();
    download.request(&half_closed).unwrap();
    half_closed.shutdown(Shutdown::Write).unwrap();
    let mut traffic = Traffic::new();
    for number in 110..114 {
        traffic.long(fleet.block.client(number), fleet.listener(PORT));
    }
    for first in [200, 300, 400] {
        let mut clients: Vec<_> = (first..first + 100)
            .map(|it| (fleet.block.client(it), None))
            .collect();
        let (listeners, mut turn) = ([PORT, PORT + 1].map(|port| fleet.listener(port)), 0);
        traffic.spawn(move || {
            let (from, known) = &mut clients[turn % 100];
            let server = client::ask(*from, listeners[turn / 100 % 2]).unwrap();
            assert_eq!(*known.get_or_insert(server.clone()), server, "{from}");
            turn += 1;
            std::thread::sleep(Duration::from_millis(1));
        });
    }

    for program in [&*other_build, binary()].repeat(crate::support::scaled(2, 10)) {
        let before = traffic.exchanges();
        eventually("clients are served", || traffic.exchanges() > before + 100);
        proxy.state().install(program);
        proxy.upgrade();
        let running = std::fs::read_link(format!("/proc/{}/exe", proxy.pid())).unwrap();
        assert_eq!(running, program.canonicalize().unwrap());
    }

    IS_OVER.store(true, Ordering::Relaxed);
    traffic.finish();
    streams
        .into_iter()
        .for_each(|stream| stream.join().unwrap());
    assert_eq!(
        bulk::receive_to_end(&half_closed, 8),
        (download.down, StreamEnd::Finished)
    );
    for stream in idle {
        client::exchange(&stream, b"still here").unwrap();
    }
    wait_connections(&proxy, 0);
    let totals = api(&proxy, "", "/totals");
    let finished =
        ["client_finished", "target_finished"].map(|end| totals["ended"][end].as_u64().unwrap());
    assert_eq!(totals["accepted"], finished[0] + finished[1], "{totals}");
    let metrics = crate::support::http::get(proxy.statistics(), "/metrics").text();
    assert!(metrics.contains(crate::upgrade::NOTHING_BUFFERED));
    assert_eq!(proxy.stop(), 0);
    assert!(!proxy.state().pid_path().exists() && !proxy.state().path("tcpffee.sock").exists());
}

#[test]
fn clients_that_wait_for_a_slot_or_in_the_backlog_keep_their_order() {
    let fleet = Fleet::new(1);
    let settings = fleet
        .settings
        .clone()
        .set("queue_timeout", 600)
        .set("max_connections", 8);
    let mut proxy = Proxy::start(&settings.group_set(0, "max_connections", 1));
    let mut waiting = Vec::new();
    for number in 0..9 {
        waiting.push(client::connect(fleet.block.client(number), fleet.listener(PORT)).unwrap());
        eventually("it has its place", || {
            fleet.backends[0].accepted() == 1 && api(&proxy, "groups", "/0/queued") == number.min(7)
        });
    }
    assert!(proxy.upgrade().contains("8 connections handed over"));
    for (before, stream) in waiting.into_iter().enumerate() {
        assert_eq!(client::read_line(&stream).unwrap(), "g0");
        assert_eq!(fleet.backends[0].accepted(), before + 1);
    }
}

#[test]
fn a_connect_that_has_begun_goes_on() {
    let block = AddressBlock::claim();
    let place = SocketAddr::from((block.backend(0), PORT));
    let server = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    server.set_reuse_address(true).unwrap();
    server.bind(&place.into()).unwrap();
    server.listen(0).unwrap();
    server.set_read_timeout(Some(client::STALL)).unwrap();
    let _fills_the_backlog = TcpStream::connect(place).unwrap();
    let mut proxy = Proxy::start(
        &Settings::new(&block)
            .group(0, block.backend(0))
            .set("connect_timeout", 60),
    );
    let mut stream = client::connect(block.client(0), block.listener(PORT)).unwrap();
    stream.write_all(b"early\n").unwrap();
    wait_connections(&proxy, 1);
    proxy.upgrade();
    server.accept().unwrap();
    assert_eq!(
        client::read_line(&server.accept().unwrap().0.into()).unwrap(),
        "early"
    );
}

#[test]
fn a_client_whose_server_is_restarting_goes_on_trying() {
    let mut fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings.clone().set("connect_timeout", 60));
    assert_eq!(fleet.served_by(0, PORT), "g0");
    fleet.backends[0].stop_listening();
    let stream = client::connect(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    proxy
        .log
        .wait("a refusal", |line| line.contains("does not answer"));
    proxy.upgrade();
    let _restarted = Backend::echo("restarted", fleet.block.backend(0), &[PORT]);
    assert_eq!(client::read_line(&stream).unwrap(), "restarted");
}

#[test]
fn half_a_proxy_header_and_half_a_first_message_are_completed() {
    let fleet = Fleet::new(1);
    let balancer = fleet.block.client(0);
    let settings = fleet
        .settings
        .clone()
        .set("accept_proxy_from", vec![balancer.to_string()])
        .set("first_message_timeout", 60);
    let mut proxy = Proxy::builder(&settings.group_set(0, "send_proxy", "v1"))
        .slice_key(0, 5)
        .start();
    let sent = b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 21\r\nalice";
    let streams = [12, sent.len() - 2, sent.len()].map(|at| {
        let mut stream = client::connect(balancer, fleet.listener(PORT)).unwrap();
        stream.write_all(&sent[..at]).unwrap();
        (stream, &sent[at..])
    });
    wait_connections(&proxy, 3);
    proxy.upgrade();
    for (mut stream, rest) in streams {
        stream.write_all(rest).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(
            client::read_to_end(&stream).unwrap(),
            [b"g0\n", &sent[..]].concat()
        );
    }
    proxy.log.wait_sessions(3, "of alice", |it| {
        it.key == "192.0.2.7/alice" && it.bytes_in == 5
    });
}

#[test]
fn a_connection_to_a_unix_socket_goes_on() {
    let (block, folder) = (AddressBlock::claim(), tempfile::tempdir().unwrap());
    let path = folder.path().join("server");
    let server = UnixListener::bind(&path).unwrap();
    let target = format!("unix:{}", path.display());
    let mut proxy = Proxy::start(
        &Settings::new(&block)
            .ports(&[PORT])
            .group_ports(0, &[(PORT, target.clone())]),
    );
    let mut stream = client::connect(block.client(0), block.listener(PORT)).unwrap();
    let (mut served, _) = server.accept().unwrap();
    proxy.upgrade();
    stream.write_all(b"?").unwrap();
    served.read_exact(&mut [0]).unwrap();
    served.write_all(b"!").unwrap();
    drop(served);
    assert_eq!(client::read_to_end(&stream).unwrap(), b"!");
    drop(stream);
    proxy
        .log
        .wait_session("its end", |it| it.target.as_ref() == Some(&target));
}

#[test]
#[ignore = "needs root"]
fn transparent_connections_over_ipv6_go_on() {
    netns::in_new_namespace(|| {
        let [listener, server, from] = [1, 2, 3].map(|last| {
            let address = IpAddr::from(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last));
            netns::ip(&format!("address add {address}/128 dev lo nodad")).unwrap();
            address
        });
        let (block, backend) = (AddressBlock::claim(), Backend::echo("six", server, &[PORT]));
        let settings = Settings::new(&block)
            .bind(&[listener])
            .ports(&[PORT])
            .set("transparent_listen", true);
        let mut proxy = Proxy::start(
            &settings
                .group_set(0, "portmap", server.to_string())
                .group_set(0, "transparent", true),
        );
        let (_, open) = client::greet(from, (listener, PORT).into()).unwrap();
        proxy.upgrade();
        client::exchange(&open, b"still here").unwrap();
        client::ask(from, (listener, PORT).into()).unwrap();
        let seen: Vec<_> = backend
            .arrivals()
            .iter()
            .map(|(peer, _)| peer.ip())
            .collect();
        assert_eq!(seen, [from; 2]);
    });
}

#[test]
fn a_changed_configuration_applies_as_at_a_reload() {
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings.clone().ports(&[PORT]));
    let open =
        [0, 1].map(|it| client::greet(fleet.block.client(it), fleet.listener(PORT)).unwrap());
    // Another port, no group of the first client, another number for that of the second one.
    let changed = Settings::new(&fleet.block)
        .ports(&[PORT + 1])
        .group(0, fleet.block.backend(1));
    proxy.write_config(&changed.set("idle_timeout", 1).text());
    proxy.upgrade();
    proxy.upgrade();
    let (server, new) = client::greet(fleet.block.client(1), fleet.listener(PORT + 1)).unwrap();
    assert_eq!(
        (server, client::drain(&new).1),
        (open[1].0.clone(), StreamEnd::Reset)
    );
    for (_, stream) in &open {
        client::exchange(stream, b"no idle_timeout here").unwrap();
    }
    eventually("the port is closed", || fleet.ask(9, PORT).is_err());
}

#[test]
fn timeouts_of_open_connections_still_end_them() {
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings.clone().set("idle_timeout", 4).group_set(
        0,
        "drain_timeout",
        1,
    ));
    let _open =
        [0, 1].map(|it| client::greet(fleet.block.client(it), fleet.listener(PORT)).unwrap());
    assert_eq!(proxy.subcommand(&["drain", "0"]).code, 0);
    proxy.upgrade();
    for end in ["drain_timeout", "idle_timeout"] {
        proxy.log.wait_session(end, |session| session.end == end);
    }
}
