//! What happens by chance in a world.

use tcpffee_test_support::rng::Rng;

use crate::config::NoQuorum;

/// Numbers without a unit are millionths per step.
#[derive(Clone, Copy, Debug)]
pub struct Odds {
    /// What nodes do without a leader.
    pub no_quorum: NoQuorum,
    /// `no_quorum_after`, in seconds.
    pub no_quorum_after: u64,
    /// The last node is a witness.
    pub has_witness: bool,
    /// A process stands still for a while.
    pub pause: u32,
    pub cut: u32,
    pub kill: u32,
    pub no_leader: u32,
    pub slow: u32,
    /// A server refuses new connections for a while, which the health checks notice. Its open
    /// connections continue.
    pub dies: u32,
    /// The files get another status for a group.
    pub status: u32,
    /// The files number the groups differently, rename one, lose one or get it back.
    pub edit: u32,
    /// An operator drains, disables or enables a group.
    pub order: u32,
    /// The name of `discover` gets other addresses. 0: the files have no `discover`.
    pub discover: u32,
    pub connect_fails_percent: u64,
    /// Clients that leave before their target is connected.
    pub leaves_percent: u64,
    pub lost_answer_percent: u64,
    /// Clients that wait for a slot in their group, some for longer than an entry lives.
    pub queues_percent: u64,
    /// Clients that send datagrams. Most of those get no answer.
    pub udp_percent: u64,
    /// Connections that last for seconds.
    pub long_percent: u64,
    /// Arrivals of a client that is new. It comes back a few times: at once, or about when its entry expires.
    pub new_percent: u64,
    /// The longest way of a command to the leader, and of its answer.
    pub delay_ms: u64,
    /// How many entries the table has room for, others are evicted. 0: for all.
    pub room: u64,
    /// Groups have `on_disabled = "reset"`: open connections relay only with a permit.
    pub resets: bool,
}

pub const STORMY: Odds = Odds {
    no_quorum: NoQuorum::Refuse,
    no_quorum_after: 3,
    has_witness: false,
    pause: 0,
    cut: 300,
    kill: 200,
    no_leader: 200,
    slow: 400,
    dies: 0,
    status: 100,
    edit: 0,
    order: 0,
    discover: 0,
    connect_fails_percent: 8,
    leaves_percent: 8,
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
    /// Nothing goes wrong by chance, and nothing is changed.
    pub const fn without_faults(self) -> Odds {
        Odds {
            pause: 0,
            cut: 0,
            kill: 0,
            no_leader: 0,
            slow: 0,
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

    /// The same faults with other clients and another network. Some races need an extreme, such as a slow
    /// network and servers that often refuse, so each world has its own mix.
    pub fn varied(self, rng: &mut Rng) -> Odds {
        Odds {
            // Without another status, nothing excuses another server.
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
