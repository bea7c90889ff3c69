//! The examples of docs/CLUSTER.md, on two machines.

use super::console;
use super::page::{Example, examples};
use super::pair::{Pair, await_healthy};
use super::stage::Machine;
use crate::support::{cannot_run, eventually};

const PAGE: &str = "docs/CLUSTER.md";

impl Pair {
    fn start(&self, nodes: &[Machine]) {
        for node in nodes {
            node.background(&["tcpffee", "run"]);
        }
        self.nodes.iter().for_each(await_healthy);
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
                first.ok(&format!("{copy}\ntcpffee check /run/three.toml"));
            }
            "nft -f - <<'RULES'" => self.nodes.iter().for_each(|node| drop(node.ok(text))),
            "$ tcpffee cluster form" => {
                others.iter().for_each(|node| drop(node.ok("tcpffee stop")));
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
                first.ok(&format!(
                    "mkdir -p /run/bird\ncat >/run/bird.conf <<'END'\n{text}END"
                ));
                first.background(&["bird", "-f", "-c", "/run/bird.conf"]);
            }
            "#!/bin/sh" => {
                first.shell(&format!("timeout 3 sh <<'END'\n{text}END"));
                let route = first.shell("birdc show route protocol tcpffee").text;
                assert!(route.contains("10.88.0.1/32"), "{route}");
            }
            _ => match example.kind.as_str() {
                "console" => console::run(first, text),
                "sh" => drop(first.ok(text)),
                "text" => {}
                kind => panic!("an example of an unknown kind: {kind}"),
            },
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_cluster_is_set_up_and_operated_as_printed() {
    let cluster = Pair::new();
    for node in &cluster.nodes {
        // Commands for another machine run here.
        node.stand_in("ssh", "shift\nexec \"$@\"");
    }
    cluster.start(&cluster.nodes);
    for example in examples(PAGE) {
        cluster.run(&example);
    }
}
