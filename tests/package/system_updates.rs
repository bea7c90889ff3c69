//! What a system does to the service by itself, or through an administrator's automation.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::package::machine::Machine;
use crate::support::wait::eventually;
use crate::support::{client, guide, real};

#[test]
#[ignore = "needs the package and a bare Debian"]
fn needrestart_cuts_no_connection_and_stops_no_service_with_a_broken_file() {
    let machine = Machine::installed();
    let _servers = machine.servers();
    machine.ok("dpkg --install /opt/needrestart/*.deb");
    machine.start_instance("game-2.eu", 6000);
    machine.start_instance("broken", 6100);
    machine.replace("/etc/tcpffee/broken.toml", "expiration", "expiratoin");
    let streams = [5280, 6000, 6100].map(|port| machine.connect(port));
    let has_old_libc = |unit| {
        let maps = format!("/proc/{}/maps", machine.unit(unit, "MainPID"));
        machine.read(&maps).contains("libc.so.6 (deleted)")
    };
    let units = ["tcpffee", "tcpffee@game-2.eu", "tcpffee@broken"];
    machine.ok("cd /usr/lib/*-linux-gnu && cp libc.so.6 new && mv new libc.so.6");
    assert_eq!(units.map(has_old_libc), [true; 3]);

    let output = machine.ok("needrestart -l -r a");
    assert_eq!(units.map(has_old_libc), [false, false, true], "{output}");
    assert!(output.contains("expiratoin"), "{output}");
    for stream in streams {
        client::exchange(&stream, b"no cut").unwrap();
    }
    machine.ok("dpkg --remove tcpffee");
    assert_eq!(machine.ok("find /etc/needrestart -name 'tcpffee*'"), "");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_restart_of_a_new_installation_takes_at_most_three_seconds() {
    let machine = Machine::installed();
    let _servers = machine.servers();
    let _open = machine.connect(5280);
    let began = Instant::now();
    machine.ok("systemctl restart tcpffee");
    machine.ask(2, 5280).unwrap();
    let took = began.elapsed();
    assert!(took < Duration::from_secs(3), "{took:?}");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn networkd_keeps_the_rules_for_transparent_proxying() {
    let machine = Machine::booted();
    let shell = |text: &str| {
        let mut command = Command::new("sh");
        command.args(["-ec", text]);
        machine.inside(|| real::run(command))
    };
    shell(&guide::block("TRANSPARENT.md", "# on the proxy's host"));
    let show =
        || shell("for v in 4 6; do ip -$v rule show table 100; ip -$v route show table 100; done");
    let before = show();
    machine.link("rule add fwmark 2 lookup 200");
    machine.link("link add eth0 type veth peer name eth1");
    machine.link("link set eth1 up");
    machine.write(
        "/etc/systemd/network/eth0.network",
        "[Match]\nName=eth0\n[Network]\nAddress=10.0.0.1/32\n",
    );
    machine.ok("dpkg --install /opt/dbus/*.deb && systemctl start dbus systemd-networkd");
    eventually("networkd has deleted the ordinary rule", || {
        machine.run("networkctl reconfigure eth0");
        !shell("ip rule").contains(" 200")
    });
    assert_eq!(show(), before);
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn without_movable_addresses_a_stop_of_keepalived_waits_for_no_evacuation() {
    let machine = Machine::installed();
    // After failed attempts, the script would print the last error.
    assert_eq!(machine.ok("/usr/libexec/tcpffee/services evacuate"), "");
}
