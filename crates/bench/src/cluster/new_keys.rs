//! New keys per second through real connections, in a cluster and through a standalone proxy.

use std::ops::Range;
use std::time::Instant;

use crate::raft::report::Goal;
use crate::sample::median;

use super::Setup;
use super::clients::{Clients, Connection, ConnectionResult, Schedule};
use super::node_addresses::{self, NODES, NodeAddresses, STANDALONE};
use super::proxies::{Proxies, ProxyKind};
use super::servers::Servers;

const STICK_SECONDS: u32 = 600;
/// New clients per round.
const CLIENTS: u64 = 20_000;
/// Connections at the same time.
const AT_ONCE: usize = 256;
/// Clients before the measurement.
const WARM_UP: u64 = 2_000;

pub(super) fn measure(setup: &mut Setup<'_>) -> anyhow::Result<()> {
    let node_addresses = NodeAddresses::choose()?;
    let _servers = Servers::start(&node_addresses.addresses(0))?;
    let mut cluster = setup.proxies(ProxyKind::Tcpffee, node_addresses, STICK_SECONDS)?;
    cluster.start_all()?;
    let mut standalone =
        setup.proxies(ProxyKind::StandaloneTcpffee, node_addresses, STICK_SECONDS)?;
    standalone.spawn(STANDALONE)?;
    standalone.wait_until_serving(STANDALONE)?;

    let clients = setup.amount(CLIENTS);
    let mut figures = Figures::default();
    let mut next_client = 0;
    let mut rate = |nodes: &[usize], clients: u64, failed: &mut u64| -> anyhow::Result<f64> {
        let numbers = next_client..next_client + clients;
        next_client += clients;
        let (rate, more_failed) = connect(node_addresses, nodes, numbers, AT_ONCE)?;
        *failed += more_failed;
        Ok(rate)
    };
    let all: Vec<usize> = (0..NODES).collect();
    let warm_up = setup.amount(WARM_UP);
    rate(&all, warm_up, &mut figures.failed)?;
    rate(&[STANDALONE], warm_up, &mut figures.failed)?;
    for round in 0..setup.rounds() {
        // The two take turns at being the first.
        for turn in 0..2 {
            if (round + turn) % 2 == 0 {
                figures
                    .cluster
                    .push(rate(&all, clients, &mut figures.failed)?);
            } else {
                figures
                    .standalone
                    .push(rate(&[STANDALONE], clients, &mut figures.failed)?);
            }
        }
    }
    figures.tell(setup);
    drop::<[Proxies; 2]>([cluster, standalone]);
    Ok(())
}

#[derive(Default)]
struct Figures {
    cluster: Vec<f64>,
    standalone: Vec<f64>,
    failed: u64,
}

impl Figures {
    fn tell(self, setup: &mut Setup<'_>) {
        let (cluster, standalone) = (median(self.cluster), median(self.standalone));
        let report = &mut setup.report;
        report.add(
            "new keys by connections, three nodes, /s",
            cluster,
            Goal::None,
        );
        report.add(
            "  a standalone proxy, same clients, /s",
            standalone,
            Goal::None,
        );
        report.add(
            "  ratio to the standalone proxy",
            cluster / standalone,
            Goal::None,
        );
        report.add(
            "  failed connections",
            self.failed as f64,
            Goal::AtMost(0.0),
        );
    }
}

/// Each of these clients connects once. Returns how many did so per second, and how many failed.
pub(super) fn connect(
    node_addresses: NodeAddresses,
    nodes: &[usize],
    numbers: Range<u64>,
    at_once: usize,
) -> anyhow::Result<(f64, u64)> {
    let mut schedule = New {
        node_addresses,
        nodes: nodes.to_vec(),
        first: numbers.start,
        begun: 0,
        clients: numbers.end - numbers.start,
        at_once,
        failed: 0,
    };
    let start = Instant::now();
    Clients::new()?.run(&mut schedule)?;
    Ok((
        schedule.clients as f64 / start.elapsed().as_secs_f64(),
        schedule.failed,
    ))
}

/// New clients.
struct New {
    node_addresses: NodeAddresses,
    nodes: Vec<usize>,
    first: u64,
    begun: u64,
    clients: u64,
    at_once: usize,
    failed: u64,
}

impl Schedule for New {
    fn due(&mut self, _: Instant, open: usize) -> Option<Connection> {
        (self.begun < self.clients && open < self.at_once).then(|| {
            let tag = self.first + self.begun;
            self.begun += 1;
            let node = self.nodes[(tag % self.nodes.len() as u64) as usize];
            Connection {
                client: node_addresses::client(tag as u32),
                to: self.node_addresses.listen(node, tag / 3),
                tag,
                stays: false,
            }
        })
    }

    fn ended(&mut self, ended: &ConnectionResult) {
        self.failed += u64::from(ended.server.is_none());
    }

    fn is_over(&self) -> bool {
        self.begun == self.clients
    }
}
