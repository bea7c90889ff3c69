//! The tarball and its script, on a system without Debian's helpers for packages.

use std::process::Command;

use crate::package::deb;
use crate::package::machine::Machine;
use crate::support::{client, guide};

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_tarball_installs_upgrades_and_removes() {
    let mut machine = Machine::booted();
    let _servers = machine.servers();
    // `packaging/release` makes its tarball from the package in the same way.
    deb::succeed(
        Command::new("packaging/tarball/build").args([deb::package(), machine.path("/root")]),
    );
    machine.ok("rm -f /usr/bin/deb-systemd-* /usr/bin/dpkg* /usr/sbin/adduser");
    let files = "find /usr /etc/systemd ! -type d | sort";
    let before = machine.ok(files);
    let unpack = concat!(
        "tar xf tcpffee-",
        env!("CARGO_PKG_VERSION"),
        "-*-linux.tar.gz"
    );
    let install = guide::block("../README.md", unpack);
    let install = format!("set -e; umask 077; cd /root\n{install}");
    machine.ok(&install);
    machine.ok(
        "man --where tcpffee tcpffee.toml && test -x /etc/needrestart/restart.d/tcpffee.service",
    );
    machine.replace("/etc/tcpffee/tcpffee.toml", "5282]", "80, 5283]");
    machine.ok("systemctl reload tcpffee");

    let (stream, pid) = (machine.connect(5280), machine.service_pid());
    assert_eq!(machine.ok(&format!("stat -c %U /proc/{pid}")), "tcpffee\n");
    let output = machine.ok(&install);
    assert!(!output.contains("tcpffee: "), "{output}");
    assert_ne!(machine.service_pid(), pid);
    client::exchange(&stream, b"no cut").unwrap();
    machine.reboot();
    machine.ask(1, 5280).unwrap();

    machine.ok("/root/tcpffee-*/install --remove");
    assert!(machine.ask(1, 5280).is_err());
    assert!(machine.ok(files) == before, "files are left, or missing");
    assert!(machine.read("/etc/tcpffee/tcpffee.toml").contains("5283"));
}
