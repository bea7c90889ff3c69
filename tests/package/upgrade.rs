//! Upgrades from one version to the next.

use std::path::PathBuf;

use crate::package::deb::{self, Unpacked};
use crate::package::machine::Machine;
use crate::support::client;
use crate::support::wait::eventually;

/// A version before the tested one, with the long configuration file. As until 0.3.0, dpkg owns the files in /etc.
fn previous() -> (Unpacked, PathBuf) {
    let parts = Unpacked::new(&deb::package());
    parts.version("0.0.9-1");
    for (from, to) in [
        (
            "usr/share/doc/tcpffee/examples/tcpffee.toml",
            "etc/tcpffee/tcpffee.toml",
        ),
        ("usr/share/tcpffee/tcpffee.default", "etc/default/tcpffee"),
    ] {
        std::fs::create_dir_all(parts.path(to).parent().unwrap()).unwrap();
        std::fs::rename(parts.path(from), parts.path(to)).unwrap();
        parts.replace(to, "# ", "# Old. ");
    }
    let conffiles = "/etc/tcpffee/tcpffee.toml\n/etc/default/tcpffee\n";
    std::fs::write(parts.path("DEBIAN/conffiles"), conffiles).unwrap();
    let deb = parts.build();
    (parts, deb)
}

/// A machine on which the previous version runs with an edited configuration, and the package to
/// upgrade to.
fn running_previous() -> (Machine, PathBuf) {
    let (package, machine) = (deb::package(), Machine::booted());
    let (_parts, old) = previous();
    machine.install(&old);
    machine.await_active();
    machine.replace(
        "/etc/tcpffee/tcpffee.toml",
        "expiration = 10",
        "expiration = 3600",
    );
    machine.ok("systemctl reload tcpffee");
    (machine, package)
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn an_upgrade_keeps_the_edited_configuration_and_every_client() {
    let (machine, package) = running_previous();
    let _servers = machine.servers();
    let clients = 1..=30;
    let before: Vec<String> = clients
        .clone()
        .map(|last| machine.ask(last, 5280).unwrap())
        .collect();
    let pid = machine.service_pid();

    machine.write("/etc/default/tcpffee", "RUST_LOG=info\n");
    std::fs::copy(package, machine.path("/tmp/new.deb")).unwrap();
    let output = machine.ok("apt-get install -y /tmp/new.deb");
    assert!(!output.contains("tcpffee: "), "{output}");
    machine.await_active();
    assert_ne!(machine.service_pid(), pid);
    let after: Vec<String> = clients
        .map(|last| machine.ask(last, 5281).unwrap())
        .collect();
    assert_eq!(after, before);
    assert!(
        machine
            .read("/etc/tcpffee/tcpffee.toml")
            .contains("expiration = 3600")
    );
    assert_eq!(machine.read("/etc/default/tcpffee"), "RUST_LOG=info\n");
    assert_eq!(machine.service("UnitFileState"), "enabled");
    machine.ok("dpkg --purge tcpffee");
    assert_eq!(machine.ok("find /etc -name '*tcpffee*'"), "");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_prepared_configuration_stays_and_a_deleted_one_does_not_return() {
    let (machine, file) = (Machine::bare(), "/etc/tcpffee/tcpffee.toml");
    machine.write(file, "# prepared\n");
    machine.install(&deb::package());
    assert_eq!(machine.read(file), "# prepared\n");
    std::fs::remove_file(machine.path(file)).unwrap();
    machine.install(&deb::package());
    assert!(!machine.path(file).exists());
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_old_process_continues_if_the_new_version_refuses_the_configuration() {
    let (machine, package) = running_previous();
    let _servers = machine.servers();
    let before = machine.ask(1, 5280).unwrap();
    let stream = machine.connect(5280);
    let pid = machine.service_pid();
    machine.replace(
        "/etc/tcpffee/tcpffee.toml",
        "expiration = 3600",
        "expiratoin = 3600",
    );

    let output = machine.install(&package);
    for words in [
        "expiratoin",
        "old process continues",
        "run: tcpffee upgrade",
    ] {
        assert!(output.contains(words), "{words:?} in {output}");
    }
    assert_eq!(machine.service_pid(), pid);
    assert_eq!(machine.service("ActiveState"), "active");
    client::exchange(&stream, b"no cut").unwrap();
    assert_eq!(machine.ask(1, 5281).unwrap(), before);
    let state = machine.ok("dpkg-query --show --showformat '${Status} ${Version}' tcpffee");
    assert!(state.starts_with("install ok installed"), "{state}");
    assert!(!state.contains("0.0.9"), "{state}");
    // The steps that the message gives.
    machine.replace(
        "/etc/tcpffee/tcpffee.toml",
        "expiratoin = 3600",
        "expiration = 3600",
    );
    machine.ok("tcpffee upgrade");
    assert_ne!(machine.service_pid(), pid);
    client::exchange(&stream, b"no cut").unwrap();
    assert_eq!(machine.ask(1, 5282).unwrap(), before);
}

/// Earlier versions had the program in /usr/sbin, and drop-ins may still use that path.
#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_drop_in_with_the_old_path_still_works() {
    let (package, machine) = (deb::package(), Machine::booted());
    let parts = Unpacked::new(&package);
    parts.version("0.0.9-1");
    std::fs::create_dir_all(parts.path("usr/sbin")).unwrap();
    std::fs::rename(
        parts.path("usr/bin/tcpffee"),
        parts.path("usr/sbin/tcpffee"),
    )
    .unwrap();
    let unit = "lib/systemd/system/tcpffee.service";
    parts.replace(unit, "ExecStart=/usr/bin/", "ExecStart=/usr/sbin/");
    parts.replace(unit, "ExecReload=/usr/bin/", "ExecReload=/usr/sbin/");
    machine.install(&parts.build());
    machine.write(
        "/etc/systemd/system/tcpffee.service.d/own.conf",
        "[Service]\nExecStart=\nExecStart=/usr/sbin/tcpffee run\n",
    );
    machine.ok("systemctl daemon-reload && systemctl restart tcpffee");
    let pid = machine.service_pid();
    machine.install(&package);
    machine.await_active();
    assert_ne!(machine.service_pid(), pid);
    let link = machine.ok("readlink /usr/sbin/tcpffee");
    assert_eq!(link.trim(), "../bin/tcpffee");
    machine.ok("systemctl reload tcpffee");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn an_upgrade_does_not_start_a_disabled_service() {
    let (machine, package) = running_previous();
    machine.ok("systemctl disable --now tcpffee");
    machine.install(&package);
    assert_eq!(machine.service("ActiveState"), "inactive");
    assert_eq!(machine.service("UnitFileState"), "disabled");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_failed_upgrade_does_not_touch_the_process() {
    let (machine, package) = running_previous();
    let pid = machine.service_pid();
    let parts = Unpacked::new(&package);
    parts.version("0.5.1-1");
    // This file belongs to another package, so dpkg rolls the upgrade back.
    std::fs::create_dir_all(parts.path("usr/bin")).unwrap();
    std::fs::write(parts.path("usr/bin/man"), "not ours").unwrap();
    std::fs::copy(parts.build(), machine.path("/tmp/package.deb")).unwrap();
    let failed = machine.run("dpkg --install /tmp/package.deb");
    assert_eq!(failed.code, Some(1), "{}", failed.output);
    assert!(
        failed.output.contains("trying to overwrite"),
        "{}",
        failed.output
    );
    assert_eq!(machine.service_pid(), pid);
    let state = machine.ok("dpkg-query --show --showformat '${Status} ${Version}' tcpffee");
    assert_eq!(state, "install ok installed 0.0.9-1");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_failed_removal_starts_the_service_again() {
    let (machine, _) = running_previous();
    machine.start_instance("games", 6000);
    machine.ok("/var/lib/dpkg/info/tcpffee.prerm remove");
    assert_eq!(machine.service("ActiveState"), "inactive");
    machine.ok("/var/lib/dpkg/info/tcpffee.postinst abort-remove");
    machine.ok("tcpffee --name games status");
    machine.await_active();
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn an_upgrade_starts_a_failed_service_once_the_configuration_is_valid() {
    let (machine, package) = running_previous();
    machine.replace(
        "/etc/tcpffee/tcpffee.toml",
        "expiration = 3600",
        "expiratoin = 3600",
    );
    machine.run("systemctl restart tcpffee");
    eventually("it has failed", || {
        machine.service("ActiveState") == "failed"
    });
    let output = machine.install(&package);
    assert!(output.contains("expiratoin"), "{output}");
    assert!(!output.contains("old process"), "{output}");
    machine.replace(
        "/etc/tcpffee/tcpffee.toml",
        "expiratoin = 3600",
        "expiration = 3600",
    );
    // Installs the same version again.
    machine.install(&package);
    machine.await_active();
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn an_upgrade_checks_the_file_that_the_service_reads() {
    let (machine, package) = running_previous();
    machine.write(
        "/etc/systemd/system/tcpffee.service.d/elsewhere.conf",
        "[Service]\nEnvironment=\"TCPFFEE_CONFIG_PATH=/etc/tcpffee/else where.toml\"\n",
    );
    let file = "/etc/tcpffee/else where.toml";
    machine.ok(&format!("cp /etc/tcpffee/tcpffee.toml '{file}'"));
    machine.ok("systemctl daemon-reload && systemctl restart tcpffee");
    let pid = machine.service_pid();
    machine.replace(file, "expiration = 3600", "expiratoin = 3600");
    let output = machine.install(&package);
    assert!(output.contains(file), "{output}");
    assert_eq!(machine.service_pid(), pid);
    // The same if the service has failed, so that no process can be asked.
    machine.run("systemctl restart tcpffee");
    let output = machine.install(&package);
    assert!(output.contains(file), "{output}");
}
