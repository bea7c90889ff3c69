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
//! The messages are JSON, with sessions as in an upgrade. A field that is added needs a default. A node closes the
//! link at a message that it does not know. Any other change needs a new `FORMAT`.

mod block; // stops the packets of the addresses
mod conntrack; // tells the firewall about arriving connections
mod forecast; // whether a move would work now
mod leave; // the leaving node
mod link; // the connection between two nodes
mod netlink; // requests to the kernel
mod notices; // for the pages `health` and `ready`
mod receive; // the receiving node, and those that stand aside
mod routes; // whether servers answer the addresses
mod standby; // the file that keepalived tracks
mod watch; // between moves

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, ClusterView};
use crate::config::Protocol;
use crate::net::sys;
use crate::proxy::{HandedRates, MovedSessions, View};
use crate::util::clock::{Clock, Millis};
use crate::util::wait_until;

use block::InboundBlock;
pub(crate) use block::{check_rights, missing_capability};
pub(crate) use leave::Report;
pub(crate) use notices::Notices;
pub(crate) use receive::OfferedMove;
use standby::Standby;
use watch::Watch;

/// The version of the messages.
const FORMAT: u32 = 1;

/// The messages of the leaving node. The first four open a link.
#[derive(Debug, Serialize, Deserialize)]
enum FromLeaving {
    Offer(Offer),
    /// Would you take this offer?
    Ask {
        offer: Offer,
        is_thorough: bool,
    },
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
    /// Those that move.
    addresses: Vec<IpAddr>,
    /// Where clients reach those addresses: by TCP, and by UDP.
    listeners: [Vec<SocketAddr>; 2],
    sessions: usize,
    /// The leaving node knows `AcceptedExcept`.
    #[serde(default)]
    knows_exceptions: bool,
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
    /// See [`crate::proxy::Arrival::refused`].
    AcceptedExcept(Vec<(usize, String)>),
    Condition(forecast::Condition),
    Running,
    /// In place of any other message.
    Failed(String),
}

/// A node's part in evacuations, its own and those of others.
pub(crate) struct Evacuation {
    shared: Arc<Shared>,
    offers: Receiver<OfferedMove>,
    /// If this node can have movable addresses.
    watch: Option<Watch>,
}

/// What the supervisor shares with the threads that answer other nodes.
struct Shared {
    addresses: Vec<IpAddr>,
    is_witness: bool,
    standby: Standby,
    block: InboundBlock,
    decisions: Decisions,
    /// The addresses of the last offer that this node has taken up; at first, all.
    coming: Mutex<Vec<IpAddr>>,
    proxy: View,
    cluster: Option<ClusterView>,
    notices: Arc<Notices>,
    /// To the supervisor.
    offers: Sender<OfferedMove>,
}

/// Another node of the cluster.
#[derive(Clone)]
struct Peer {
    host: String,
    address: SocketAddr,
    is_witness: bool,
}

impl Peer {
    /// Whether it may get the connections, if the operator has asked for `to`.
    fn is_candidate(&self, to: Option<&str>) -> bool {
        to.map_or(!self.is_witness, |name| {
            self.host.eq_ignore_ascii_case(name)
                || name.trim_matches(['[', ']']).parse() == Ok(self.address.ip())
        })
    }
}

/// Talks to these hosts at the same time.
fn with_each<H: Sync, T: Send>(
    hosts: Vec<H>,
    talk: impl Fn(&H) -> io::Result<T> + Sync,
) -> Vec<(H, io::Result<T>)> {
    let answers: Vec<_> = std::thread::scope(|scope| {
        let threads = Vec::from_iter(
            hosts
                .iter()
                .map(|host| std::thread::Builder::new().spawn_scoped(scope, || talk(host))),
        );
        threads
            .into_iter()
            .map(|it| it?.join().expect("a panic ends the process"))
            .collect()
    });
    hosts.into_iter().zip(answers).collect()
}

/// Those of the addresses that this machine has.
fn held_of(addresses: &[IpAddr]) -> Vec<IpAddr> {
    let own = sys::interface_addresses().unwrap_or_default();
    addresses
        .iter()
        .copied()
        .filter(|it| own.contains(it))
        .collect()
}

impl Evacuation {
    /// Lets this node have the addresses, and answers other nodes from now on. `paths`: the PID file and the
    /// stick table.
    pub fn start(
        proxy: View,
        paths: [&Path; 2],
        cluster: Option<&Cluster>,
        notices: Arc<Notices>,
        is_upgrade: bool,
    ) -> Evacuation {
        let config = &proxy.in_force().config;
        let addresses = config.movable_addresses.clone();
        if !addresses.is_empty() {
            if let Err(error) = check_rights() {
                log::error!("{error}");
            }
            block::remove_leftovers(&addresses);
        }
        let (to_supervisor, offers) = bounded(0);
        let shared = Arc::new(Shared {
            standby: Standby::start(
                paths,
                !addresses.is_empty(),
                config.is_witness,
                !is_upgrade && held_of(&addresses).is_empty(),
            ),
            coming: Mutex::new(addresses.clone()),
            proxy,
            cluster: cluster.map(Cluster::view),
            notices,
            addresses,
            is_witness: config.is_witness,
            block: InboundBlock::default(),
            decisions: Decisions::default(),
            offers: to_supervisor,
        });
        if let Some(cluster) = cluster {
            cluster.accept_side_streams(receive::handler(Arc::downgrade(&shared)));
        }
        let watch =
            (!shared.addresses.is_empty() && !shared.is_witness).then(|| Watch::start(&shared));
        Evacuation {
            shared,
            offers,
            watch,
        }
    }

    /// Gets the moves that other nodes offer, for [`Evacuation::receive`].
    pub fn offers(&self) -> Receiver<OfferedMove> {
        self.offers.clone()
    }

    /// Whether this node has any of the addresses.
    pub fn has_addresses(&self) -> bool {
        !self.shared.held().is_empty()
    }

    /// While it is, no other node leaves the traffic to this one.
    pub fn set_leaving(&self, is_leaving: bool) {
        self.shared.notices.state().is_leaving = is_leaving;
    }

    /// This process ends, so the node must not have the addresses any more.
    pub fn stay_on_standby(&self) {
        self.shared.standby.stay();
    }
}

impl Shared {
    fn held(&self) -> Vec<IpAddr> {
        held_of(&self.addresses)
    }

    fn peers(&self) -> Vec<Peer> {
        let config = &self.proxy.in_force().config;
        let others = self.cluster.iter().flat_map(|it| it.other_nodes(config));
        others
            .map(|(peer, address)| Peer {
                host: peer.host.clone(),
                address,
                is_witness: peer.witness,
            })
            .collect()
    }

    /// Checks the value of `--to`.
    fn check_name(&self, to: Option<&str>) -> Result<(), Vec<String>> {
        let peers = self.peers();
        let Some(name) = to.filter(|_| !peers.iter().any(|it| it.is_candidate(to))) else {
            return Ok(());
        };
        let hosts = Vec::from_iter(peers.iter().map(|it| &*it.host)).join(", ");
        Err(vec![format!(
            "{name:?} is no other node of [[peers]]; those are: {hosts}"
        )])
    }

    fn await_agreed_table(&self, timeout: Duration) -> bool {
        wait_until(timeout, || {
            self.cluster
                .as_ref()
                .is_some_and(ClusterView::has_agreed_table)
        })
    }

    fn offer(&self, id: u64, addresses: &[IpAddr], sessions: usize) -> Offer {
        let config = &self.proxy.in_force().config;
        let listeners = |protocol| {
            let ports = config.services.iter().flat_map(|it| it.ports_of(protocol));
            let all =
                ports.flat_map(|&port| addresses.iter().map(move |&ip| SocketAddr::new(ip, port)));
            all.filter(|&at| config.service_at(protocol, at).is_some())
                .collect()
        };
        Offer {
            format: FORMAT,
            id,
            addresses: addresses.to_vec(),
            listeners: [Protocol::Tcp, Protocol::Udp].map(listeners),
            sessions,
            now: Clock::start().now(),
            knows_exceptions: true,
        }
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
