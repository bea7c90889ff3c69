//! A route by BIRD, with the files of docs/CLUSTER.md.

use std::time::Duration;

use crate::cluster::guides::{self, Program};
use crate::support::eventually;
use crate::support::guide::block;
use crate::support::wait::holds_within;

const GUIDE: &str = "CLUSTER.md";

#[test]
#[ignore = "takes long, needs root"]
fn the_route_stays_while_all_groups_drain_and_goes_when_the_node_refuses_clients() {
    let pair = guides::pair(&["bird", "curl"]);
    let mut cluster = guides::strict_trio(pair);
    cluster.start(&[1, 2, 3]);
    let node = cluster.node(1);
    let (file, socket) = (node.path("bird.conf"), node.path("bird.ctl"));
    std::fs::write(&file, block(GUIDE, "# /etc/bird/bird.conf")).unwrap();
    let mut bird = Program::command("bird");
    bird.args(["-f", "-c"]).arg(file).arg("-s").arg(&socket);
    let _bird = Program::start("bird", node.host(), bird);
    let birdc = guides::find("birdc").unwrap();
    let birdc = format!("{} -s {}", birdc.display(), socket.display());
    let mut script = Program::command("sh");
    script.args(["-c", &block(GUIDE, "#!/bin/sh").replace("birdc", &birdc)]);
    let _script = Program::start("the script", node.host(), script);
    let has_route = || {
        let show = format!("{birdc} show route protocol tcpffee");
        let output = Program::command("sh").args(["-c", &show]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("10.88.0.1/32")
    };
    eventually("the node has the route", has_route);

    guides::drain_all(&mut cluster, true);
    assert!(!holds_within(Duration::from_secs(4), || !has_route()));
    cluster.cut_off(&[1]);
    eventually("the route is withdrawn", || !has_route());
    cluster.network.heal_all();
    eventually("the route is back", has_route);
}
