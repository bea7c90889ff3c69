//! The examples of docs/CLUSTER.md, on two machines.

use std::net::Ipv4Addr;

use super::console;
use super::page::{Example, examples};
use super::stage::Machine;
use crate::support::{Backend, cannot_run, eventually, netns};

const PAGE: &str = "docs/CLUSTER.md";

/// Two machines on a switch, with the addresses in docs/CLUSTER.md.
struct Cluster {
    nodes: [Machine; 2],
    _servers: [Backend; 3],
    _switch: Machine,
}

impl Cluster {
    fn new() -> Cluster {
        let switch = Machine::new();
        let bridge = switch
            .host()
            .run(|| netns::ip("link add switch type bridge"));
        bridge.unwrap();
        switch.host().ip("link set switch up");
        // Without servers, the page's health checks would soon make both nodes unhealthy.
        let servers = [("alder", 100), ("birch", 101), ("cedar", 102)].map(|(name, last)| {
            let address = Ipv4Addr::new(10, 77, 0, last);
            switch
                .host()
                .ip(format!("address add {address}/24 dev switch"));
            switch.server(name, address, &[5280, 5281])
        });
        let nodes = [1, 2].map(|number| {
            let node = Machine::new();
            let (port, place) = (format!("node{number}"), node.host().namespace());
            switch.host().ip(format!(
                "link add {port} type veth peer name eth0 address 02:77:00:00:00:0{number} netns {place}"
            ));
            switch.host().ip(format!("link set {port} master switch up"));
            node.host().ip("link set eth0 up");
            node.host()
                .ip(format!("address add 10.77.0.{number}/24 dev eth0"));
            // Commands for another machine run here.
            node.stand_in("ssh", "shift\nexec \"$@\"");
            node.configure(&crate::cluster::guides::pair_file());
            succeeds(&node, "umask 077; echo 0123456789abcdefgh >/etc/tcpffee/peer_secret");
            node
        });
        Cluster {
            nodes,
            _servers: servers,
            _switch: switch,
        }
    }

    fn start(&self, nodes: &[Machine]) {
        for node in nodes {
            node.background(&["tcpffee", "run"]);
        }
        for node in &self.nodes {
            eventually("the node may get traffic", || {
                node.shell("tcpffee status").is_success
            });
        }
    }

    fn leader(&self) -> &Machine {
        let leads = |node: &&Machine| {
            let role = "curl http://127.0.0.1:2340/api/v1/raft | jq -r .stick_table.role";
            node.shell(role).text.trim() == "leader"
        };
        self.nodes.iter().find(leads).unwrap()
    }

    fn run(&self, example: &Example) {
        let [first, others @ ..] = &self.nodes;
        let text = &example.text;
        match text.lines().next().unwrap() {
            "[[peers]]" => {
                let copy =
                    format!("cat /etc/tcpffee/tcpffee.toml - >/run/three.toml <<'END'\n{text}END");
                succeeds(first, &format!("{copy}\ntcpffee check /run/three.toml"));
            }
            "nft -f - <<'RULES'" => self.nodes.iter().for_each(|node| succeeds(node, text)),
            "$ tcpffee cluster form" => {
                others
                    .iter()
                    .for_each(|node| succeeds(node, "tcpffee stop"));
                // The node may lead either Raft group for a moment longer.
                eventually("both Raft groups have lost their leader", || {
                    let leaders = "curl http://127.0.0.1:2340/api/v1/raft | jq -r '.stick_table.leader, .healthchecks.leader'";
                    first.shell(leaders).text == "null\nnull\n"
                });
                console::run(first, text);
                self.start(others);
            }
            "$ curl -s http://127.0.0.1:2340/api/v1/raft \\" => console::run(self.leader(), text),
            "# /etc/bird/bird.conf" | "#!/bin/sh" if !first.shell("command -v bird").is_success => {
                cannot_run("bird is not installed");
            }
            "# /etc/bird/bird.conf" => {
                succeeds(
                    first,
                    &format!("mkdir -p /run/bird\ncat >/run/bird.conf <<'END'\n{text}END"),
                );
                first.background(&["bird", "-f", "-c", "/run/bird.conf"]);
            }
            "#!/bin/sh" => {
                first.shell(&format!("timeout 3 sh <<'END'\n{text}END"));
                let route = first.shell("birdc show route protocol tcpffee").text;
                assert!(route.contains("10.88.0.1/32"), "{route}");
            }
            _ => match example.kind.as_str() {
                "console" => console::run(first, text),
                "sh" => succeeds(first, text),
                "text" => {}
                kind => panic!("an example of an unknown kind: {kind}"),
            },
        }
    }
}

fn succeeds(machine: &Machine, commands: &str) {
    let output = machine.shell(commands);
    assert!(output.is_success, "{commands}\n{}", output.text);
}

#[test]
#[ignore = "needs root"]
fn a_cluster_is_set_up_and_operated_as_printed() {
    let cluster = Cluster::new();
    cluster.start(&cluster.nodes);
    for example in examples(PAGE) {
        cluster.run(&example);
    }
}
