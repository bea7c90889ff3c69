//! The plays in `packaging/examples`, as they are shipped, with the real `ansible-playbook`.
//!
//! All hosts of an inventory are this machine. A stand-in for `systemctl` passes its arguments to the
//! test, which stops and starts the servers and the proxy.

use std::fs;
use std::io::Write;
use std::net::{Shutdown, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::operators::expect;
use crate::support::proxy::{CommandOutput, ProxyFiles, binary, subcommand};
use crate::support::real::{self, User};
use crate::support::{AddressBlock, Backend, Proxy, Settings, Traffic, client, eventually, http};

const PORT: u16 = 5280;

/// The time between two clients. Light traffic leaves the processor to Ansible.
const CLIENT_PAUSE: Duration = Duration::from_millis(40);

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no other thread has panicked")
}

/// A folder with the inventory, and with `tcpffee` and `systemctl` for the plays' `PATH`.
struct Ansible {
    folder: TempDir,
    _service_manager: Backend,
}

impl Ansible {
    /// `systemctl` gets the verb and the unit, and returns whether the unit is active. The stand-in
    /// then exits, and `afterwards` gets the same words.
    fn new(
        block: &AddressBlock,
        inventory: &str,
        systemctl: impl Fn(&str, &str) -> bool + Send + Sync + 'static,
        afterwards: impl Fn(&str, &str) + Send + Sync + 'static,
    ) -> Ansible {
        let address = block.address(0, 9);
        let service_manager = Backend::start("systemd", address, &[PORT], move |conn| {
            let line = client::read_line(&conn.stream).expect("systemctl sends its arguments");
            let (verb, unit) = line.split_once(' ').expect("a verb and a unit");
            let is_active = systemctl(verb, unit);
            let state = if is_active { "active" } else { "inactive" };
            writeln!(&*conn.stream, "LoadState=loaded\nActiveState={state}")
                .and_then(|()| conn.stream.shutdown(Shutdown::Write))
                .expect("systemctl waits for the answer");
            afterwards(verb, unit);
        });
        let folder = real::directory();
        let path = |name: &str| folder.path().join(name);
        let script =
            format!("#!/bin/bash\nexec 3<>/dev/tcp/{address}/{PORT}\necho \"$*\" >&3\ncat <&3\n");
        fs::write(path("script"), script).expect("the script can be written");
        // Another process writes the program, which could otherwise be "Text file busy".
        let mut install = Command::new("install");
        install.arg(path("script")).arg(path("systemctl"));
        real::run(install);
        std::os::unix::fs::symlink(binary(), path("tcpffee")).expect("a link can be made");
        fs::write(path("inventory"), inventory).expect("the inventory can be written");
        Ansible {
            folder,
            _service_manager: service_manager,
        }
    }

    /// Runs a shipped play. Its `tcpffee` commands use the proxy's `files`.
    fn play(&self, name: &str, files: &ProxyFiles, arguments: &[&str]) -> CommandOutput {
        let folder = self.folder.path();
        let path = std::env::var("PATH").expect("PATH is set");
        let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/examples");
        let program = real::find("ansible-playbook", "ansible-core");
        let mut command = real::command(&program, User::Same);
        command
            .arg(examples.join(name))
            .args(["-i", "inventory", "-c", "local"])
            .args(["-e", "ansible_become=false"])
            .args(["-e", "ansible_python_interpreter=/usr/bin/python3"])
            .args(arguments)
            .current_dir(folder)
            .env("PATH", format!("{}:{path}", folder.display()))
            .env("HOME", folder)
            .env("LC_ALL", "C.UTF-8")
            .env("ANSIBLE_REMOTE_TMP", folder)
            .env("ANSIBLE_PIPELINING", "1")
            .env("TCPFFEE_CONFIG_PATH", files.config_path())
            .env("TCPFFEE_PID_PATH", files.pid_path())
            .env("TCPFFEE_STICK_TABLE_SAVE_PATH", files.stick_table_path())
            .env("TCPFFEE_HEALTHCHECK_SAVE_PATH", files.health_path())
            .env("TCPFFEE_RAFT_PATH", files.path("raft"));
        let output = real::outcome(command);
        CommandOutput {
            code: output.status.code().expect("no signal has ended Ansible"),
            text: String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        }
    }
}

fn group(statistics: SocketAddr, number: u8) -> Value {
    http::json(statistics, &format!("/api/v1/groups/{number}"))
}

/// A check that keeps showing a stopped server as Up, as the defaults do for some seconds.
const SLOW_CHECK: &str = "interval = 0.2\nfall = 100\nrise = 1";

#[derive(Clone, Copy, PartialEq)]
enum Release {
    Good,
    NeverStarts,
}

/// Servers behind a proxy, for `rolling-release.yml`. A server's unit is named by its number.
struct Farm {
    ansible: Ansible,
    proxy: Proxy,
    servers: Arc<Mutex<Vec<Option<Backend>>>>,
    /// For each restart, the server and how many servers were down then.
    restarts: Arc<Mutex<Vec<(u8, usize)>>>,
    block: AddressBlock,
}

impl Farm {
    /// Starts one server for each of `checks`, which are the keys of the servers' health checks.
    fn start(checks: &[&str], release: Release) -> Farm {
        let block = AddressBlock::claim();
        let mut settings = Settings::new(&block).ports(&[PORT]);
        let mut inventory = "[proxies]\nproxy\n[servers]\n".to_owned();
        let mut addresses = Vec::new();
        for (number, check) in (0..).zip(checks) {
            let (id, address) = (u32::from(number), block.backend(number));
            settings = settings.group(id, address).check(id, check);
            inventory += &format!("{address} release_unit=app{number}\n");
            addresses.push(address);
        }
        let start = |address| Some(Backend::echo("app", address, &[PORT]));
        let servers = Vec::from_iter(addresses.iter().copied().map(start));
        let (servers, restarts) = (Arc::new(Mutex::new(servers)), Arc::default());
        let proxy = Proxy::start(&settings);

        let restarted = |verb: &str, unit: &str| -> Option<u8> {
            (verb == "restart").then(|| unit.strip_prefix("app")?.parse().ok())?
        };
        let stop_server = {
            let (servers, restarts) = (Arc::clone(&servers), Arc::clone(&restarts));
            move |verb: &str, unit: &str| {
                if let Some(number) = restarted(verb, unit) {
                    let mut servers = locked(&servers);
                    servers[usize::from(number)] = None;
                    let down = servers.iter().filter(|it| it.is_none()).count();
                    Vec::push(&mut locked(&restarts), (number, down));
                }
                true
            }
        };
        let start_server_slowly = {
            let (servers, statistics) = (Arc::clone(&servers), proxy.statistics());
            move |verb: &str, unit: &str| {
                let Some(number) = restarted(verb, unit).filter(|_| release == Release::Good)
                else {
                    return;
                };
                let failed_checks = || {
                    let group = group(statistics, number);
                    assert_ne!(group["status"], "Up", "server {number} is down");
                    let failed = &group["healthchecks"][0]["targets"][0]["failed"];
                    failed.as_u64().expect("the check counts its failures")
                };
                let enough = failed_checks() + 5;
                eventually("the check fails again", || failed_checks() >= enough);
                locked(&servers)[usize::from(number)] = start(addresses[usize::from(number)]);
            }
        };
        Farm {
            ansible: Ansible::new(&block, &inventory, stop_server, start_server_slowly),
            proxy,
            servers,
            restarts,
            block,
        }
    }

    fn release(&self, arguments: &[&str]) -> CommandOutput {
        let arguments = [&["-e", "release_idle_seconds=0"], arguments].concat();
        let files = self.proxy.state();
        self.ansible.play("rolling-release.yml", files, &arguments)
    }

    /// Gives 30 clients a stick, and lets them return in turn.
    fn traffic(&self) -> Traffic {
        let listener = self.block.listener(PORT);
        let clients = Vec::from_iter((0..30).map(|number| self.block.client(number)));
        let mut clients = clients.into_iter().cycle();
        let mut traffic = Traffic::new();
        traffic.spawn(move || {
            let from = clients.next().expect("a cycle has no end");
            client::talk(from, listener).expect("every connection is served");
            std::thread::sleep(CLIENT_PAUSE);
        });
        eventually("all clients have a stick", || traffic.exchanges() >= 30);
        traffic
    }

    fn group(&self, number: u8) -> Value {
        group(self.proxy.statistics(), number)
    }

    fn restarts(&self) -> Vec<(u8, usize)> {
        locked(&self.restarts).clone()
    }
}

#[test]
#[ignore = "needs ansible-core"]
fn a_good_release_loses_no_connection_and_stops_one_server_at_a_time() {
    let farm = Farm::start(&[SLOW_CHECK; 3], Release::Good);
    let traffic = farm.traffic();
    expect(&farm.release(&[]), 0, &[]);
    traffic.finish();
    assert_eq!(farm.restarts(), [(0, 1), (1, 1), (2, 1)]);
    for group in [0, 1, 2].map(|number| farm.group(number)) {
        assert_eq!(group["status"], "Up");
        assert_ne!(group["sticks"], 0);
    }
}

#[test]
#[ignore = "needs ansible-core"]
fn a_broken_release_stops_at_the_first_server_also_when_repeated() {
    let farm = Farm::start(&[SLOW_CHECK; 3], Release::NeverStarts);
    let traffic = farm.traffic();
    for _ in 0..2 {
        let output = farm.release(&["-e", "release_start_seconds=1"]);
        expect(&output, 2, &["refused"]);
        assert_ne!(farm.group(0)["status"], "Up");
    }
    traffic.finish();
    assert_eq!(farm.restarts(), [(0, 1), (0, 1)]);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_dead_server_is_released_first() {
    let quick_check = "interval = 0.2\nfall = 1\nrise = 1";
    let farm = Farm::start(&[quick_check; 2], Release::Good);
    farm.traffic().finish();
    locked(&farm.servers)[1] = None;
    eventually("the server is out", || farm.group(1)["status"] != "Up");
    assert_ne!(farm.group(1)["sticks"], 0);
    expect(&farm.release(&[]), 0, &[]);
    assert_eq!(farm.restarts(), [(1, 1), (0, 1)]);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_release_cuts_a_connected_client_only_if_allowed() {
    let farm = Farm::start(&[SLOW_CHECK], Release::Good);
    let (_, stream) = client::greet(farm.block.client(0), farm.block.listener(PORT))
        .expect("the client is served");
    let output = farm.release(&["-e", "release_drain_seconds=1"]);
    expect(&output, 2, &["is not empty"]);
    client::exchange(&stream, b"hello").expect("the client is still connected");

    let output = farm.release(&["-e", "release_drain_seconds=1 release_cut_clients=true"]);
    expect(&output, 0, &[]);
    assert_eq!(farm.restarts(), [(0, 1)]);
    assert_eq!(farm.group(0)["status"], "Up");
}

#[test]
#[ignore = "needs ansible-core"]
fn a_release_does_not_begin_if_a_server_has_no_check_that_counts() {
    let farm = Farm::start(&[SLOW_CHECK, "fall_action = 'Up'"], Release::Good);
    expect(&farm.release(&[]), 2, &["needs a health check"]);
    assert_eq!(farm.restarts(), []);
    assert_eq!(farm.group(0)["status"], "Up");
}

#[test]
#[ignore = "needs ansible-core"]
fn a_release_in_check_mode_changes_nothing() {
    let farm = Farm::start(&[SLOW_CHECK], Release::NeverStarts);
    expect(&farm.release(&["--check"]), 0, &[]);
    assert_eq!(farm.restarts(), []);
    assert_eq!(farm.group(0)["status"], "Up");
}

/// One running proxy, for `install-config.yml`.
struct Node {
    ansible: Ansible,
    proxy: Arc<Mutex<Proxy>>,
    files: ProxyFiles,
    /// The settings of the first start.
    settings: Settings,
    block: AddressBlock,
}

const ALLOW_RESTART: &[&str] = &["-e", "tcpffee_allow_restart=true"];

impl Node {
    fn start() -> Node {
        let block = AddressBlock::claim();
        let settings = Settings::new(&block).group(0, block.backend(0));
        let proxy = Proxy::start(&settings);
        let files = proxy.state().clone();
        let proxy = Arc::new(Mutex::new(proxy));
        let unit = Arc::clone(&proxy);
        let systemctl = move |verb: &str, _: &str| {
            let mut proxy = locked(&unit);
            if verb == "restart" {
                proxy.stop();
            }
            if verb != "show" {
                let files = proxy.state();
                let text = fs::read_to_string(files.config_path()).expect("the file exists");
                *proxy = Proxy::builder_from_text(text).state(files).start();
            }
            proxy.poll_exit().is_none()
        };
        Node {
            ansible: Ansible::new(&block, "[proxies]\nproxy\n", systemctl, |_, _| ()),
            proxy,
            files,
            settings,
            block,
        }
    }

    fn install(&self, settings: &Settings, arguments: &[&str]) -> CommandOutput {
        let template = self.files.path("tcpffee.toml.j2");
        fs::write(&template, settings.text()).expect("the template can be written");
        let variables = format!(
            "tcpffee_template={} tcpffee_file={}",
            template.display(),
            self.files.config_path().display()
        );
        let arguments = [&["-e", &*variables], arguments].concat();
        self.ansible
            .play("install-config.yml", &self.files, &arguments)
    }

    fn has_file(&self, settings: &Settings) -> bool {
        fs::read_to_string(self.files.config_path()).is_ok_and(|it| it == settings.text())
    }

    fn pid(&self) -> u32 {
        locked(&self.proxy).pid()
    }

    fn group(&self, number: u8) -> Value {
        group(self.block.statistics(0), number)
    }
}

#[test]
#[ignore = "needs ansible-core"]
fn a_file_is_reloaded_once_and_a_second_run_changes_nothing() {
    let node = Node::start();
    let (pid, new) = (node.pid(), node.settings.clone().group_set(0, "weight", 7));
    expect(&node.install(&new, &["--check"]), 0, &[]);
    assert!(node.has_file(&node.settings));

    expect(&node.install(&new, ALLOW_RESTART), 0, &[]);
    assert_eq!(node.group(0)["weight"], 7);

    expect(&subcommand(&node.files, &["drain", "0"]), 0, &[]);
    let again = node.install(&new, ALLOW_RESTART);
    expect(&again, 0, &[]);
    assert!(again.text.contains("changed=0"), "{}", again.text);
    assert_eq!(node.group(0)["status"], "Draining");
    assert_eq!(node.pid(), pid);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_bad_file_stays_out_and_a_good_one_starts_a_stopped_proxy() {
    let node = Node::start();
    locked(&node.proxy).stop();
    let bad = node.settings.clone().group_set(0, "wieght", 7);
    expect(&node.install(&bad, &[]), 2, &["wieght"]);
    assert!(node.has_file(&node.settings));

    expect(
        &node.install(&node.settings.clone().group_set(0, "weight", 7), &[]),
        0,
        &[],
    );
    assert_eq!(node.group(0)["weight"], 7);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_file_that_needs_a_restart_waits_for_the_permission() {
    let node = Node::start();
    let (pid, new) = (node.pid(), node.settings.clone().set("workers", 1));
    expect(&node.install(&new, &[]), 2, &["tcpffee_allow_restart=true"]);
    assert!(node.has_file(&new));
    assert_eq!(node.pid(), pid);

    expect(&node.install(&new, ALLOW_RESTART), 0, &[]);
    assert_ne!(node.pid(), pid);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_taken_port_leads_to_no_restart() {
    let node = Node::start();
    let pid = node.pid();
    let _other_program = Backend::closing("other", node.block.proxy(), &[5290]);
    let for_reload = node.settings.clone().ports(&[PORT, 5290]);
    let for_restart = for_reload.clone().set("workers", 1);
    for new in [for_reload, for_restart] {
        expect(&node.install(&new, ALLOW_RESTART), 2, &[":5290"]);
        assert_eq!(node.pid(), pid);
    }
}

#[test]
#[ignore = "needs ansible-core"]
fn the_first_node_of_a_pair_does_not_wait_for_the_second() {
    let node = Node::start();
    let [own, absent] = [2, 3].map(|it| node.block.address(0, it));
    let pair = Settings::of_file(&format!(
        "{}\n[[peers]]\nhost = '{own}'\n[[peers]]\nhost = '{absent}'\n",
        node.settings.text()
    ));
    let pair = pair.set("raft_bind_addr", own.to_string());
    expect(&node.install(&pair, ALLOW_RESTART), 0, &[]);
    let status = subcommand(&node.files, &["status"]).text;
    assert!(status.contains("waiting for peer"), "{status}");
}
