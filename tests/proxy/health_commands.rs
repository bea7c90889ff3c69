//! Checks that run a program.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rustix::process::Signal;

use crate::support::real::{wait_check, wait_check_error};
use crate::support::signals::Signals;
use crate::support::{Fleet, PATIENCE, Proxy, Settings, eventually, http};

struct Probe {
    fleet: Fleet,
    directory: tempfile::TempDir,
}

impl Probe {
    fn new() -> Probe {
        let (fleet, directory) = (Fleet::on_ports(1, &[5280]), tempfile::tempdir().unwrap());
        Probe { fleet, directory }
    }

    /// A check by this shell script. `$0` is a file that it may write.
    fn settings(&self, script: &str, keys: &str) -> Settings {
        let file = self.directory.path().join("file");
        let command = format!(
            "command = ['/bin/sh', '-c', {script:?}, {file:?}, '${{TARGET_PORT}}@${{TARGET_HOST}}', 'a b;$c']"
        );
        self.fleet
            .settings
            .clone()
            .check(0, &format!("{command}\n{keys}"))
    }

    fn written(&self) -> String {
        let read = || fs::read_to_string(self.directory.path().join("file")).unwrap_or_default();
        eventually("it has written a line", || read().ends_with('\n'));
        read()
    }

    fn assert_its_child_ends(&self) {
        let stat = format!("/proc/{}/stat", self.written().trim());
        eventually("its child has ended", || {
            !fs::read_to_string(&stat).is_ok_and(|it| !it.contains(") Z "))
        });
    }
}

#[test]
fn signal_settings_of_the_parent_affect_neither_checks_nor_reload_and_stop() {
    let ignored = Signals::Ignored(&[Signal::CHILD, Signal::TERM, Signal::USR1]);
    for inherited in [ignored, Signals::AllBlocked] {
        let probe = Probe::new();
        let settings = probe.settings("exit 3", "fall = 1");
        let mut proxy = Proxy::builder(&settings).signals(inherited).start();
        wait_check(&proxy, |target| target["last_result"] == "failed");
        proxy.signal(Signal::USR1);
        let is_reload = |line: &str| line.contains("configuration read again");
        proxy.log.wait("the reload", is_reload);
        proxy.signal(Signal::TERM);
        assert!(proxy.wait_exit(PATIENCE).success(), "{inherited:?}");
    }
}

#[test]
fn the_program_gets_its_target_and_nothing_of_the_process() {
    let probe = Probe::new();
    let script =
        "text=$(echo \"$1|$2\"; env; ls /proc/self/fd; cat /proc/self/status); echo \"$text\" >$0";
    let builder = Proxy::builder(&probe.settings(script, "")).env("SECRET", "1");
    let proxy = builder
        .wrapped(&["sh", "-c", "exec \"$0\" \"$@\" 9</dev/null"])
        .start();
    wait_check(&proxy, |target| target["last_result"] == "passed");
    let (text, ip) = (probe.written(), probe.fleet.block.backend(0));
    for line in [
        &format!("5280@{ip}|a b;$c"),
        &format!("TARGET_ADDRESS={ip}"),
        "TARGET_PORT=5280",
        "TARGET_PROTOCOL=tcp",
        "0\n1\n2\n3\nName:\tcat", // 3 is the folder that ls reads
        "CapPrm:\t0000000000000000",
        "NoNewPrivs:\t1",
    ] {
        assert!(
            text.contains(&format!("{line}\n")),
            "{line} is not in {text}"
        );
    }
    assert!(
        !text.contains("SECRET") && !text.contains("TCPFFEE"),
        "{text}"
    );
    assert_eq!(
        http::json(proxy.statistics(), "/api/v1/healthchecks")[0]["kind"],
        "command"
    );
    let shown = http::get(proxy.statistics(), "/api/v1/config").text() + &proxy.log.text();
    assert!(shown.contains("/bin/sh") && !shown.contains("a b;"));
}

#[test]
fn a_failure_shows_the_address_of_the_server_but_no_password() {
    let fleet = Fleet::on_ports(1, &[5280]);
    let check = "command = ['/bin/sh', '-c', 'echo $0 $1; exit 1', \
                 '--host=${TARGET_HOST}', '--password=/sesame']";
    let proxy = Proxy::start(&fleet.settings.clone().check(0, check));
    let host = fleet.block.backend(0);
    wait_check_error(&proxy, &format!("\"--host={host} --password=*******\""));
}

#[test]
fn a_failure_shows_the_exit_code_and_the_start_of_the_output() {
    for (script, error) in [
        (
            "printf 'no\\033licence\\n' >&2; exit 3",
            r#"exited with 3: "no\x1blicence""#,
        ),
        ("kill -9 $$", "was killed by signal 9"),
        ("yes", "wrote more than 1024 KiB: \"y\\ny"),
    ] {
        let probe = Probe::new();
        let proxy = Proxy::start(&probe.settings(script, "fall = 1"));
        wait_check_error(&proxy, error);
        proxy.log.wait("the change", |it| {
            it.contains("Up -> Draining: health check command /bin/sh")
        });
    }
}

#[test]
fn the_process_group_is_killed_at_the_timeout_at_the_end_and_at_a_stop() {
    let probe = Probe::new();
    let proxy =
        Proxy::start(&probe.settings("sleep 99 & echo $! >$0; wait", "interval = 99\ntimeout = 1"));
    wait_check_error(&proxy, "did not end within");
    probe.assert_its_child_ends();

    let probe = Probe::new();
    let proxy = Proxy::start(&probe.settings("sleep 99 & echo $! >$0", "interval = 99"));
    wait_check(&proxy, |target| target["last_result"] == "passed");
    probe.assert_its_child_ends();

    let probe = Probe::new();
    let mut proxy = Proxy::start(&probe.settings("sleep 99 & echo $! >$0; wait", "interval = 99"));
    probe.written();
    assert_eq!(proxy.stop(), 0);
    probe.assert_its_child_ends();
}

#[test]
fn a_program_that_cannot_start_takes_no_group_out() {
    let probe = Probe::new();
    let script = probe.directory.path().join("script");
    fs::write(&script, "exit 0\n").unwrap();
    let settings = |command: &str| {
        probe
            .fleet
            .settings
            .clone()
            .check(0, &format!("fall = 1\ncommand = {command}"))
    };
    for (command, why) in [
        ("['true']", "not an absolute path"),
        ("['/bin/true now']", "no shell"),
        ("[]", "expected an array"),
        ("['/bin/true']\ntls = true", "no send steps, tls"),
        ("['/bin/true']\nsteps = [{ send = 'a' }]", "no send steps"),
    ] {
        let (code, text) = Proxy::builder(&settings(command)).expect_failure();
        assert!(code == 1 && text.contains(why), "{command}: {text}");
    }
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let proxy = Proxy::start(&settings(&format!("[{script:?}]")));
    proxy
        .log
        .wait("the cause", |line| line.contains("must begin with #!"));
    probe.fleet.served_by(0, 5280);
}

#[test]
fn a_start_and_an_upgrade_accept_a_program_that_comes_later() {
    let probe = Probe::new();
    let program = probe.directory.path().join("program");
    let keys = format!("command = [{program:?}]\nfall = 1\ninterval = 0.2");
    let settings = probe.fleet.settings.clone().check(0, &keys);
    let mut proxy = Proxy::start(&settings);
    for why in ["cannot be run", "chmod +x"] {
        proxy.upgrade();
        proxy.log.wait("the warning", |it| {
            it.contains("warning: ") && it.contains(why)
        });
        probe.fleet.served_by(0, 5280);
        for command in ["check", "reload"] {
            let output = proxy.subcommand(&[command]);
            assert!(output.code == 1 && output.text.contains(why), "{output:?}");
        }
        fs::write(&program, "").unwrap();
    }
    fs::remove_file(&program).unwrap();
    std::os::unix::fs::symlink("/bin/false", &program).unwrap();
    wait_check_error(&proxy, "exited with 1");
}

#[test]
fn a_program_that_another_cannot_start_is_a_warning_and_starts_no_backup() {
    let (fleet, directory) = (Fleet::on_ports(2, &[5280]), tempfile::tempdir().unwrap());
    let no_loader = directory.path().join("program");
    let mut binary = fs::read("/bin/true").unwrap();
    let at = binary.windows(4).position(|it| it == b"/ld-").unwrap();
    binary[at + 1] = b'x';
    fs::write(&no_loader, binary).unwrap();
    fs::set_permissions(&no_loader, fs::Permissions::from_mode(0o755)).unwrap();
    for (command, warning) in [
        ("'/usr/bin/env', 'A=1', 'absent'", Some("no program")),
        ("'/usr/bin/env', '/etc/passwd'", Some("chmod +x")),
        (
            &format!("'/usr/bin/env', {no_loader:?}"),
            Some("its loader"),
        ),
        ("'/bin/sh', '/absent'", Some("the script")),
        ("'/usr/bin/env', 'PATH=/opt', 'absent'", None),
        ("'/bin/sh', '-c', 'absent'", None),
    ] {
        let keys = format!("command = [{command}]\nfall = 1\ninterval = 99");
        let settings = fleet.settings.clone().check(0, &keys);
        let proxy = Proxy::start(&settings.group_set(1, "backup", true));
        wait_check(&proxy, |target| target["last_result"] == "not_run");
        assert_eq!(fleet.served_by(0, 5280), "g0", "{command}");
        let text = proxy.subcommand(&["check"]).text;
        assert_eq!(text.contains("cannot start"), warning.is_some(), "{text}");
        assert!(text.contains(warning.unwrap_or("is valid")), "{text}");
    }
}

#[test]
fn the_output_must_match_the_steps_in_order() {
    let probe = Probe::new();
    let settings = |script| {
        let keys = "steps = [{ expect = 'UP' }, { expect_regex = 'free: [1-9]' }]\ninterval = 600\nprotocol = 'udp'";
        probe.settings(script, keys).udp_ports(&[5280])
    };
    // The child keeps the pipe open, and the match comes after more than a pipe holds.
    let script = "sleep 600 & echo $! >$0; seq 20000; echo UP; echo free: 2 >&2";
    let mut proxy = Proxy::start(&settings(script));
    wait_check(&proxy, |target| target["last_result"] == "passed");
    probe.assert_its_child_ends();
    for (script, error) in [
        ("true", "did not print \"UP\""),
        (
            "echo free: 2 UP",
            "did not print /free: [1-9]/: \"free: 2 UP\"",
        ),
        ("echo UP free: 2; exit 3", "exited with 3"),
        ("yes UP free: 2", "wrote more than 1024 KiB"),
    ] {
        proxy.reload_ok(&settings(script));
        wait_check_error(&proxy, error);
    }
}
