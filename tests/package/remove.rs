//! Removing and purging the package.

use std::collections::BTreeSet;

use crate::package::deb;
use crate::package::machine::Machine;

/// All files, except those of the package manager, of systemd and logs; and all accounts.
fn everything(machine: &Machine) -> BTreeSet<String> {
    let lines = machine.ok(
        "find / -xdev \\( -path /var/lib/dpkg -o -path /var/log -o -path /var/cache \
             -o -path /var/backups -o -path /var/lib/systemd/timers -o -path /var/lib/systemd/random-seed \
             -o -path /tmp -o -path /var/tmp \\) -prune -o -print; cat /etc/passwd /etc/group",
    );
    lines.lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn remove_keeps_configuration_and_state_and_purge_leaves_nothing() {
    let (package, machine) = (deb::package(), Machine::booted());
    let before = everything(&machine);
    machine.install(&package);
    machine.await_active();
    // On a busy machine, the second installation takes longer than the example's sticks last.
    let file = "/etc/tcpffee/tcpffee.toml";
    machine.replace(file, "expiration = 10", "expiration = 3600");
    machine.ok("systemctl reload tcpffee");
    machine.write("/etc/tcpffee/peer_secret", "not to be left behind\n");
    let _servers = machine.servers();
    machine.ask(1, 5280).unwrap();
    machine.write("/etc/default/tcpffee@games", "RUST_LOG=info\n");
    machine.start_instance("games", 6000);
    machine.ask(7, 6000).unwrap();
    let pid = machine.service_pid();

    machine.ok("dpkg --remove tcpffee");
    assert!(
        !machine.path(&format!("/proc/{pid}")).exists(),
        "the process still runs"
    );
    assert!(machine.ask(1, 5280).is_err());
    assert!(machine.ask(7, 6000).is_err());
    for kept in [
        "/etc/tcpffee/tcpffee.toml",
        "/etc/default/tcpffee",
        "/etc/tcpffee/peer_secret",
        "/var/lib/tcpffee/stick_table",
    ] {
        machine.ok(&format!("test -e {kept}"));
    }
    // After a new installation clients keep their servers.
    machine.install(&package);
    machine.await_active();
    assert!(machine.journal().contains("1 stick entries restored"));
    assert!(
        machine
            .ok("tcpffee --name games sticks")
            .contains("127.0.0.7")
    );

    machine.ok("dpkg --purge tcpffee");
    let after = everything(&machine);
    let left: Vec<_> = after.difference(&before).collect();
    assert!(left.is_empty(), "left behind: {left:?}");
    let gone: Vec<_> = before.difference(&after).collect();
    assert!(gone.is_empty(), "also removed: {gone:?}");
    assert_eq!(machine.ok("find /run -maxdepth 1 -name 'tcpffee*'"), "");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn purge_without_remove_leaves_nothing() {
    let (package, machine) = (deb::package(), Machine::bare());
    let before = everything(&machine);
    machine.install(&package);
    machine.ok("dpkg --purge tcpffee");
    let after = everything(&machine);
    let left: Vec<_> = after.difference(&before).collect();
    assert!(left.is_empty(), "left behind: {left:?}");
}
