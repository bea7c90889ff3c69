//! The saved state of releases that have services. It is in the folder `services` of an archive:
//!
//! | folder | contents |
//! | --- | --- |
//! | `stopped`, `killed` | a standalone node |
//! | `cluster/0` to `cluster/2` | nodes that have taken a snapshot, and have more in their logs |
//! | `pair/0`, `pair/1` | the first node has served alone, and was killed before the second returned |
//!
//! Each has services with several kinds of key, a stick that was moved and one that was removed,
//! lasting orders, and groups that were renumbered. `expected.json` has the groups, the number of
//! sticks, and the visits of clients with the server that each got.

use std::io::Write;
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

use super::{SERVERS, Sample};
use crate::support::{Backend, Proxy, client, eventually, http, netns};

const RELEASES: &[&str] = &[
    "cb4ee22", "8ec6f983", "99c97aae", "2ded4346", "4e8bd8ab", "f393544c", "5e37b24d", "4f5701d6",
    "4f38cc7b", "69886afe", "b16f0378",
];

#[derive(Deserialize)]
struct Expected {
    groups: Vec<Group>,
    sticks: u64,
    visits: Vec<Visit>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Group {
    id: u32,
    service: Option<String>,
    name: Option<String>,
    status: String,
}

#[derive(Debug, Deserialize)]
struct Visit {
    from: IpAddr,
    port: u16,
    message: String,
    server: u16,
}

impl Visit {
    fn assert_same_server(&self, proxy: &Proxy) {
        let listener = SocketAddr::new(proxy.statistics().ip(), self.port);
        let mut stream = client::connect(self.from, listener).unwrap();
        stream.write_all(self.message.as_bytes()).unwrap();
        let server = client::read_line(&stream).unwrap();
        assert_eq!(server, self.server.to_string(), "{self:?} by {listener}");
    }
}

impl Expected {
    fn assert_kept_by(&self, proxy: &Proxy) {
        eventually("it has all sticks", || stick_count(proxy) == self.sticks);
        // A table that has forgotten the clients would give them other servers in this order.
        for visit in self.visits.iter().rev() {
            visit.assert_same_server(proxy);
        }
        assert_eq!(stick_count(proxy), self.sticks);
        let groups = http::json(proxy.statistics(), "/api/v1/groups");
        assert_eq!(Vec::<Group>::deserialize(groups).unwrap(), self.groups);
        let log = proxy.log.text();
        assert!(!log.contains("[ERROR]"), "every file can be read");
    }
}

fn stick_count(proxy: &Proxy) -> u64 {
    let page = http::json(proxy.statistics(), "/api/v1/stick_table?limit=1");
    page["total"].as_u64().unwrap()
}

fn is_healthy(proxy: &Proxy) -> bool {
    http::get(proxy.statistics(), "/api/v1/health").status == 200
}

/// Runs a test on this folder of each release, with running servers.
fn with_each_release(folder: &'static str, test: fn(&Sample, &Expected)) {
    netns::in_new_namespace(move || {
        let _servers =
            [20_401, 20_402, 20_403].map(|port| Backend::echo(&port.to_string(), SERVERS, &[port]));
        for release in RELEASES {
            let sample = Sample::unpack(release);
            let expected = Expected::deserialize(sample.expected(folder)).unwrap();
            assert!(expected.visits.len() > 100);
            test(&sample, &expected);
        }
    });
}

/// Starts these nodes, counted from 0, at the same time.
fn start<const N: usize>(sample: &Sample, nodes: [(&str, usize); N]) -> [Proxy; N] {
    let launch = |(folder, node): (&str, usize)| {
        sample.launch(folder, &format!("02:00:00:00:00:{:02}", node + 1))
    };
    let mut proxies = nodes.map(launch);
    proxies.iter_mut().for_each(Proxy::wait_ready);
    proxies
}

#[test]
#[ignore = "needs root and libfaketime"]
fn a_node_that_was_stopped_keeps_the_clients_of_all_services() {
    with_each_release("services/stopped", |sample, expected| {
        let [proxy] = start(sample, [("services/stopped", 0)]);
        expected.assert_kept_by(&proxy);
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_that_was_killed_keeps_the_clients_of_all_services() {
    with_each_release("services/killed", |sample, expected| {
        let [proxy] = start(sample, [("services/killed", 0)]);
        expected.assert_kept_by(&proxy);
    });
}

#[test]
#[ignore = "needs root"]
fn a_cluster_keeps_the_clients_of_all_services() {
    with_each_release("services/cluster", |sample, expected| {
        let folders = [0, 1, 2].map(|node| format!("services/cluster/{node}"));
        for proxy in &start(sample, [0, 1, 2].map(|node| (&*folders[node], node))) {
            eventually("it is healthy", || is_healthy(proxy));
            expected.assert_kept_by(proxy);
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_that_served_alone_brings_its_clients_to_the_other_node() {
    with_each_release("services/pair", |sample, expected| {
        let absence = sample.path("services/pair/0/raft/alone/absence");
        assert!(absence.exists());
        let proxies = start(sample, [("services/pair/0", 0), ("services/pair/1", 1)]);
        eventually("the log has the clients", || !absence.exists());
        for proxy in proxies.iter().rev() {
            eventually("it is healthy", || is_healthy(proxy));
            expected.assert_kept_by(proxy);
        }
    });
}
