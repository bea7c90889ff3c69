//! A client keeps trying a dead server that no check takes out. Its attempts do not keep it there.

use std::time::{Duration, Instant};

use crate::layouts::*;
use crate::support::cluster::network;
use crate::support::eventually;

in_both_layouts! {
    a_retrying_client_leaves_a_server_without_a_check_after_expiration,
    a_retrying_client_leaves_a_drained_server_after_expiration,
}

const EXPIRATION: Duration = Duration::from_secs(3);
/// With a hash, the balancer would give the client the same server again.
const FILE: &str = "[services.web]\nports = 5290\nexpiration = 3\nconnect_timeout = 0.3\n\
    balance = 'hash'\ngroups.a.portmap = '$0'\ngroups.b.portmap = '$1'";

fn expect_to_leave(mut site: Site, is_drained: bool) {
    let mut servers = Vec::from([0, 1].map(|it| site.server(it, &[PORT], greet)));
    site.start(FILE);
    let before_traffic = Instant::now();
    let own: usize = site.ask(0, PORT).parse().unwrap();
    if is_drained {
        site.expect(["drain web/a", "drain web/b"][own], &[]);
    }
    drop(servers.remove(own));
    eventually("the client gets the other server", || {
        site.ask(0, PORT) == (1 - own).to_string()
    });
    assert!(before_traffic.elapsed() >= EXPIRATION);
    let explain = format!("explain {}", network::client(0));
    eventually("the history has the reason", || {
        site.command(&explain).contains("its stick expired")
    });
}

fn a_retrying_client_leaves_a_server_without_a_check_after_expiration(site: Site) {
    expect_to_leave(site, false);
}

fn a_retrying_client_leaves_a_drained_server_after_expiration(site: Site) {
    expect_to_leave(site, true);
}
