//! Moves that fail. The test moves the address by hand, so it can act at each step.

use std::io::{ErrorKind, Read};
use std::thread::JoinHandle;

use super::load::{Load, send_and_end};
use super::{BOTH_ENDS, Scene, VIRTUAL, VIRTUAL_6};
use crate::operators::expect;
use crate::support::proxy::{CommandOutput, subcommand};
use crate::support::{Proxy, eventually};

impl Scene {
    /// A pair whose first node has the address.
    pub(super) fn by_hand() -> Scene {
        let scene = Scene::new(2, "").start();
        scene.give_address(1);
        scene
    }

    pub(super) fn give_address(&self, node: usize) {
        self.host(node)
            .ip(format!("address add {VIRTUAL_6}/64 dev eth0 nodad"));
        self.host(node)
            .ip(format!("address add {VIRTUAL}/24 dev eth0"));
        self.forget_neighbours();
    }

    pub(super) fn forget_neighbours(&self) {
        self.cluster.network.clients.ip("neighbour flush dev eth0");
        self.cluster.network.servers.ip("neighbour flush dev eth0");
    }

    pub(super) fn take_address(&self, node: usize) {
        self.host(node)
            .ip(format!("address delete {VIRTUAL_6}/64 dev eth0"));
        self.host(node)
            .ip(format!("address delete {VIRTUAL}/24 dev eth0"));
    }

    /// Node 1 begins to evacuate.
    fn begin(&self) -> JoinHandle<CommandOutput> {
        let files = self.cluster.node(1).process().state().clone();
        std::thread::spawn(move || subcommand(&files, &["evacuate"]))
    }

    /// The same, until node 2 has all connections and waits for the address.
    pub(super) fn begin_until_standby(&self) -> JoinHandle<CommandOutput> {
        let command = self.begin();
        eventually("node 1 is on standby", || self.is_on_standby(1));
        command
    }

    /// All connections are whole, nothing is left behind, and new clients are served.
    fn assert_unharmed(&self, load: Load) {
        load.finish(self);
        self.assert_serves();
    }

    fn assert_serves(&self) {
        self.wait_tidy();
        let new = self.open_from(self.near(), BOTH_ENDS);
        send_and_end(&new.client, &new.server);
    }
}

#[test]
#[ignore = "needs root"]
fn a_node_that_cannot_take_the_connections_says_why() {
    let mut scene = Scene::by_hand();
    let load = Load::waiting(&scene, scene.near());
    let evacuate = |scene: &Scene, to| scene.cluster.node(1).subcommand(&["evacuate", "--to", to]);
    expect(
        &evacuate(&scene, "10.77.0.9"),
        1,
        &["is no other node of [[peers]]; those are: 10.77.0.2"],
    );
    let usual = scene.cluster.config.clone();
    for (config, reason) in [
        (
            usual.clone().set("max_connections", 5),
            "it has room for 5 of 12 connections",
        ),
        (
            usual.clone().set("bind_addr", "10.77.0.2"),
            "it does not listen on 10.77.0.200:5280",
        ),
    ] {
        expect(&scene.cluster.node_mut(2).reload(&config), 0, &[]);
        expect(&evacuate(&scene, "10.77.0.2"), 1, &[reason]);
    }
    scene.cluster.node_mut(2).stop();
    expect(&evacuate(&scene, "10.77.0.2"), 1, &["this node goes on"]);
    scene.assert_unharmed(load);
}

#[test]
#[ignore = "takes long, needs root"]
fn the_node_goes_on_if_the_address_does_not_leave_or_does_not_arrive() {
    let scene = Scene::by_hand();
    let load = Load::mixed(&scene, scene.near());
    expect(
        &scene.begin().join().unwrap(),
        1,
        &["keepalived has to track"],
    );
    scene.wait_tidy();
    let command = scene.begin_until_standby();
    scene.take_address(1);
    eventually("node 2 stands aside for node 1", || {
        scene.is_on_standby(2) && !scene.is_on_standby(1)
    });
    scene.give_address(1);
    expect(
        &command.join().unwrap(),
        1,
        &["the address has not arrived at 10.77.0.2"],
    );
    scene.assert_unharmed(load);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_failed_move_uses_up_no_timeout() {
    let mut scene = Scene::new(2, "");
    scene.change(|it| it.set("connect_timeout", 3));
    let scene = scene.start();
    scene.give_address(1);
    expect(
        &scene.begin().join().unwrap(),
        1,
        &["keepalived has to track"],
    ); // the next one need not wait for node 2
    scene.wait_tidy();
    // The server's answers get lost, so the connect is under way when the move begins.
    let servers = &scene.cluster.network.servers;
    servers.ip(format!("route add blackhole {VIRTUAL}"));
    let client = scene.connect_from(scene.near(), BOTH_ENDS);
    let command = scene.begin_until_standby();
    scene.take_address(1);
    servers.ip(format!("route delete blackhole {VIRTUAL}"));
    eventually("node 2 stands aside", || scene.is_on_standby(2));
    scene.give_address(1);
    expect(&command.join().unwrap(), 1, &["this node goes on"]);
    send_and_end(&client, &scene.accept(BOTH_ENDS));
}

#[test]
#[ignore = "needs root"]
fn a_stop_that_cannot_move_resets_its_connections_when_the_address_has_gone() {
    let mut scene = Scene::by_hand();
    let ends = scene.open_from(scene.near(), BOTH_ENDS);
    scene.cluster.node_mut(2).stop();
    let files = scene.cluster.node(1).process().state().clone();
    let command = std::thread::spawn(move || subcommand(&files, &["stop"]));
    scene
        .cluster
        .node(1)
        .process()
        .log
        .wait("the stop goes on", |line| line.contains("stopping: up to"));
    scene.take_address(1);
    expect(&command.join().unwrap(), 5, &["nothing has moved\n"]);
    scene.cluster.node_mut(1).reap();
    for mut stream in [&ends.client, &ends.server] {
        let error = stream.read(&mut [0]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn the_node_goes_on_if_the_receiver_is_killed_at_any_step() {
    let mut scene = Scene::by_hand();
    let load = Load::waiting(&scene, scene.near());
    for step in [
        "agreed",
        "copying",
        "accepted",
        "address left",
        "address arrived",
    ] {
        // The paused process holds the move at this step.
        let command = scene.begin();
        match step {
            "agreed" => eventually("node 2 is ready", || scene.blocks_packets(2)),
            "copying" => eventually("node 1 stands still", || scene.blocks_packets(1)),
            _ => eventually("node 1 is on standby", || scene.is_on_standby(1)),
        }
        scene.cluster.node(2).pause();
        if step.starts_with("address") {
            scene.take_address(1);
        }
        if step == "address arrived" {
            scene.give_address(2);
        }
        scene.cluster.kill(&[2]);
        if step == "address arrived" {
            // The service manager starts it again, and it has to give the address back.
            let config = scene.cluster.config.clone();
            scene.cluster.node_mut(2).launch(&config);
            eventually("node 2 stands aside", || scene.is_on_standby(2));
            scene.take_address(2);
        }
        if step.starts_with("address") {
            scene.give_address(1);
        }
        expect(&command.join().unwrap(), 1, &["this node goes on"]);
        if !scene.cluster.node(2).runs() {
            scene.cluster.start(&[2]);
        }
        scene.cluster.wait_healthy(&[1, 2]);
    }
    scene.assert_unharmed(load);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_killed_leaver_leaves_nothing_behind_and_its_sent_connections_go_on() {
    for step in ["agreed", "copying", "accepted", "address left"] {
        let mut scene = Scene::by_hand();
        let load = Load::waiting(&scene, scene.near());
        let command = scene.begin();
        match step {
            "agreed" => eventually("node 2 is ready", || scene.blocks_packets(2)),
            "copying" => eventually("node 1 stands still", || scene.blocks_packets(1)),
            _ => eventually("node 1 is on standby", || scene.is_on_standby(1)),
        }
        if step == "address left" {
            scene.take_address(1);
        }
        scene.cluster.kill(&[1]);
        assert_ne!(command.join().unwrap().code, 0);
        if step != "address left" {
            scene.take_address(1);
        }
        scene.give_address(2);
        if ["accepted", "address left"].contains(&step) {
            load.finish(&scene);
        }
        if step != "copying" {
            scene.cluster.start(&[1]); // otherwise its block has to run out
        }
        scene.assert_serves();
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn the_node_with_the_address_goes_on_if_the_link_of_a_pair_breaks_at_the_commit() {
    let mut scene = Scene::by_hand();
    let load = Load::waiting(&scene, scene.near());
    let command = scene.begin_until_standby();
    scene.cluster.cut_off(&[1]);
    scene.take_address(1);
    scene.give_address(2);
    expect(
        &command.join().unwrap(),
        1,
        &["10.77.0.2 does not tell whether it has the connections"],
    );
    scene.cluster.heal();
    scene.assert_unharmed(load);
}

#[test]
fn a_file_that_cannot_move_connections_names_what_is_missing() {
    let file = "ports = [5280]\nexpiration = 5\nservers = [\"192.0.2.1\"]\ntransparent = true\n\
                movable_addresses = [\"192.0.2.200\", \"127.0.0.1\"]\n";
    let (_, log) = Proxy::builder_from_text(file).expect_failure();
    for part in [
        "needs [[peers]]",
        "needs peer_secret_file",
        "cannot be combined with transparent",
        "127.0.0.1 cannot be a virtual IP",
    ] {
        assert!(log.contains(part), "{part} in {log}");
    }
}
