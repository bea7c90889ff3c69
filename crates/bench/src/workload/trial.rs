//! One workload through one balancer, measured in turns.

use anyhow::ensure;

use super::bulk::Bulk;
use super::far::Far;
use super::queries::Queries;
use super::udp::{self, DATAGRAM_BYTES, Sending, Udp};
use super::{CONNECT_AT_ONCE, Direction, Exchange, Workload};
use crate::addresses::Addresses;
use crate::balancer::{Balancer, Running};
use crate::cores::Cores;
use crate::sample::{Measurement, Sample};

/// Connections of the ping-pong workload.
const PINGPONG_CONNECTIONS: usize = 64;
/// Active connections among the idle ones of the sparse workload.
const SPARSE_ACTIVE: usize = 100;
/// Connections before the idle ones, so that the balancer's one-time allocations are not counted.
const IDLE_WARM_UP: u64 = 500;
/// The warm-up is this part of the work.
const WARM_UP_PART: u64 = 10;
/// Bytes per unit of bulk transfer.
const GB: f64 = 1e9;

/// Does the work of one turn and measures it. It owns the clients and servers.
type Turn<'a> = Box<dyn FnMut(&Running) -> anyhow::Result<Sample> + 'a>;

/// A running balancer with its load.
pub struct Trial<'a> {
    /// Dropped first: a balancer waits for its connections before it ends.
    turn: Turn<'a>,
    running: Running,
    samples: Vec<Sample>,
}

impl<'a> Trial<'a> {
    /// Starts the servers and the balancer, and warms it up.
    pub fn start(
        workload: Workload,
        balancer: &Balancer,
        addresses: &'a Addresses,
        cores: Cores,
    ) -> anyhow::Result<Trial<'a>> {
        // The servers listen first: no balancer may find a dead one.
        let start = || balancer.start(addresses, cores, workload.traffic());
        let exchange = || anyhow::Ok((Exchange::listen(addresses)?, start()?));
        let bulk = || anyhow::Ok((Bulk::listen(addresses)?, start()?));
        let share = |total: u64| total.div_ceil(workload.turns() as u64);
        let ping_pong = |total: u64, open: usize, active: usize| {
            let (mut exchange, running) = exchange()?;
            exchange.hold(open, active)?;
            exchange.rest()?; // until the timers of new connections have fired
            exchange.ping_pong(total / WARM_UP_PART, active)?;
            let share = share(total);
            Ok(Trial::new(running, move |running| {
                let measurement = Measurement::start(running)?;
                exchange.ping_pong(share, active)?;
                let mut sample = measurement.end(share as f64, exchange.errors())?;
                if let Workload::Latency(_) = workload {
                    sample.cost = 1e9 / sample.rate;
                }
                Ok(sample)
            }))
        };
        match workload {
            Workload::Connect(total) => {
                let ((mut exchange, running), share) = (exchange()?, share(total));
                exchange.connect_and_close(total / WARM_UP_PART, CONNECT_AT_ONCE)?;
                Ok(Trial::new(running, move |running| {
                    let measurement = Measurement::start(running)?;
                    exchange.connect_and_close(share, CONNECT_AT_ONCE)?;
                    measurement.end(share as f64, exchange.errors())
                }))
            }
            Workload::Pingpong(total) => {
                ping_pong(total, PINGPONG_CONNECTIONS, PINGPONG_CONNECTIONS)
            }
            Workload::Sparse(total, open) => ping_pong(total, open, SPARSE_ACTIVE),
            Workload::Latency(total) => ping_pong(total, 1, 1),
            Workload::Idle(connections) => {
                let (mut exchange, running) = exchange()?;
                Ok(Trial::new(running, move |running| {
                    idle(&mut exchange, running, connections)
                }))
            }
            Workload::Bulk(direction, bytes) => {
                let ((bulk, running), share) = (bulk()?, share(bytes));
                let mut errors = bulk.transfer(direction, bytes / WARM_UP_PART)?;
                Ok(Trial::new(running, move |running| {
                    let measurement = Measurement::start(running)?;
                    errors += bulk.transfer(direction, share)?;
                    measurement.end(share as f64 / GB, errors)
                }))
            }
            Workload::Far(connections) => {
                let mut far = Far::listen(*addresses)?;
                let running = far.start(balancer.clone(), *addresses, cores, connections)?;
                Ok(Trial::new(running, move |running| far.measure(running)))
            }
            // With TCP servers: the start is awaited by TCP connects, and nginx takes out servers that
            // refuse them.
            Workload::UdpPingpong(total) => {
                let ((_tcp_servers, running), share) = (bulk()?, share(total));
                let udp = Udp::open(addresses, PINGPONG_CONNECTIONS)?;
                udp.ping_pong(total / WARM_UP_PART)?;
                Ok(Trial::new(running, move |running| {
                    let measurement = Measurement::start(running)?;
                    udp.ping_pong(share)?;
                    measurement.end(share as f64, 0)
                }))
            }
            Workload::UdpBulk(direction, sending, total) => {
                let ((_tcp_servers, running), share) = (bulk()?, share(total));
                let udp = Udp::open(addresses, udp::BULK_SESSIONS)?;
                udp.bulk(direction, sending, total / WARM_UP_PART)?;
                Ok(Trial::new(running, move |running| {
                    let measurement = Measurement::start(running)?;
                    let moved = udp.bulk(direction, sending, share)?;
                    measurement.end(moved as f64 * DATAGRAM_BYTES as f64 / GB, 0)
                }))
            }
            Workload::UdpLoss(total) => {
                let (_tcp_servers, running) = bulk()?;
                let udp = Udp::open(addresses, udp::BULK_SESSIONS)?;
                Ok(Trial::new(running, move |running| {
                    loss(&udp, running, total)
                }))
            }
            Workload::Queries(_, total) | Workload::QueryLoss(_, total) => {
                let ((_tcp_servers, running), share) = (bulk()?, share(total));
                let mut queries = Queries::listen(addresses)?;
                let warm_up = total / WARM_UP_PART;
                let mut errors = warm_up - queries.answered(warm_up)?;
                Ok(Trial::new(running, move |running| {
                    let measurement = Measurement::start(running)?;
                    let answered = queries.answered(share)?;
                    errors += share - answered;
                    let highest = measurement.end(answered.max(1) as f64, errors)?;
                    if let Workload::Queries(..) = workload {
                        return Ok(highest);
                    }
                    // No more than were answered, so that it takes twice as long and not longer.
                    loss_at_half(running, highest, answered.max(1), |rate, total| {
                        queries.lost_at(rate, total)
                    })
                }))
            }
        }
    }

    fn new(
        running: Running,
        turn: impl FnMut(&Running) -> anyhow::Result<Sample> + 'a,
    ) -> Trial<'a> {
        Trial {
            turn: Box::new(turn),
            running,
            samples: Vec::new(),
        }
    }

    /// Measures one of the workload's turns.
    pub fn take_turn(&mut self) -> anyhow::Result<()> {
        self.samples.push((self.turn)(&self.running)?);
        Ok(())
    }

    /// Stops the balancer. Returns the result of all turns.
    pub fn finish(self) -> anyhow::Result<Sample> {
        drop(self.turn);
        self.running.stop()?;
        Ok(Sample::of_turns(&self.samples))
    }
}

/// Datagrams that are lost at half of the balancer's highest rate.
fn loss(udp: &Udp, running: &Running, total: u64) -> anyhow::Result<Sample> {
    let measurement = Measurement::start(running)?;
    let moved = udp.bulk(Direction::Upload, Sending::Single, total)?;
    let highest = measurement.end(moved as f64, 0)?;
    loss_at_half(running, highest, total, |rate, total| {
        udp.lost_at(rate, total)
    })
}

/// How many of `total` are lost at half the rate of the sample `highest`, whose errors still count.
fn loss_at_half(
    running: &Running,
    highest: Sample,
    total: u64,
    lost_at: impl FnOnce(f64, u64) -> anyhow::Result<u64>,
) -> anyhow::Result<Sample> {
    let measurement = Measurement::start(running)?;
    let cost = lost_at(highest.rate / 2.0, total)? as f64;
    Ok(Sample {
        cost,
        ..measurement.end(total as f64, highest.errors)?
    })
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
