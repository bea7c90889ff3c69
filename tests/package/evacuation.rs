//! A stop of the packaged service moves its connections. The test does keepalived's part.

use std::net::{IpAddr, Ipv4Addr};

use crate::package::machine::Machine;
use crate::support::host::Host;
use crate::support::wait::eventually;
use crate::support::{Backend, client};

const OUTSIDE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
const VIRTUAL: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);
const STANDBY: &str = "/run/tcpffee/tcpffee.standby";

const FILE: &str = r#"
ports = [5280]
expiration = 300
servers = ["10.77.0.100"]
movable_addresses = ["10.77.0.200"]
raft_bind_addr = "0.0.0.0"
peer_secret_file = "/etc/tcpffee/peer_secret"
peers = [{ host = "10.77.0.1" }, { host = "10.77.0.2" }]
"#;

/// A node in the network of `outside`, set up as the drop-in says.
fn node(outside: &Host, number: u8) -> Machine {
    let machine = Machine::installed();
    machine.link(&format!(
        "link add eth0 type veth peer name node{number} netns {}",
        outside.namespace()
    ));
    machine.link(&format!("address add 10.77.0.{number}/24 dev eth0"));
    machine.link("link set eth0 up");
    outside.ip(format!("link set node{number} master bridge0 up"));
    machine.write("/etc/tcpffee/tcpffee.toml", FILE);
    machine.write("/etc/tcpffee/peer_secret", &"0123456789abcdef".repeat(4));
    machine.ok("chgrp tcpffee /etc/tcpffee/peer_secret; chmod 640 /etc/tcpffee/peer_secret");
    let checked = machine.run("tcpffee check").output;
    assert!(checked.contains("examples/movable.conf"), "{checked}");
    machine.ok("sed -n 's/^#   //p' /usr/share/doc/tcpffee/examples/movable.conf | sh -e");
    machine
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_stop_in_the_sandbox_moves_a_connection_to_the_other_node() {
    let outside = Host::new().unwrap();
    outside.ip("link add bridge0 address 02:77:00:00:00:64 up type bridge");
    outside.ip(format!("address add {OUTSIDE}/24 dev bridge0"));
    let _server = outside.run(|| Backend::echo("alder", OUTSIDE, &[5280]));
    let [first, second] = [1, 2].map(|number| node(&outside, number));
    for machine in [&first, &second] {
        eventually("the node is healthy", || {
            machine.run("tcpffee status").code == Some(0)
        });
    }
    first.link(&format!("address add {VIRTUAL}/24 dev eth0"));
    let connect = || client::connect(IpAddr::V4(OUTSIDE), (VIRTUAL, 5280).into());
    let stream = outside.run(connect).unwrap();
    client::read_line(&stream).unwrap();

    first.ok("systemctl stop --no-block tcpffee");
    eventually("the first node is on standby", || {
        first.read(STANDBY) == "1\n"
    });
    first.link(&format!("address delete {VIRTUAL}/24 dev eth0"));
    second.link(&format!("address add {VIRTUAL}/24 dev eth0"));
    outside.ip("neighbour flush dev bridge0");
    eventually("the service has stopped", || {
        first.service("ActiveState") == "inactive"
    });

    client::exchange(&stream, b"still here").unwrap();
    let journal = first.journal();
    assert!(
        journal.contains("moved 1 connection to 10.77.0.2"),
        "{journal}"
    );
    // keepalived still finds the file.
    assert_eq!(first.read(STANDBY), "1\n");
    first.ok("systemctl start tcpffee");
    assert_eq!(first.read(STANDBY), "0\n");
}
