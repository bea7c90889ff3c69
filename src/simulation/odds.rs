//! The probabilities of faults and of client behaviour in a simulated cluster.

use tcpffee_test_support::rng::Rng;

use super::world::EXPIRATION_MS;
use crate::config::NoQuorum;

/// The parameters of one simulated cluster. The `u32` fields are probabilities per simulation step,
/// in millionths.
#[derive(Clone, Copy, Debug)]
pub struct Odds {
    /// The `no_quorum` setting of all nodes.
    pub no_quorum: NoQuorum,
    /// The `no_quorum_after` setting of all nodes, in seconds.
    pub no_quorum_after: u64,
    /// Whether the node with the highest number is a witness.
    pub has_witness: bool,
    /// The `expiration` setting of all nodes, in seconds.
    pub expiration: u64,
    /// Whether the health check has `fall_action = "Disabled"` instead of `"Draining"`.
    pub disables: bool,
    /// Whether the health check has `rise = "manual"`.
    pub holds: bool,
    /// Whether all servers but the first are backups.
    pub has_backups: bool,
    /// Whether the configuration has `key = "everybody"`.
    pub is_for_everybody: bool,
    /// The probability that a node's process is paused for a while, in millionths per step.
    pub pause: u32,
    pub cut: u32,
    pub kill: u32,
    pub no_leader: u32,
    pub slow: u32,
    /// The probability that a node's disk is slow or hangs for a while, in millionths per step.
    pub slow_disk: u32,
    /// The probability that a server refuses new connections for a while, in millionths per step.
    /// Health checks detect this, and open connections continue.
    pub dies: u32,
    /// The probability that the operator changes a group's status in the configuration, in
    /// millionths per step.
    pub status: u32,
    /// The probability that the operator renumbers, renames, removes or restores groups in the
    /// configuration, in millionths per step.
    pub edit: u32,
    /// The probability that the operator gives a drain, disable or enable order, in millionths per
    /// step.
    pub order: u32,
    /// The probability that the `discover` name resolves to other addresses, in millionths per
    /// step. With 0, the configuration has no `discover`.
    pub discover: u32,
    pub connect_fails_percent: u64,
    /// The percentage of clients that disconnect before the proxy has connected to their server.
    pub leaves_percent: u64,
    /// Whether first connections end with a hang-up, which releases their sticks.
    pub hangs_up: bool,
    pub lost_answer_percent: u64,
    /// The percentage of connections that must wait because their group is at `max_connections`.
    /// Some wait for longer than `expiration`.
    pub queues_percent: u64,
    /// The percentage of clients that use UDP. Most of these clients get no reply from their
    /// server.
    pub udp_percent: u64,
    /// The percentage of connections that stay open for long, from 0.5 s to 9 s.
    pub long_percent: u64,
    /// The percentage of arrivals that are new clients. A new client returns a few times, either at
    /// once or around the expiry of its stick.
    pub new_percent: u64,
    /// The maximum network delay of a command to the leader, and also of the leader's reply.
    pub delay_ms: u64,
    /// The capacity of the stick table, beyond which sticks are evicted. 0 means no eviction.
    pub room: u64,
    /// Whether to model `on_disabled = "reset"`. With `no_quorum = "refuse"`, an open connection relays
    /// data only while its stick is confirmed valid. With `"assign"`, a review ends the connection.
    pub resets: bool,
}

pub const STORMY: Odds = Odds {
    no_quorum: NoQuorum::Refuse,
    no_quorum_after: 3,
    has_witness: false,
    expiration: EXPIRATION_MS / 1_000,
    disables: false,
    holds: false,
    has_backups: false,
    is_for_everybody: false,
    pause: 0,
    cut: 300,
    kill: 200,
    no_leader: 200,
    slow: 400,
    slow_disk: 0,
    dies: 0,
    status: 100,
    edit: 0,
    order: 0,
    discover: 0,
    connect_fails_percent: 8,
    leaves_percent: 8,
    hangs_up: false,
    lost_answer_percent: 2,
    queues_percent: 15,
    udp_percent: 0,
    long_percent: 10,
    new_percent: 0,
    delay_ms: 10,
    room: 0,
    resets: false,
};

pub const CALM: Odds = Odds {
    no_quorum: NoQuorum::Assign,
    ..STORMY.without_faults()
};

impl Odds {
    /// Returns these parameters with all random faults and operator actions switched off.
    pub const fn without_faults(self) -> Odds {
        Odds {
            pause: 0,
            cut: 0,
            kill: 0,
            no_leader: 0,
            slow: 0,
            slow_disk: 0,
            dies: 0,
            status: 0,
            edit: 0,
            order: 0,
            discover: 0,
            connect_fails_percent: 0,
            leaves_percent: 0,
            lost_answer_percent: 0,
            queues_percent: 0,
            ..self
        }
    }

    /// Returns these parameters with a random mix of client behaviour and network delay. Some races
    /// appear only in extremes, such as a slow network with servers that often refuse, so each run
    /// gets its own mix.
    pub fn varied(self, rng: &mut Rng) -> Odds {
        Odds {
            // Switch status changes off in half of the runs. In those runs, no disabled group can
            // justify a client's change of server.
            status: *rng.pick(&[0, self.status]),
            connect_fails_percent: *rng.pick(&[8, 8, 40]),
            queues_percent: *rng.pick(&[0, 15, 50]),
            long_percent: *rng.pick(&[10, 10, 30]),
            new_percent: *rng.pick(&[0, 50, 100]),
            delay_ms: *rng.pick(&[10, 10, 80]),
            ..self
        }
    }
}
