//! What several of these files set up.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpStream};

use crate::support;
pub use support::HostNames;
use support::host::Host;
use support::{Backend, Fleet, Proxy, client, eventually, http};

/// Runs `body` on a host of its own; fails the test if this process may not make one.
pub fn on_a_host(body: impl FnOnce() + Send + 'static) {
    match Host::new() {
        Ok(host) => host.run(body),
        Err(reason) => support::cannot_run(format_args!("no host: {reason}")),
    }
}

/// A new client that gets this group.
pub fn client_of(fleet: &Fleet, group: &str, port: u16) -> u32 {
    let mut clients = 0..100;
    let found = clients.find(|client| fleet.served_by(*client, port) == group);
    found.expect("one of a hundred new keys goes to the group")
}

/// Opens connections of a client until one is reset since no local port is left for it; there must be
/// at most `most`.
pub fn use_up_ports(from: IpAddr, to: SocketAddr, most: usize) -> Vec<TcpStream> {
    let mut open = Vec::new();
    loop {
        assert!(open.len() <= most, "more connections than ports");
        // From a port below the range, since the kernel does not use bound ports for other connects.
        let from = SocketAddr::new(from, 10_000 + open.len() as u16);
        let stream = client::connect_from(from, to, |_| Ok(()));
        match stream.and_then(|stream| Ok((client::read_line(&stream)?, stream))) {
            Ok((_, stream)) => open.push(stream),
            Err(error) => {
                assert!(client::is_reset(&error), "{error}");
                return open;
            }
        }
    }
}

/// The source addresses that these servers have seen.
pub fn sources_of(servers: &[&Backend]) -> BTreeSet<String> {
    let arrivals = servers.iter().flat_map(|server| server.arrivals());
    arrivals.map(|(peer, _)| peer.ip().to_string()).collect()
}

/// Waits until the proxy has accepted a connection and chosen a group for it.
pub fn wait_connecting(proxy: &Proxy) {
    eventually("the connection has a group", || {
        let page = http::json(proxy.statistics(), "/api/v1/connections");
        page["entries"][0]["group"].is_number()
    });
}
