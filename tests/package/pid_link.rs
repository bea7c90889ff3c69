//! The link `/run/tcpffee.pid` to the unit's PID file, and the folder of that file.

use crate::package::deb;
use crate::package::machine::Machine;
use crate::support::client;
use crate::support::wait::eventually;

/// Runs tcpffee as root, with the default PID path and its own state.
const BY_HAND: &str = "env TCPFFEE_PID_PATH=/run/tcpffee.pid tcpffee run --state /root/state";

#[test]
#[ignore = "needs the package and a bare Debian"]
fn an_update_hands_over_if_a_drop_in_names_another_user() {
    let machine = Machine::installed();
    machine.write(
        "/etc/systemd/system/tcpffee.service.d/user.conf",
        "[Service]\nUser=balancer\nGroup=balancer\n",
    );
    machine.ok(
        "adduser --system --group balancer && systemctl daemon-reload && systemctl restart tcpffee",
    );
    let _servers = machine.servers();
    let (pid, stream) = (machine.service_pid(), machine.connect(5280));
    machine.ok("rm /run/tcpffee.pid");
    let output = machine.install(&deb::package());
    assert_eq!(
        machine.ok("stat -c %U:%G /run/tcpffee"),
        "balancer:balancer\n"
    );
    assert_ne!(machine.service_pid(), pid, "{output}");
    machine.reload_by_signal();
    client::exchange(&stream, b"no cut").unwrap();
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn an_installation_creates_a_missing_folder_without_the_unit() {
    let machine = Machine::installed();
    machine.ok("systemctl disable --now tcpffee && test ! -e /run/tcpffee");
    machine.install(&deb::package());
    assert_eq!(machine.service("ActiveState"), "inactive");
    assert_eq!(machine.ok("stat -c '%U %a' /run/tcpffee"), "tcpffee 755\n");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_run_by_hand_writes_nothing_through_the_link_and_the_unit_restores_it() {
    let machine = Machine::installed();
    for (signal, has_folder) in [("TERM", false), ("KILL", true)] {
        machine.ok("systemctl stop tcpffee");
        if has_folder {
            machine.ok("systemd-tmpfiles --create tcpffee.conf");
        }
        machine.ok(&format!(
            "systemd-run --unit by-hand --collect --service-type notify {BY_HAND}"
        ));
        machine.ok(
            "tcpffee reload && test ! -L /run/tcpffee.pid && test ! -e /run/tcpffee/tcpffee.pid",
        );
        // The file of a running process stays.
        machine.ok("/usr/libexec/tcpffee/run-files create");
        machine.ok(&format!("kill -{signal} $(cat /run/tcpffee.pid)"));
        eventually("the process has ended", || {
            machine.unit("by-hand", "LoadState") == "not-found"
        });
        machine.ok("systemctl start tcpffee");
        machine.reload_by_signal();
    }
    // Beside the unit, the ports are taken.
    machine.run(BY_HAND).expect(3, &["cannot start"]);
    machine.reload_by_signal();
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_unit_works_with_the_default_pid_path_in_its_variable() {
    let machine = Machine::installed();
    for path in ["/run/tcpffee.pid", "/var/run/tcpffee.pid"] {
        machine.write(
            "/etc/default/tcpffee",
            &format!("TCPFFEE_PID_PATH={path}\n"),
        );
        machine.ok("systemctl restart tcpffee && systemctl reload tcpffee && tcpffee upgrade");
        machine.run("tcpffee check").expect(0, &["no warnings"]);
        machine.ok("test -S /run/tcpffee/tcpffee.sock");
        machine.reload_by_signal();
    }
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_real_file_in_place_of_the_link_is_left_alone() {
    let machine = Machine::booted();
    machine.write("/run/tcpffee.pid", "4711\n");
    machine.write(
        "/etc/default/tcpffee",
        "TCPFFEE_PID_PATH=/run/tcpffee.pid\n",
    );
    assert!(machine.install(&deb::package()).contains("is left alone"));
    machine.ok("tcpffee reload && dpkg --purge tcpffee");
    assert_eq!(machine.read("/run/tcpffee.pid"), "4711\n");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_folder_is_created_without_the_unit_and_a_purge_leaves_no_rule_for_it() {
    let machine = Machine::installed();
    machine.ok("systemctl stop tcpffee && systemd-tmpfiles --create --prefix /run/tcpffee");
    assert_eq!(machine.ok("stat -c '%U %a' /run/tcpffee"), "tcpffee 755\n");
    machine.write("/run/tcpffee/tcpffee.standby", "1\n");
    machine.ok("dpkg --purge tcpffee && systemd-tmpfiles --create --prefix /run/tcpffee");
    assert_eq!(
        machine.ok("find /run /etc/tmpfiles.d -maxdepth 1 -name 'tcpffee*'"),
        ""
    );
}
