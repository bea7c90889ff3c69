//! Room for UDP sessions. One datagram with a forged source starts a session, so they must not be
//! able to take everything:
//!
//! - A part of `max_connections` is left to TCP.
//! - Sessions without an answer are limited, and with them their entries in the stick table.
//! - At either limit a new session displaces the unanswered one that has been silent longest. So a
//!   flood displaces itself, and a real client only needs its answer before it is the oldest.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use foldhash::quality::RandomState;

use crate::logging::RateLimit;
use crate::proxy::session::{AnySession, Session};
use crate::proxy::worker::arena::SessionId;
use crate::proxy::worker::{Context, Sessions};

/// One in so many of `max_connections` is left to TCP, if there are TCP ports.
const TCP_SHARE: usize = 4;
/// There may be one unanswered session for so many of `stick_table_max_entries`.
const ENTRIES_PER_UNANSWERED: usize = 8;
/// The least and the most that this may come to. Each takes one of about 28,000 local ports.
const UNANSWERED: (usize, usize) = (16, 16_384);

static NO_ROOM: RateLimit = RateLimit::new();

/// The UDP sessions of all workers.
#[derive(Debug, Default)]
pub struct UdpSessions {
    open: AtomicUsize,
    unanswered: AtomicUsize,
}

impl UdpSessions {
    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub fn unanswered(&self) -> usize {
        self.unanswered.load(Ordering::Relaxed)
    }
}

/// The client's address, and the one that it writes to.
type Addresses = (SocketAddr, SocketAddr);

/// The UDP sessions of one worker.
#[derive(Debug, Default)]
pub struct Table {
    by_addresses: HashMap<Addresses, SessionId, RandomState>,
    /// Sessions whose server has not answered, by rank; the first has been silent longest.
    unanswered: BTreeMap<u64, SessionId>,
}

impl Table {
    pub fn find(&self, addresses: Addresses) -> Option<SessionId> {
        self.by_addresses.get(&addresses).copied()
    }

    pub fn insert(&mut self, all: &UdpSessions, addresses: Addresses, id: SessionId) {
        self.by_addresses.insert(addresses, id);
        all.open.fetch_add(1, Ordering::Relaxed);
    }

    pub fn remove(&mut self, all: &UdpSessions, addresses: Addresses) {
        self.by_addresses.remove(&addresses);
        all.open.fetch_sub(1, Ordering::Relaxed);
    }

    /// Makes an unanswered session the last one to be displaced.
    pub fn rank_last(&mut self, all: &UdpSessions, id: SessionId, rank: &mut Option<u64>) {
        let last = self
            .unanswered
            .last_key_value()
            .map_or(0, |(last, _)| last + 1);
        self.unanswered.insert(last, id);
        if let Some(before) = rank.replace(last) {
            self.unanswered.remove(&before);
        } else {
            all.unanswered.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A session cannot be displaced any more.
    pub fn unrank(&mut self, all: &UdpSessions, rank: &mut Option<u64>) {
        if let Some(rank) = rank.take() {
            self.unanswered.remove(&rank);
            all.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Counts a new session among `max_connections`. Returns false if there is no room for it.
pub(super) fn make_room(sessions: &mut Sessions, cx: &mut Context) -> bool {
    let share = cx.generation.config.stick_table_max_entries / ENTRIES_PER_UNANSWERED;
    // A worker can displace only its own sessions, so each may have one.
    let is_crowded = !cx.udp_table.unanswered.is_empty()
        && cx.shared.udp.unanswered() >= share.clamp(UNANSWERED.0, UNANSWERED.1);
    if (!is_crowded && enter(cx)) || (displace(sessions, cx) && enter(cx)) {
        return true;
    }
    if let Some(left_out) = NO_ROOM.admit(cx.now) {
        let why = match is_crowded {
            true => "too many wait for the stick table",
            false => "their share of max_connections is in use",
        };
        log::warn!("datagrams of new UDP sessions are dropped: {why}{left_out}");
    }
    false
}

fn enter(cx: &Context) -> bool {
    let max = cx.shared.connections.max();
    let for_tcp = match cx.generation.config.ports.is_empty() {
        true => 0,
        false => max / TCP_SHARE,
    };
    cx.shared.udp.open() < max - for_tcp && cx.shared.connections.enter(cx.index)
}

/// Ends the unanswered session that has been silent longest. Not one that waits for the stick
/// table: its proposal would go on, and a flood would make them faster than a cluster answers.
fn displace(sessions: &mut Sessions, cx: &mut Context) -> bool {
    let Some((_, &id)) = cx.udp_table.unanswered.first_key_value() else {
        return false;
    };
    if sessions.get(id).is_none_or(AnySession::awaits_answer) {
        return false;
    }
    sessions.step_udp(cx, id, Session::displace);
    true
}
