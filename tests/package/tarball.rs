//! The tarball and its script, on a system without Debian's helpers for packages.

use std::process::Command;

use crate::package::deb;
use crate::package::machine::Machine;
use crate::support::{client, guide};

/// Makes the tarball from the package, as `packaging/release` does. Returns the README's commands that install it.
fn copy_tarball(machine: &Machine) -> String {
    deb::succeed(
        Command::new("packaging/tarball/build").args([deb::package(), machine.path("/root")]),
    );
    let unpack = concat!(
        "tar xf tcpffee-",
        env!("CARGO_PKG_VERSION"),
        "-*-linux.tar.gz"
    );
    let install = guide::block("../README.md", unpack);
    format!("set -e; umask 077; cd /root\n{install}")
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_tarball_installs_upgrades_and_removes() {
    let mut machine = Machine::booted();
    let _servers = machine.servers();
    let install = copy_tarball(&machine);
    machine.ok("rm -f /usr/bin/deb-systemd-* /usr/bin/dpkg* /usr/sbin/adduser");
    let files = "find /usr /etc/systemd ! -type d | sort";
    let before = machine.ok(files);
    // The first attempt is interrupted.
    machine.ok("ln -s /bin/false /usr/local/bin/systemd-sysusers");
    machine.run(&install).expect(1, &[]);
    machine.ok("rm /usr/local/bin/systemd-sysusers");
    machine.ok(&install);
    machine.ok(
        "man --where tcpffee tcpffee.toml && test -x /etc/needrestart/restart.d/tcpffee.service",
    );
    machine.replace("/etc/tcpffee/tcpffee.toml", "5282]", "80, 5283]");
    machine.reload_by_signal();
    machine.ok("systemctl reload tcpffee && rm /run/tcpffee.pid");

    let (stream, pid) = (machine.connect(5280), machine.service_pid());
    assert_eq!(machine.ok(&format!("stat -c %U /proc/{pid}")), "tcpffee\n");
    let output = machine.ok(&install);
    assert!(!output.contains("tcpffee: "), "{output}");
    assert_ne!(machine.service_pid(), pid);
    client::exchange(&stream, b"no cut").unwrap();
    machine.reload_by_signal();
    machine.reboot();
    machine.reload_by_signal();
    machine.ask(1, 5280).unwrap();

    machine.ok("/root/tcpffee-*/install --remove && test ! -L /run/tcpffee.pid");
    assert!(machine.ask(1, 5280).is_err());
    assert!(machine.ok(files) == before, "files are left, or missing");
    assert!(machine.read("/etc/tcpffee/tcpffee.toml").contains("5283"));
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn package_and_tarball_replace_each_other_and_keep_the_configuration() {
    let (machine, file) = (Machine::installed(), "/etc/tcpffee/tcpffee.toml");
    let install = copy_tarball(&machine);
    machine.run(&install).expect(1, &["use apt"]);
    machine.ok("dpkg --remove tcpffee");
    machine.ok(&install);
    machine.ok("dpkg --purge tcpffee && tcpffee reload");

    machine.replace(file, "expiration", "expiratoin");
    machine.run(&install).expect(1, &["was not upgraded"]);
    machine.replace(file, "expiratoin", "expiration");
    assert!(machine.install(&deb::package()).contains("handed over"));
    machine.ok("dpkg --purge tcpffee");
    assert_eq!(machine.ok("find /etc /usr -name '*tcpffee*'"), "");
}
