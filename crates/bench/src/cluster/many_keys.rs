//! What a large table costs: memory, CPU time and the rate of new clients, beside HAProxy with `peers`.

use std::thread::sleep;
use std::time::Duration;

use crate::raft::report::Goal;
use crate::sample::median;

use super::Setup;
use super::new_keys::connect;
use super::node_addresses::{NODES, NodeAddresses};
use super::proxies::{Proxies, ProxyKind};
use super::servers::Servers;

const STICK_SECONDS: u32 = 3_600;

const CLIENTS: u64 = 300_000;

/// The two clusters get their clients in so many turns each.
const TURNS: u64 = 10;

/// Connections at the same time.
const AT_ONCE: usize = 200;

/// From the end of the load to the look at the memory.
const SETTLED: Duration = Duration::from_secs(12);

/// The node that gets all clients.
const SERVING: usize = 0;

/// One cluster, and what its turns have shown.
struct Measured {
    proxies: Proxies,
    _servers: Servers,
    bytes_before: u64,
    cpu_us: Vec<f64>,
    rates: Vec<f64>,
    failed: u64,
}

pub(super) fn measure(setup: &mut Setup<'_>) -> anyhow::Result<()> {
    let per_turn = setup.amount(CLIENTS) / TURNS;
    let mut both = [
        Measured::start(setup, ProxyKind::Tcpffee)?,
        Measured::start(setup, ProxyKind::Haproxy)?,
    ];
    for turn in 0..TURNS {
        // The two take turns at being the first.
        for which in [turn % 2, 1 - turn % 2] {
            both[which as usize].take_turn(turn * per_turn, per_turn)?;
        }
    }
    sleep(SETTLED / if setup.options.quick { 10 } else { 1 });
    let [own, other] = both.each_ref().map(|it| it.figures(per_turn * TURNS));
    let rows = [
        ("many clients: memory per client, bytes", Goal::AtMost(0.7)),
        (
            "many clients: CPU of all nodes per client, µs",
            Goal::AtMost(0.85),
        ),
        ("many clients: new ones per second", Goal::AtLeast(1.1)),
    ];
    for ((label, goal), (own, other)) in rows.into_iter().zip(own?.into_iter().zip(other?)) {
        setup.report.add(label, own, Goal::None);
        setup.report.add("  HAProxy", other, Goal::None);
        setup.report.add("  ratio", own / other, goal);
    }
    let failed = both[0].failed + both[1].failed;
    setup
        .report
        .add("  failed connections", failed as f64, Goal::AtMost(0.0));
    Ok(())
}

impl Measured {
    fn start(setup: &Setup<'_>, kind: ProxyKind) -> anyhow::Result<Measured> {
        let node_addresses = NodeAddresses::choose()?;
        let servers = Servers::start(&node_addresses.addresses(0))?;
        let mut proxies = setup.proxies(kind, node_addresses, STICK_SECONDS)?;
        proxies.start_all()?;
        Ok(Measured {
            bytes_before: proxies.tree(SERVING)?.memory()?.resident_bytes,
            proxies,
            _servers: servers,
            cpu_us: Vec::new(),
            rates: Vec::new(),
            failed: 0,
        })
    }

    fn take_turn(&mut self, first: u64, clients: u64) -> anyhow::Result<()> {
        let (before, node_addresses) = (self.cpu()?, *self.proxies.node_addresses());
        let (rate, failed) = connect(node_addresses, &[SERVING], first..first + clients, AT_ONCE)?;
        let used = self.cpu()?.saturating_sub(before);
        self.cpu_us.push(used.as_secs_f64() * 1e6 / clients as f64);
        self.rates.push(rate);
        self.failed += failed;
        Ok(())
    }

    fn cpu(&self) -> anyhow::Result<Duration> {
        (0..NODES)
            .map(|node| Ok(self.proxies.tree(node)?.cpu()?.total))
            .sum()
    }

    /// Memory and CPU time per client, and the rate.
    fn figures(&self, clients: u64) -> anyhow::Result<[f64; 3]> {
        let bytes = self.proxies.tree(SERVING)?.memory()?.resident_bytes;
        Ok([
            bytes.saturating_sub(self.bytes_before) as f64 / clients as f64,
            median(self.cpu_us.iter().copied()),
            median(self.rates.iter().copied()),
        ])
    }
}
