//! The service under a real systemd.

use std::fs::Permissions;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use crate::examples::client_jobs::list_job;
use crate::examples::jobs::job;
use crate::package::machine::{Machine, client_address, proxy};
use crate::support::wait::eventually;
use crate::support::{Backend, Transfer, client};

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_unit_is_valid_and_its_sandbox_strict() {
    let machine = Machine::installed();
    let verified = machine.ok("systemd-analyze verify /lib/systemd/system/tcpffee.service");
    assert_eq!(verified, "");
    machine.ok(
        "systemd-analyze security --offline=yes --threshold=15 --no-pager \
         /lib/systemd/system/tcpffee.service",
    );
    let pid = machine.service_pid();
    let status = machine.read(&format!("/proc/{pid}/status"));
    let field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap_or_else(|| panic!("{name} in {status}"))
            .trim()
            .to_owned()
    };
    // CAP_NET_BIND_SERVICE is bit 10.
    for set in ["CapEff:", "CapPrm:", "CapBnd:", "CapAmb:"] {
        assert_eq!(field(set), "0000000000000400", "{set}");
    }
    assert_eq!(field("NoNewPrivs:"), "1");
    assert_eq!(field("Seccomp:"), "2");
    let owner = machine.ok(&format!("stat --format '%U %G' /proc/{pid}"));
    assert_eq!(owner.trim(), "tcpffee tcpffee");
    assert_eq!(machine.service("LimitNOFILE"), "1048576");
    // The ports that UDP sessions leave to other programs depend on it.
    let range = "/proc/sys/net/ipv4/ip_local_port_range";
    assert_eq!(
        machine.ok(&format!("cat /proc/{pid}/root{range}")),
        machine.ok(&format!("cat {range}"))
    );
    let journal = machine.journal();
    for complaint in ["[WARN", "[ERROR"] {
        assert!(!journal.contains(complaint), "{journal}");
    }
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn systemctl_reload_applies_a_changed_file_or_fails() {
    let machine = Machine::installed();
    let pid = machine.service_pid();
    let file = "/etc/tcpffee/tcpffee.toml";
    machine.replace(file, "ports = [5280, 5281, 5282]", "ports = [80, 5280]");
    machine.replace(
        file,
        "portmap = \"127.0.0.11\"",
        "portmap = { 80 = \"127.0.0.11:5280\" }",
    );
    let _servers = machine.servers();
    machine.ok("systemctl reload tcpffee");
    assert_eq!(machine.ask(1, 80).unwrap(), "alder");
    let status = machine.service("StatusText");
    assert!(status.contains("reloaded"), "{status}");
    assert_eq!(machine.service("ActiveState"), "active");

    // A file with errors fails the reload, and nothing changes.
    machine.replace(file, "expiration = 10", "expiration = \"soon\"");
    let refused = machine.run("systemctl reload tcpffee");
    assert_eq!(refused.code, Some(1), "{}", refused.output);
    assert_eq!(machine.service("ActiveState"), "active");
    assert_eq!(machine.service_pid(), pid);
    let journal = machine.journal();
    assert!(journal.contains("tcpffee.toml:"), "{journal}");
    assert_eq!(machine.ask(1, 80).unwrap(), "alder");
    let status = machine.service("StatusText");
    assert!(status.contains("refused"), "{status}");
}

/// The sandbox allows sockets below /run; file permissions decide.
#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_service_reaches_a_unix_socket_that_its_user_may_write_to() {
    let machine = Machine::installed();
    let path = machine.path("/run/server.sock");
    let listener = UnixListener::bind(&path).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let _ = stream.unwrap().write_all(b"by unix\n");
        }
    });
    let allow = |mode| std::fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    let file = "/etc/tcpffee/tcpffee.toml";
    let to_socket = "portmap = \"unix:/run/server.sock\"";
    machine.replace(file, "portmap = \"127.0.0.11\"", to_socket);
    for other in ["[groups.1]\n", "[groups.2]\n"] {
        machine.replace(file, other, &format!("{other}disabled = true\n"));
    }
    allow(0o600);
    machine.ok("systemctl reload tcpffee");
    assert!(machine.ask(1, 5280).is_err());
    let journal = machine.journal();
    let expected = "does not answer at unix:/run/server.sock: Permission denied";
    assert!(journal.contains(expected), "{journal}");
    allow(0o666);
    assert_eq!(machine.ask(1, 5280).unwrap(), "by unix");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_stop_waits_for_open_connections_longer_than_the_timeout_of_systemd() {
    let machine = Machine::installed();
    let _servers = machine.servers();
    machine.write(
        "/etc/systemd/system/tcpffee.service.d/impatient.conf",
        "[Service]\nTimeoutStopSec=2\n",
    );
    machine.replace(
        "/etc/tcpffee/tcpffee.toml",
        "shutdown_grace = 1",
        "shutdown_grace = 60",
    );
    machine.ok("systemctl daemon-reload && systemctl reload tcpffee");
    let stream = machine.connect(5280);
    let begun = Instant::now();
    machine.ok("systemctl --no-block stop tcpffee");
    eventually("systemd waits", || {
        machine.service("ActiveState") == "deactivating"
    });
    // The connection works for three times as long as TimeoutStopSec.
    while begun.elapsed() < Duration::from_secs(6) {
        client::exchange(&stream, b"still here").unwrap();
        assert_eq!(machine.service("ActiveState"), "deactivating");
        std::thread::sleep(Duration::from_millis(100));
    }
    drop(stream);
    eventually("the service has stopped", || {
        machine.service("ActiveState") == "inactive"
    });
    assert_eq!(machine.service("Result"), "success");
    assert!(machine.journal().contains("every connection had ended"));

    // systemd also waits for a `shutdown_delay` that is longer than TimeoutStopSec.
    machine.replace(
        "/etc/tcpffee/tcpffee.toml",
        "shutdown_grace = 60",
        "shutdown_grace = 1\nshutdown_delay = 4",
    );
    machine.ok("systemctl start tcpffee");
    let begun = Instant::now();
    machine.ok("systemctl stop tcpffee");
    assert!(begun.elapsed() >= Duration::from_secs(4));
    assert_eq!(machine.service("Result"), "success");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_stop_that_cuts_connections_is_no_failure() {
    let machine = Machine::installed();
    let _servers = machine.servers();
    machine.replace(
        "/etc/tcpffee/tcpffee.toml",
        "shutdown_grace = 1",
        "shutdown_grace = 0.5",
    );
    machine.ok("systemctl reload tcpffee");
    let stream = machine.connect(5280);
    machine.ok("systemctl stop tcpffee");
    assert_eq!(machine.service("Result"), "success");
    assert_eq!(machine.service("ActiveState"), "inactive");
    drop(stream);
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_process_that_hangs_or_dies_is_restarted() {
    let machine = Machine::installed();
    machine.write(
        "/etc/systemd/system/tcpffee.service.d/impatient.conf",
        "[Service]\nWatchdogSec=8\n",
    );
    machine.ok("systemctl daemon-reload && systemctl restart tcpffee");
    let first = machine.service_pid();
    machine.ok(&format!("kill -STOP {first}"));
    eventually("the watchdog has restarted it", || {
        let pid = machine.service_pid();
        pid != 0 && pid != first && machine.service("ActiveState") == "active"
    });
    assert_eq!(machine.service("NRestarts"), "1");
    let second = machine.service_pid();
    machine.ok(&format!("kill -KILL {second}"));
    eventually("it has been restarted", || {
        let pid = machine.service_pid();
        pid != 0 && pid != second && machine.service("ActiveState") == "active"
    });
    // It keeps running: idle event loops report to the watchdog, too.
    let third = machine.service_pid();
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(10) {
        assert_eq!(machine.service_pid(), third);
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_start_with_errors_in_the_configuration_fails_once_with_the_reason() {
    let machine = Machine::installed();
    machine.replace(
        "/etc/tcpffee/tcpffee.toml",
        "expiration = 10",
        "expiration = \"soon\"",
    );
    let failed = machine.run("systemctl restart tcpffee");
    assert_eq!(failed.code, Some(1), "{}", failed.output);
    eventually("the service has failed", || {
        machine.service("ActiveState") == "failed"
    });
    assert_eq!(machine.service("NRestarts"), "0");
    assert!(machine.journal().contains("expiration"));
    let errors = machine.ok("journalctl --unit tcpffee --priority err --output cat --no-pager");
    assert!(errors.contains("[ERROR] tcpffee: "), "{errors}");
    assert!(!errors.contains("[INFO"), "{errors}");
    let status = machine.service("StatusText");
    assert!(status.contains("cannot start"), "{status}");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn variables_of_etc_default_reach_the_service_and_the_commands() {
    let machine = Machine::installed();
    let mut file = std::fs::File::options()
        .append(true)
        .open(machine.path("/etc/default/tcpffee"))
        .unwrap();
    file.write_all(b"TCPFFEE_PID_PATH=/run/tcpffee/other.pid\nRUST_LOG=debug\n")
        .unwrap();
    machine.ok("systemctl restart tcpffee");
    let pid = machine.service_pid();
    assert_eq!(
        machine.read("/run/tcpffee/other.pid").trim(),
        pid.to_string()
    );
    machine.ok("tcpffee status");
    machine.ok("systemctl reload tcpffee");
    assert!(machine.journal().contains("[DEBUG"));
    // With an error in that file, commands still reach the running process.
    file.write_all(b"TCPFFEE_KEY_TYPE=address\n").unwrap();
    machine.ok("tcpffee status");
    machine.ok("systemctl reload tcpffee");
    assert_eq!(machine.run("tcpffee check").code, Some(1));
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_drop_in_for_transparent_proxying_adds_one_capability() {
    let machine = Machine::installed();
    let file = "/etc/tcpffee/tcpffee.toml";
    machine.replace(file, "[groups.0]", "[groups.0]\ntransparent = true");
    assert_ne!(machine.run("systemctl reload tcpffee").code, Some(0));
    let journal = machine.journal();
    assert!(
        journal.contains("examples/transparent.conf and a restart"),
        "{journal}"
    );
    machine.ok(
        "install -D -m 0644 /usr/share/doc/tcpffee/examples/transparent.conf \
             /etc/systemd/system/tcpffee.service.d/transparent.conf
         systemctl daemon-reload
         systemctl restart tcpffee",
    );
    let status = machine.read(&format!("/proc/{}/status", machine.service_pid()));
    // CAP_NET_BIND_SERVICE is bit 10, CAP_NET_ADMIN bit 12.
    assert!(status.contains("CapEff:\t0000000000001400"), "{status}");
    // Group 0 is transparent, and gets one of the first three clients.
    let servers = machine.servers();
    for client in 1..=3 {
        machine.ask(client, 5280).unwrap();
    }
    let seen = servers[0].arrivals();
    let clients: Vec<_> = (1..=3).map(client_address).collect();
    assert!(!seen.is_empty());
    assert!(
        seen.iter().all(|(peer, _)| clients.contains(&peer.ip())),
        "{seen:?}"
    );
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_sandbox_does_not_hinder_a_cluster_node_with_checks_and_traffic() {
    let machine = Machine::installed();
    machine.link("link add tcpffee0 address 02:00:00:00:00:01 type veth peer name tcpffee1");
    let mut text = machine.read("/etc/tcpffee/tcpffee.toml");
    text.push_str(
        "\n[[groups.0.healthchecks]]\nport = 5290\nhttp_target = \"/\"\n\
         fall_action = \"Up\"\n[[groups.0.healthchecks]]\nport = 5290\n\
         [[peers]]\nhost = \"127.0.0.1\"\nmac_address = \"02:00:00:00:00:01\"\n",
    );
    machine.write("/etc/tcpffee/tcpffee.toml", &text);
    let ports = [5280, 5281, 5282];
    let _servers = machine.inside(move || {
        let server = |last| Backend::bulk("bulk", Ipv4Addr::new(127, 0, 0, last), &ports);
        let checked = Backend::echo("checked", Ipv4Addr::new(127, 0, 0, 11), &[5290]);
        ([11, 12, 13].map(server), checked)
    });
    machine.ok("systemctl restart tcpffee");
    eventually("the node may get traffic", || {
        machine.run("tcpffee status").code == Some(0)
    });
    let stream = machine
        .inside(|| client::connect(client_address(1), proxy(5280)))
        .unwrap();
    let transfer = Transfer {
        seed: 7,
        up: 100 << 20,
        down: 100 << 20,
        abort: false,
    };
    transfer.run(&stream);
    // The sandbox refused nothing.
    let journal = machine.journal();
    assert!(journal.contains("of a cluster of 1"), "{journal}");
    let complaints = journal.lines().filter(|line| {
        let is_check = line.contains("health check HTTP"); // that server does not understand HTTP
        let is_pause = line.contains("did not run for"); // the machine was busy
        !is_check
            && !is_pause
            && ["[WARN", "[ERROR", "ermitted"]
                .iter()
                .any(|word| line.contains(word))
    });
    let complaints: Vec<_> = complaints.collect();
    assert!(complaints.is_empty(), "{complaints:?}");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn root_cannot_run_with_the_state_of_the_service() {
    let machine = Machine::installed();
    machine.ok("systemctl stop tcpffee");
    let refused = machine.run("timeout 20 tcpffee");
    assert_eq!(refused.code, Some(3), "{}", refused.output);
    assert!(
        refused.output.contains("systemctl start tcpffee"),
        "{}",
        refused.output
    );
    machine.ok("systemctl start tcpffee");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_check_runs_its_program_in_the_sandbox_without_capabilities() {
    let machine = Machine::installed();
    let script = "#!/bin/sh\necho $TARGET_PORT $(id -un) $(grep 'Cap[PEA]' /proc/self/status | cut -f 2 | uniq)\nexit 7\n";
    machine.write("/usr/local/bin/probe", script);
    let check =
        "\n[[groups.2.healthchecks]]\nport = 27000\nfall = 1\ncommand = ['/usr/local/bin/probe']\n";
    let path = "/etc/tcpffee/tcpffee.toml";
    machine.write(path, &(machine.read(path) + check));
    machine.ok("chmod 755 /usr/local/bin/probe && systemctl reload tcpffee");
    let expected = r#"exited with 7: "27000 tcpffee 0000000000000000""#;
    eventually("the program has run", || {
        machine.journal().contains(expected)
    });
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_recipes_for_a_downloaded_list_and_for_the_journal_work_in_the_sandbox() {
    let machine = Machine::installed();
    let _servers = machine.servers();
    machine.copy_programs(&["curl"]);
    let [install, deny_file] = list_job();
    let [log, at_a_time] = job("Record which server each client had");
    let download = |content: &str| {
        machine.write("/run/list", content);
        machine.run("umask 077; sh /run/job")
    };
    machine.ok(&install);
    let file = "/etc/tcpffee/tcpffee.toml";
    machine.write(file, &(deny_file + &log + &machine.read(file)));
    // While tcpffee is stopped, a bad download leaves no file, and a good one stays for the start.
    machine.ok("systemctl stop tcpffee");
    assert_ne!(download("<p>404</p>").code, Some(0));
    assert!(!machine.ok("ls /etc/tcpffee").contains("blocked"));
    download(&client_address(5).to_string());
    assert_ne!(download("<p>404</p>").code, Some(0));
    machine.ok("systemctl start tcpffee");
    let served = || [5, 6].map(|client| machine.ask(client, 5280).is_ok());
    assert_eq!(served(), [false, true]);
    let done = download(&client_address(6).to_string());
    assert_eq!((done.code, &*done.output), (Some(0), ""));
    assert_eq!(served(), [true, false]);

    let stream = machine.connect(5280);
    let client = format!("client={} ", stream.local_addr().unwrap());
    eventually("the journal has only the open connection", || {
        let open = machine.ok(&at_a_time.replace("yesterday", "tomorrow"));
        open.lines().count() == 1 && open.starts_with(&client)
    });
    assert_eq!(machine.ok(&at_a_time), "");
}
