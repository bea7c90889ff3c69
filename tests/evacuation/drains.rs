//! The node that has taken a connection counts its `drain_timeout`.

use std::time::{Duration, Instant};

use super::{ECHO, Scene};
use crate::support::client::{self, StreamEnd};
use crate::support::cluster::network;
use crate::support::eventually;

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_has_restarted_during_a_drain_cuts_moved_connections_later() {
    let mut scene = Scene::new(2, "").start().with_keepalived(false);
    let stream = scene.connect_from(scene.near(), ECHO);
    let server = network::server(client::read_line(&stream).unwrap().parse().unwrap());
    let drain = scene
        .cluster
        .node(1)
        .subcommand(&["drain", &server.to_string()]);
    assert_eq!(drain.code, 0, "{}", drain.text);
    eventually("node 2 has the drain", || {
        let status = scene.cluster.node(2).subcommand(&["status"]);
        status.text.contains("Draining")
    });
    scene.cluster.sleep(Duration::from_secs(2));

    scene.cluster.kill(&[2]);
    let restarted = Instant::now();
    scene.cluster.start(&[2]);
    scene.cluster.wait_healthy(&[1]);
    scene.evacuate(1, 2);
    // This timeout has passed since the order, but not since the restart.
    let timeout = restarted.elapsed() + Duration::from_secs(2);
    let config = scene.cluster.config.clone();
    let config = config.set("drain_timeout", format!("{}ms", timeout.as_millis()));
    scene.cluster.reload(&config, &[2]);
    assert_eq!(client::drain(&stream).1, StreamEnd::Reset);
    assert!(restarted.elapsed() >= timeout);
}
