//! Under a parent that waits for it, or on an old kernel, only a restart can replace the process.

use crate::support::proxy::ProxyFiles;
use crate::support::{Fleet, Proxy};
use crate::upgrade::PORT;

/// The `exit` keeps the shell from becoming the program.
const SCRIPT: &str = r#""$0" "$@"; exit"#;

fn assert_upgrade(wrapper: &[&str], code: i32, part: &str) {
    let fleet = Fleet::new(1);
    let proxy = Proxy::builder(&fleet.settings).wrapped(wrapper).launch();
    proxy.log.wait("the start", |line| line.contains("ready:"));
    let answer = proxy.subcommand(&["upgrade"]);
    let served = fleet.ask(0, PORT);
    proxy.subcommand(&["stop"]);
    assert!(
        answer.code == code && answer.text.contains(part),
        "{wrapper:?}: {answer:?}"
    );
    assert_eq!(served.unwrap(), "g0");
}

#[test]
fn a_waiting_parent_of_any_name_needs_a_restart() {
    assert_upgrade(&["timeout", "60"], 7, "under timeout");
    assert_upgrade(&["timeout", "60", "sh", "-c", SCRIPT], 7, "under timeout");
    // Its arguments do not end with the command, and it has a logger.
    assert_under_shell_named("keeper", r#""$0" run 2>&1 | cat >&2"#);
}

#[test]
fn a_known_supervisor_may_have_younger_children() {
    for name in ["tini-static", "conmon", "supervise-daemon"] {
        assert_under_shell_named(name, r#""$0" run & tail -f --pid=$! /dev/null; exit"#);
    }
}

fn assert_under_shell_named(name: &str, script: &str) {
    let files = ProxyFiles::new();
    let parent = files.path(name);
    std::os::unix::fs::symlink("/bin/sh", &parent).unwrap();
    assert_upgrade(
        &[parent.to_str().unwrap(), "-c", script],
        7,
        &format!("under {name:.15}"),
    );
}

#[test]
fn a_script_whose_end_stops_nothing_is_no_obstacle() {
    assert_upgrade(&["sh", "-c", SCRIPT], 0, "upgraded");
}

#[test]
fn a_unit_without_notifications_needs_a_restart() {
    let unit = r#"export SYSTEMD_EXEC_PID=$$; exec "$0" "$@""#;
    assert_upgrade(&["sh", "-c", unit], 7, "Type=notify");
}

#[test]
#[ignore = "needs root"]
fn the_script_of_a_container_needs_a_restart() {
    let container = [
        "unshare",
        "--pid",
        "--kill-child",
        "--mount-proc",
        "sh",
        "-c",
        SCRIPT,
    ];
    assert_upgrade(&container, 7, "under sh");
}

#[test]
fn a_system_without_pidfds_needs_a_restart() {
    for (call, error) in [
        (libc::SYS_pidfd_open, libc::ENOSYS),
        (libc::SYS_pidfd_send_signal, libc::EPERM),
    ] {
        let fleet = Fleet::new(1);
        let builder = Proxy::builder(&fleet.settings);
        let starting = std::thread::spawn(move || {
            fail_system_call(call as u32, error as u32);
            builder.start()
        });
        let answer = starting.join().unwrap().subcommand(&["upgrade"]);
        assert!(
            answer.code == 7 && answer.text.contains("Linux 5.3"),
            "{answer:?}"
        );
    }
}

/// For the calling thread and the processes that it starts.
fn fail_system_call(call: u32, error: u32) {
    let step = |code: u32, jf, k| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf,
        k,
    };
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JEQ, 1, call),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | error),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    rustix::thread::set_no_new_privs(true).unwrap();
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the program and its steps live for the call, which copies them.
    let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
    assert_eq!(result, 0);
}
