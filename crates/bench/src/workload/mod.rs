//! The workloads that are measured through a balancer.

mod bulk;
mod exchange;
mod far;
mod queries;
mod trial;
mod udp;

use crate::cli::{BalancerName, CompareOptions, WorkloadName};
pub use bulk::Direction;
pub use exchange::Exchange;
pub use far::check_link;
pub use queries::Responses;
pub use trial::Trial;
use udp::Sending;

/// Concurrent connects in the connect workload, and while idle connections are opened.
pub const CONNECT_AT_ONCE: usize = 32;

/// A workload and its amount.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Workload {
    /// This many connections: connect, send 64 bytes each way, close.
    Connect(u64),
    /// This many round trips of 64 bytes.
    Pingpong(u64),
    /// The same on one connection.
    Latency(u64),
    /// The same on 100 of this many connections.
    Sparse(u64, usize),
    /// This many bytes in one direction.
    Bulk(Direction, u64),
    /// This many connections that fetch answers of 1.5 MB over a link of 3 ms.
    Far(u64),
    /// This many idle connections.
    Idle(usize),
    /// This many requests and responses of 64 bytes.
    UdpPingpong(u64),
    /// This many datagrams of 1,200 bytes in one direction.
    UdpBulk(Direction, Sending, u64),
    /// This many of them from the clients, at half of the balancer's highest rate.
    UdpLoss(u64),
    /// This many queries and answers of 64 bytes, each from a new port.
    Queries(Responses, u64),
    /// This many of them at half of the balancer's highest rate.
    QueryLoss(Responses, u64),
}

/// What a balancer is configured for. It always relays TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    Tcp,
    Udp,
    Queries(Responses),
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
            Workload::Far(if options.quick { 4 } else { 16 }),
            Workload::Idle(if options.quick { 2_000 } else { 8_000 }),
            Workload::UdpPingpong(whole(250_000.0)),
            Workload::UdpBulk(Direction::Download, Sending::Single, whole(500_000.0)),
            Workload::UdpBulk(Direction::Upload, Sending::Single, whole(500_000.0)),
            Workload::UdpBulk(Direction::Download, Sending::Segmented, whole(500_000.0)),
            Workload::UdpLoss(whole(250_000.0)),
            Workload::Queries(Responses::Unknown, whole(100_000.0)),
            Workload::QueryLoss(Responses::Unknown, whole(50_000.0)),
            Workload::Queries(Responses::One, whole(100_000.0)),
            Workload::QueryLoss(Responses::One, whole(50_000.0)),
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
            Workload::Far(_) => WorkloadName::Far,
            Workload::Idle(_) => WorkloadName::Idle,
            Workload::UdpPingpong(_) | Workload::UdpBulk(..) | Workload::UdpLoss(_) => {
                WorkloadName::Udp
            }
            Workload::Queries(..) | Workload::QueryLoss(..) => WorkloadName::Queries,
        }
    }

    fn traffic(self) -> Traffic {
        match self {
            Workload::Queries(responses, _) | Workload::QueryLoss(responses, _) => {
                Traffic::Queries(responses)
            }
            _ if self.name() == WorkloadName::Udp => Traffic::Udp,
            _ => Traffic::Tcp,
        }
    }

    /// Whether a balancer can carry it.
    pub fn suits(self, balancer: BalancerName) -> bool {
        self.traffic() == Traffic::Tcp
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
            Workload::Far(_) => "1.5 MB answers, link of 3 ms",
            Workload::Idle(_) => "idle connections",
            Workload::UdpPingpong(_) => "UDP ping-pong, 64 sessions",
            Workload::UdpBulk(_, Sending::Segmented, _) => "UDP bulk, sender with GSO",
            Workload::UdpBulk(Direction::Download, ..) => "UDP bulk, server to client",
            Workload::UdpBulk(Direction::Upload, ..) => "UDP bulk, client to server",
            Workload::UdpLoss(_) => "UDP at half the highest rate",
            Workload::Queries(Responses::Unknown, _) => "UDP queries, default settings",
            Workload::Queries(Responses::One, _) => "UDP queries, udp_responses = 1",
            Workload::QueryLoss(Responses::Unknown, _) => "half rate, default settings",
            Workload::QueryLoss(Responses::One, _) => "half rate, udp_responses = 1",
        }
    }

    /// The goal for tcpffee.
    pub fn goal(self) -> Goal {
        match self {
            Workload::Connect(_) => Goal::OfBest(0.8),
            Workload::Pingpong(_) => Goal::OfBest(0.95),
            Workload::Bulk(..) => Goal::OfBest(0.4),
            Workload::Far(_) => Goal::OfBest(1.25),
            Workload::Idle(_) => Goal::OfBest(0.13),
            Workload::Latency(_) | Workload::Sparse(..) => Goal::OfBest(1.0),
            Workload::UdpPingpong(_) | Workload::Queries(..) => Goal::OfBest(0.8),
            Workload::UdpBulk(..) => Goal::OfBest(0.6),
            Workload::UdpLoss(_) | Workload::QueryLoss(..) => Goal::Zero,
        }
    }

    /// Into how many turns the work is cut. The balancers run side by side and take turns, because a
    /// shared machine changes its speed from one second to the next. With one turn, they run one after
    /// the other.
    pub fn turns(self) -> usize {
        match self {
            // The descriptors suffice for one balancer's connections only.
            Workload::Sparse(..) | Workload::Idle(_) => 1,
            // Buffers would hide the loss of a short turn.
            Workload::UdpLoss(_) | Workload::QueryLoss(..) => 1,
            // Each turn has new connections, whose buffers must grow first.
            Workload::Bulk(..) => 8,
            // Each turn begins with a pause.
            Workload::Far(_) => 5,
            _ => 40,
        }
    }
}
