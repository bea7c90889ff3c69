//! What a node says and does before a move, and after its return.

use std::time::Duration;

use super::load::send_and_end;
use super::{BOTH_ENDS, Scene};
use crate::operators::expect;
use crate::support::cluster::api;
use crate::support::eventually;
use crate::support::proxy::CommandOutput;
use crate::support::wait::{eventually_some, eventually_within, holds_within};

impl Scene {
    /// The first one that finds no node on its way.
    pub(super) fn dry_run(&self, node: usize) -> CommandOutput {
        eventually_some("the nodes have settled", || {
            let output = self
                .cluster
                .node(node)
                .subcommand(&["evacuate", "--dry-run"]);
            (!["ready", "leader"]
                .iter()
                .any(|it| output.text.contains(it)))
            .then_some(output)
        })
    }

    fn warnings(&self, node: usize) -> String {
        api::get(self.host(node), node, "/api/v1/health").unwrap().1["warnings"].to_string()
    }

    pub(super) fn wait_for_warning(&self, node: usize, text: &str) {
        eventually(text, || self.warnings(node).contains(text));
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_dry_run_and_the_health_page_say_what_would_fail_on_either_node() {
    let mut scene = Scene::new(2, "").start().with_keepalived(false);
    let ends = scene.open_from(scene.near(), BOTH_ENDS);
    expect(
        &scene.dry_run(1),
        0,
        &["would move 1 connection to 10.77.0.2"],
    );
    expect(&scene.dry_run(2), 0, &["nothing has to move"]);
    eventually("nothing is wrong", || {
        !scene.warnings(1).contains("evacuation")
    });

    scene.keepalived.pop();
    scene.wait_for_warning(1, "evacuation: 10.77.0.2: keepalived does not run");
    expect(
        &scene.dry_run(1),
        1,
        &["10.77.0.2: keepalived does not run"],
    );

    let standby = scene.cluster.node(1).path("tcpffee.standby");
    let link = standby.with_extension("link");
    std::os::unix::fs::symlink("missing/file", &link).unwrap();
    std::fs::rename(link, standby).unwrap();
    expect(&scene.dry_run(1), 1, &["this node: cannot write"]);
    scene.wait_for_warning(2, "evacuation: 10.77.0.1: cannot write");
    assert!(
        scene
            .cluster
            .node(2)
            .subcommand(&["status"])
            .text
            .contains("cannot write")
    );
    assert_eq!(scene.holders(), [1]);
    send_and_end(&ends.client, &ends.server);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_the_majority_needs_says_so() {
    let mut scene = Scene::new(3, "").start().with_keepalived(false);
    assert!(!scene.dry_run(1).text.contains("majority"));
    scene.cluster.node_mut(3).stop();
    let warning = "loses its majority (no answer from 10.77.0.3)";
    expect(&scene.dry_run(1), 0, &[warning]);
    assert!(scene.evacuate(1, 2).contains(warning));
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_evacuates_before_it_leaves_the_traffic_to_a_better_one_whose_stop_moves_it_back() {
    let more = "[services.quick]\nports = 7002\nservers = '10.77.0.101:5280'\nhealthchecks = [{ interval = 0.5 }]";
    let mut scene = Scene::new(2, more).start().with_keepalived(true);
    let ends = scene.open_from(scene.near(), BOTH_ENDS);
    let is_ready = || api::get(scene.host(1), 1, "/api/v1/ready").unwrap().0 == 200;
    eventually("node 1 is ready", is_ready);
    scene.cluster.network.cut_from_server(1, 1);
    eventually("it is not ready any more", || !is_ready());
    assert!(!scene.holders().contains(&1));
    expect(
        &scene.cluster.node(2).subcommand(&["stop"]),
        0,
        &["moved 1 connection to 10.77.0.1"],
    );
    scene.cluster.node_mut(2).reap();
    send_and_end(&ends.client, &ends.server);
}

/// Node 1 has evacuated, and starts again where it hears nobody.
fn deaf_return() -> Scene {
    let mut scene = Scene::new(2, "").start().with_keepalived(false);
    scene.evacuate(1, 2);
    scene.cluster.node_mut(1).stop();
    scene.cluster.cut_off(&[1]);
    let config = scene.cluster.config.clone();
    scene.cluster.node_mut(1).launch(&config);
    scene.cluster.node_mut(1).wait_ready();
    scene.wait_for_warning(1, "takes no address until");
    assert!(!holds_within(Duration::from_secs(5), || !scene.is_on_standby(1)));
    scene
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_returns_stands_aside_until_it_hears_a_peer_whose_stop_waits_for_it() {
    let mut scene = deaf_return();
    let ends = scene.open_from(scene.near(), BOTH_ENDS);
    scene.cluster.heal();
    expect(
        &scene.cluster.node(2).subcommand(&["stop"]),
        0,
        &["moved 1 connection to 10.77.0.1"],
    );
    scene.cluster.node_mut(2).reap();
    send_and_end(&ends.client, &ends.server);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_that_returns_and_hears_nobody_stands_aside_only_for_a_minute() {
    let scene = deaf_return();
    eventually_within(Duration::from_secs(80), "it may take the address", || {
        !scene.is_on_standby(1)
    });
}
