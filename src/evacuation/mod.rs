//! `tcpffee evacuate`: open connections follow their virtual IP to another node.
//!
//! ```text
//! leaving node                                   receiving node          other nodes
//!   Offer ─────────────────────────────────▶     blocks packets
//!                                      ◀── Ready
//!   StandAside ────────────────────────────────────────────────────▶     on standby
//!   ends handshakes, pauses, blocks packets
//!   Sessions…, Complete ───────────────────▶     makes the sockets
//!                                      ◀── Accepted
//!   on standby ─ ─ keepalived moves the address ─ ▶ commits, relays
//!   closes its sockets                 ◀── Running
//!   Done ──────────────────────────────────────────────────────────▶     off standby
//! ```
//!
//! The receiving node alone decides, once ([`Decisions`]): it commits when it has all sessions and the
//! address, unless an `Abort` came first. Until the leaving node goes on standby, no commit is possible,
//! and it can simply go on. After that it goes on only if the other node has answered its `Abort`, or
//! keepalived has given it the address back; never because time has passed.
//!
//! The messages are JSON, with sessions as in an upgrade. A field that is added needs a default. Any
//! other change needs a new `FORMAT`.

mod block; // stops the packets of the addresses
mod leave; // the leaving node
mod link; // the connection between two nodes
mod netlink; // requests to the kernel
mod receive; // the receiving node, and those that stand aside
mod standby; // the file that keepalived tracks

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use crossbeam_channel::{Receiver, Sender, bounded};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::config::ProcessSettings;
use crate::net::sys;
use crate::proxy::{HandedRates, MovedSessions, Proxy};
use crate::util::clock::Millis;

use block::InboundBlock;
pub(crate) use block::{check_rights, missing_capability};
pub(crate) use receive::OfferedMove;
use standby::Standby;

/// The version of the messages.
const FORMAT: u32 = 1;

/// The messages of the leaving node. The first three open a link.
#[derive(Debug, Serialize, Deserialize)]
enum FromLeaving {
    Offer(Offer),
    /// Do not take the addresses until `Done`.
    StandAside,
    /// Do not commit the move with this id, and leave the addresses to this node until `Done`.
    Abort(u64),
    Sessions(MovedSessions),
    Complete(HandedRates),
    Done,
}

#[derive(Debug, Serialize, Deserialize)]
struct Offer {
    format: u32,
    id: u64,
    /// The time by the leaving node's clock.
    now: Millis,
    addresses: Vec<IpAddr>,
    /// Where clients reach those addresses: by TCP, and by UDP.
    listeners: [Vec<SocketAddr>; 2],
    sessions: usize,
}

/// The messages of the other nodes.
#[derive(Debug, Serialize, Deserialize)]
enum FromOther {
    Ready {
        workers: usize,
    },
    /// It is on standby, and has not committed.
    Aside,
    Accepted,
    Running,
    /// In place of any other message.
    Failed(String),
}

/// A node's part in evacuations, its own and those of others.
pub(crate) struct Evacuation {
    shared: Arc<Shared>,
    offers: Receiver<OfferedMove>,
}

/// What the supervisor shares with the threads that answer other nodes.
struct Shared {
    addresses: Vec<IpAddr>,
    is_witness: bool,
    standby: Standby,
    block: InboundBlock,
    decisions: Decisions,
    /// To the supervisor.
    offers: Sender<OfferedMove>,
}

/// The running parts that a move needs.
#[derive(Clone, Copy)]
pub(crate) struct Parts<'a> {
    pub proxy: &'a Proxy,
    pub cluster: &'a Cluster,
}

impl Evacuation {
    /// Lets this node have the addresses, and answers other nodes from now on.
    pub fn start(
        config: &ProcessSettings,
        pid_path: &Path,
        cluster: Option<&Cluster>,
    ) -> Evacuation {
        let addresses = config.movable_addresses.clone();
        if !addresses.is_empty() {
            if let Err(error) = check_rights() {
                log::error!("{error}");
            }
            block::remove_leftovers(&addresses);
        }
        let (to_supervisor, offers) = bounded(0);
        let shared = Arc::new(Shared {
            standby: Standby::start(pid_path, !addresses.is_empty(), config.is_witness),
            addresses,
            is_witness: config.is_witness,
            block: InboundBlock::default(),
            decisions: Decisions::default(),
            offers: to_supervisor,
        });
        if let Some(cluster) = cluster {
            cluster.accept_side_streams(receive::handler(Arc::clone(&shared)));
        }
        Evacuation { shared, offers }
    }

    /// Gets the moves that other nodes offer, for [`Evacuation::receive`].
    pub fn offers(&self) -> Receiver<OfferedMove> {
        self.offers.clone()
    }

    /// Whether this node has any of the addresses.
    pub fn has_addresses(&self) -> bool {
        !self.shared.addresses.is_empty() && self.shared.held_addresses() > 0
    }

    /// This process ends, so the node must not have the addresses any more.
    pub fn stay_on_standby(&self) {
        self.shared.standby.stay();
    }
}

impl Shared {
    /// How many of the addresses this machine has.
    fn held_addresses(&self) -> usize {
        let own = sys::interface_addresses().unwrap_or_default();
        self.addresses.iter().filter(|it| own.contains(it)).count()
    }

    fn has_all_addresses(&self) -> bool {
        self.held_addresses() == self.addresses.len()
    }
}

/// For the latest moves to this node, whether they were committed.
#[derive(Debug, Default)]
struct Decisions(Mutex<VecDeque<(u64, bool)>>);

impl Decisions {
    const KEPT: usize = 16;

    /// Decides, unless that was done before. Returns whether the move is committed.
    fn decide(&self, id: u64, commits: bool) -> bool {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(&(_, before)) = all.iter().find(|it| it.0 == id) {
            return before;
        }
        all.truncate(Decisions::KEPT - 1);
        all.push_front((id, commits));
        commits
    }

    fn is_decided(&self, id: u64) -> bool {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().any(|it| it.0 == id)
    }
}

#[test]
fn the_first_decision_about_a_move_stands() {
    let decisions = Decisions::default();
    assert!(decisions.decide(1, true) && decisions.decide(1, false));
    assert!(!decisions.is_decided(2));
    assert!(!decisions.decide(2, false) && !decisions.decide(2, true));
}
