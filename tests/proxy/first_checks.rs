//! A server gets new clients only after it has passed its checks once.

use std::io::Write;
use std::net::TcpStream;

use crossbeam_channel::{Receiver, unbounded};

use super::common::{HostNames, on_a_host};
use crate::support::settings::PORTS;
use crate::support::{Backend, Fleet, PATIENCE, Proxy, Settings, client};

/// It runs once within a test, and one failure takes no group out.
const CHECK: &str = "port = 5294\ninterval = 600\ntimeout = 60\nsteps = [{ expect = 'primary' }]";

/// A check port that answers when the test wants.
struct Role {
    _server: Backend,
    checks: Receiver<TcpStream>,
}

impl Role {
    fn of(fleet: &Fleet, server: u8) -> Role {
        let (sender, checks) = unbounded();
        let _server = Backend::start("role", fleet.block.backend(server), &[5294], move |conn| {
            let _ = sender.send(conn.stream.try_clone().unwrap());
            let _ = client::read_to_end(&conn.stream);
        });
        Role { _server, checks }
    }

    fn answer(&self, role: &str) {
        let mut check = self.checks.recv_timeout(PATIENCE).expect("a check comes");
        check.write_all(role.as_bytes()).unwrap();
        check.shutdown(std::net::Shutdown::Write).unwrap();
        client::drain(&check);
    }
}

fn scene() -> (Fleet, [Role; 2], Settings) {
    let fleet = Fleet::new(2);
    let roles = [0, 1].map(|server| Role::of(&fleet, server));
    let settings = fleet.settings.clone().check(0, CHECK).check(1, CHECK);
    (fleet, roles, settings)
}

/// A new client that has had no answer for longer than first results usually take.
fn waiting(fleet: &Fleet) -> TcpStream {
    let stream = client::connect(fleet.block.client(0), fleet.listener(PORTS[0])).unwrap();
    client::expect_silence(&stream);
    stream
}

#[test]
fn new_clients_wait_for_the_first_server_that_passes() {
    let (fleet, roles, settings) = scene();
    let _proxy = Proxy::start(&settings);
    roles[0].answer("replica");
    let first = waiting(&fleet);
    roles[1].answer("primary");
    assert_eq!(client::read_line(&first).unwrap(), "g1");
    assert_eq!(fleet.served_by(1, PORTS[0]), "g1");
}

#[test]
fn a_backup_wins_only_if_the_main_server_fails_and_the_backup_does_not() {
    for (main, backup, expected) in [
        ("primary", "primary", "g0"),
        ("replica", "primary", "g1"),
        ("replica", "replica", "g0"),
    ] {
        let (fleet, roles, settings) = scene();
        let _proxy = Proxy::start(&settings.group_set(1, "backup", true));
        roles[1].answer(backup);
        let first = waiting(&fleet);
        roles[0].answer(main);
        assert_eq!(client::read_line(&first).unwrap(), expected);
    }
}

#[test]
fn a_new_check_keeps_only_new_clients_away_also_through_an_upgrade() {
    let (fleet, roles, _) = scene();
    let mut proxy = Proxy::start(&fleet.settings);
    assert_eq!(fleet.served_by(0, PORTS[0]), "g0");
    let served =
        |first_new: u32| [0, first_new, first_new + 1].map(|it| fleet.served_by(it, PORTS[0]));
    proxy.reload_ok(&fleet.settings.clone().check(0, CHECK));
    assert_eq!(served(10), ["g0", "g1", "g1"]);
    roles[0].answer("replica");
    assert_eq!(served(20), ["g0", "g1", "g1"]);
    proxy.upgrade();
    assert_eq!(served(30), ["g0", "g1", "g1"]);
}

#[test]
#[ignore = "needs root"]
fn a_name_s_new_address_is_checked_at_once_and_before_it_gets_new_clients() {
    on_a_host(|| {
        let mut fleet = Fleet::new(2);
        let roles = [0, 1].map(|server| Role::of(&fleet, server));
        let names = HostNames::new();
        names.set(&[("moves.test", fleet.block.backend(0))]);
        let settings = fleet
            .settings
            .clone()
            .without_group(1)
            .set("connect_timeout", 30);
        let _proxy = Proxy::start(
            &settings
                .group_set(0, "portmap", "moves.test")
                .check(0, CHECK),
        );
        roles[0].answer("primary");
        assert_eq!(fleet.served_by(9, PORTS[0]), "g0");
        names.set(&[("moves.test", fleet.block.backend(1))]);
        fleet.backends[0].stop_listening();
        assert_eq!(fleet.served_by(9, PORTS[0]), "g1", "a known client follows");
        let new = waiting(&fleet);
        crate::support::eventually("the new client is served", || {
            if !roles[1].checks.is_empty() {
                roles[1].answer("primary");
            }
            fleet.backends[1].accepted() == 2
        });
        assert_eq!(client::read_line(&new).unwrap(), "g1");
    });
}
