//! What a finished or cut stream means for its group while it waits for its receiver.

use std::io::Read;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use socket2::Socket;

use super::{CHECKED_PORT, accept, greet, shorten_timers, vanish};
use super::{LARGE, Leaving, PAUSE, RECEIVE_BUFFER, Rig, SEED, SMALL, TCP_PORT, Transfer, Way};
use crate::layouts::{PORT, Site};
use crate::operators::expect;
use crate::support::client::{self, StreamEnd};
use crate::support::cluster::network;
use crate::support::log::Session;
use crate::support::netns::in_new_namespace;
use crate::support::{Backend, bulk, eventually, health};

#[test]
#[ignore = "takes long, needs root"]
fn a_gone_client_releases_its_stick_and_a_gone_server_its_slot() {
    in_new_namespace(|| {
        let mut rig = Rig::start(|it, _| {
            it.set("expiration", 1)
                .set("max_connections_per_client", 10)
                .group_set(0, "max_connections", 10)
        });
        let start = |client, way, size, leaving| {
            Transfer::start(rig.connect_as(client, way), size, leaving)
        };
        let uploads = [
            start(1, Way::Upload, SMALL, Leaving::Closes),
            start(2, Way::Upload, LARGE, Leaving::ResetsWithoutFin),
            start(3, Way::UnixUpload, LARGE, Leaving::ResetsWithoutFin),
            Transfer::after_receivers_fin(rig.connect_as(4, Way::Upload), SMALL),
            Transfer::after_receivers_fin(rig.connect_as(8, Way::Upload), LARGE),
        ];
        let downloads = [
            start(5, Way::Download, LARGE, Leaving::ResetsWithoutFin),
            Transfer::after_receivers_fin(rig.connect_as(6, Way::Download), SMALL),
            Transfer::after_receivers_fin(rig.connect_as(6, Way::Download), LARGE),
        ];
        let [living, _stalled] = rig.connect_as(7, Way::Upload);
        bulk::send(&living, SEED, LARGE).unwrap();
        // The clients 5 to 7 are still there, and so are the servers of all uploads.
        let expect_counts = |rig: &Rig| {
            eventually("only the remaining sides are counted", || {
                let listed = rig.proxy.subcommand(&["sticks"]).text;
                let has_stick = |&client: &u32| {
                    let address = rig.block.client(client).to_string();
                    listed.split_whitespace().any(|it| it == address)
                };
                (1..=8).filter(has_stick).eq(5..=7)
                    && rig.metric("group_places_taken") == 6
                    && rig.metric("clients_tracked") == 8
            });
        };
        expect_counts(&rig);
        rig.proxy
            .reload_ok(&rig.settings.clone().set("queue_timeout", 50));
        rig.proxy.upgrade();
        sleep(PAUSE / 4);
        expect_counts(&rig);
        uploads
            .iter()
            .chain(&downloads)
            .for_each(Transfer::expect_whole);
    });
}

#[test]
#[ignore = "needs root"]
fn a_server_on_a_unix_socket_frees_its_slot_when_it_closes_but_not_when_it_only_finishes() {
    in_new_namespace(|| {
        let mut rig = Rig::start(|it, _| it.group_set(0, "max_connections", 10));
        let [finished, mut client] = rig.connect(Way::UnixDownload);
        finished.shutdown(Shutdown::Write).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        let waiting = rig.transfer(Way::UnixDownload, SMALL, Leaving::Closes);
        eventually("one slot is free", || rig.metric("group_places_taken") == 1);
        rig.proxy
            .reload_ok(&rig.settings.clone().set("queue_timeout", 50));
        greet(&client, &finished);
        assert_eq!(rig.metric("group_places_taken"), 1);
        waiting.expect_whole();
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_gone_clients_upload_waits_while_its_other_connection_is_active() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| {
            it.set("idle_timeout", 3)
                .set("idle_timeout_scope", "client")
        });
        let [client, server] = rig.connect(Way::Upload);
        let [waiting, _of_idle_client] = [0, 1].map(|client| {
            let ends = rig.connect_as(client, Way::Upload);
            Transfer::start(ends, LARGE, Leaving::ResetsAfterFin)
        });
        for _ in 0..25 {
            greet(&client, &server);
            sleep(PAUSE / 50);
        }
        assert_eq!(rig.ends(1), ["idle_timeout"]);
        waiting.expect_whole();
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_waiting_download_frees_its_slot_but_a_drain_waits_for_it() {
    in_new_namespace(|| {
        let mut rig = Rig::start(|it, _| {
            it.set("expiration", 1)
                .set("queue_timeout", 60)
                .group_set(0, "max_connections", 1)
        });
        let waiting = [Leaving::Closes, Leaving::ResetsWithoutFin]
            .map(|leaving| [SMALL, LARGE].map(|size| rig.transfer(Way::Download, size, leaving)));
        drop(rig.connect(Way::Download));
        rig.proxy
            .reload_ok(&rig.settings.clone().set("queue_timeout", 50));
        drop(rig.connect(Way::Download));
        let drain = |timeout| {
            rig.proxy
                .subcommand(&["drain", "0", "--wait", "--timeout", timeout])
        };
        expect(&drain("10"), 1, &["not empty", "4 connections"]);
        waiting.iter().flatten().for_each(Transfer::expect_whole);
        expect(&drain("60"), 0, &["is empty"]);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_client_leaves_a_dead_server_and_still_gets_its_waiting_downloads() {
    in_new_namespace(|| {
        let checked = TcpListener::bind(("0.0.0.0", CHECKED_PORT)).unwrap();
        let rig = Rig::start(|it, block| {
            it.set("tcp_keepalive", 600) // only the probes for a failing server find it gone
                .ports(&[TCP_PORT])
                .group(0, block.backend(0))
                .check(0, &format!("port = {CHECKED_PORT}\ninterval = 0.2"))
                .group(1, block.backend(1))
                .group_set(1, "backup", true)
        });
        let _backup = Backend::echo("backup", rig.block.backend(1), &[TCP_PORT]);
        let waiting = [SMALL, LARGE].map(|size| rig.transfer(Way::Download, size, Leaving::Closes));
        let mark = rig.proxy.log.mark();
        drop((checked, rig.tcp_server));
        health::wait_change(&rig.proxy, mark, 0, "Up -> Draining");
        eventually("the client has moved", || {
            let answer = client::ask(rig.block.client(0), rig.block.listener(TCP_PORT));
            answer.is_ok_and(|name| name == "backup")
        });
        sleep(PAUSE);
        waiting.iter().for_each(Transfer::expect_whole);
        let is_finished = |it: &Session| it.group == Some(0) && it.end == "target_finished";
        rig.proxy
            .log
            .wait_sessions(2, "no reset is passed on", is_finished);
    });
}

/// What the health check of a server does while a client sends to that server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Passes,
    Fails,
    Recovers,
}

/// Starts a proxy that gives up on a silent server after 17.3 s if data is waiting, or after 12 s if
/// the server fails its check. The check passes while the returned listener exists.
fn checked_rig() -> (Rig, TcpListener) {
    let checked = TcpListener::bind(("0.0.0.0", CHECKED_PORT)).unwrap();
    let rig = Rig::start(|it, block| {
        it.set("tcp_keepalive", 4)
            .ports(&[TCP_PORT])
            .group(0, block.backend(0))
            .check(0, &format!("port = {CHECKED_PORT}\ninterval = 0.2"))
    });
    (rig, checked)
}

/// Returns how long a client that has sent a byte to a dead server waits for its reset.
fn wait_for_dead_server(check: Check) -> Duration {
    let (rig, checked) = checked_rig();
    let [client, server] = rig.connect(Way::Upload);
    let last_answer = Instant::now();
    greet(&server, &client);
    vanish(&server);
    client.send(b"?").unwrap();
    let mut checked = (check == Check::Passes).then_some(checked);
    if check == Check::Recovers {
        health::wait_change(&rig.proxy, 0, 0, "Up -> Draining");
        sleep(PAUSE / 4);
        checked = TcpListener::bind(("0.0.0.0", CHECKED_PORT)).ok();
    }
    assert_eq!(client::drain(&client.into()), (0, StreamEnd::Reset));
    let waited = last_answer.elapsed();
    assert_eq!(rig.ends(1), ["target_lost"]);
    drop(checked);
    waited
}

#[test]
#[ignore = "takes long, needs root"]
fn a_client_that_sends_to_a_dead_server_is_reset_sooner_only_while_the_check_fails() {
    let (shorter, usual) = (Duration::from_secs(11), Duration::from_secs(17));
    scope(|scope| {
        for (check, expected) in [
            (Check::Fails, shorter..usual),
            (Check::Passes, usual..Duration::MAX),
            (Check::Recovers, usual..Duration::MAX),
        ] {
            scope.spawn(move || {
                in_new_namespace(|| {
                    let waited = wait_for_dead_server(check);
                    assert!(expected.contains(&waited), "{waited:?}, not {expected:?}");
                });
            });
        }
        // This server fails its check and takes no byte, but its kernel answers.
        in_new_namespace(|| {
            let (rig, checked) = checked_rig();
            let [client, server] = rig.connect(Way::Upload);
            bulk::send(&client, SEED, LARGE).unwrap();
            drop(checked);
            sleep(usual);
            bulk::receive(&server, SEED, LARGE).unwrap();
            greet(&server, &client);
        });
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_gone_client_keeps_its_stick_if_its_bytes_must_never_flow_to_two_groups() {
    let mut site = Site::new(&[1, 2, 3]);
    let listen = |server| {
        let address = SocketAddr::from((network::server(server), PORT));
        let listener = Socket::from(TcpListener::bind(address).unwrap());
        listener.set_recv_buffer_size(RECEIVE_BUFFER).unwrap();
        listener
    };
    let listeners = site.cluster.network.servers.run(move || [0, 1].map(listen));
    site.start(
        "[services.strict]\nports = 5290\nexpiration = 3\nservers = ['$0']\non_disabled = 'reset'\n\
         [services.plain]\nports = 5291\nexpiration = 3\nservers = ['$1:5290']",
    );
    let uploads = [0, 1].map(|number: u16| {
        let client = site.connect(number.into(), PORT + number).into();
        let ends = [client, accept(&listeners[usize::from(number)])];
        let start = move || Transfer::start(ends, SMALL, Leaving::ResetsWithoutFin);
        site.cluster.network.clients.run(start)
    });
    let has_stick = |client| {
        site.command("sticks")
            .contains(&network::client(client).to_string())
    };
    eventually("only the strict service has a stick", || {
        has_stick(0) && !has_stick(1)
    });
    sleep(PAUSE / 4);
    assert!(has_stick(0));
    uploads.iter().for_each(Transfer::expect_whole);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_without_a_lease_keeps_a_finished_stream_but_not_a_cut_one() {
    let mut site = Site::new(&[1, 2, 3]);
    let address = SocketAddr::from((network::server(0), PORT));
    let servers = &site.cluster.network.servers;
    let listener = servers
        .run(move || TcpListener::bind(address))
        .unwrap()
        .into();
    site.cluster.network.clients.run(shorten_timers);
    site.start("ports = 5290\nservers = ['$0']\ntcp_keepalive = 2\non_disabled = 'reset'");
    let [finished, cut, probe] = [0, 1, 2].map(|client| {
        let ends: [Socket; 2] = [site.connect(client, PORT).into(), accept(&listener)];
        greet(&ends[0], &ends[1]);
        ends
    });
    probe[1].set_read_timeout(Some(PAUSE / 4)).unwrap();
    site.cluster.cut_off(&[1]);
    // The node relays until its lease has ended.
    eventually("node 1 halts its connections", || {
        probe[0].send(b"?").unwrap();
        (&probe[1]).read(&mut [0]).is_err()
    });
    let [finished, cut] = site.cluster.network.clients.run(|| {
        [
            (finished, Leaving::Closes),
            (cut, Leaving::ResetsWithoutFin),
        ]
        .map(|(ends, leaving)| Transfer::start(ends, 1_000, leaving))
    });
    eventually("the cut stream is reset", || cut.is_reset());
    sleep(PAUSE);
    site.cluster.heal();
    finished.expect_whole();
}
