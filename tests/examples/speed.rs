//! Measures for how long no new connection works when a node fails, for the table of docs/PAIR.md.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::thread::{scope, sleep, spawn};
use std::time::{Duration, Instant};

use super::node_jobs::{STAYS_STOPPED, running_pair};
use super::pair::address;
use super::stage::Machine;
use crate::cluster::guides::pair_file;
use crate::support::{client, scaled};

/// The time between two connections of the known client, and between two new clients.
const PACE: Duration = Duration::from_millis(100);
/// For how long the clients connect before the first event.
const LEAD: Duration = Duration::from_secs(1);
/// For how long the clients connect after each event.
const WATCHED: Duration = Duration::from_secs(8);
/// The address of the known client. New clients have the following addresses.
const KNOWN: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 1);

/// A row of the table, and what happens to the switch and the nodes. Node 1 is active at first.
type Event = (&'static str, fn(&Machine, &mut [Option<Machine>; 2]));

/// Each list of events happens to a new pair.
const CASES: [&[Event]; 7] = [
    &[
        ("tcpffee is stopped on the active node", |_, nodes| {
            let stop = format!("touch {STAYS_STOPPED}; tcpffee stop || [ $? = 5 ]");
            run(&nodes[0], &stop);
        }),
        ("the failed node returns", |_, nodes| {
            run(&nodes[0], &format!("rm {STAYS_STOPPED}"));
        }),
    ],
    &[("tcpffee crashes, and restarts after 1 s", |_, nodes| {
        let kill = "kill -9 $(cat /run/tcpffee/tcpffee.pid)";
        let crash = format!("touch {STAYS_STOPPED}; {kill}; sleep 1; rm {STAYS_STOPPED}");
        run(&nodes[0], &crash);
    })],
    &[("the active machine dies", |switch, nodes| {
        switch.host().ip("link set node1 nomaster");
        nodes[0] = None;
    })],
    &[("the active node's link fails", |switch, _| {
        switch.host().ip("link set node1 down");
    })],
    &[("the standby dies", |switch, nodes| {
        switch.host().ip("link set node2 nomaster");
        nodes[1] = None;
    })],
    &[
        SPLIT,
        ("that link returns", |_, nodes| {
            nodes.iter().for_each(|node| run(node, UNBLOCK));
        }),
    ],
    &[
        SPLIT,
        ("that link returns towards node 2 only", |_, nodes| {
            run(&nodes[1], UNBLOCK);
        }),
    ],
];

const SPLIT: Event = ("only the link between the nodes fails", |_, nodes| {
    for (node, peer) in nodes.iter().zip([2, 1].map(address)) {
        let block = format!(
            "nft 'add table ip split
            add chain ip split input {{ type filter hook input priority 0; }}
            add rule ip split input ip saddr {peer} drop'"
        );
        run(node, &block);
    }
});
const UNBLOCK: &str = "nft delete table ip split";

fn run(node: &Option<Machine>, commands: &str) {
    node.as_ref().expect("the node is alive").ok(commands);
}

/// Connects the known client and a new client, `count` times at `PACE`. Returns when the known
/// client was served, and when a new client was.
fn connect_clients(count: u32) -> [Vec<Instant>; 2] {
    let served = [(); 2].map(|()| Mutex::new(Vec::new()));
    let connect = |from: Ipv4Addr| {
        let stream = client::connect(from.into(), SocketAddr::from((address(200), 5280)))?;
        stream.set_read_timeout(Some(WATCHED))?;
        client::read_line(&stream)
    };
    let begun = Instant::now();
    scope(|threads| {
        for step in 1..=count {
            let new = Ipv4Addr::from_bits(KNOWN.to_bits() + step);
            for (from, times) in [KNOWN, new].into_iter().zip(&served) {
                threads.spawn(move || {
                    if connect(from).is_ok() {
                        times.lock().unwrap().push(Instant::now());
                    }
                });
            }
            sleep((begun + PACE * step).saturating_duration_since(Instant::now()));
        }
    });
    served.map(|it| it.into_inner().unwrap())
}

/// The longest time without a served connection, within `WATCHED` after `event`.
fn longest_gap(served: &[Instant], event: Instant) -> Duration {
    let end = event + WATCHED;
    let mut times = vec![event, end];
    times.extend(served.iter().filter(|&it| (event..end).contains(it)));
    times.sort_unstable();
    times.windows(2).map(|it| it[1] - it[0]).max().unwrap()
}

/// Returns the longest gaps after each event, of the known client and of the new clients.
fn measure(events: &[Event]) -> Vec<[Duration; 2]> {
    let pair = running_pair(&pair_file());
    let switch = &pair.switch;
    switch.host().ip("route add local 10.78.0.0/16 dev lo");
    for node in &pair.nodes {
        let route = format!("route add 10.78.0.0/16 via {}", address(100));
        node.host().ip(route);
    }
    let mut nodes = pair.nodes.map(Some);
    // keepalived takes this long to find the standby ready.
    sleep(Duration::from_secs(3));
    let count = (LEAD + WATCHED * events.len() as u32).div_duration_f64(PACE) as u32;
    let clients = switch
        .host()
        .run(move || spawn(move || connect_clients(count)));
    sleep(LEAD);
    let times = Vec::from_iter(events.iter().map(|(_, happen)| {
        let at = Instant::now();
        happen(switch, &mut nodes);
        sleep(WATCHED.saturating_sub(at.elapsed()));
        at
    }));
    let served = clients.join().unwrap();
    let gaps = |at| served.each_ref().map(|it| longest_gap(it, at));
    times.into_iter().map(gaps).collect()
}

#[test]
#[ignore = "a measurement; needs root, keepalived and nftables"]
fn a_pair_serves_again_soon_after_each_failure() {
    println!("the longest time without a new connection; without a fault, that is {PACE:?}");
    for events in CASES {
        let rounds = scope(|threads| {
            let start = |_| threads.spawn(|| measure(events));
            let running = Vec::from_iter((0..scaled(1, 3)).map(start));
            Vec::from_iter(running.into_iter().map(|it| it.join().unwrap()))
        });
        for (at, (name, _)) in events.iter().enumerate() {
            let gaps = |kind: usize| Vec::from_iter(rounds.iter().map(|it| it[at][kind]));
            let [known, new] = [0, 1].map(gaps);
            println!("{name}: known client {known:.1?}, new clients {new:.1?}");
            let recovers = |gap: &Duration| *gap < WATCHED - LEAD;
            assert!(known.iter().chain(&new).all(recovers), "{name}");
        }
    }
}
