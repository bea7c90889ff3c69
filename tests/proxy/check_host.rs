//! `tcpffee check` warns about what a start on this host would find, and about nothing else.

use std::fs::{self, Permissions};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::process::Command;

use super::common::on_a_host;
use crate::support::proxy::{ProxyFiles, binary};
use crate::support::{AddressBlock, Proxy, Settings, named_service, netns};

const MAC: &str = "02:00:00:00:00:01";

fn standalone(block: &AddressBlock) -> Settings {
    let settings = Settings::new(block).ports(&[5280]).udp_ports(&[5280]);
    settings.group(0, block.backend(0))
}

fn clustered(settings: Settings, mac: &str) -> Settings {
    let peers = format!("[{{ host = '127.0.0.1', mac_address = '{mac}' }}]");
    settings.set("peers", peers.parse::<toml::Value>().unwrap())
}

/// The warnings about this host. `prefix` stands before the command in a shell. The command must succeed.
fn warnings(prefix: &str, files: &ProxyFiles, settings: &Settings) -> String {
    let text = named_service::file(&settings.text(), &[]);
    fs::write(files.config_path(), text).unwrap();
    let output = Command::new("sh")
        // Other users may not reach the program by its whole path.
        .current_dir(binary().parent().unwrap())
        .env("TCPFFEE_MAC_ADDRESS", MAC)
        .env("TCPFFEE_STICK_TABLE_SAVE_PATH", files.stick_table_path())
        .arg("-c")
        .arg(format!(r#"{prefix} ./tcpffee check --state "$0" "$1""#))
        .args([files.path(""), files.config_path()])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = named_service::output(String::from_utf8(output.stdout).unwrap());
    let lines = text.split_inclusive('\n');
    lines
        .filter(|line| line.contains("on this host: "))
        .collect()
}

fn assert_one(found: &str, part: &str) {
    assert!(
        found.lines().count() == 1 && found.contains(part),
        "{part}: {found}"
    );
}

#[test]
fn what_makes_a_start_fail_is_a_warning() {
    let block = AddressBlock::claim();
    let _tcp = TcpListener::bind(block.listener(5290)).unwrap();
    let _udp = UdpSocket::bind(block.listener(5291)).unwrap();
    let (alone, node) = (|| standalone(&block), || clustered(standalone(&block), MAC));
    let (taken, raft) = (block.listener(5290), "raft_stick_table_logs_bind_socket");
    for (settings, in_the_way, part) in [
        (alone().ports(&[5290]), "", "the port is taken"),
        (alone().udp_ports(&[5291]), "", "the UDP port is taken"),
        (alone().stats(taken), "", "another program has the port"),
        (alone().set("bind_addr", "203.0.113.9"), "", "does not hold"),
        (
            alone().set("bind_source", "203.0.113.9"),
            "",
            "does not hold",
        ),
        (alone(), "tcpffee.pid", "is not a PID file"),
        (alone(), "tcpffee.sock", "cannot open the control socket"),
        (alone(), "stick_table/file", "stick_table"),
        (alone(), "stick_table.lock/file", "stick_table.lock"),
        (alone(), "stick_table.groups/file", "stick_table.groups"),
        (node().set(raft, taken.to_string()), "", raft),
        (
            node().set("peer_secret_file", "/dev/null"),
            "",
            "peer_secret_file",
        ),
        (node(), "raft", "Not a directory"),
        (node(), "raft/healthchecks/store/identity", "is damaged"),
        (
            clustered(alone(), "02:00:00:00:00:09"),
            "",
            "none of the [[peers]]",
        ),
    ] {
        let files = ProxyFiles::new();
        if !in_the_way.is_empty() {
            fs::create_dir_all(files.path(in_the_way).parent().unwrap()).unwrap();
            fs::write(files.path(in_the_way), "something else").unwrap();
        }
        let found = warnings("", &files, &settings);
        assert!(found.contains(part), "{part}: {found}");
        let start = Proxy::builder(&settings).state(&files);
        let (code, log) = start.env("TCPFFEE_MAC_ADDRESS", MAC).expect_failure();
        assert!(code == 3 && log.contains(part), "{part}: {log}");
    }
    let found = warnings("ulimit -n 40 &&", &ProxyFiles::new(), &alone());
    assert_one(&found, "none is left for connections");
}

#[test]
fn a_pid_file_that_links_into_a_missing_folder_is_a_warning() {
    let (block, files) = (AddressBlock::claim(), ProxyFiles::new());
    let settings = standalone(&block);
    symlink("folder/pid", files.path("tcpffee.pid")).unwrap();
    assert_one(&warnings("", &files, &settings), "folder is missing");
    let (code, _) = Proxy::builder(&settings).state(&files).expect_failure();
    assert_eq!(code, 3);
    fs::create_dir(files.path("folder")).unwrap();
    assert_eq!(warnings("", &files, &settings), "");
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_is_a_warning() {
    on_a_host(|| {
        let (block, files) = (AddressBlock::claim(), ProxyFiles::new());
        let (settings, raft) = (clustered(standalone(&block), MAC), files.path("raft"));
        fs::create_dir(&raft).unwrap();
        let succeeds = |command: &mut Command| assert!(command.status().unwrap().success());
        for limit in ["size=4k", "nr_inodes=2"] {
            let options = ["-t", "tmpfs", "-o", limit, "tmpfs"];
            succeeds(Command::new("mount").args(options).arg(&raft));
            fs::write(raft.join("other"), "takes the last room").unwrap();
            assert_one(&warnings("", &files, &settings), "raft is full");
            let start = Proxy::builder(&settings).state(&files);
            let (code, log) = start.env("TCPFFEE_MAC_ADDRESS", MAC).expect_failure();
            assert!(code == 3 && log.contains("No space left"), "{log}");
            succeeds(Command::new("umount").arg(&raft));
        }
    });
}

#[test]
fn a_check_leaves_no_file_behind() {
    let (block, files) = (AddressBlock::claim(), ProxyFiles::new());
    assert_eq!(
        warnings("", &files, &clustered(standalone(&block), MAC)),
        ""
    );
    assert_eq!(fs::read_dir(files.path("")).unwrap().count(), 1);
}

#[test]
fn ports_and_files_of_the_running_service_are_in_the_way_of_others_only() {
    let block = AddressBlock::claim();
    let settings = standalone(&block);
    let mut proxy = Proxy::start(&settings);
    assert_eq!(warnings("", proxy.state(), &settings), "");
    let _taken = [5290, 5291].map(|port| TcpListener::bind(block.listener(port)).unwrap());
    let more = settings.clone().ports(&[5280, 5290, 5291]);
    assert_one(&warnings("", proxy.state(), &more), "(the same for 5291)");

    let table = proxy.state().stick_table_path();
    let same_table = format!("TCPFFEE_STICK_TABLE_SAVE_PATH={}", table.display());
    let second = warnings(&same_table, &ProxyFiles::new(), &settings);
    for part in [
        "the port is taken",
        "UDP port",
        "stats_bind_socket",
        "is in use by",
    ] {
        assert!(second.contains(part), "{part}: {second}");
    }
    proxy.stop();
    let other_keys = settings.set("key_ipv6_prefix", 64);
    assert_one(
        &warnings("", proxy.state(), &other_keys),
        "would be set aside",
    );
}

#[test]
#[ignore = "needs root"]
fn the_rights_of_the_service_count_and_not_those_of_the_user_who_checks() {
    netns::in_new_namespace(|| {
        let (block, files) = (AddressBlock::claim(), ProxyFiles::new());
        let [owner, other] =
            [58_601, 58_602].map(|id| format!("setpriv --reuid={id} --regid={id} --clear-groups"));
        let secret = files.path("secret");
        fs::write(&secret, "a secret for this test alone").unwrap();
        for (path, mode) in [(&files.path(""), 0o755), (&secret, 0o600)] {
            chown(path, Some(58_601), None).unwrap();
            fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        }
        let settings = clustered(standalone(&block), MAC).ports(&[80, 5280]);
        let settings = settings.set("peer_secret_file", secret.to_str().unwrap());
        assert_one(&warnings(&owner, &files, &settings), "CAP_NET_BIND_SERVICE");
        assert_one(&warnings("", &files, &settings), "belongs to another user");

        let capabilities = "+net_bind_service,+dac_read_search";
        let unit = format!("{owner} --inh-caps={capabilities} --ambient-caps={capabilities}");
        let start = Proxy::builder(&settings)
            .state(&files)
            .env("TCPFFEE_MAC_ADDRESS", MAC);
        let _proxy = start.wrapped(&unit.split(' ').collect::<Vec<_>>()).start();
        let _taken = TcpListener::bind(block.listener(81)).unwrap();
        for user in ["", &owner, &other] {
            assert_eq!(warnings(user, &files, &settings), "", "{user}");
            let more = settings.clone().ports(&[80, 81, 82]);
            assert_one(&warnings(user, &files, &more), ":81: the port is taken");
        }
        chown(&secret, Some(0), None).unwrap();
        assert_one(
            &warnings("", &files, &settings),
            "(id 58601): peer_secret_file",
        );
    });
}
