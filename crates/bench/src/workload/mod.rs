//! The workloads that are measured through a balancer.

mod bulk;
mod exchange;
mod udp;

use anyhow::{Context, ensure};

use crate::addresses::Addresses;
use crate::balancer::{Balancer, Running};
use crate::cli::{BalancerName, CompareOptions, WorkloadName};
use crate::cores::Cores;
use crate::sample::{Measurement, Sample};
use bulk::Bulk;
pub use bulk::Direction;
pub use exchange::Exchange;
use udp::{DATAGRAM_BYTES, Sending, Udp};

/// Concurrent connects in the connect workload, and while idle connections are opened.
pub const CONNECT_AT_ONCE: usize = 32;
/// Connections of the ping-pong workload.
const PINGPONG_CONNECTIONS: usize = 64;
/// Active connections among the idle ones of the sparse workload.
const SPARSE_ACTIVE: usize = 100;
/// Connections before the idle ones, so that the balancer's one-time allocations are not counted.
const IDLE_WARM_UP: u64 = 500;
/// Bytes per unit of bulk transfer.
const GB: f64 = 1e9;

/// A workload and its amount.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Workload {
    /// This many connections: connect, send 64 bytes each way, close.
    Connect(u64),
    /// This many round trips of 64 bytes.
    Pingpong(u64),
    /// The same on one connection.
    Latency(u64),
    /// The same on [`SPARSE_ACTIVE`] of this many connections.
    Sparse(u64, usize),
    /// This many bytes in one direction.
    Bulk(Direction, u64),
    /// This many idle connections.
    Idle(usize),
    /// This many requests and responses of 64 bytes.
    UdpPingpong(u64),
    /// This many datagrams of 1,200 bytes in one direction.
    UdpBulk(Direction, Sending, u64),
    /// This many of them from the clients, at half of the balancer's highest rate.
    UdpLoss(u64),
}

/// The goal of a workload.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// At most this part of the cost of the best other balancer.
    OfBest(f64),

    /// Nothing is lost.
    Zero,
}

impl Workload {
    /// The workloads of a comparison.
    pub fn all(options: &CompareOptions) -> Vec<Workload> {
        let scale = options.scale * if options.quick { 0.1 } else { 1.0 };
        let whole = |amount: f64| (amount * scale).max(100.0) as u64;
        let workloads = [
            Workload::Connect(whole(40_000.0)),
            Workload::Pingpong(whole(250_000.0)),
            Workload::Latency(whole(20_000.0)),
            // About the most that fit into 20,000 descriptors.
            Workload::Sparse(whole(250_000.0), if options.quick { 1_000 } else { 9_000 }),
            Workload::Bulk(Direction::Download, whole(6e9)),
            Workload::Bulk(Direction::Upload, whole(6e9)),
            Workload::Idle(if options.quick { 2_000 } else { 8_000 }),
            Workload::UdpPingpong(whole(250_000.0)),
            Workload::UdpBulk(Direction::Download, Sending::Single, whole(500_000.0)),
            Workload::UdpBulk(Direction::Upload, Sending::Single, whole(500_000.0)),
            Workload::UdpBulk(Direction::Download, Sending::Segmented, whole(500_000.0)),
            Workload::UdpLoss(whole(250_000.0)),
        ];
        let wanted = |workload: &Workload| {
            options.only.is_empty() || options.only.contains(&workload.name())
        };
        workloads.into_iter().filter(wanted).collect()
    }

    fn name(self) -> WorkloadName {
        match self {
            Workload::Connect(_) => WorkloadName::Connect,
            Workload::Pingpong(_) => WorkloadName::Pingpong,
            Workload::Latency(_) => WorkloadName::Latency,
            Workload::Sparse(..) => WorkloadName::Sparse,
            Workload::Bulk(..) => WorkloadName::Bulk,
            Workload::Idle(_) => WorkloadName::Idle,
            Workload::UdpPingpong(_) | Workload::UdpBulk(..) | Workload::UdpLoss(_) => {
                WorkloadName::Udp
            }
        }
    }

    /// Whether a balancer can carry it.
    pub fn suits(self, balancer: BalancerName) -> bool {
        self.name() != WorkloadName::Udp
            || !matches!(balancer, BalancerName::Haproxy | BalancerName::Bare)
    }

    /// The name in the table.
    pub fn title(self) -> &'static str {
        match self {
            Workload::Connect(_) => "connect, 64 B each way, close",
            Workload::Pingpong(_) => "64 B ping-pong, 64 connections",
            Workload::Latency(_) => "64 B ping-pong, one connection",
            Workload::Sparse(..) => "100 active among idle ones",
            Workload::Bulk(Direction::Download, _) => "bulk, server to client",
            Workload::Bulk(Direction::Upload, _) => "bulk, client to server",
            Workload::Idle(_) => "idle connections",
            Workload::UdpPingpong(_) => "UDP ping-pong, 64 sessions",
            Workload::UdpBulk(_, Sending::Segmented, _) => "UDP bulk, sender with GSO",
            Workload::UdpBulk(Direction::Download, ..) => "UDP bulk, server to client",
            Workload::UdpBulk(Direction::Upload, ..) => "UDP bulk, client to server",
            Workload::UdpLoss(_) => "UDP at half the highest rate",
        }
    }

    /// The goal for tcpffee.
    pub fn goal(self) -> Goal {
        match self {
            Workload::Connect(_) => Goal::OfBest(0.8),
            Workload::Pingpong(_) => Goal::OfBest(0.95),
            Workload::Bulk(..) => Goal::OfBest(0.4),
            Workload::Idle(_) => Goal::OfBest(0.13),
            Workload::Latency(_) | Workload::Sparse(..) => Goal::OfBest(1.0),
            Workload::UdpPingpong(_) => Goal::OfBest(0.8),
            Workload::UdpBulk(..) => Goal::OfBest(0.6),
            Workload::UdpLoss(_) => Goal::Zero,
        }
    }

    /// Starts the balancer, runs the workload through it, and stops it.
    pub fn measure(
        self,
        balancer: &Balancer,
        addresses: &Addresses,
        cores: Cores,
    ) -> anyhow::Result<Sample> {
        // The servers listen first: no balancer may find a dead one.
        let through_exchange =
            |workload: &dyn Fn(&mut Exchange<'_>, &Running) -> anyhow::Result<Sample>| {
                let mut exchange = Exchange::listen(addresses)?;
                with_balancer(self, balancer, addresses, cores, |running| {
                    let sample = workload(&mut exchange, running)?;
                    exchange.release()?;
                    Ok(sample)
                })
            };
        let ping_pong = |total: u64, open: usize, active: usize| {
            through_exchange(&|exchange, running| {
                exchange.hold(open, active)?;
                if open > active {
                    exchange.rest()?; // until the timers of new connections have fired
                }
                exchange.ping_pong(total / 20, active)?;
                let measurement = Measurement::start(running)?;
                exchange.ping_pong(total, active)?;
                measurement.end(total as f64, exchange.errors())
            })
        };
        match self {
            Workload::Connect(total) => through_exchange(&|exchange, running| {
                exchange.connect_and_close(total / 10, CONNECT_AT_ONCE)?;
                let measurement = Measurement::start(running)?;
                exchange.connect_and_close(total, CONNECT_AT_ONCE)?;
                measurement.end(total as f64, exchange.errors())
            }),
            Workload::Pingpong(total) => {
                ping_pong(total, PINGPONG_CONNECTIONS, PINGPONG_CONNECTIONS)
            }
            Workload::Sparse(total, open) => ping_pong(total, open, SPARSE_ACTIVE),
            Workload::Latency(total) => ping_pong(total, 1, 1).map(|sample| Sample {
                cost: 1e9 / sample.rate,
                ..sample
            }),
            Workload::Idle(connections) => {
                through_exchange(&|exchange, running| idle(exchange, running, connections))
            }
            Workload::UdpPingpong(total) => {
                with_balancer(self, balancer, addresses, cores, |running| {
                    let udp = Udp::open(addresses, PINGPONG_CONNECTIONS)?;
                    udp.ping_pong(total / 20)?;
                    let measurement = Measurement::start(running)?;
                    udp.ping_pong(total)?;
                    measurement.end(total as f64, 0)
                })
            }
            Workload::UdpBulk(direction, sending, total) => {
                with_balancer(self, balancer, addresses, cores, |running| {
                    let udp = Udp::open(addresses, udp::BULK_SESSIONS)?;
                    udp.bulk(direction, sending, total / 20)?;
                    let measurement = Measurement::start(running)?;
                    let moved = udp.bulk(direction, sending, total)?;
                    measurement.end(moved as f64 * DATAGRAM_BYTES as f64 / GB, 0)
                })
            }
            Workload::UdpLoss(total) => {
                with_balancer(self, balancer, addresses, cores, |running| {
                    let udp = Udp::open(addresses, udp::BULK_SESSIONS)?;
                    let measurement = Measurement::start(running)?;
                    let moved = udp.bulk(Direction::Upload, Sending::Single, total)?;
                    let highest = measurement.end(moved as f64, 0)?.rate;
                    let measurement = Measurement::start(running)?;
                    let cost = udp.lost_at(highest / 2.0, total)? as f64;
                    Ok(Sample {
                        cost,
                        ..measurement.end(total as f64, 0)?
                    })
                })
            }
            Workload::Bulk(direction, bytes) => {
                let bulk = Bulk::listen(addresses)?;
                with_balancer(self, balancer, addresses, cores, |running| {
                    let warm_up_errors = bulk.transfer(direction, bytes / 20)?;
                    let measurement = Measurement::start(running)?;
                    let errors = bulk.transfer(direction, bytes)?;
                    measurement.end(bytes as f64 / GB, errors + warm_up_errors)
                })
            }
        }
        .with_context(|| format!("{} through {}", self.title(), balancer.name.as_str()))
    }
}

/// Memory per idle connection that has transferred 64 bytes each way.
fn idle(
    exchange: &mut Exchange<'_>,
    running: &Running,
    connections: usize,
) -> anyhow::Result<Sample> {
    exchange.connect_and_close(IDLE_WARM_UP, CONNECT_AT_ONCE)?;
    let measurement = Measurement::start(running)?;
    let before = measurement.memory()?;
    exchange.hold(connections, CONNECT_AT_ONCE)?;
    let mut sample = measurement.end(connections as f64, exchange.errors())?;
    ensure!(
        exchange.held() == connections || exchange.errors() > 0,
        "{} of {connections} connections are up",
        exchange.held()
    );
    exchange.rest()?;
    sample.memory = running.tree()?.memory()?;
    let grown =
        |before: u64, after: u64| (after as f64 - before as f64) / exchange.held().max(1) as f64;
    sample.cost = grown(before.private_bytes, sample.memory.private_bytes);
    sample.resident_growth = grown(before.resident_bytes, sample.memory.resident_bytes);
    Ok(sample)
}

/// Runs the workload through a balancer that it starts, and stops in any case. An error of the
/// workload takes precedence.
fn with_balancer(
    kind: Workload,
    balancer: &Balancer,
    addresses: &Addresses,
    cores: Cores,
    workload: impl FnOnce(&Running) -> anyhow::Result<Sample>,
) -> anyhow::Result<Sample> {
    let with_udp = kind.name() == WorkloadName::Udp;
    // The start is awaited by TCP connects, and nginx takes out servers that refuse them.
    let tcp_servers = with_udp.then(|| Bulk::listen(addresses)).transpose()?;
    let running = balancer.start(addresses, cores, with_udp)?;

    let sample = workload(&running);
    drop(tcp_servers);
    let stopped = running.stop();
    let sample = sample?;
    stopped?;
    Ok(sample)
}
