//! `tcpffee sticks export` and `sticks import FILE`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::{Duration, Instant};

use super::{FILE, expect};
use crate::services::cluster::{ask, config, connect};
use crate::services::{Scene, mqtt, settings};
use crate::support::cluster::{TestCluster, network};
use crate::support::proxy::{self, CommandOutput, ProxyFiles};
use crate::support::udp::{ONE_WAY, UdpClient, UdpServer};
use crate::support::{client, eventually, scaled};

const ALL: [usize; 3] = [1, 2, 3];
const GROUPS: &str = "ports = 5280\nudp_ports = 500\ngroups = { 0.portmap = '$0', 1.portmap = '$1', 2.portmap = '$2' }";

fn import(state: &ProxyFiles, file: impl AsRef<[u8]>) -> CommandOutput {
    let path = state.path("sticks.txt");
    fs::write(&path, file).unwrap();
    proxy::subcommand(state, &["sticks", "import", path.to_str().unwrap()])
}

/// Group and seconds by key.
fn export(state: &ProxyFiles) -> BTreeMap<String, (String, u64)> {
    let answer = proxy::subcommand(state, &["sticks", "export"]);
    expect(&answer, 0, &[]);
    let stick = |line: &str| {
        let [key, group, seconds] = super::words(line).try_into().unwrap();
        (key.to_owned(), (group.to_owned(), seconds.parse().unwrap()))
    };
    answer
        .text
        .lines()
        .filter(|it| !it.starts_with("exported "))
        .map(stick)
        .collect()
}

fn state(cluster: &TestCluster, node: usize) -> ProxyFiles {
    cluster.node(node).process().state().clone()
}

#[test]
fn an_export_restores_all_services_on_a_machine_that_numbers_the_groups_differently() {
    let file = |[a, b]: [u8; 2]| {
        format!(
        "expiration = 300\nports = 5280\nstick_table_save_interval = 3600
        groups = {{ {a} = {{ name = 'rack 1', portmap = '$a' }}, {b} = {{ name = 'b', portmap = '$b' }} }}
        services.mq = {{ ports = 5281, key = 'mqtt-client-id', groups = {{ x.portmap = '$a', y.portmap = '$b' }} }}
        services.db = {{ ports = 5282, key = 'everybody', groups = {{ x.portmap = '$a', y.portmap = '$b' }} }}"
    )
    };
    let old = Scene::start(&file([0, 1]));
    let (_, _open) = old.open(0, 5280, b"");
    let ids = ["one", "a b\\ü"];
    let brokers = ids.map(|it| old.ask_with(0, 5281, &mqtt(it)));
    old.command("sticks move * db/y");
    let backup = old.command("sticks export");
    assert!(
        backup.contains(&format!("{} rack\\x201 300\n", old.block.client(0))),
        "{backup}"
    );

    let mut new = Scene::start(&file([1, 0]));
    let backup = backup.replace(
        &old.block.client(0).to_string(),
        &new.block.client(0).to_string(),
    );
    expect(
        &import(new.proxy.state(), &backup),
        0,
        &["4 sticks imported (4 new, 0 moved, 0 unchanged), 0 skipped"],
    );
    new.proxy.kill9();
    new.proxy = new.proxy.start_again(&settings(&new.block, &file([1, 0])));
    assert_eq!(
        [
            new.ask(0, 5280),
            new.ask_with(1, 5281, &mqtt(ids[1])),
            new.ask(2, 5282)
        ],
        ["a", &brokers[1], "b"]
    );
    expect(&import(new.proxy.state(), &backup), 0, &["4 unchanged"]);
}

#[test]
fn the_answer_counts_what_was_taken_and_why_the_rest_was_skipped() {
    let scene = Scene::start(&format!(
        "stick_table_max_entries = 4\nkey_ipv6_prefix = 64\n{FILE}"
    ));
    let ((_, open), _) = (scene.open(0, 5280, b""), scene.ask(1, 5280));
    let [busy, idle] = [0, 1].map(|it| scene.block.client(it));
    scene.command("disable c");
    let file = format!(
        "{busy} b\n{idle} a 100\n192.0.2.1 a 5\n192.0.2.2 b 99999\n192.0.2.3 c\n192.0.2.4 a 0
        2001:db8::1 b 200\n2001:db8::2 a 150"
    );
    expect(
        &import(scene.proxy.state(), file),
        0,
        &[
            "3 sticks imported (2 new, 1 moved, 0 unchanged), 5 skipped",
            &format!("1 skipped, such as {busy}: the client has open connections"),
            "192.0.2.1: the stick table is full",
            "times were cut",
            "192.0.2.3: group 2 (c) is Disabled",
            "192.0.2.4: the stick has no time left",
            "2001:db8::: the client is listed again",
        ],
    );
    let table = export(scene.proxy.state());
    for (key, group, seconds) in [
        (&*idle.to_string(), "a", 100),
        ("192.0.2.2", "b", 300),
        ("2001:db8::", "b", 200),
    ] {
        assert!(
            table[key].0 == group && (seconds - 40..=seconds).contains(&table[key].1),
            "{table:?}"
        );
    }
    client::exchange(&open, b"untouched").unwrap();
    assert_eq!([scene.ask(0, 5280), scene.ask(1, 5280)], ["a", "a"]);
    expect(
        &import(scene.proxy.state(), format!("{busy} b")),
        1,
        &["0 sticks imported"],
    );
}

#[test]
fn a_bad_line_is_named_and_nothing_is_imported() {
    let scene = Scene::start(FILE);
    let state = scene.proxy.state();
    // Beyond the first request.
    let file = many(9_000, 0) + "192.0.2.1 oak\n192.0.2.1/x a\n";
    expect(
        &import(state, file),
        1,
        &[
            "line 9001: there is no group \"oak\"",
            "line 9002: no client",
            "nothing was imported",
        ],
    );
    expect(
        &import(state, "192.0.2.1 a\n\n192.0.2.300 a"),
        1,
        &["sticks.txt, line 3: \"192.0.2.300\" is not"],
    );
    expect(
        &import(state, b"192.0.2.1 a\n# K\xf6ln"),
        1,
        &["Windows-1252", "line 2"],
    );
    expect(
        &import(state, "192.0.2.1 a 5\n192.0.2.2 b"),
        1,
        &["line 2: the file seems to be cut off"],
    );
    let huge = state.path("huge");
    File::create(&huge).unwrap().set_len(2 << 30).unwrap();
    expect(
        &scene
            .proxy
            .subcommand(&["sticks", "import", huge.to_str().unwrap()]),
        1,
        &["limit of 1 GiB"],
    );
    assert_eq!(export(state).len(), 0);
}

#[test]
fn utf16_comes_from_standard_input_and_a_full_disk_fails_an_export() {
    let scene = Scene::start(FILE);
    let sticks = |task: &[&str]| {
        let mut command = Command::new(proxy::binary());
        scene.proxy.pass_environment(&mut command);
        command.arg("sticks").args(task);
        command
    };
    let (path, text) = (
        scene.proxy.state().path("saved"),
        format!("\u{feff}# Köln\r\n{}\tc\r\n", scene.block.client(0)),
    );
    fs::write(
        &path,
        Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)),
    )
    .unwrap();
    assert!(
        sticks(&["import", "-"])
            .stdin(File::open(path).unwrap())
            .output()
            .unwrap()
            .status
            .success()
    );
    assert_eq!(scene.ask(0, 5280), "c");
    let failed = sticks(&["export"])
        .stdout(File::create("/dev/full").unwrap())
        .output()
        .unwrap();
    assert_eq!(failed.status.code(), Some(1));
}

#[test]
#[ignore = "takes long, needs root"]
fn a_cluster_moves_only_clients_without_sessions_on_any_node() {
    let mut cluster = TestCluster::started_with(config(&ALL, GROUPS), 3);
    let lines = |clients, rest| {
        String::from_iter((0..clients).map(|it| format!("{} {rest}\n", network::client(it))))
    };
    expect(&import(&state(&cluster, 1), lines(3, "1")), 0, &["3 new"]);
    eventually("node 1 has applied its import", || {
        export(&state(&cluster, 1)).len() == 3
    });
    let (server, open) = connect(&cluster, 0, (2, 5280), Vec::new());
    assert_eq!(server, "1");
    let collector = cluster
        .network
        .servers
        .run(|| UdpServer::start("1", network::server(1), &[500]));
    let sender = cluster
        .network
        .clients
        .run(|| UdpClient::new(network::client(1), (network::address(3), 500)));
    sender.send(ONE_WAY);
    eventually("it has arrived", || collector.count(ONE_WAY) == 1);
    expect(
        &import(&state(&cluster, 1), lines(4, "2 200")),
        0,
        &["1 new, 1 moved", "2 skipped", "open connections"],
    );
    client::exchange(&open, b"untouched").unwrap();
    eventually("another node has the time left", || {
        let table = export(&state(&cluster, 3));
        table
            .get(&network::client(3).to_string())
            .is_some_and(|it| (150..=200).contains(&it.1))
    });
    cluster.kill(&ALL);
    cluster.start(&ALL);
    assert_eq!(
        [0, 1, 2, 3].map(|it| ask(&cluster, it, 3, 5280)),
        ["1", "1", "2", "2"]
    );
    let silent = cluster.follower();
    cluster.node(silent).pause();
    expect(
        &import(&state(&cluster, silent % 3 + 1), lines(4, "0")),
        0,
        &["has not answered"],
    );
}

#[test]
#[ignore = "takes long, needs root"]
fn the_survivor_of_a_pair_imports_and_the_other_node_follows() {
    let mut cluster = TestCluster::started_with(config(&[1, 2], GROUPS), 2);
    let (server, _open) = connect(&cluster, 0, (1, 5280), Vec::new());
    cluster.kill(&[2]);
    cluster
        .node(1)
        .process()
        .log
        .wait("it is alone", |it| it.contains("this node serves alone"));
    let file = String::from_iter((0..9).map(|it| format!("{} 2\n", network::client(it))));
    expect(
        &import(&state(&cluster, 1), file),
        0,
        &["8 new", "open connections", "serves alone"],
    );
    assert_eq!(export(&state(&cluster, 1)).len(), 9);
    cluster.start(&[2]);
    assert_eq!(ask(&cluster, 0, 2, 5280), server);
    assert!((1..9).all(|it| ask(&cluster, it, 2, 5280) == "2"));
}

#[test]
fn a_discovered_server_that_has_gone_does_not_prevent_a_restore() {
    let scene = Scene::start(&format!(
        "{FILE}services.pods = {{ ports = 5281, discover = 'localhost' }}"
    ));
    let file = "192.0.2.1 a\npods@192.0.2.1 pods/192.0.2.99\n";
    expect(
        &import(scene.proxy.state(), file),
        0,
        &["1 new", "`discover` does not find"],
    );
}

#[test]
#[ignore = "takes long"]
fn an_import_goes_on_through_an_upgrade() {
    let mut scene = Scene::start(FILE);
    let state = scene.proxy.state().clone();
    let importing = std::thread::spawn(move || import(&state, many(30_000, 0)));
    eventually("it has begun", || {
        !scene.list("stick_table?limit=1").is_empty()
    });
    scene.proxy.upgrade();
    expect(&importing.join().unwrap(), 0, &["30000 new"]);
    assert_eq!(export(scene.proxy.state()).len(), 30_000);
}

/// Lines in no order of time.
fn many(count: u32, shift: u32) -> String {
    let line = |it| {
        format!(
            "{} {} {}\n",
            Ipv4Addr::from(0x6440_0000 + it),
            (it + shift) % 3,
            200 + it * 7 % 100
        )
    };
    (0..count).map(line).collect()
}

/// Imports many sticks, and then moves them all, while `connect` makes new clients.
fn import_under_traffic(state: &ProxyFiles, connect: impl Fn(u32)) {
    let (count, mut clients) = (scaled(20_000, 1_000_000), (0..10_000).cycle());
    for (shift, result) in [(0, "new"), (1, "moved")] {
        let file = many(count, shift);
        let (began, mut longest) = (Instant::now(), Duration::ZERO);
        let answer = std::thread::scope(|scope| {
            let importing = scope.spawn(|| import(state, file));
            while !importing.is_finished() {
                let asked = Instant::now();
                connect(clients.next().unwrap());
                longest = longest.max(asked.elapsed());
                std::thread::sleep(Duration::from_millis(10));
            }
            importing.join().unwrap()
        });
        let took = began.elapsed();
        println!("{count} {result}: {took:.1?}, the longest wait of a new client {longest:.0?}");
        expect(&answer, 0, &[&format!("{count} {result}"), " 0 skipped"]);
        if crate::support::long() {
            expect(&answer, 0, &[&format!(" of {count} sticks")]);
            assert!(took < Duration::from_secs(60) && longest < Duration::from_secs(1));
        }
    }
    let began = Instant::now();
    assert_eq!(
        export(state)
            .keys()
            .filter(|it| it.starts_with("100."))
            .count(),
        count as usize
    );
    println!("export: {:.1?}", began.elapsed());
}

#[test]
#[ignore = "takes long"]
fn many_sticks_do_not_stall_a_standalone_node() {
    let scene = Scene::start(&format!("stick_table_max_entries = 2000000\n{FILE}"));
    import_under_traffic(scene.proxy.state(), |it| drop(scene.open(it, 5280, b"")));
}

#[test]
#[ignore = "takes long, needs root"]
fn many_sticks_do_not_stall_a_cluster() {
    let mut cluster = TestCluster::started_with(
        config(&ALL, GROUPS).set("stick_table_max_entries", 2_000_000),
        3,
    );
    let follower = cluster.follower();
    import_under_traffic(&state(&cluster, follower), |it| {
        drop(ask(&cluster, it, it as usize % 3 + 1, 5280))
    });
}

#[test]
fn a_file_without_sticks_gives_a_warning() {
    let scene = Scene::start(FILE);
    let state = scene.proxy.state();
    for file in [
        &b""[..],
        b"\xef\xbb\xbf \r\n",
        b"\xff\xfe",
        b"# KEY GROUP\n",
    ] {
        expect(
            &import(state, file),
            0,
            &["warning: ", "sticks.txt is empty"],
        );
    }
    let answer = import(state, "192.0.2.7 a\n");
    assert!(
        answer.code == 0 && !answer.text.contains("warning"),
        "{}",
        answer.text
    );
}
