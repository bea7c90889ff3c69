//! `rolling-release.yml`, which restarts the servers one at a time.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;

use super::{Ansible, PORT, group, locked, proxy_line};
use crate::operators::expect;
use crate::support::host::Host;
use crate::support::proxy::CommandOutput;
use crate::support::wait::{PATIENCE, holds_within};
use crate::support::{
    AddressBlock, Backend, HostNames, Proxy, Settings, Traffic, cannot_run, client, eventually,
    http,
};

/// A check that keeps showing a stopped server as Up, as the defaults do for some seconds.
const SLOW_CHECK: &str = "interval = 0.2\nfall = 100\nrise = 1";

/// A check that notices a stopped server at once.
const QUICK_CHECK: &str = "interval = 0.2\nfall = 1\nrise = 1";

/// The time between two clients. Light traffic leaves the processor to Ansible.
const CLIENT_PAUSE: Duration = Duration::from_millis(40);

/// Ansible prints this before the last attempt to empty a server.
const WAIT_IS_USED_UP: &str = "(1 retries left)";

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
        let mut count = 0;
        for check in checks {
            let id = u32::from(count);
            settings = settings.group(id, block.backend(count)).check(id, check);
            count += 1;
        }
        let statistics = block.statistics(0);
        Farm::start_with(block, &settings, count, move |number, start| {
            if release == Release::NeverStarts {
                return;
            }
            let failed_checks = || {
                let group = group(statistics, number);
                assert_ne!(group["status"], "Up", "server {number} is down");
                let failed = &group["healthchecks"][0]["targets"][0]["failed"];
                failed.as_u64().expect("the check counts its failures")
            };
            let enough = failed_checks() + 5;
            eventually("the check fails again", || failed_checks() >= enough);
            start();
        })
    }

    /// Starts `count` servers, and a proxy with `settings`. After a restart has stopped a server,
    /// `while_down` gets the server's number, and a function that starts the server.
    fn start_with(
        block: AddressBlock,
        settings: &Settings,
        count: u8,
        while_down: impl Fn(u8, &dyn Fn()) + Send + Sync + 'static,
    ) -> Farm {
        let addresses = Vec::from_iter((0..count).map(|number| block.backend(number)));
        let start = |address| Some(Backend::echo("app", address, &[PORT]));
        let servers = Vec::from_iter(addresses.iter().copied().map(start));
        let (servers, restarts) = (Arc::new(Mutex::new(servers)), Arc::default());
        let proxy = Proxy::start(settings);
        let proxy_line = proxy_line("proxy", proxy.state(), &[]);
        let mut inventory = format!("[proxies]\n{proxy_line}[servers]\n");
        for (number, address) in addresses.iter().enumerate() {
            inventory += &format!("{address} release_unit=app{number}\n");
        }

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
        let start_server = {
            let servers = Arc::clone(&servers);
            move |verb: &str, unit: &str| {
                if let Some(number) = restarted(verb, unit) {
                    let at = usize::from(number);
                    while_down(number, &|| locked(&servers)[at] = start(addresses[at]));
                }
            }
        };
        Farm {
            ansible: Ansible::new(&block, &inventory, stop_server, start_server),
            proxy,
            servers,
            restarts,
            block,
        }
    }

    fn release(&self, arguments: &[&str]) -> CommandOutput {
        let arguments = [&["-e", "release_idle_seconds=0"], arguments].concat();
        self.ansible.play("rolling-release.yml", &arguments)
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
    let farm = Farm::start(&[QUICK_CHECK; 2], Release::Good);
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
    let farm = Farm::start(&[SLOW_CHECK; 2], Release::Good);
    let (_, stream) = client::greet(farm.block.client(0), farm.block.listener(PORT))
        .expect("the client is served");
    assert_eq!(farm.group(0)["sticks"], 1);
    let output = farm.release(&["-e", "release_drain_seconds=1"]);
    expect(&output, 2, &["is not empty"]);
    client::exchange(&stream, b"hello").expect("the client is still connected");

    let output = farm.release(&["-e", "release_drain_seconds=1 release_cut_clients=true"]);
    expect(&output, 0, &[]);
    assert_eq!(farm.restarts(), [(0, 1), (1, 1)]);
    assert_eq!(farm.group(0)["status"], "Up");
}

/// Runs the play, and kills server 1 while server 0 drains. Server 0's only client then leaves, or
/// stays.
fn release_while_the_other_server_dies(arguments: &str, does_client_leave: bool) {
    let farm = Farm::start(&[QUICK_CHECK; 2], Release::Good);
    let (_, stream) = client::greet(farm.block.client(0), farm.block.listener(PORT))
        .expect("the client is served");
    assert_eq!(farm.group(0)["sticks"], 1);
    let (servers, statistics) = (&farm.servers, farm.proxy.statistics());
    let output = std::thread::scope(|scope| {
        let play = scope.spawn(|| farm.release(&["-e", arguments]));
        while !play.is_finished() && !holds_within(PATIENCE, || farm.group(0)["status"] != "Up") {}
        locked(servers)[1] = None;
        eventually("the server is out", || {
            group(statistics, 1)["status"] != "Up"
        });
        if does_client_leave {
            drop(stream);
            let client = farm.block.client(0).to_string();
            expect(
                &farm.proxy.subcommand(&["sticks", "remove", &client]),
                0,
                &[],
            );
        }
        play.join().unwrap()
    });
    expect(&output, 2, &["do not stop"]);
    assert!(!output.text.contains(WAIT_IS_USED_UP));
    assert_eq!(output.text.contains("is not empty"), !does_client_leave);
    assert_eq!(farm.restarts(), []);
    assert_eq!(farm.group(0)["status"], "Up");
}

#[test]
#[ignore = "needs ansible-core"]
fn a_release_enables_an_empty_server_and_stops_if_the_other_has_died() {
    for may_cut in [false, true] {
        release_while_the_other_server_dies(&format!("release_cut_clients={may_cut}"), true);
    }
}

#[test]
#[ignore = "needs ansible-core"]
fn a_release_cuts_no_client_of_the_last_working_server() {
    release_while_the_other_server_dies("release_cut_clients=true release_drain_seconds=90", false);
}

/// An attempt to empty the server fails, because a reload has removed its group.
#[test]
#[ignore = "needs ansible-core"]
fn a_release_cuts_clients_only_after_a_timeout() {
    let mut farm = Farm::start(&[SLOW_CHECK; 2], Release::Good);
    let (_, stream) = client::greet(farm.block.client(0), farm.block.listener(PORT))
        .expect("the client is served");
    let statistics = farm.proxy.statistics();
    let other_server = Settings::new(&farm.block)
        .ports(&[PORT])
        .group(1, farm.block.backend(1));
    let output = std::thread::scope(|scope| {
        let arguments = ["-e", "release_cut_clients=true release_drain_seconds=90"];
        let ansible = &farm.ansible;
        let play = scope.spawn(move || ansible.play("rolling-release.yml", &arguments));
        let is_drained = || group(statistics, 0)["status"] != "Up";
        while !play.is_finished() && !holds_within(PATIENCE, is_drained) {}
        farm.proxy.reload_ok(&other_server);
        play.join().unwrap()
    });
    expect(&output, 2, &["Stop the release"]);
    assert!(!output.text.contains(WAIT_IS_USED_UP));
    assert!(!output.text.contains("Give the remaining clients"));
    assert_eq!(farm.restarts(), []);
    client::exchange(&stream, b"hello").expect("the client is still connected");
}

#[test]
#[ignore = "needs ansible-core"]
fn a_release_cuts_no_client_if_it_cannot_move_the_idle_ones() {
    let farm = Farm::start(&[SLOW_CHECK; 2], Release::Good);
    let (_, stream) = client::greet(farm.block.client(0), farm.block.listener(PORT))
        .expect("the client is served");
    let variables = "release_idle_seconds=ten release_drain_seconds=1 release_cut_clients=true";
    expect(&farm.release(&["-e", variables]), 2, &["Stop the release"]);
    assert_eq!(farm.restarts(), []);
    client::exchange(&stream, b"hello").expect("the client is still connected");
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

/// Returns the table of a named service that listens on `port`, and has a health check.
/// `servers` is the line that names its servers.
fn service(name: &str, port: u16, servers: &str) -> String {
    let check = SLOW_CHECK.replace('\n', ", ");
    format!("[services.{name}]\nports = {port}\n{servers}\nhealthchecks = [{{ {check} }}]\n")
}

/// Returns the line `servers` for the servers with these numbers.
fn servers(block: &AddressBlock, numbers: &[u8]) -> String {
    let targets = numbers
        .iter()
        .map(|&it| format!("{}:{PORT}", block.backend(it)));
    format!("servers = {:?}", Vec::from_iter(targets))
}

/// Returns a file with these named services, and none at the top level.
fn with_services(block: &AddressBlock, services: &[&str]) -> Settings {
    let top_level = Settings::new(block).unset("ports");
    Settings::of_file(&(top_level.text() + &services.concat()))
}

#[test]
#[ignore = "needs ansible-core"]
fn a_release_stops_at_the_last_server_of_a_service_and_leaves_it_in() {
    let block = AddressBlock::claim();
    let web = service("web", PORT, &servers(&block, &[0, 1]));
    let admin = service("admin", 5281, &servers(&block, &[0]));
    let settings = with_services(&block, &[&web, &admin]);
    let farm = Farm::start_with(block, &settings, 2, |_, start| start());
    expect(&farm.release(&[]), 2, &["admin"]);
    assert_eq!(farm.restarts(), []);
    let overview = http::json(farm.proxy.statistics(), "/api/v1/");
    assert_eq!(overview["totals"]["groups_up"], 3);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_release_does_not_begin_if_a_server_serves_everybody() {
    for is_named in [true, false] {
        let block = AddressBlock::claim();
        // The second server is the replica. The first server could be released without harm.
        let database = service("database", 5281, &servers(&block, &[2, 1]));
        let database = database + "key = 'everybody'\n";
        let web = service("web", PORT, &servers(&block, &[0, 1])) + "key = 'address'\n";
        let top_level = database.replace("[services.database]\n", "");
        let database = if is_named { &database } else { &top_level };
        let settings = with_services(&block, &[database, &web]);
        let farm = Farm::start_with(block, &settings, 3, |_, start| start());
        let output = farm.release(&["--limit", &format!("!{}", farm.block.backend(2))]);
        expect(
            &output,
            2,
            &[r#""assertion": "own_groups | map(attribute='service'"#],
        );
        assert_eq!(farm.restarts(), []);
        let overview = http::json(farm.proxy.statistics(), "/api/v1/");
        assert_eq!(overview["totals"]["groups_up"], 4);
    }
}

#[test]
#[ignore = "needs ansible-core"]
fn a_release_leaves_the_services_of_other_servers_alone() {
    let block = AddressBlock::claim();
    let web = service("web", PORT, &servers(&block, &[0, 1]));
    let database = service("database", 5282, &servers(&block, &[2, 3])) + "key = 'everybody'\n";
    let [before, after] = [&[2][..], &[2, 3]].map(|numbers| {
        let desktops = service("desktops", 5281, &servers(&block, numbers));
        with_services(&block, &[&web, &database, &desktops]).set("expiration", 3600)
    });
    let desktops = [2, 3].map(|it| Backend::echo(&it.to_string(), block.backend(it), &[PORT]));
    let mut farm = Farm::start_with(block, &before, 2, |_, start| start());
    let expect_first_desktop = |block: &AddressBlock| {
        for number in 0..10 {
            let server = client::talk(block.client(number), block.listener(5281));
            assert_eq!(server.expect("the client is served"), desktops[0].name());
        }
    };
    expect_first_desktop(&farm.block);
    farm.proxy.reload_ok(&after);

    expect(&farm.release(&[]), 0, &[]);
    assert_eq!(farm.restarts(), [(0, 1), (1, 1)]);
    expect_first_desktop(&farm.block);
}

/// The limit is [`super::MAX_MEMORY_BYTES`].
#[test]
#[ignore = "needs ansible-core"]
fn a_release_of_servers_with_a_thousand_ports_fits_into_memory() {
    let block = AddressBlock::claim();
    let check = format!("port = {PORT}");
    let mut settings = Settings::new(&block)
        .set("workers", 1)
        .set("ports", "30000-30999");
    for number in [0, 1] {
        let id = u32::from(number);
        settings = settings.group(id, block.backend(number)).check(id, &check);
    }
    let farm = Farm::start_with(block, &settings, 2, |_, start| start());
    expect(&farm.release(&["--check"]), 0, &[]);
}

/// Server 0 also has a group in a service without discovery, which `enable` finds all the time.
#[test]
#[ignore = "needs root and ansible-core"]
fn a_release_waits_for_a_discovered_server_that_leaves_dns() {
    let host = Host::new().unwrap_or_else(|reason| cannot_run(reason));
    host.run(|| {
        let (block, names) = (AddressBlock::claim(), HostNames::new());
        let addresses = [0, 1].map(|number| block.backend(number));
        let list = move |addresses: &[Ipv4Addr]| {
            names.set(&Vec::from_iter(
                addresses.iter().map(|&it| ("app.test", it)),
            ));
        };
        list(&addresses);
        let discovered = service("app", PORT, "discover = 'app.test'");
        let fixed = service("fixed", 5281, &servers(&block, &[0, 2]));
        let _other_server = Backend::echo("other", block.backend(2), &[PORT]);
        let settings = with_services(&block, &[&discovered, &fixed]);
        let statistics = block.statistics(0);
        let total = move |name: &str| http::json(statistics, "/api/v1/")["totals"][name].clone();
        let farm = Farm::start_with(block, &settings, 2, move |number, start| {
            list(&[addresses[usize::from(1 - number)]]);
            eventually("the group is removed", || total("groups") == 3);
            start();
            eventually("the other groups are Up", || total("groups_up") == 3);
            list(&addresses);
        });
        eventually("both servers are found", || total("groups_up") == 4);

        expect(&farm.release(&[]), 0, &[]);
        assert_eq!(farm.restarts(), [(0, 1), (1, 1)]);
        assert_eq!(total("groups_up"), 4);
    });
}

/// The commands find a host's groups by its name and by its address, so the play must do the same.
#[test]
#[ignore = "needs root and ansible-core"]
fn a_release_finds_a_server_that_the_file_names_in_two_ways() {
    let host = Host::new().unwrap_or_else(|reason| cannot_run(reason));
    host.run(|| {
        let (block, names) = (AddressBlock::claim(), HostNames::new());
        names.set(&[("db0", block.backend(0)), ("db1", block.backend(1))]);
        let readers = service("readers", PORT, "servers = ['db0', 'db1']");
        let writer = service("writer", 5281, &servers(&block, &[0, 1])) + "key = 'everybody'\n";
        let settings = with_services(&block, &[&readers, &writer]);
        let farm = Farm::start_with(block, &settings, 1, |_, start| start());
        let output = farm.release(&["-e", "release_address=db1"]);
        let refusal = r#""assertion": "own_groups | map(attribute='service'"#;
        expect(&output, 2, &[refusal]);
        assert_eq!(farm.restarts(), []);
    });
}
