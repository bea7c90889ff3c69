//! If the new program cannot take over, the old process continues as if nothing had happened.

use std::net::{TcpListener, TcpStream};
use std::path::Path;

use crate::support::proxy::{CommandOutput, binary};
use crate::support::{Fleet, Proxy, client, eventually, http};
use crate::upgrade::mediator::{Mediator, install_script};
use crate::upgrade::{PORT, api};

const MAC: &str = "02:00:00:00:00:01";

/// A proxy with some open connections.
pub struct Serving {
    pub proxy: Proxy,
    pub open: Vec<(String, TcpStream)>,
    pub fleet: Fleet,
}

impl Serving {
    pub fn start() -> Serving {
        Serving::with(Fleet::new(3))
    }

    /// The only node of a cluster.
    pub fn clustered() -> Serving {
        let mut fleet = Fleet::new(3);
        let host = fleet.block.statistics(0).ip();
        let peers = format!("[{{ host = '{host}', mac_address = '{MAC}' }}]");
        let peers: toml::Value = peers.parse().unwrap();
        fleet.settings = fleet.settings.set("peers", peers);
        Serving::with(fleet)
    }

    fn with(fleet: Fleet) -> Serving {
        let builder = Proxy::builder(&fleet.settings).installed();
        let proxy = builder.env("TCPFFEE_MAC_ADDRESS", MAC).start();
        eventually("it is healthy", || {
            http::get(proxy.statistics(), "/api/v1/health").status == 200
        });
        let greet =
            |number| client::greet(fleet.block.client(number), fleet.listener(PORT)).unwrap();
        Serving {
            proxy,
            open: (0..30).map(greet).collect(),
            fleet,
        }
    }

    pub fn assert_same_servers(&self) {
        for (number, (server, _)) in (0..30).zip(&self.open).rev() {
            assert_eq!(self.fleet.served_by(number, PORT + 1), *server);
        }
    }

    pub fn assert_undisturbed(&self) {
        for (_, stream) in &self.open {
            client::exchange(stream, b"still here").unwrap();
        }
        self.assert_same_servers();
        assert_eq!(api(&self.proxy, "", "/process/pid"), self.proxy.pid());
        assert_eq!(self.proxy.subcommand(&["status"]).code, 0);
        let pid = std::fs::read_to_string(self.proxy.state().pid_path()).unwrap();
        assert_eq!(pid, format!("{}\n", self.proxy.pid()));
    }

    pub fn assert_failed(&self, answer: &CommandOutput, code: i32, reason: &str) {
        assert_eq!(answer.code, code, "{}", answer.text);
        assert!(answer.text.contains(reason), "{}", answer.text);
        self.assert_undisturbed();
    }

    pub fn expect_failure(&self, code: i32, reason: &str) {
        self.assert_failed(&self.proxy.subcommand(&["upgrade"]), code, reason);
    }
}

#[test]
fn a_configuration_that_cannot_be_used_is_named() {
    let mut serving = Serving::start();
    let settings = serving.fleet.settings.clone();
    let descriptors = serving.proxy.settled_descriptors();
    let _taken = TcpListener::bind(serving.fleet.listener(5290)).unwrap();
    for (changed, code, reason) in [
        (settings.clone().set("expiraton", 5), 6, "expiraton"),
        (settings.clone().ports(&[5290]), 6, "the port is taken"),
        (settings.clone().set("workers", 3), 7, "workers: 2 → 3"),
        (
            settings.clone().set("key_ipv6_prefix", 64),
            7,
            "key_ipv6_prefix 64",
        ),
        (
            settings.clone().stats(serving.fleet.block.statistics(1)),
            7,
            "stats_bind_socket",
        ),
    ] {
        serving.proxy.write_config(&changed.text());
        serving.expect_failure(code, reason);
    }
    eventually("no descriptor is left over", || {
        serving.proxy.descriptors() <= descriptors
    });
    serving.proxy.write_config(&settings.text());
    serving.proxy.upgrade();
    serving.assert_undisturbed();
}

#[test]
fn a_program_that_is_missing_or_crashes_or_lacks_resources_changes_nothing() {
    let serving = Serving::start();
    serving.proxy.state().install(Path::new("/nonexistent"));
    serving.expect_failure(6, "No such file");
    for (commands, reason) in [
        ("kill -KILL $$", "the new process has ended"),
        ("echo 'this is no message' >&0; exit", "too large"),
        ("ulimit -n 64", "may open only 64"),
        ("ulimit -c 0; ulimit -v 20000", "the upgrade failed"),
    ] {
        install_script(
            &serving.proxy,
            &format!("{commands}; exec {:?} \"$@\"", binary()),
        );
        serving.expect_failure(6, reason);
    }
}

#[test]
fn a_version_that_cannot_read_the_state_gets_nothing() {
    let serving = Serving::start();
    let mut mediator = Mediator::start(&serving.proxy);
    mediator.hold("Hello")["Hello"]["formats"] = vec![98, 99].into();
    mediator.pass();
    serving.assert_failed(&mediator.result(), 7, "it reads the formats [98, 99]");
}

#[test]
fn a_process_before_0_8_0_is_refused_with_the_step_and_a_later_one_is_not() {
    let mut serving = Serving::start();
    // The message in which 0.1.0 describes itself.
    let mut process = serde_json::json!({ "Process": {
        "clock_left_out_ms": 0, "fixed_settings": { "workers": "2" }, "open_descriptors": 51,
        "pid": 25707, "pid_file": 0, "resolved": [], "statistics_listener": 1, "workers": 2,
    }});
    for (version, format) in [("0.1.0", 1), ("0.4.0", 2), ("0.7.1", 2)] {
        process["Process"]["version"] = version.into();
        process["Process"]["format"] = format.into();
        let mut mediator = Mediator::start(&serving.proxy);
        *mediator.hold("Process") = process.clone();
        mediator.pass();
        let step = "upgrade to 0.8.0 first, or restart";
        serving.assert_failed(&mediator.pass_refusal(), 7, step);
    }
    let mut mediator = Mediator::start(&serving.proxy);
    mediator.hold("Process")["Process"]["version"] = "0.8.0".into();
    mediator.finish();
    serving.proxy.follow_upgrade();
    serving.assert_undisturbed();
}

#[test]
fn going_back_to_a_release_before_0_8_0_needs_a_restart() {
    let serving = Serving::start();
    let mut mediator = Mediator::start(&serving.proxy);
    mediator.hold("Hello")["Hello"]["version"] = "0.7.1".into();
    mediator.pass();
    serving.assert_failed(&mediator.result(), 7, "go back to 0.8.0 first");
}

#[test]
fn a_release_that_cannot_read_the_stored_table_is_refused_with_the_way_back() {
    for (serving, version, way) in [
        (Serving::start(), "0.1.0", "move its state away"),
        (Serving::clustered(), "0.3.0", "export the sticks"),
    ] {
        let mut mediator = Mediator::start(&serving.proxy);
        mediator.hold("Hello")["Hello"]["version"] = version.into();
        mediator.pass();
        let result = mediator.result();
        serving.assert_failed(&result, 6, "must not be started either");
        assert!(result.text.contains(way), "{}", result.text);
    }
}

#[test]
#[ignore = "takes long"]
fn a_program_that_does_not_answer_in_ten_seconds_is_ended() {
    let serving = Serving::start();
    let pid_path = serving.proxy.state().path("silent");
    install_script(
        &serving.proxy,
        &format!("echo $$ > {pid_path:?}; exec sleep 100"),
    );
    serving.expect_failure(6, "did not answer in time");
    let pid = std::fs::read_to_string(pid_path).unwrap();
    eventually("it has ended", || {
        std::fs::read_link(format!("/proc/{}/exe", pid.trim())).is_err()
    });
}

#[test]
fn connections_go_on_if_the_new_process_hangs_during_the_pause() {
    let mut serving = Serving::start();
    // The new process would close the port that the test uses.
    serving
        .proxy
        .write_config(&serving.fleet.settings.clone().ports(&[PORT]).text());
    let mut mediator = Mediator::start(&serving.proxy);
    mediator.hold("Accepted");
    mediator.log.wait_end();
    serving.assert_failed(&mediator.result(), 6, "did not answer in time");
}

#[test]
#[ignore = "needs root"]
fn process_one_of_a_container_refuses() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::builder(&fleet.settings)
        .wrapped(&["unshare", "--pid", "--kill-child"])
        .launch();
    proxy.log.wait("the start", |line| line.contains("ready:"));
    let answer = proxy.subcommand(&["upgrade"]);
    assert_eq!(answer.code, 7, "{}", answer.text);
    assert!(
        answer.text.contains("process 1 of a container"),
        "{}",
        answer.text
    );
    assert_eq!(fleet.served_by(0, PORT), "g0");
}

#[test]
fn a_state_folder_that_cannot_be_used_is_noticed_in_time() {
    let serving = Serving::start();
    let lock = serving.proxy.state().path("stick_table.lock");
    std::fs::remove_file(&lock).unwrap();
    std::fs::create_dir(&lock).unwrap();
    serving.expect_failure(6, "stick_table.lock");
}

/// Appends a command of a future version to a stopped node's Raft log.
fn append_newer_command(folder: &Path) {
    use tcpffee_raft::durable::{Write, WriteId};
    use tcpffee_raft::entry::Payload;
    use tcpffee_raft::ids::{NodeId, StoreId};
    use tcpffee_raft::store::{Limits, Store, files::SystemFiles};

    let node = NodeId(0x0200_0000_0001);
    let (mut store, _, stored) =
        Store::open(SystemFiles, folder, node, Limits::default(), StoreId(1)).unwrap();
    let mut entry = stored.entries.last().unwrap().clone();
    let latest = stored
        .entries
        .into_iter()
        .rev()
        .find_map(|it| match it.payload {
            Payload::Command(command) => Some(command),
            _ => None,
        });
    let mut command = latest.unwrap();
    (command.sequence, command.version) = (command.sequence + 1, 99);
    (entry.index.0, entry.payload) = (entry.index.0 + 1, Payload::Command(command));
    let write = Write {
        id: WriteId(1),
        reset: None,
        hard_state: None,
        entries: vec![entry],
    };
    store.log.append(&[write]).unwrap();
    store.log.sync().unwrap();
}

#[test]
fn a_node_that_has_skipped_a_newer_command_is_unhealthy() {
    for log in ["stick_table", "healthchecks"] {
        let Serving {
            mut proxy,
            open,
            fleet,
        } = Serving::clustered();
        drop(open);
        proxy.stop();
        append_newer_command(&proxy.state().path("raft").join(log));
        let builder = Proxy::builder(&fleet.settings).state(proxy.state());
        let proxy = builder.env("TCPFFEE_MAC_ADDRESS", MAC).start();
        eventually("status gives the reason", || {
            let status = proxy.subcommand(&["status"]);
            status.code == 1
                && status
                    .text
                    .contains("has skipped commands of a newer tcpffee")
        });
    }
}
