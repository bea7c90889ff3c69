//! The files of `allow_file` and `deny_file`: which clients they reject, and how they are checked and updated.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::fs::{self, File};
use std::io::Write;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use tcpffee::testing::proxy_protocol::LOCAL_V2;
use tempfile::NamedTempFile;

use crate::operators::expect;
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{self, Fleet, Proxy, client, eventually, http};

mod speed;

const PORT: u16 = 5280;
const RELOAD_LISTS: &[&str] = &["reload", "--lists"];

fn list(content: impl ToString) -> NamedTempFile {
    let list = NamedTempFile::new().unwrap();
    fs::write(&list, content.to_string()).unwrap();
    list
}

fn path(list: &impl AsRef<Path>) -> &str {
    list.as_ref().to_str().unwrap()
}

fn is_served(fleet: &Fleet, client: u32) -> bool {
    client::ask(fleet.block.client(client), fleet.listener(PORT)).is_ok()
}

/// Returns the lines of `/metrics` that begin with one of `names`.
fn metrics(proxy: &Proxy, names: &[&str]) -> Vec<String> {
    let text = http::get(proxy.statistics(), "/metrics").text();
    let is_wanted = |line: &&str| names.iter().any(|it| line.starts_with(it));
    text.lines().filter(is_wanted).map(str::to_owned).collect()
}

fn warnings(proxy: &Proxy) -> String {
    http::json(proxy.statistics(), "/api/v1/health")["warnings"].to_string()
}

/// Returns the text of each reload's event, and whether it is a warning. The latest comes first.
fn reload_events(proxy: &Proxy) -> Vec<(String, bool)> {
    let page = http::json(proxy.statistics(), "/api/v1/events");
    let events = page["events"].as_array().unwrap().iter();
    events
        .filter(|it| it["kind"] == "reload")
        .map(|it| (it["text"].to_string(), it["is_warning"] == true))
        .collect()
}

#[test]
fn a_reload_of_the_lists_changes_nothing_else() {
    let (fleet, blocked) = (Fleet::new(2), list(""));
    let settings = fleet.settings.clone().set("deny_file", path(&blocked));
    let settings = settings.group_set(1, "disabled", true);
    let mut proxy = Proxy::start(&settings);
    let (_, open) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    let refused = proxy.reload(&settings.clone().set("mistake", 1));
    expect(&refused, 1, &["mistake"]);
    expect(&proxy.subcommand(&["enable", "1"]), 0, &[]);
    expect(&proxy.subcommand(&["drain", "0"]), 0, &[]);
    proxy.write_config(&settings.without_group(1).text());
    eventually("the edit has its warning", || {
        warnings(&proxy).contains("differs from what runs")
    });
    let names = [
        "tcpffee_reloads_total",
        "tcpffee_last_reload",
        "tcpffee_configuration_generation",
    ];
    let before = metrics(&proxy, &names);

    fs::write(&blocked, fleet.block.client(0).to_string()).unwrap();
    let reply = proxy.subcommand(RELOAD_LISTS);
    expect(&reply, 0, &[path(&blocked), "1 added and 0 removed"]);
    assert!(!is_served(&fleet, 0));
    assert_eq!(fleet.served_by(1, PORT), "g1");
    client::exchange(&open, b"still here").unwrap();
    assert_eq!(metrics(&proxy, &names), before);
    for warning in ["differs from what runs", "the last reload was refused"] {
        assert!(warnings(&proxy).contains(warning), "{warning}");
    }
}

#[test]
fn lists_are_reloaded_all_or_none_and_a_change_or_refusal_is_an_event() {
    let fleet = Fleet::new(1);
    let lists = [0, 1].map(|it| list(fleet.block.client(it)));
    let paths = Vec::from_iter(lists.iter().map(path));
    let proxy = Proxy::start(&fleet.settings.clone().set("deny_file", paths));
    let served = || [0, 1, 2].map(|it| is_served(&fleet, it));
    expect(&proxy.subcommand(RELOAD_LISTS), 0, &["nothing has changed"]);
    assert_eq!(reload_events(&proxy), []);

    fs::write(&lists[0], fleet.block.client(2).to_string()).unwrap();
    fs::write(&lists[1], "<html>").unwrap();
    expect(
        &proxy.subcommand(RELOAD_LISTS),
        1,
        &[path(&lists[1]), "line 1"],
    );
    assert_eq!(served(), [false, false, true]);
    eventually("the bad file has its warning", || {
        warnings(&proxy).contains("restart would fail")
    });

    fs::write(&lists[1], "").unwrap();
    expect(&proxy.subcommand(RELOAD_LISTS), 0, &["lists reloaded"]);
    assert_eq!(served(), [true, true, false]);
    eventually("the warning ends", || !warnings(&proxy).contains("differs"));
    let [change, refusal] = reload_events(&proxy).try_into().unwrap();
    assert!(change.0.contains("1 added") && !change.1, "{change:?}");
    assert!(refusal.0.contains("<html>") && refusal.1, "{refusal:?}");
    expect(&proxy.subcommand(&["reload"]), 0, &["nothing has changed"]);
}

#[test]
fn a_reload_of_the_lists_fails_if_the_running_configuration_names_none() {
    let (fleet, blocked) = (Fleet::new(1), list("127.0.0.0/8"));
    let mut proxy = Proxy::start(&fleet.settings);
    let edited = fleet.settings.clone().set("deny_file", path(&blocked));
    proxy.write_config(&edited.text());
    expect(&proxy.subcommand(RELOAD_LISTS), 1, &["no deny_file"]);
    assert!(is_served(&fleet, 0));
}

#[test]
fn the_gauges_show_each_list_as_it_was_read() {
    let (fleet, blocked) = (Fleet::new(1), list(""));
    let write = |content: &str, seconds| {
        fs::write(&blocked, content).unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        blocked.as_file().set_modified(time).unwrap();
    };
    let expected = |networks: u32, seconds: u32| {
        let label = format!("{{path={:?}}}", path(&blocked));
        [
            format!("tcpffee_list_networks{label} {networks}"),
            format!("tcpffee_list_modified_timestamp_seconds{label} {seconds}"),
        ]
    };
    write("::2", 100);
    let proxy = Proxy::start(&fleet.settings.clone().set("deny_file", path(&blocked)));
    let gauges = || metrics(&proxy, &["tcpffee_list_"]);
    write("::2\n::3", 200);
    assert_eq!(gauges(), expected(1, 100));
    expect(&proxy.subcommand(RELOAD_LISTS), 0, &[]);
    assert_eq!(gauges(), expected(2, 200));
    // A new download with the same networks is not stale.
    for (command, seconds) in [(RELOAD_LISTS, 300), (&["reload"], 400)] {
        write("::2\n::3", seconds.into());
        expect(&proxy.subcommand(command), 0, &["nothing has changed"]);
        assert_eq!(gauges(), expected(2, seconds));
    }
}

#[test]
fn check_list_needs_an_entry_and_no_bad_line_but_no_process() {
    let files = support::proxy::ProxyFiles::new();
    for (content, code, said) in [
        (
            "# a list\r\n192.0.2.0/24\r\n::1",
            0,
            "(2 networks) is valid",
        ),
        ("# try again at 10:00", 1, "has no entry"),
        ("192.0.2.0/24\n<html>", 1, r#"line 2 is "<html>""#),
        ("198.51.100.0/2", 1, "bits beyond its prefix"),
    ] {
        let list = list(content);
        let reply = support::proxy::subcommand(&files, &["check-list", path(&list)]);
        expect(&reply, code, &[path(&list), said]);
    }
}

#[test]
fn a_dry_run_names_the_known_clients_that_a_list_would_deny() {
    let (fleet, blocked) = (Fleet::new(1), list(""));
    let proxy = Proxy::start(&fleet.settings.clone().set("deny_file", path(&blocked)));
    let greet = |it| client::greet(fleet.block.client(it), fleet.listener(PORT)).unwrap();
    let _open = [0, 1].map(greet);
    fs::write(&blocked, fleet.block.client(1).to_string()).unwrap();
    let named = format!("would reject include {}\n", fleet.block.client(1));
    let reply = proxy.subcommand(&["reload", "--dry-run"]);
    expect(&reply, 0, &["1 client would be refused", &named]);
    assert!(is_served(&fleet, 1));
}

#[test]
fn deny_file_spares_balancers_and_its_exceptions_but_deny_spares_nobody() {
    let (fleet, blocked) = (Fleet::new(1), list("127.0.0.0/8"));
    let _udp_server = UdpServer::start("0", fleet.block.backend(0), &[PORT]);
    let [
        balancer,
        optional,
        denied_balancer,
        office,
        denied_office,
        vpn,
    ] = [0, 1, 2, 3, 4, 5].map(|it| fleet.block.client(it));
    let texts = |ips: &[IpAddr]| Vec::from_iter(ips.iter().map(IpAddr::to_string));
    let settings = (fleet.settings.clone().udp_ports(&[PORT]))
        .set("deny_file", path(&blocked))
        .set("deny_file_except", texts(&[office, denied_office]))
        .set("deny", texts(&[denied_balancer, denied_office]))
        .set("accept_proxy_from", texts(&[balancer, denied_balancer]))
        .set("accept_proxy_optional_from", texts(&[optional]))
        .set("max_connections_per_client", 100)
        .set("unlimited_clients", texts(&[vpn]));
    let (proxy, to) = (Proxy::start(&settings), fleet.listener(PORT));
    let header = |client: IpAddr| format!("PROXY TCP4 {client} 192.0.2.1 999 80\r\n").into_bytes();
    let stranger = IpAddr::from([203, 0, 113, 1]);
    for (from, first_bytes, is_served) in [
        (balancer, header(stranger), true),
        (balancer, header(office), true),
        (balancer, header(balancer), true),
        (balancer, LOCAL_V2.to_vec(), true),
        (balancer, header(optional), false),
        (optional, header(stranger), true),
        (optional, b"hello".to_vec(), false),
        (denied_balancer, header(stranger), false),
        (office, Vec::new(), true),
        (denied_office, Vec::new(), false),
        (vpn, Vec::new(), false),
    ] {
        let answer = client::connect(from, to).and_then(|mut stream| {
            stream.write_all(&first_bytes)?;
            client::read_line(&stream)
        });
        assert_eq!(answer.is_ok(), is_served, "{from}: {first_bytes:?}");
    }
    // A datagram has no header, so the balancer is a client.
    let [dropped, served] = [balancer, office].map(|it| UdpClient::new(it, to));
    dropped.send(b"hello");
    assert_eq!(served.ask(), "0");
    eventually("the datagram is dropped", || {
        let explained = proxy.subcommand(&["explain", &balancer.to_string()]);
        explained.text.contains("(it is in deny_file)")
    });
    for (ip, said) in [
        (balancer, "datagrams are dropped: deny_file has 127.0.0.0/8"),
        (optional, "deny_file has 127.0.0.0/8"),
        (vpn, "deny_file has 127.0.0.0/8"),
        (denied_balancer, "deny has"),
        (denied_office, "deny has"),
    ] {
        let explained = proxy.subcommand(&["explain", &ip.to_string()]).text;
        assert!(explained.contains(said), "{explained}");
    }
    let explained = proxy.subcommand(&["explain", &office.to_string()]).text;
    assert!(!explained.contains("deny"), "{explained}");
}

#[test]
fn a_denied_session_has_its_line_only_at_trace_unless_allow_refuses_it() {
    let fleet = Fleet::new(1);
    let [in_deny, in_file, not_allowed] = [0, 1, 2].map(|it| fleet.block.client(it));
    let blocked = list(in_file);
    let settings = (fleet.settings.clone().udp_ports(&[PORT]).set("workers", 1))
        .set("allow", "192.0.2.1")
        .set("deny", in_deny.to_string())
        .set("deny_file", path(&blocked));
    let (proxy, to) = (Proxy::start(&settings), fleet.listener(PORT));
    let lines_of = |ip: IpAddr| {
        let (sessions, start) = (proxy.log.sessions(), format!("{ip}:"));
        let is_wanted =
            |it: &&support::Session| it.client.starts_with(&start) && it.end == "denied";
        sessions.iter().filter(is_wanted).count()
    };
    for (level, expected) in [("debug", [0, 0, 2]), ("trace", [2, 2, 4])] {
        let filter = format!("info,tcpffee::session={level}");
        expect(&proxy.subcommand(&["log", &filter]), 0, &[]);
        for ip in [in_deny, in_file, not_allowed] {
            client::expect_reset(ip, to);
            UdpClient::new(ip, to).send(b"hello");
        }
        // The only worker logs in order, so no line comes after those of the last client.
        eventually("the last client has its lines", || {
            lines_of(not_allowed) == expected[2]
        });
        assert_eq!([in_deny, in_file, not_allowed].map(lines_of), expected);
    }
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn the_statistics_answer_while_the_disk_of_the_files_hangs() {
    let (fleet, folder) = (Fleet::new(1), tempfile::tempdir().unwrap());
    let blocked = folder.path().join("list");
    fs::write(&blocked, "192.0.2.1").unwrap();
    let settings = fleet.settings.clone().set("deny_file", path(&blocked));
    let proxy = Proxy::builder(&settings)
        .wrapped(&["unshare", "--mount"])
        .start();
    for file in [blocked, proxy.state().config_path()] {
        // Nobody serves this file system, so every access to the file waits until `fuse` is closed.
        let fuse = File::options().read(true).write(true).open("/dev/fuse");
        let fuse = fuse.unwrap_or_else(|error| support::cannot_run(format!("/dev/fuse: {error}")));
        let in_namespace = |words: &str| {
            let mut command = Command::new("nsenter");
            command.args(["--mount", "--target", &proxy.pid().to_string()]);
            command.args(words.split(' ')).arg(&file);
            assert!(
                command
                    .stdin(fuse.try_clone().unwrap())
                    .status()
                    .unwrap()
                    .success()
            );
        };
        in_namespace("mount -cin -t fuse -o fd=0,rootmode=100000,user_id=0,group_id=0 hanging");
        for page in ["/api/v1/health", "/metrics", "/api/v1/ready"].repeat(8) {
            assert_eq!(http::get(proxy.statistics(), page).status, 200, "{page}");
        }
        expect(&proxy.subcommand(&["status"]), 0, &[]);
        in_namespace("umount -cinl");
    }
}
