//! Both machines of a pair are rebooted in turn, with the packaged units and keepalived. Clients and servers are on
//! two networks without a route between them, and the machines have a firewall.

use std::net::Ipv4Addr;

use crate::evacuation::networks::add_strict_firewall;
use crate::examples::page::read;
use crate::package::machine::Machine;
use crate::support::guide::changed;
use crate::support::host::Host;
use crate::support::wait::{eventually, eventually_some};
use crate::support::{Backend, client};

const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
const VIRTUAL: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);
const SERVER: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 100);

const FILE: &str = r#"
ports = [5280]
expiration = 300
servers = ["10.78.0.100"]
movable_addresses = ["10.77.0.200", "10.78.0.200"]
raft_bind_addr = "0.0.0.0"
peer_secret_file = "/etc/tcpffee/peer_secret"
peers = [{ host = "10.77.0.1" }, { host = "10.77.0.2" }]
"#;

fn install_keepalived(machine: &Machine, number: u8) {
    machine.copy_programs(&["keepalived", "curl"]);
    let mut text = machine.read("/usr/share/doc/tcpffee/examples/keepalived.conf");
    if number == 2 {
        text = changed(&text, "priority 200", "priority 150");
        // As many people have it. keepalived then makes the file, for root.
        text = changed(&text, "tcpffee.standby\n", "tcpffee.standby\ninit_file 0\n");
    }
    let (_, outer) = text.split_once("vrrp_instance tcpffee").unwrap();
    let inner = outer.replace("77", "78").replace("eth0", "eth1");
    text += &format!(
        "vrrp_instance inner{inner}\nvrrp_sync_group both {{\ngroup {{\ntcpffee\ninner\n}}\n}}\n"
    );
    machine.write("/etc/keepalived/keepalived.conf", &text);
    machine.ok("systemctl enable --now keepalived");
}

/// A node in both networks, without the drop-in.
fn node(networks: &[Host; 2], number: u8) -> Machine {
    let machine = Machine::installed();
    for (arm, network) in networks.iter().enumerate() {
        machine.link(&format!(
            "link add eth{arm} type veth peer name node{number} netns {}",
            network.namespace()
        ));
        machine.link(&format!(
            "address add 10.{}.0.{number}/24 dev eth{arm}",
            77 + arm
        ));
        machine.link(&format!("link set eth{arm} up"));
        network.ip(format!("link set node{number} master bridge0 up"));
    }
    add_strict_firewall(&machine.host);
    machine.write("/etc/tcpffee/tcpffee.toml", FILE);
    machine.write("/etc/tcpffee/peer_secret", &"0123456789abcdef".repeat(4));
    machine.ok("chgrp tcpffee /etc/tcpffee/peer_secret; chmod 640 /etc/tcpffee/peer_secret");
    let checked = machine.run("tcpffee check").output;
    assert!(checked.contains("examples/movable.conf"), "{checked}");
    machine.ok("systemctl restart tcpffee");
    machine
}

fn wait_for(machine: &Machine, command: &str, text: &str) {
    eventually(text, || {
        std::thread::sleep(std::time::Duration::from_millis(200)); // each look starts processes
        machine.run(command).output.contains(text)
    });
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_connection_outlives_restarts_of_keepalived_and_reboots_of_both_machines() {
    let networks = [CLIENT, SERVER].map(|ip| {
        let host = Host::new().unwrap();
        host.ip("link add bridge0 address 02:77:00:00:00:64 up type bridge mcast_snooping 0");
        host.ip(format!("address add {ip}/24 dev bridge0"));
        host
    });
    let _server = networks[1].run(|| Backend::echo("alder", SERVER, &[5280]));
    let mut machines = [1, 2].map(|number| node(&networks, number));
    let set_up = |machine: &Machine, number| {
        for line in read("docs/PAIR.md")
            .lines()
            .filter(|it| it.ends_with("movable.conf"))
        {
            machine.ok(line);
        }
        machine.ok("systemctl daemon-reload; systemctl restart tcpffee");
        install_keepalived(machine, number);
    };
    set_up(&machines[0], 1);
    wait_for(
        &machines[0],
        "tcpffee status",
        "10.77.0.2: movable_addresses needs CAP_NET_ADMIN",
    );
    wait_for(
        &machines[0],
        "tcpffee evacuate --dry-run",
        "a move would fail",
    );
    set_up(&machines[1], 2);
    let greet = || client::greet(CLIENT.into(), (VIRTUAL, 5280).into()).ok();
    let (_, stream) = eventually_some("a client is served", || networks[0].run(greet));
    eventually("keepalived runs on both", || {
        machines[1]
            .ok("journalctl --unit keepalived")
            .contains("Entering BACKUP")
    });

    for machine in &machines {
        machine.ok("systemctl restart keepalived");
        wait_for(machine, "journalctl --unit tcpffee", "moved 1 connection");
        client::exchange(&stream, b"no cut").unwrap();
    }
    // Each goes down as soon as the other is up.
    for machine in &mut machines {
        machine.reboot();
        for _ in 0..30 {
            client::exchange(&stream, &[0; 10_000]).unwrap();
        }
    }
    wait_for(
        &machines[0],
        "tcpffee evacuate --dry-run",
        "would move 1 connection to 10.77.0.2",
    );

    // Both machines are updated at once, and the other keepalived returns only after the first attempt.
    machines[1].ok("systemctl stop keepalived");
    machines[0].ok("systemctl --no-block restart keepalived");
    wait_for(
        &machines[0],
        "journalctl --unit tcpffee --lines 20",
        "nothing has moved",
    );
    machines[1].ok("systemctl start keepalived");
    wait_for(
        &machines[1],
        "tcpffee evacuate --dry-run",
        "would move 1 connection to 10.77.0.1",
    );
    client::exchange(&stream, b"no cut").unwrap();
}
