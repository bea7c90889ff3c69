//! What a finished stream means for its group while it waits for its receiver.

use std::io::Read;
use std::net::{SocketAddr, TcpListener};
use std::thread::sleep;

use socket2::Socket;

use super::{LARGE, Leaving, PAUSE, Rig, SEED, SMALL, TCP_PORT, Transfer, Way};
use super::{accept, shorten_timers, wait_acknowledged};
use crate::layouts::{PORT, Site};
use crate::operators::expect;
use crate::support::client::{self, StreamEnd};
use crate::support::cluster::network;
use crate::support::log::Session;
use crate::support::netns::in_new_namespace;
use crate::support::{Backend, bulk, eventually, health};

const CHECKED_PORT: u16 = 5282;

#[test]
#[ignore = "takes long, needs root"]
fn a_finished_upload_stays_in_the_queue_but_a_cut_one_leaves() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| {
            it.set("queue_timeout", 60)
                .group_set(0, "max_connections", 1)
        });
        let first = rig.connect(Way::Upload);
        let [closing, resetting] = [(); 2].map(|()| {
            let queued = rig.connect_to(rig.block.listener(TCP_PORT));
            bulk::send(&queued, SEED, SMALL).unwrap();
            wait_acknowledged(&queued);
            queued
        });
        drop(closing);
        client::reset(resetting.into());
        sleep(PAUSE / 2);
        assert_eq!(rig.ends(1), ["client_left"]);
        drop(first);
        let received = bulk::receive_to_end(&accept(&rig.tcp_server), SEED);
        assert_eq!(received, (SMALL, StreamEnd::Finished));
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
        let waiting = [SMALL, LARGE].map(|size| rig.transfer(Way::Download, size, Leaving::Closes));
        drop(rig.connect(Way::Download));
        rig.proxy
            .reload_ok(&rig.settings.clone().set("queue_timeout", 50));
        drop(rig.connect(Way::Download));
        let drain = |timeout| {
            rig.proxy
                .subcommand(&["drain", "0", "--wait", "--timeout", timeout])
        };
        expect(&drain("10"), 1, &["not empty", "2 connections"]);
        waiting.iter().for_each(Transfer::expect_whole);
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
        ends[0].send(b"?").unwrap();
        (&ends[1]).read_exact(&mut [0]).unwrap();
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
