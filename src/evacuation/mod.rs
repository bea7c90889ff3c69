//! `tcpffee evacuate`: moves open connections to another node, together with their virtual IP
//! address.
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
//! A node *on standby* signals keepalived that it must not have the address. Only the receiving
//! node decides the outcome, and it decides once ([`Decisions`]). It commits when it has all
//! sessions and the address, unless an `Abort` came first.
//!
//! No commit is possible until the leaving node goes on standby, so until then that node can simply
//! resume. Afterwards it resumes only if the receiving node has confirmed its `Abort`, or
//! keepalived has returned the address. A timeout alone never makes it resume.
//!
//! Failures in the middle of a move end like this:
//!
//! - The receiving node dies while the address moves. The leaving node resumes if keepalived
//!   returns the address in time, which needs the `vrrp_script` in keepalived's file.
//! - The leaving node dies after `Complete`. The receiving node continues the sessions if it gets
//!   the address in time.
//! - The link between the nodes breaks around the commit. The receiving node continues if it has
//!   the address. The leaving node reports that the outcome is unknown, and drops its copies.
//! - VRRP breaks too, so both nodes have the address. Each node continues the connections whose
//!   packets reach it. The other connections hang; no byte is changed or repeated.
//!
//! The messages are JSON, and sessions are encoded as in an upgrade. A new field needs a default. A
//! node closes the link if it receives an unknown message. Any other change needs a new `FORMAT`.

mod block; // blocks the packets of the virtual IPs during a move
mod conntrack; // adds arriving connections to the firewall's connection tracking
mod forecast; // predicts whether a move would succeed now
mod leave; // the steps of the node that gives its connections away
mod netlink; // sends netlink requests to the kernel
mod notices; // state shared with the HTTP pages `health` and `ready`
mod receive; // the steps of the receiving node and of the uninvolved nodes
mod routes; // tests whether servers reply to connections from the virtual IPs
mod standby; // writes the file that makes keepalived keep the virtual IPs off this node
mod watch; // monitors the virtual IPs and the peers between moves

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use serde::{Deserialize, Serialize};

use crate::cluster::notes::Note;
use crate::cluster::side_link::Link;
use crate::cluster::{Cluster, ClusterView};
use crate::config::Protocol;
use crate::net::sys;
use crate::proxy::{HandedRates, MovedSessions, View};
use crate::recovery::{Recovery, Update};
use crate::util::clock::{Clock, Millis};
use crate::util::locks::Lock;
use crate::util::wait_until;

use block::InboundBlock;
pub(crate) use block::{check_rights, missing_capability};
pub(crate) use leave::Report;
pub(crate) use notices::Notices;
pub(crate) use receive::OfferedMove;
use standby::Standby;
use watch::Watch;

/// The version of the messages that nodes exchange in an evacuation.
const FORMAT: u32 = 1;

/// A message from the node that gives its connections away. The first message on a connection
/// between two nodes is `Offer`, `Ask`, `StandAside`, `Abort`, `Note` or `SessionList`.
#[derive(Debug, Serialize, Deserialize)]
enum FromLeaving {
    Offer(Offer),
    /// Asks whether the other node could take over the connections that `offer` describes, without
    /// starting a move. The reply is a `Condition`.
    Ask {
        offer: Offer,
        is_thorough: bool,
    },
    /// Requests that the other node does not take the virtual IPs until it receives `Done`.
    StandAside,
    /// Requests that the receiving node abandons the move with this id, unless it has already taken
    /// over. It must then not take the virtual IPs until it receives `Done`.
    Abort(u64),
    Sessions(MovedSessions),
    Complete(HandedRates),
    Done,
    /// A note, which is no step of a move, but arrives on the same kind of link.
    Note(Note),
    /// The first update of a node's session list, which is no step of a move either.
    SessionList(Update),
}

/// The leaving node's description of the virtual IPs and connections that it proposes to move to
/// another node.
#[derive(Debug, Serialize, Deserialize)]
struct Offer {
    format: u32,
    id: u64,
    /// The current time on the leaving node's clock. The receiver uses it to convert the sessions'
    /// timestamps.
    now: Millis,
    /// The virtual IP addresses that move to the receiving node.
    addresses: Vec<IpAddr>,
    /// The leaving node's listening addresses and ports on the moving virtual IPs: first for TCP,
    /// then for UDP.
    listeners: [Vec<SocketAddr>; 2],
    sessions: usize,
    /// Always true. Without it, a release up to 0.8.0 would not reply with `AcceptedExcept`.
    knows_exceptions: bool,
}

/// A reply to the leaving node, from the receiving node or from an uninvolved node.
#[derive(Debug, Serialize, Deserialize)]
enum FromOther {
    Ready {
        workers: usize,
    },
    /// The reply to `StandAside` or `Abort`: the sender has not taken over the connections, and
    /// will not take the virtual IPs.
    Aside,
    /// The receiving node has rebuilt all sessions except the listed ones. Each item has a
    /// session's position in the transfer, and the reason why it could not be rebuilt.
    AcceptedExcept(Vec<(usize, String)>),
    Condition(forecast::Condition),
    Running,
    /// The request has failed for this reason. This reply can replace any other reply.
    Failed(String),
}

impl Link {
    /// Receives the other node's reply. A `Failed` reply is returned as an error with its reason.
    fn answer(&mut self, timeout: Duration) -> io::Result<FromOther> {
        match self.receive(timeout)?.0 {
            FromOther::Failed(reason) => Err(io::Error::other(reason)),
            answer => Ok(answer),
        }
    }
}

/// Handles evacuations on this node: both moving its own connections away, and receiving those of
/// other nodes.
pub(crate) struct Evacuation {
    shared: Arc<Shared>,
    offers: Receiver<OfferedMove>,
    /// Monitors the virtual IPs between evacuations. `None` on a witness, and if
    /// `movable_addresses` is empty.
    watch: Option<Watch>,
}

/// The evacuation state that the supervisor shares with the threads that reply to other nodes.
struct Shared {
    addresses: Vec<IpAddr>,
    is_witness: bool,
    standby: Standby,
    block: InboundBlock,
    decisions: Decisions,
    /// The virtual IPs of the last evacuation that this node agreed to receive. Initially, all of
    /// `movable_addresses`.
    coming: Mutex<Vec<IpAddr>>,
    proxy: View,
    cluster: Option<ClusterView>,
    notices: Arc<Notices>,
    recovery: Arc<Recovery>,
    /// Passes other nodes' requests to take over their connections to the supervisor thread.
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
    /// Returns whether this peer may receive the connections. If the operator gave `--to`, only the
    /// peer named `to` may; otherwise every peer except a witness may.
    fn is_candidate(&self, to: Option<&str>) -> bool {
        to.map_or(!self.is_witness, |name| {
            self.host.eq_ignore_ascii_case(name)
                || name.trim_matches(['[', ']']).parse() == Ok(self.address.ip())
        })
    }
}

/// Calls `talk` for all `hosts` in parallel, each in its own thread. Returns each host with its
/// result.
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

/// Returns those `addresses` that are currently assigned to an interface of this machine.
fn held_of(addresses: &[IpAddr]) -> Vec<IpAddr> {
    let own = sys::interface_addresses().unwrap_or_default();
    addresses
        .iter()
        .copied()
        .filter(|it| own.contains(it))
        .collect()
}

impl Evacuation {
    /// Writes the standby file, which tells keepalived whether this node may have the virtual IPs.
    /// Starts replying to evacuation requests from other nodes. `paths` are the PID file and the
    /// stick table's file; the evacuation's own files are placed beside them.
    pub fn start(
        proxy: View,
        paths: [&Path; 2],
        cluster: Option<&Cluster>,
        notices: Arc<Notices>,
        recovery: Arc<Recovery>,
        is_upgrade: bool,
    ) -> Evacuation {
        let config = &proxy.generation().config;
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
            recovery,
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

    /// Returns the channel on which other nodes' requests to take over their connections arrive.
    /// Pass each request to [`Evacuation::receive`].
    pub fn offers(&self) -> Receiver<OfferedMove> {
        self.offers.clone()
    }

    /// Returns a function that tells whether connections are moving from or to this node.
    pub fn move_detector(&self) -> impl Fn() -> bool + use<> {
        let shared = Arc::downgrade(&self.shared);
        move || shared.upgrade().is_some_and(|it| it.block.is_on())
    }

    /// Returns whether any virtual IP in `movable_addresses` is currently assigned to this machine.
    pub fn has_addresses(&self) -> bool {
        !self.shared.held().is_empty()
    }

    /// Sets whether this node is about to evacuate. While the flag is set, other nodes do not rely
    /// on this node to take their traffic.
    pub fn set_leaving(&self, is_leaving: bool) {
        self.shared.notices.state().is_leaving = is_leaving;
    }

    /// Signals keepalived that this node must not have the virtual IPs until the next start. Call
    /// this when the process is stopping.
    pub fn stay_on_standby(&self) {
        self.shared.standby.stay();
    }
}

impl Shared {
    fn held(&self) -> Vec<IpAddr> {
        held_of(&self.addresses)
    }

    fn peers(&self) -> Vec<Peer> {
        let config = &self.proxy.generation().config;
        let others = self.cluster.iter().flat_map(|it| it.other_nodes(config));
        others
            .map(|(peer, address)| Peer {
                host: peer.host.clone(),
                address,
                is_witness: peer.witness,
            })
            .collect()
    }

    /// Checks that `to`, the value of `--to`, names another node in `[[peers]]`.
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

    fn await_steady_table(&self, timeout: Duration) -> bool {
        wait_until(timeout, || {
            self.cluster
                .as_ref()
                .is_some_and(ClusterView::has_steady_table)
        })
    }

    fn offer(&self, id: u64, addresses: &[IpAddr], sessions: usize) -> Offer {
        let config = &self.proxy.generation().config;
        let listeners = |protocol| {
            let ports = config.all_ports(protocol).into_iter();
            let all =
                ports.flat_map(|port| addresses.iter().map(move |&ip| SocketAddr::new(ip, port)));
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

/// The outcomes of the latest evacuations to this node: the id of each, and whether this node took
/// over the connections.
#[derive(Debug, Default)]
struct Decisions(Mutex<VecDeque<(u64, bool)>>);

impl Decisions {
    const KEPT: usize = 16;

    /// Records the outcome of the evacuation `id`, unless it already has one. `commits` means that
    /// this node takes over the connections. Returns the outcome that applies, which is the first
    /// one recorded.
    fn decide(&self, id: u64, commits: bool) -> bool {
        let mut all = self.0.locked();
        if let Some(&(_, before)) = all.iter().find(|it| it.0 == id) {
            return before;
        }
        all.truncate(Decisions::KEPT - 1);
        all.push_front((id, commits));
        commits
    }

    fn is_decided(&self, id: u64) -> bool {
        let all = self.0.locked();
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
