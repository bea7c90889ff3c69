//! The configurations and commands of the pages work with the real program.

use std::net::IpAddr;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use super::mdoc::{Page, items, text};
use super::{file_page, program_page};
use crate::support::proxy::{ProxyFiles, binary, subcommand};
use crate::support::{Backend, Proxy, client, eventually, netns};

const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
const OTHER_CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 5));

/// The only whole configuration of a section.
fn configuration_in(section: &str) -> String {
    let lines = program_page().section(section).join("\n");
    let mut found = Page::parse(&lines).configurations();
    assert_eq!(found.len(), 1, "{section}");
    found.remove(0)
}

/// The example of a section that contains `part`.
fn commands_with(section: &str, part: &str) -> String {
    let lines = program_page().section(section).join("\n");
    let displays = Page::parse(&lines).displays();
    let found = displays.into_iter().find(|text| text.contains(part));
    found.unwrap_or_else(|| panic!("{section} shows {part}"))
}

#[test]
#[ignore = "needs root"]
fn every_configuration_is_valid_without_warnings() {
    // A new namespace has the kernel's default range for outgoing connections.
    netns::in_new_namespace(|| {
        let pages = [(program_page(), 1), (file_page(), 3)];
        for (page, count) in pages {
            let configurations = page.configurations();
            assert_eq!(configurations.len(), count);
            configurations.iter().for_each(|text| assert_valid(text));
        }
    });
}

fn assert_valid(text: &str) {
    let state = ProxyFiles::new();
    std::fs::write(state.config_path(), text).expect("the file can be written");
    let answer = subcommand(&state, &["check"]);
    assert_eq!(answer.code, 0, "{}\n{text}", answer.text);
    assert!(
        crate::support::proxy::for_another_host(&answer.text).ends_with("no warnings\n"),
        "{}\n{text}",
        answer.text
    );
}

#[test]
fn errors_are_reported_as_the_page_shows() {
    let section = file_page().section("Errors");
    let displays = Page::parse(&section.join("\n")).displays();
    let state = ProxyFiles::new();
    std::fs::write(state.path("tcpffee.toml"), &displays[0]).expect("the file can be written");
    let directory = state.config_path();
    let output = Command::new(binary())
        .args(["check", "--config", "tcpffee.toml"])
        .current_dir(directory.parent().expect("a file is in a directory"))
        .output()
        .expect("the binary can be started");
    assert_eq!(output.status.code(), Some(1));
    let messages = String::from_utf8_lossy_owned(output.stderr);
    let messages: Vec<&str> = messages
        .lines()
        .filter(|line| line.contains(": error: "))
        .collect();
    let shown: Vec<String> = items(&section)
        .iter()
        .map(|item| text(&item.body))
        .collect();
    assert_eq!(messages, shown);
}

/// Runs the commands of an example, with the program under test as `tcpffee`.
fn run(proxy: &Proxy, commands: &str) -> (bool, String) {
    let directory = binary().parent().expect("a file is in a directory");
    let path = std::env::var("PATH").unwrap_or_default();
    let output = Command::new("sh")
        .args(["-ec", commands])
        .env("PATH", format!("{}:{path}", directory.display()))
        .env("TCPFFEE_PID_PATH", proxy.state().pid_path())
        .stdin(Stdio::null())
        .output()
        .expect("a shell can be started");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.signal(), None);
    (output.status.success(), text.into_owned())
}

fn who_answers(from: IpAddr, port: u16) -> String {
    let place = (CLIENT, port).into();
    client::ask(from, place).unwrap_or_else(|error| panic!("{from} at port {port}: {error}"))
}

/// Starts the two servers of the quick start.
fn servers() -> [Backend; 2] {
    [("alder", 11), ("birch", 12)].map(|(name, last)| {
        netns::ip(&format!("address add 10.0.0.{last}/32 dev lo")).expect("lo takes addresses");
        Backend::echo(name, IpAddr::from([10, 0, 0, last]), &[5280])
    })
}

#[test]
#[ignore = "needs root"]
fn the_quick_start_leads_to_two_servers() {
    netns::in_new_namespace(|| {
        let _servers = servers();
        let proxy = Proxy::builder_from_text(configuration_in("QUICK START")).start();

        let mine = who_answers(CLIENT, 5280);
        let other = who_answers(OTHER_CLIENT, 5280);
        assert_ne!(mine, other);
        for _ in 0..3 {
            assert_eq!(who_answers(CLIENT, 5280), mine);
        }
        let (_, table) = run(&proxy, "tcpffee sticks");
        assert!(table.contains("127.0.0.1 "), "{table}");
        let (is_fine, status) = run(&proxy, "tcpffee status");
        assert!(is_fine && status.contains("healthy"), "{status}");
    });
}

#[test]
#[ignore = "needs root"]
fn the_draining_commands_wait_for_the_last_client() {
    netns::in_new_namespace(|| {
        let text = configuration_in("QUICK START").replace("expiration = 300", "expiration = 1");
        let _servers = servers();
        let proxy = Proxy::builder_from_text(text).start();
        // New clients avoid a server until its check has passed once.
        for server in ["10.0.0.11", "10.0.0.12"] {
            let (is_up, messages) = run(&proxy, &format!("tcpffee enable {server} --wait"));
            assert!(is_up, "{messages}");
        }
        // Two clients, one of them of birch, which keeps its connection.
        let held = [CLIENT, OTHER_CLIENT]
            .map(|from| client::greet(from, (CLIENT, 5280).into()).expect("a server answers"));
        let commands = commands_with(
            "Draining a server without interrupting clients",
            "tcpffee drain --host 10.0.0.12 --wait",
        );
        std::thread::scope(|scope| {
            let drained = scope.spawn(|| run(&proxy, &commands));
            let status = || run(&proxy, "tcpffee status").1;
            eventually("birch drains", || status().contains("1 connection left"));
            assert!(!drained.is_finished());
            drop(held);
            let (is_done, messages) = drained.join().expect("the shell ends");
            assert!(is_done, "{messages}");
            assert!(status().contains("; drained"), "{}", status());
        });
    });
}

#[test]
#[ignore = "needs root"]
fn the_page_has_every_signal_that_the_process_catches() {
    netns::in_new_namespace(|| {
        let _servers = servers();
        let proxy = Proxy::builder_from_text(configuration_in("QUICK START")).start();
        let path = format!("/proc/{}/status", proxy.pid());
        let status = std::fs::read_to_string(path).expect("the process is there");
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let caught = u64::from_str_radix(caught.expect("Linux has it").trim(), 16);
        let caught = caught.expect("a mask is hexadecimal");
        let mut expected: Vec<&str> = SIGNALS
            .iter()
            .filter(|(number, _)| caught & (1 << (number - 1)) != 0)
            .map(|(_, name)| *name)
            .collect();
        let described = items(&program_page().section("SIGNALS"));
        let mut found: Vec<&str> = described
            .iter()
            .flat_map(|item| item.head.split(", "))
            .collect();
        expected.sort_unstable();
        found.sort_unstable();
        assert_eq!(found, expected);
    });
}

/// Signals that a server may use. Not SIGSEGV and SIGBUS, which Rust catches to report stack overflows.
const SIGNALS: &[(u32, &str)] = &[
    (1, "SIGHUP"),
    (2, "SIGINT"),
    (3, "SIGQUIT"),
    (10, "SIGUSR1"),
    (12, "SIGUSR2"),
    (14, "SIGALRM"),
    (15, "SIGTERM"),
    (17, "SIGCHLD"),
    (28, "SIGWINCH"),
];
