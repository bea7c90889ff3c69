//! `tcpffee enable --wait`.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::{expect, words};
use crate::layouts::{PORT, Site, greet, in_both_layouts};
use crate::support::cluster::network;
use crate::support::health::http;
use crate::support::proxy::{self, CommandOutput, ProxyFiles};
use crate::support::real::wait_check;
use crate::support::wait::eventually_some;
use crate::support::{
    AddressBlock, HealthServer, Log, Proxy, Settings, eventually, http, named_service,
};

/// The keys of a check that runs often, and that stays passing long after its server has stopped.
const SLOW_TO_FALL: &str = "interval = 0.2\ntimeout = 0.2\nfall = 1000";

/// A running `tcpffee enable --wait`.
struct Waiting {
    child: Child,
    output: Log,
}

impl Waiting {
    /// Starts the command, and returns when its output contains `awaited`.
    fn start(proxy: &Proxy, line: &str, awaited: &str) -> Waiting {
        let (reader, writer) = std::io::pipe().unwrap();
        let mut command = Command::new(proxy::binary());
        command.args(named_service::arguments(&words(line)));
        command.stdin(Stdio::null());
        command.stdout(writer.try_clone().unwrap()).stderr(writer);
        proxy.pass_environment(&mut command);
        let waiting = Waiting {
            child: command.spawn().unwrap(),
            output: Log::read_from(reader),
        };
        waiting.shows(awaited);
        waiting
    }

    fn shows(&self, text: &str) {
        self.output.wait(text, |line| line.contains(text));
    }

    #[track_caller]
    fn ends(mut self, code: i32, parts: &[&str]) {
        let status = eventually_some("the command ends", || self.child.try_wait().unwrap());
        self.output.wait_end();
        let answer = CommandOutput {
            code: status.code().unwrap_or(-1),
            text: self.output.text(),
        };
        expect(&answer, code, parts);
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A proxy whose group 0 is drained with `--keep`, and the server that answers the group's checks.
struct Drained {
    proxy: Proxy,
    server: HealthServer,
    block: AddressBlock,
}

impl Drained {
    fn with_check(keys: &str) -> Drained {
        Drained::with(|_, settings| settings.check(0, &http(keys)))
    }

    fn with(change: impl FnOnce(&AddressBlock, Settings) -> Settings) -> Drained {
        let block = AddressBlock::claim();
        let server = HealthServer::start(block.backend(0));
        let settings = Settings::new(&block).group(0, block.backend(0));
        let proxy = Proxy::start(&change(&block, settings));
        let drained = Drained {
            proxy,
            server,
            block,
        };
        drained.run("drain 0 --keep", 0, &["Draining"]);
        drained
    }

    #[track_caller]
    fn run(&self, line: &str, code: i32, parts: &[&str]) {
        expect(&self.proxy.subcommand(&words(line)), code, parts);
    }

    /// Makes the server fail, and returns when the proxy has seen a failure.
    fn stop_server(&self) {
        self.server.set_well(false);
        wait_check(&self.proxy, |it| {
            it["last_result"] == "failed" && it["last_error"].to_string().contains("503")
        });
    }

    fn statuses(&self) -> Vec<String> {
        let groups = http::json(self.proxy.statistics(), "/api/v1/groups");
        let groups = groups.as_array().unwrap().iter();
        groups
            .map(|it| it["status"].as_str().unwrap().to_owned())
            .collect()
    }
}

#[test]
fn a_broken_server_stays_out_after_the_timeout_and_after_ctrl_c() {
    let scene = Drained::with_check(SLOW_TO_FALL);
    scene.stop_server();
    let parts = ["gave up", "nothing has changed", "/health", "has failed"];
    scene.run("enable 0 --wait --timeout 0.1", 1, &parts);
    let waiting = Waiting::start(&scene.proxy, "enable 0 --wait", "503");
    kill_process(Pid::from_child(&waiting.child), Signal::INT).unwrap();
    waiting.ends(-1, &[]);

    scene.server.set_well(true);
    scene.server.wait_asked(3);
    scene.run("reload", 0, &[]);
    assert_eq!(scene.statuses(), ["Draining"]);
    scene.run("enable 0 --timeout 5", 2, &["--wait"]);
}

#[test]
fn plain_enable_does_not_wait_for_a_broken_server() {
    let scene = Drained::with_check(SLOW_TO_FALL);
    scene.stop_server();
    scene.run("enable 0", 0, &["Draining -> Up"]);
}

#[test]
fn a_run_that_began_before_the_command_does_not_count() {
    let directory = tempfile::tempdir().unwrap();
    let [begun, may_end] = ["begun", "may_end"].map(|it| directory.path().join(it));
    let check = format!(
        "command = ['/bin/sh', '-c', ': >$0; until [ -e $1 ]; do sleep 0.05; done', {begun:?}, {may_end:?}]\n\
         interval = '1h'\ntimeout = '1m'"
    );
    let scene = Drained::with(|_, settings| settings.check(0, &check));
    eventually("the run has begun", || begun.exists());
    let line = "enable 0 --wait --timeout 2";
    let waiting = Waiting::start(&scene.proxy, line, "has no new result yet");
    std::fs::write(may_end, "").unwrap();
    wait_check(&scene.proxy, |it| it["last_result"] == "passed");
    waiting.ends(1, &["gave up", "has no new result yet"]);
    assert_eq!(scene.statuses(), ["Draining"]);
}

#[test]
fn each_target_of_each_check_must_pass_unless_the_check_takes_no_server_out() {
    let scene = Drained::with(|_, settings| {
        let only_informs = format!("port = 5297\nfall_action = 'Up'\n{SLOW_TO_FALL}");
        let settings = settings.ports(&[5280, 5281]).check(0, &http(SLOW_TO_FALL));
        settings.check(0, SLOW_TO_FALL).check(0, &only_informs)
    });
    let address = scene.block.backend(0);
    let _first = HealthServer::start_at(address, 5280);
    let awaited = format!("{address}:5281 has failed");
    let waiting = Waiting::start(&scene.proxy, "enable 0 --wait", &awaited);
    scene.server.wait_asked(5);
    assert_eq!(scene.statuses(), ["Draining"]);
    let _second = HealthServer::start_at(address, 5281);
    waiting.ends(0, &["Draining -> Up", "is Up after"]);
    scene.run(
        "enable 0 --wait",
        0,
        &["nothing has changed", "is Up after"],
    );
}

#[test]
fn after_the_first_pass_it_enables_the_group_and_waits_for_rise() {
    let scene = Drained::with(|block, settings| {
        let check = http("interval = 0.2\ntimeout = 0.2\nfall = 1\nrise = 1000");
        settings.check(0, &check).group(1, block.backend(1))
    });
    scene.stop_server();
    scene.server.set_well(true);
    let waiting = Waiting::start(&scene.proxy, "enable 0 --wait", "of 1000 times");
    wait_check(&scene.proxy, |it| it["last_result"] == "passed");
    let parts = ["gave up", "/health"];
    scene.run("enable 0 --wait --timeout 1", 1, &parts);

    scene.run("disable 0", 0, &[]);
    waiting.ends(1, &["gave up", "that order stays"]);
}

#[test]
fn a_later_order_ends_a_wait_that_learns_of_it_only_after_a_restart() {
    for is_ordered in [true, false] {
        let mut scene = Drained::with_check(SLOW_TO_FALL);
        scene.stop_server();
        let waiting = Waiting::start(&scene.proxy, "enable 0 --wait", "has failed");
        let signal = |signal| kill_process(Pid::from_child(&waiting.child), signal).unwrap();
        signal(Signal::STOP);
        if is_ordered {
            scene.run("drain 0", 0, &["nothing has changed"]);
        }
        scene.proxy.kill9();
        let settings = Settings::new(&scene.block).group(0, scene.block.backend(0));
        scene.proxy = scene
            .proxy
            .start_again(&settings.check(0, &http(SLOW_TO_FALL)));
        scene.server.set_well(true);
        signal(Signal::CONT);
        if is_ordered {
            waiting.ends(1, &["gave up"]);
            assert_eq!(scene.statuses(), ["Draining"]);
        } else {
            waiting.ends(0, &["is Up after"]);
        }
    }
}

#[test]
fn an_order_just_before_the_group_is_enabled_stays() {
    let scene = Drained::with_check(SLOW_TO_FALL);
    let answer = run_through_relay(scene.proxy.state(), "enable 0 --wait", |request| {
        if request.contains(r#"{"enable_awaited":"#) {
            scene.run("disable 0", 0, &[]);
        }
    });
    expect(&answer, 1, &["gave up"]);
    assert_eq!(scene.statuses(), ["Disabled"]);
}

#[test]
fn it_ends_only_when_the_group_is_up() {
    let settings = |block: &AddressBlock, counts: &str| {
        let check = http(&format!("interval = 0.2\ntimeout = 0.2\n{counts}"));
        let settings = Settings::new(block).group(0, block.backend(0));
        settings.check(0, &check).group(1, block.backend(1))
    };
    let mut scene = Drained::with(|block, _| settings(block, "fall = 1\nrise = 1000"));
    scene.stop_server();
    scene.server.set_well(true);
    let mut waiting = Waiting::start(&scene.proxy, "enable 0 --wait", "enabling");
    scene.server.wait_asked(5);
    assert_eq!(scene.statuses(), ["Draining", "Up"]);
    assert_eq!(waiting.child.try_wait().unwrap(), None);

    let rises_at_once = settings(&scene.block, "fall = 1000\nrise = 1");
    scene.proxy.reload_ok(&rises_at_once);
    waiting.ends(0, &["is Up after"]);
    assert_eq!(scene.statuses(), ["Up", "Up"]);
}

#[test]
fn it_refuses_a_group_without_a_check_that_counts_or_can_run() {
    let directory = tempfile::tempdir().unwrap();
    let missing = format!("command = [{:?}]", directory.path().join("missing"));
    for (check, why) in [
        (None, "has no health check"),
        (Some(http("fall_action = 'Up'")), "has no health check"),
        (Some(missing), "cannot run the program"),
    ] {
        let scene = Drained::with(|_, settings| match check {
            Some(check) => settings.check(0, &check),
            None => settings,
        });
        let parts = ["nothing has changed", why, "without --wait"];
        scene.run("enable 0 --wait", 1, &parts);
        assert_eq!(scene.statuses(), ["Draining"]);
    }
    let scene = Drained::with(|block, settings| settings.group(1, block.proxy()).check(1, ""));
    scene.run("enable 1 --wait", 1, &["listener of this load balancer"]);
    scene.run("enable nobody --wait", 1, &["there is no group"]);
}

#[test]
fn with_host_no_group_is_enabled_until_all_have_passed() {
    let scene = Drained::with(|block, settings| {
        let second = format!("port = 5295\n{SLOW_TO_FALL}");
        let settings = settings.check(0, &http(SLOW_TO_FALL));
        settings.group(1, block.backend(0)).check(1, &second)
    });
    let host = scene.block.backend(0);
    scene.run(&format!("drain --host {host} --keep"), 0, &[]);
    let line = format!("enable --host {host} --wait");
    let waiting = Waiting::start(&scene.proxy, &line, ":5295 has failed");
    scene.server.wait_asked(5);
    assert_eq!(scene.statuses(), ["Draining", "Draining"]);
    let _second = HealthServer::start_at(host, 5295);
    waiting.ends(0, &["is Up after"]);
    assert_eq!(scene.statuses(), ["Up", "Up"]);
}

#[test]
fn it_goes_on_across_an_upgrade_and_ends_if_the_group_is_removed() {
    let mut scene = Drained::with_check(SLOW_TO_FALL);
    scene.stop_server();
    let waiting = Waiting::start(&scene.proxy, "enable 0 --wait", "has failed");
    scene.proxy.upgrade();
    scene.server.wait_asked(4);
    assert_eq!(scene.statuses(), ["Draining"]);
    scene.server.set_well(true);
    waiting.ends(0, &["Draining -> Up"]);

    scene.stop_server();
    let waiting = Waiting::start(&scene.proxy, "enable 0 --wait", "has failed");
    let other = Settings::new(&scene.block).group(1, scene.block.backend(1));
    scene.proxy.reload_ok(&other);
    waiting.ends(1, &["not configured any more"]);
}

#[test]
fn a_reload_that_renumbers_the_groups_does_not_redirect_the_order() {
    // The reload comes while the command waits, or between its last question and its order.
    for request_after_reload in [r#""begun":{"#, r#"{"enable_awaited":"#] {
        let mut scene = Drained::with(|block, settings| {
            let settings = settings.check(0, &http(SLOW_TO_FALL));
            settings.group(1, block.backend(1))
        });
        scene.run("disable 1 --keep", 0, &[]);
        let swapped = Settings::new(&scene.block)
            .group(0, scene.block.backend(1))
            .group(1, scene.block.backend(0))
            .check(1, &http(SLOW_TO_FALL));
        let mut reload = Some(swapped);
        let answer =
            run_through_relay(&scene.proxy.state().clone(), "enable 0 --wait", |request| {
                if let Some(swapped) = reload.take_if(|_| request.contains(request_after_reload)) {
                    scene.proxy.reload_ok(&swapped);
                    assert_eq!(scene.statuses(), ["Disabled", "Draining"]);
                }
            });
        expect(&answer, 0, &["group 1 is Up after"]);
        assert_eq!(scene.statuses(), ["Disabled", "Up"]);
    }
}

/// Runs a command, and calls `before_request` before each of its requests reaches the proxy of `state`.
fn run_through_relay(
    state: &ProxyFiles,
    line: &'static str,
    mut before_request: impl FnMut(&str),
) -> CommandOutput {
    let socket_of = |state: &ProxyFiles| state.pid_path().with_extension("sock");
    let relay = ProxyFiles::new();
    std::fs::hard_link(state.pid_path(), relay.pid_path()).unwrap();
    let listener = UnixListener::bind(socket_of(&relay)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let command = std::thread::spawn(move || proxy::subcommand(&relay, &words(line)));
    eventually("the command ends", || {
        if let Ok((client, _)) = listener.accept() {
            let mut request = String::new();
            BufReader::new(&client).read_line(&mut request).unwrap();
            before_request(&request);
            let mut process = UnixStream::connect(socket_of(state)).unwrap();
            process.write_all(request.as_bytes()).unwrap();
            std::io::copy(&mut process, &mut &client).unwrap();
        }
        command.is_finished()
    });
    command.join().unwrap()
}

#[test]
#[ignore = "needs root"]
fn a_node_without_its_peer_enables_the_group_and_warns() {
    let mut site = Site::new(&[1, 2]);
    let _server = site.server(0, &[PORT], greet);
    site.start("ports = 5290\nservers = '$0'\nhealthchecks = [{ interval = 1, timeout = 1 }]");
    let group = network::server(0);
    site.expect(&format!("drain {group} --keep"), &[]);
    site.cluster.kill(&[1]);
    eventually("node 2 has no leader", || {
        site.page_of(2, "health")["reasons"]
            .to_string()
            .contains("leader")
    });
    let parts = ["is Up after", "warning: this node has no leader"];
    site.expect(&format!("enable {group} --wait"), &parts);
}

in_both_layouts! {
    a_held_group_comes_back_through_any_proxy,
    only_a_later_drain_or_disable_of_the_group_ends_the_wait,
}

fn only_a_later_drain_or_disable_of_the_group_ends_the_wait(mut site: Site) {
    let start = || HealthServer::start(network::server(0));
    let server = site.cluster.network.servers.run(start);
    server.set_well(false);
    site.start(
        "ports = 5290\ngroups.1.portmap = '$1'\n[groups.0]\nportmap = '$0'\n\
         healthchecks = [{ port = 5294, http_target = '/', interval = 1, timeout = 1, rise = 1 }]",
    );
    // In a cluster, the commands wait on node 1, and the orders come from node 3.
    let wait = || {
        Waiting::start(
            site.cluster.node(1).process(),
            "enable 0 --wait",
            "has failed",
        )
    };
    site.command("drain 0");
    for order in ["drain 0", "disable 0", "disable 0"] {
        let waiting = wait();
        site.expect(order, &[]);
        waiting.ends(1, &["gave up", "that order stays"]);
    }
    site.wait_statuses(&["Disabled", "Up"]);

    let waiting = [wait(), wait()];
    for harmless in ["drain 1", "reload", "enable 0", "enable 1"] {
        site.expect(harmless, &[]);
    }
    server.set_well(true);
    for waiting in waiting {
        waiting.ends(0, &["is Up after"]);
    }
}

#[test]
fn a_hold_ends_no_wait() {
    let keys = "interval = 0.2\ntimeout = 0.2\nrise = 'manual'\nfall_action = 'Disabled'";
    let settings = |block: &AddressBlock, fall: u32| {
        let settings = Settings::new(block).group(0, block.backend(0));
        settings.check(0, &http(&format!("{keys}\nfall = {fall}")))
    };
    let mut scene = Drained::with(|block, _| settings(block, 1000));
    wait_check(&scene.proxy, |it| it["last_result"] == "passed");
    scene.stop_server();
    let waiting = Waiting::start(&scene.proxy, "enable 0 --wait", "has failed");
    scene.proxy.reload_ok(&settings(&scene.block, 1));
    eventually("the group is held", || {
        scene
            .proxy
            .subcommand(&["status"])
            .text
            .contains("until tcpffee enable")
    });
    scene.server.set_well(true);
    waiting.ends(0, &["is Up after"]);
}

fn a_held_group_comes_back_through_any_proxy(mut site: Site) {
    let start = || HealthServer::start(network::server(0));
    let server = site.cluster.network.servers.run(start);
    site.start(
        "ports = 5290\ngroups.1.portmap = '$1'\n[groups.0]\nportmap = '$0'\n\
         healthchecks = [{ port = 5294, http_target = '/', interval = 1, timeout = 1, fall = 2, \
         rise = 'manual', fall_action = 'Disabled' }]",
    );
    let nodes = site.peers.len().max(1);
    server.wait_asked(2 * nodes);
    server.set_well(false);
    eventually("the group is held", || {
        let reason = &site.page_of(nodes, "groups")[0]["reason"];
        reason.to_string().contains("tcpffee enable")
    });
    let last = site.cluster.node(nodes).process();
    let waiting = Waiting::start(last, "enable 0 --wait", "has failed");
    server.set_well(true);
    waiting.ends(0, &["is Up after"]);
    assert_eq!(site.page_of(nodes, "groups")[0]["status"], "Up");
    site.wait_statuses(&["Up", "Up"]);
}
