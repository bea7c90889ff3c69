//! Room for UDP sessions. One datagram with a forged source starts a session, so they must not be
//! able to take everything:
//!
//! - A part of `max_connections` is left to TCP.
//! - Sessions without an answer are limited, and with them their entries in the stick table.
//! - At either limit a new session displaces the unanswered one that has been silent longest. So a
//!   flood displaces itself, and a real client only needs its answer before it is the oldest.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::logging::RateLimit;
use crate::proxy::End;
use crate::proxy::session::{Session, State};
use crate::proxy::worker::Worker;
use crate::proxy::worker::arena::SessionId;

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

impl Worker {
    /// Counts a new session among `max_connections`. Returns false if there is no room for it.
    pub(super) fn make_udp_room(&mut self) -> bool {
        let share = self.generation.config.stick_table_max_entries / ENTRIES_PER_UNANSWERED;
        // A worker can displace only its own sessions, so each may have one.
        let is_crowded = !self.udp.unanswered.is_empty()
            && self.shared.udp.unanswered() >= share.clamp(UNANSWERED.0, UNANSWERED.1);
        if (!is_crowded && self.enter_udp()) || (self.displace() && self.enter_udp()) {
            return true;
        }
        if let Some(left_out) = NO_ROOM.admit(self.now) {
            let why = match is_crowded {
                true => "too many wait for the stick table",
                false => "their share of max_connections is in use",
            };
            log::warn!("datagrams of new UDP sessions are dropped: {why}{left_out}");
        }
        false
    }

    fn enter_udp(&self) -> bool {
        let max = self.shared.connections.max();
        let for_tcp = match self.generation.config.ports.is_empty() {
            true => 0,
            false => max / TCP_SHARE,
        };
        self.shared.udp.open() < max - for_tcp && self.shared.connections.enter(self.index)
    }

    /// Ends the unanswered session that has been silent longest. Not one that waits for the stick
    /// table: its proposal would go on, and a flood would make them faster than a cluster answers.
    fn displace(&mut self) -> bool {
        let Some((_, &id)) = self.udp.unanswered.first_key_value() else {
            return false;
        };
        if matches!(self.sessions[id].state, State::Routing { .. }) {
            return false;
        }
        self.close(id, self.refuse(id, End::UdpDisplaced));
        true
    }

    /// Adds a session that is counted among `max_connections` already.
    pub fn insert_udp(&mut self, session: Session) -> SessionId {
        let client = session.client.udp();
        let (key, is_answered) = (
            (session.client_address, client.local),
            session.is_established(),
        );
        client.port.sessions.fetch_add(1, Ordering::SeqCst);
        self.shared.udp.open.fetch_add(1, Ordering::Relaxed);
        let id = self.sessions.insert(session);
        self.udp.sessions.insert(key, id);
        if !is_answered {
            self.rank_last(id);
        }
        id
    }

    /// Makes an unanswered session the last one to be displaced.
    pub(super) fn rank_last(&mut self, id: SessionId) {
        let unanswered = &mut self.udp.unanswered;
        let rank = unanswered.last_key_value().map_or(0, |(last, _)| last + 1);
        unanswered.insert(rank, id);
        if let Some(before) = self.sessions[id].client.udp_mut().rank.replace(rank) {
            unanswered.remove(&before);
        } else {
            self.shared.udp.unanswered.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The session does not wait for its first answer any more.
    pub(super) fn leave_unanswered(&mut self, id: SessionId) {
        let client = self.sessions[id].client.udp_mut();
        client.queue.clear(&self.shared.buffered);
        if let Some(rank) = client.rank.take() {
            self.udp.unanswered.remove(&rank);
            self.shared.udp.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Undoes [`Worker::insert_udp`] for a session that is being closed.
    pub fn release_udp(&mut self, id: SessionId) {
        let session = &self.sessions[id];
        let client = session.client.udp();
        self.count_dropped(client.queue.unsent().len());
        self.udp
            .sessions
            .remove(&(session.client_address, client.local));
        client.port.sessions.fetch_sub(1, Ordering::SeqCst);
        self.shared.udp.open.fetch_sub(1, Ordering::Relaxed);
        self.leave_unanswered(id);
    }
}
