//! The installed files, and what the installation does.

use std::process::Command;

use crate::package::deb::{self, Unpacked, succeed};
use crate::package::machine::Machine;
use crate::support::wait::eventually;

/// Owner, group, mode and path of each file that the package installs or creates.
const FILES: &str = "\
root root 755 /etc/tcpffee
root root 644 /etc/tcpffee/tcpffee.toml
root root 644 /etc/default/tcpffee
root root 755 /usr/bin/tcpffee
root root 777 /usr/sbin/tcpffee
root root 644 /lib/systemd/system/tcpffee.service
root root 644 /lib/systemd/system/tcpffee@.service
root root 644 /usr/share/man/man8/tcpffee.8.gz
root root 644 /usr/share/man/man5/tcpffee.toml.5.gz
root root 644 /usr/share/bash-completion/completions/tcpffee
root root 644 /usr/share/zsh/vendor-completions/_tcpffee
root root 644 /usr/share/fish/vendor_completions.d/tcpffee.fish
root root 644 /usr/share/doc/tcpffee/README.md
root root 644 /usr/share/doc/tcpffee/copyright
root root 644 /usr/share/doc/tcpffee/changelog.gz
root root 644 /usr/share/doc/tcpffee/changelog.Debian.gz
root root 644 /usr/share/doc/tcpffee/docs/CLUSTER.md
root root 644 /usr/share/doc/tcpffee/docs/CONFIGURATION.md
root root 644 /usr/share/doc/tcpffee/docs/MIGRATING.md
root root 644 /usr/share/doc/tcpffee/docs/TRANSPARENT.md
root root 644 /usr/share/doc/tcpffee/examples/alerts.yml
root root 644 /usr/share/doc/tcpffee/examples/dns.toml
root root 644 /usr/share/doc/tcpffee/examples/freeradius.toml
root root 644 /usr/share/doc/tcpffee/examples/ftp.toml
root root 644 /usr/share/doc/tcpffee/examples/grafana-dashboard.json
root root 644 /usr/share/doc/tcpffee/examples/install-config.yml
root root 644 /usr/share/doc/tcpffee/examples/rolling-release.yml
root root 644 /usr/share/doc/tcpffee/examples/keepalived.conf
root root 644 /usr/share/doc/tcpffee/examples/mosquitto.toml
root root 644 /usr/share/doc/tcpffee/examples/movable.conf
root root 644 /usr/share/doc/tcpffee/examples/redis.toml
root root 644 /usr/share/doc/tcpffee/examples/tcpffee.toml
root root 644 /usr/share/doc/tcpffee/examples/tls-by-name.toml
root root 644 /usr/share/doc/tcpffee/examples/tcpffee-sysctl.conf
root root 644 /usr/share/doc/tcpffee/examples/transparent.conf
tcpffee tcpffee 750 /var/lib/tcpffee
tcpffee tcpffee 755 /run/tcpffee
tcpffee tcpffee 640 /run/tcpffee/tcpffee.pid
tcpffee tcpffee 660 /run/tcpffee/tcpffee.sock
";

#[test]
#[ignore = "needs the package and a bare Debian"]
fn installation_puts_every_file_in_place_and_starts_the_service() {
    let (package, machine) = (deb::package(), Machine::booted());
    let output = machine.install(&package);
    assert!(!output.contains("tcpffee: "), "{output}");
    machine.await_active();
    assert_eq!(machine.service("UnitFileState"), "enabled");

    for line in FILES.lines() {
        let (_, path) = line.rsplit_once(' ').unwrap();
        let found = machine.ok(&format!("stat --format '%U %G %a %n' {path}"));
        assert_eq!(found.trim_end(), line);
    }
    let owned =
        machine.ok("dpkg --verify tcpffee; dpkg-query --show --showformat '${Conffiles}' tcpffee");
    assert_eq!(owned, "", "dpkg could ask about these files");
    assert!(machine.read("/etc/tcpffee/tcpffee.toml").len() < 1_000);
    assert!(machine.service("After").contains("remote-fs.target"));
    // Other users can read nothing that the process writes there.
    let open = machine.ok("find /var/lib/tcpffee -perm /o=rwx");
    assert_eq!(open, "");

    let account = machine.ok("getent passwd tcpffee");
    assert!(
        account.contains(":/var/lib/tcpffee:/usr/sbin/nologin"),
        "{account}"
    );
    for (page, section) in [("tcpffee", "8"), ("tcpffee.toml", "5")] {
        let file = machine.ok(&format!("man --where {section} {page}"));
        let expected = format!("/usr/share/man/man{section}/{page}.{section}.gz");
        assert_eq!(file.trim(), expected);
    }
    // With the servers of the example configuration, a client has the same server on all ports.
    let servers = machine.servers();
    let first = machine.ask(1, 5280).unwrap();
    assert_eq!(machine.ask(1, 5281).unwrap(), first);
    assert_eq!(machine.ask(1, 5282).unwrap(), first);
    let names: Vec<&str> = servers.iter().map(|server| server.name()).collect();
    assert!(names.contains(&first.as_str()), "{first}");
    // Root and members of the group may use the commands. Others get the reason why not.
    let status = machine.ok("tcpffee status");
    assert!(status.contains("alder"), "{status}");
    machine.ok("setpriv --reuid nobody --regid tcpffee --clear-groups -- tcpffee status");
    let refused =
        machine.run("setpriv --reuid nobody --regid nogroup --clear-groups -- tcpffee status");
    assert_eq!(refused.code, Some(4), "{}", refused.output);
    assert!(refused.output.contains("ermission"), "{}", refused.output);
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn without_systemd_the_service_is_started_by_hand_as_in_the_manual() {
    let (package, machine) = (deb::package(), Machine::bare());
    machine.install(&package);
    machine.ok("tcpffee check");
    let libraries = machine.ok("ldd /usr/bin/tcpffee");
    assert!(!libraries.contains("not found"), "{libraries}");
    // Enabled in case the system gets systemd later.
    machine.ok("test -L /etc/systemd/system/multi-user.target.wants/tcpffee.service");

    let start = "tcpffee run --state /run/tcpffee";
    let manual = machine.ok("MANWIDTH=1000 man 8 tcpffee");
    assert!(manual.contains(start), "{manual}");
    machine.ok(&format!("{start} >/run/log 2>&1 &"));
    eventually("the process answers", || {
        machine.run("tcpffee status").code == Some(0)
    });
    machine.ok("tcpffee reload && tcpffee stop");

    machine.configure_instance("games", 6000);
    machine.ok("tcpffee --name games run >/run/log 2>&1 &");
    eventually("the instance answers", || {
        machine.run("tcpffee --name games status").code == Some(0)
    });
    machine.ok("tcpffee --name games stop && test -d /var/lib/tcpffee@games");
}

/// The PATH of users has no /usr/sbin. Scripts may still use the program's old path there.
#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_program_is_in_the_path_of_users_and_at_its_old_path() {
    let (package, machine) = (deb::package(), Machine::bare());
    machine.install(&package);
    let found = machine.ok("PATH=/usr/local/bin:/usr/bin:/bin:/usr/games; command -v tcpffee");
    assert_eq!(found.trim(), "/usr/bin/tcpffee");
    let version = machine.ok("tcpffee --version");
    assert_eq!(machine.ok("/usr/sbin/tcpffee --version"), version);
    machine.ok("dpkg --remove tcpffee");
    machine.ok("! test -L /usr/sbin/tcpffee");

    // If /usr/sbin is a link to /usr/bin, the link must not replace the program.
    machine.ok("cp --archive --no-clobber /usr/sbin/. /usr/bin/");
    machine.ok("rm -r /usr/sbin && ln -s bin /usr/sbin");
    machine.install(&package);
    machine.ok("test ! -L /usr/bin/tcpffee && /usr/sbin/tcpffee --version");
    machine.ok("dpkg --remove tcpffee && test ! -e /usr/bin/tcpffee");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn completions_are_where_shells_look_for_them() {
    let (package, machine) = (deb::package(), Machine::bare());
    machine.install(&package);
    let word = machine.ok("bash -c '. /usr/share/bash-completion/completions/tcpffee
         COMP_WORDS=(tcpffee rel) COMP_CWORD=1 COMP_LINE=\"tcpffee rel\" COMP_POINT=11
         complete -p tcpffee
         _tcpffee tcpffee rel tcpffee; echo \"${COMPREPLY[@]}\"'");
    assert!(word.trim_end().ends_with("reload"), "{word}");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_kernel_settings_of_the_example_can_be_set() {
    let (package, machine) = (deb::package(), Machine::bare());
    machine.install(&package);
    let file = machine.path("/usr/share/doc/tcpffee/examples/tcpffee-sysctl.conf");
    // The settings apply to the network namespace of this machine only.
    let set = machine.inside(move || succeed(Command::new("sysctl").arg("-p").arg(file)));
    for name in ["ip_local_port_range", "somaxconn"] {
        assert!(set.contains(name), "{set}");
    }
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn debug_symbols_are_in_a_separate_package() {
    let package = deb::package();
    let parts = Unpacked::new(&package);
    let mut readelf = Command::new("readelf");
    readelf.args(["--sections", "--wide"]);
    let output = succeed(readelf.arg(parts.path("usr/bin/tcpffee")));
    assert!(
        !output.contains(".debug_info") && !output.contains(".symtab"),
        "{output}"
    );
    assert!(output.contains(".gnu_debuglink"), "{output}");
    let name = package.file_name().unwrap().to_string_lossy();
    let symbols = name
        .replace("tcpffee_", "tcpffee-dbgsym_")
        .replace(".deb", ".ddeb");
    let mut list = Command::new("dpkg-deb");
    let list = succeed(list.arg("--contents").arg(package.with_file_name(symbols)));
    // Debuggers look for the file that the link names, and for one named after the build id.
    let by_link = list.contains("/usr/lib/debug/usr/bin/tcpffee.debug");
    let by_id = list.contains("/usr/lib/debug/.build-id/") && list.trim().ends_with(".debug");
    assert!(by_link || by_id, "{list}");
}
