//! The everyday jobs of docs/OPERATING.md that reboot, try out or readdress a server.

use std::net::TcpStream;

use super::jobs::{PORTS, Site, job, loopback, proxy};
use crate::support::client::{self, StreamEnd};
use crate::support::eventually;

/// The top level of a file, without its servers. A dead server fails its check at once.
const SERVICE: &str = "bind_addr = '127.0.0.1'\nports = 5280\nexpiration = 300\nconnect_timeout = 1
healthchecks = [{ interval = 0.2, timeout = 0.2, fall = 2, rise = 1 }]\n";
const OTHER_SERVERS: &str = "servers = ['127.0.0.11', '127.0.0.13']\n";
const BIRCH: &str = "[groups.birch]\nportmap = '127.0.0.12'\n";
const ALL_SERVERS: &str = "servers = ['127.0.0.11', '127.0.0.12', '127.0.0.13']\n";

/// Starts a site, and waits for the first checks, because new clients avoid unchecked servers.
fn checked_site(file: &str) -> Site {
    let site = Site::start(file);
    site.run("for last in 11 12 13; do tcpffee enable --host 127.0.0.$last --wait; done");
    site
}

/// Connects six clients, and keeps their connections open. Returns birch's clients, then the others.
fn connect_clients(site: &Site) -> [Vec<(u8, TcpStream)>; 2] {
    let (mut at_birch, mut others) = (Vec::new(), Vec::new());
    for last in 1..=6 {
        match site.connect(last) {
            (server, stream) if server == "birch" => at_birch.push((last, stream)),
            (_, stream) => others.push((last, stream)),
        }
    }
    assert_eq!(at_birch.len(), 2);
    [at_birch, others]
}

/// Stops the server birch, and waits until its health check has failed.
fn stop_birch(site: &mut Site) {
    site.servers.retain(|server| server.name() != "birch");
    eventually("birch has failed its check", || {
        let checks = site.run("curl http://127.0.0.1:2340/api/v1/healthchecks");
        checks.contains(r#""verdict":"failing""#)
    });
}

fn start_birch(site: &mut Site, last: u8) {
    let birch = site.machine.server("birch", loopback(last), PORTS);
    site.servers.push(birch);
}

fn expect_reset(site: &Site, last: u8) {
    let connect = move || client::expect_reset(loopback(last).into(), proxy(PORTS[0]));
    site.machine.host().run(connect);
}

/// The commands that move the clients, that let them wait, and that bring the server back.
fn reboot_commands() -> [String; 3] {
    job("Reboot a server that is never empty")
}

#[test]
#[ignore = "needs root"]
fn clients_that_are_moved_for_a_reboot_stay_on_their_new_servers() {
    let [move_clients, _, bring_back] = reboot_commands();
    let mut site = checked_site(&format!("{SERVICE}{OTHER_SERVERS}{BIRCH}"));
    let [at_birch, others] = connect_clients(&site);
    site.run(move_clients);
    for (_, stream) in &at_birch {
        assert_eq!(client::drain(stream).1, StreamEnd::Reset);
    }
    let servers = |site: &Site| Vec::from_iter(at_birch.iter().map(|it| site.server_of(it.0)));
    let new_servers = servers(&site);
    assert!(!new_servers.contains(&"birch".to_owned()));
    stop_birch(&mut site);
    start_birch(&mut site, 12);
    site.run(bring_back);
    assert_eq!(servers(&site), new_servers);
    assert_eq!(site.server_of(7), "birch");
    for (_, stream) in &others {
        client::exchange(stream, b"never cut").unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn clients_are_not_moved_off_the_last_server() {
    let [move_clients, ..] = reboot_commands();
    let site = Site::start(&format!("{SERVICE}{BIRCH}"));
    let (_, stream) = site.connect(1);
    assert!(!site.machine.shell(&move_clients).is_success);
    client::exchange(&stream, b"never cut").unwrap();
    assert_eq!(site.server_of(2), "birch");
}

#[test]
#[ignore = "needs root"]
fn clients_that_wait_for_a_reboot_return_to_their_server() {
    let [_, let_clients_wait, bring_back] = reboot_commands();
    let file = |action| {
        let service = SERVICE.replace("rise = 1", &format!("rise = 1, fall_action = '{action}'"));
        format!("{service}{OTHER_SERVERS}{BIRCH}")
    };
    let mut site = checked_site(&file("Disabled"));
    let [at_birch, _others] = connect_clients(&site);
    site.machine.configure(&file("Draining"));
    site.run("tcpffee reload");
    let waiting = Vec::from_iter(at_birch.into_iter().map(|(last, _)| last));
    site.run(let_clients_wait);
    stop_birch(&mut site);
    for &last in &waiting {
        expect_reset(&site, last);
    }
    assert_ne!(site.server_of(7), "birch");
    start_birch(&mut site, 12);
    site.run(bring_back);
    for last in waiting {
        assert_eq!(site.server_of(last), "birch");
    }
}

#[test]
#[ignore = "needs root"]
fn a_new_version_gets_a_twentieth_of_the_new_clients_and_no_known_one() {
    let [trial, end_trial] = job("Try a new version on 5 % of the new clients");
    // Without checks, the new server takes clients as soon as the reload has ended.
    let file = format!("bind_addr = '127.0.0.1'\nports = 5280\nexpiration = 300\n{ALL_SERVERS}");
    let site = Site::start(&file);
    assert_eq!(site.load(30), [10, 10, 10, 0]);
    site.machine.configure(&format!("{file}{trial}"));
    site.run("tcpffee reload");
    assert_eq!(site.load(30), [10, 10, 10, 0]);
    let on_trial = Vec::from_iter((31..=150).filter(|&last| site.server_of(last) == "dogwood"));
    assert_eq!(on_trial.len(), 6, "{on_trial:?}");

    let (_, stream) = site.connect(on_trial[0]);
    site.run(end_trial);
    assert_eq!(client::drain(&stream).1, StreamEnd::Reset);
    assert_eq!(site.load(210)[3], 0);

    // Without the trial's `balance` and weights, dogwood is a server like the others.
    let lines = trial
        .lines()
        .filter(|it| !it.starts_with("balance") && !it.starts_with("weight"));
    site.machine
        .configure(&(file + &Vec::from_iter(lines).join("\n")));
    site.run("tcpffee reload; tcpffee enable dogwood; tcpffee sticks rebalance");
    let load = site.load(210);
    assert!(load.iter().all(|it| (52..=53).contains(it)), "{load:?}");
}

#[test]
#[ignore = "needs root"]
fn a_server_keeps_its_clients_at_a_new_address() {
    let [group, drain, bring_back] = job("Change a server's address");
    let mut site = checked_site(&format!("{SERVICE}{ALL_SERVERS}"));
    let before = Vec::from_iter((1..=12).map(|last| (last, site.server_of(last))));
    let file = format!("{SERVICE}{OTHER_SERVERS}{group}");
    site.machine.configure(&file);
    site.run(drain);

    stop_birch(&mut site);
    let (waiting, _) = before.iter().find(|it| it.1 == "birch").unwrap();
    expect_reset(&site, *waiting);
    start_birch(&mut site, 22);
    site.machine
        .configure(&file.replace("127.0.0.12", "127.0.0.22"));
    site.run(bring_back);
    // In this order, new clients would get other servers.
    for (last, server) in before.into_iter().rev() {
        assert_eq!(site.server_of(last), server);
    }
}

#[test]
#[ignore = "needs root"]
fn a_client_that_only_sends_reaches_the_server_at_its_new_address() {
    let [group, drain, bring_back] = job("Change a server's address");
    let file = format!("{SERVICE}{group}");
    let site = Site::start(&file);
    let (_, stream) = site.connect(1);
    site.run(drain);
    // The old address sends no reset, as if its machine were gone.
    let _moved = site.machine.server("moved", loopback(22), PORTS);
    site.machine
        .configure(&file.replace("127.0.0.12", "127.0.0.22"));
    site.run(bring_back);
    assert_eq!(client::drain(&stream).1, StreamEnd::Reset);
    assert_eq!(site.server_of(1), "moved");
}
