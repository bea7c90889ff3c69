//! The two pages to begin with, command by command, on booted systems.

use crate::examples::console::{is_like, steps};
use crate::examples::page::{Example, examples};
use crate::package::deb;
use crate::package::machine::Machine;
use crate::support::wait::{PATIENCE, eventually_some, holds_within};

const SECRET: &str = "/etc/tcpffee/peer_secret";

/// Runs one line of a page. The system has no package sources and no SSH, so `apt` and `scp` are imitated.
fn type_line(machine: &Machine, line: &str, peer: &Machine) {
    match Vec::from_iter(line.split(' '))[..] {
        ["apt", "update"] => {}
        ["apt", "install", "./tcpffee_*.deb", ref programs @ ..] => {
            machine.copy_programs(programs);
            machine.write("/root/.curlrc", "silent\nshow-error\nmax-time 3\n");
            machine.install(&deb::package());
        }
        ["scp", SECRET, "root@10.77.0.2:/etc/tcpffee/"] => {
            peer.write(SECRET, &machine.read(SECRET))
        }
        _ => drop(machine.ok(line)),
    }
}

/// Follows one block of a page. A command is repeated until it has the printed output, where the reader waits.
fn follow(machine: &Machine, kind: &str, text: &str, peer: &Machine) {
    match kind {
        "toml" => machine.write("/etc/tcpffee/tcpffee.toml", text),
        "sh" => text.lines().for_each(|it| type_line(machine, it, peer)),
        "console" => {
            for (command, expected) in steps(text) {
                let mut found = String::new();
                let is_as_printed = holds_within(PATIENCE, || {
                    found = machine.run(&command).output;
                    is_like(&expected, &found)
                });
                println!("$ {command}\n{found}");
                assert!(is_as_printed, "the page has:{expected}");
            }
        }
        _ => assert_eq!(kind, "text"),
    }
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_first_service_works_as_printed() {
    let machine = Machine::booted();
    for Example { kind, text } in examples("docs/FIRST_SERVICE.md") {
        follow(&machine, &kind, &text, &machine);
    }
}

/// Returns a machine that is the switch of `nodes`, their servers and their client.
fn network_for(nodes: &[Machine; 2]) -> Machine {
    let network = Machine::booted();
    network.copy_programs(&["busybox", "curl"]);
    network.write("/root/.curlrc", "silent\nshow-error\nmax-time 3\n");
    network.link("link add switch address 02:77:00:00:00:64 up type bridge mcast_snooping 0");
    for (name, last) in [("alder", 100), ("birch", 101), ("cedar", 102)] {
        network.link(&format!("address add 10.77.0.{last}/24 dev switch"));
        network.write(&format!("/srv/{name}/index.html"), name);
        for port in [5280, 5281] {
            network.ok(&format!(
                "systemd-run busybox httpd -f -p 10.77.0.{last}:{port} -h /srv/{name}"
            ));
        }
    }
    for (node, number) in nodes.iter().zip(1..) {
        let switch = network.host.namespace();
        node.link(&format!(
            "link add eth0 up type veth peer name node{number} netns {switch}"
        ));
        node.link(&format!("address add 10.77.0.{number}/24 dev eth0"));
        network.link(&format!("link set node{number} master switch up"));
    }
    network
}

/// Follows the page, without the blocks that contain one of `skipped`.
fn set_up_a_pair(skipped: &[&str]) {
    let nodes = [Machine::booted(), Machine::booted()];
    let network = network_for(&nodes);
    let holds = |node: &Machine| {
        node.run("tcpffee status")
            .output
            .contains("this node holds")
    };
    let active = || {
        eventually_some("exactly one node has the address", || {
            let [first, second] = nodes.each_ref().map(holds);
            (first != second).then_some(usize::from(second))
        })
    };
    let ask = |last| {
        network.ok(&format!(
            "curl --interface 10.77.0.{last} http://10.77.0.200:5281/"
        ))
    };
    let mut servers = None;
    for Example { kind, text } in examples("docs/PAIR.md") {
        if skipped.iter().any(|it| text.contains(it)) {
            continue;
        }
        let (place, text) = text
            .strip_prefix("# on ")
            .and_then(|it| it.split_once('\n'))
            .unwrap_or(("both nodes", &text));
        let machines = match place {
            "both nodes" => Vec::from_iter(&nodes),
            "node 1" => vec![&nodes[0]],
            "node 2" => vec![&nodes[1]],
            "the active node" => vec![&nodes[active()]],
            "the standby" => vec![&nodes[1 - active()]],
            "a client" => vec![&network],
            other => panic!("unknown machine: {other}"),
        };
        for machine in machines {
            follow(machine, &kind, text, &nodes[1]);
        }
        if place == "a client" {
            let found = [101, 102].map(ask);
            assert_eq!(*servers.get_or_insert(found.clone()), found);
        }
    }
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_pair_works_as_printed_with_its_optional_step() {
    set_up_a_pair(&[]);
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_pair_works_as_printed_without_its_optional_step() {
    set_up_a_pair(&["movable", "evacuate"]);
}
