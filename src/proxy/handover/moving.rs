//! The proxy's part of an evacuation: the sessions at `movable_addresses` go to another machine.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};
use serde::{Deserialize, Serialize};

use super::{Adoption, HandedSessions, SESSIONS_PER_MESSAGE, result_of};
use crate::net::channel::{Descriptor, Incoming, Outgoing};
use crate::net::sys;
use crate::proxy::session::AnySession;
use crate::proxy::sockets::repair::{Addresses, SocketCopy};
use crate::proxy::sockets::udp_ports::worker_of;
use crate::proxy::worker::Worker;
use crate::proxy::worker::arena::SessionId;
use crate::proxy::{End, HandedRates, Proxy};

/// A message ends when it has so many attached bytes.
const MESSAGE_BYTES: usize = 1024 * 1024;

/// Some sessions for one worker of the other machine, with copies of their sockets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MovedSessions {
    sessions: HandedSessions,
    sockets: Vec<(Descriptor, SocketCopy)>,
}

/// What becomes of the sessions of a paused proxy.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    /// By worker.
    shares: Vec<Share>,
}

#[derive(Clone, Debug, Default)]
struct Share {
    /// The oldest first.
    moving: Vec<SessionId>,
    /// They lose their address and cannot follow it, each for this reason.
    stranded: Vec<(SessionId, &'static str)>,
    /// The number of those at other addresses.
    staying: usize,
}

impl Departure {
    pub fn moving(&self) -> usize {
        self.shares.iter().map(|it| it.moving.len()).sum()
    }

    pub fn staying(&self) -> usize {
        self.shares.iter().map(|it| it.staying).sum()
    }

    /// How many cannot move, by the reason.
    pub fn stranded(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = BTreeMap::new();
        for (_, reason) in self.shares.iter().flat_map(|it| &it.stranded) {
            *counts.entry(*reason).or_default() += 1;
        }
        counts
    }
}

/// The machine that the sessions leave.
impl Proxy {
    /// Has all workers call `job` at the same time. `meanwhile` runs before their results are awaited.
    fn on_workers<T: Send + 'static>(
        &self,
        job: impl Fn(usize, &mut Worker) -> io::Result<T> + Clone + Send + 'static,
        meanwhile: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Vec<T>> {
        let jobs = std::iter::repeat_n(job, self.workers()).enumerate();
        let jobs = jobs.map(|(index, job)| self.on_worker(index, move |it| job(index, it)));
        let jobs: Vec<_> = jobs.collect();
        let own = meanwhile();
        let results: Vec<_> = jobs.iter().map(result_of).collect();
        own.and(results.into_iter().collect())
    }

    /// New clients of movable addresses have to repeat their SYN, or are taken again.
    pub(crate) fn hold_back_handshakes(&self, holds_back: bool) -> io::Result<()> {
        let job = move |_, worker: &mut Worker| {
            let (listeners, _, cx) = worker.accepting();
            listeners.hold_back_handshakes(cx, holds_back)
        };
        self.on_workers(job, || Ok(())).map(drop)
    }

    /// The number of sessions at movable addresses.
    pub(crate) fn movable_sessions(&self) -> io::Result<usize> {
        let count = |_, worker: &mut Worker| {
            let (sessions, cx) = worker.sessions();
            let all = sessions.starting_at(0);
            Ok(all.filter(|(_, it)| it.is_at_movable_address(cx)).count())
        };
        Ok(self.on_workers(count, || Ok(()))?.into_iter().sum())
    }

    /// Accepts the clients that wait, and finds out which sessions move. The proxy is paused, and no
    /// packet arrives any more.
    pub(crate) fn plan_departure(&self) -> io::Result<Departure> {
        let addresses = Arc::new(Addresses {
            movable: self.in_force().config.movable_addresses.clone(),
            own: sys::interface_addresses()?,
        });
        let plan = move |_, worker: &mut Worker| plan_share(worker, &addresses);
        let shares = self.on_workers(plan, || Ok(()))?;
        Ok(Departure { shares })
    }

    /// Sends copies of the sessions to a proxy with so many `workers`. No packet leaves any more.
    pub(crate) fn copy_departure(
        &self,
        departure: &Departure,
        workers: usize,
        mut send: impl FnMut(MovedSessions, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let (to_sender, copied) = bounded(2);
        let shares = Arc::new(departure.shares.clone());
        let copy = move |index: usize, worker: &mut Worker| {
            copy_share(worker, &shares[index].moving, workers, &to_sender)
        };
        let send_all = || {
            copied
                .into_iter()
                .try_for_each(|(some, bytes)| send(some, &bytes))
        };
        self.on_workers(copy, send_all).map(drop)
    }

    /// For the other machine: how fast the clients have connected.
    pub(crate) fn client_rates(&self) -> HandedRates {
        self.shared.client_rates.hand_over(self.shared.clock.now())
    }

    /// The sessions go on here. Their packets are not blocked any more.
    pub(crate) fn cancel_departure(&self, departure: &Departure, pause: Duration) {
        self.for_each_share(departure, move |worker, share| {
            let (sessions, cx) = worker.sessions();
            for &id in &share.moving {
                sessions.step(cx, id, |session, cx| session.stay(cx, pause));
            }
        });
    }

    /// The sessions go on elsewhere: closes them without a word to their peers.
    pub(crate) fn close_moved(&self, departure: &Departure) {
        self.for_each_share(departure, |worker, share| {
            let (sessions, cx) = worker.sessions();
            for &id in &share.moving {
                sessions.close(cx, id, End::Moved);
            }
        });
    }

    /// Resets the sessions that could not move. Their packets are not blocked any more.
    pub(crate) fn reset_stranded(&self, departure: &Departure) {
        self.for_each_share(departure, |worker, share| {
            let (sessions, cx) = worker.sessions();
            for &(id, _) in &share.stranded {
                sessions.close(cx, id, End::NotMoved);
            }
        });
    }

    fn for_each_share(
        &self,
        departure: &Departure,
        act: impl Fn(&mut Worker, &Share) + Clone + Send + 'static,
    ) {
        let shares = Arc::new(departure.shares.clone());
        let job = move |index: usize, worker: &mut Worker| {
            shares.get(index).inspect(|share| act(worker, share));
            Ok(())
        };
        // It fails only if a worker has ended.
        let _ = self.on_workers(job, || Ok(()));
    }
}

fn plan_share(worker: &mut Worker, addresses: &Addresses) -> io::Result<Share> {
    let (listeners, sessions, cx) = worker.accepting();
    listeners.accept_movable(sessions, cx)?;
    let mut all: Vec<_> = sessions.starting_at(0).collect();
    all.sort_by_key(|(_, session)| session.accepted());
    let mut share = Share::default();
    for (id, session) in all {
        if !session.is_at_movable_address(cx) {
            share.staying += 1;
        } else if let Some(reason) = session.obstacle(addresses) {
            share.stranded.push((id, reason));
        } else {
            share.moving.push(id);
        }
    }
    for &id in &share.moving {
        let prepared = sessions.step(cx, id, |session, cx| Ok(session.prepare_to_move(cx)));
        prepared.transpose()?;
    }
    Ok(share)
}

fn copy_share(
    worker: &mut Worker,
    moving: &[SessionId],
    workers: usize,
    to_sender: &Sender<(MovedSessions, Vec<u8>)>,
) -> io::Result<()> {
    let (sessions, cx) = worker.sessions();
    let mut by_worker: BTreeMap<usize, Vec<&AnySession>> = BTreeMap::new();
    for session in moving.iter().filter_map(|&id| sessions.get(id)) {
        let to = worker_of(session.client_address(), workers);
        by_worker.entry(to).or_default().push(session);
    }
    for (worker, left) in by_worker {
        let mut left = left.into_iter().peekable();
        while left.peek().is_some() {
            let (mut attached, mut sessions, mut sockets) =
                (Outgoing::default(), Vec::new(), Vec::new());
            while sessions.len() < SESSIONS_PER_MESSAGE
                && attached.byte_count() < MESSAGE_BYTES
                && let Some(session) = left.next()
            {
                let mut handed = session.hand_over(cx, &mut attached);
                handed.copy_sockets(&mut attached, &mut sockets)?;
                sessions.push(handed);
            }
            let sessions = HandedSessions { worker, sessions };
            let message = (MovedSessions { sessions, sockets }, attached.into_bytes());
            to_sender
                .send(message)
                .map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
    }
    Ok(())
}

/// Sessions from another machine whose sockets are made, but not started. Dropping it leaves no trace.
#[derive(Debug, Default)]
pub(crate) struct Arrival {
    messages: Vec<(MovedSessions, Incoming)>,
}

impl Arrival {
    /// Makes the sockets of one message.
    pub fn add(&mut self, moved: MovedSessions, bytes: Vec<u8>) -> io::Result<()> {
        let mut attached = Incoming::of_bytes(bytes);
        for (descriptor, copy) in &moved.sockets {
            let socket = copy.restore(&attached)?;
            attached.put(*descriptor, socket)?;
        }
        self.messages.push((moved, attached));
        Ok(())
    }

    pub fn sessions(&self) -> usize {
        let messages = self.messages.iter();
        messages.map(|(it, _)| it.sessions.sessions.len()).sum()
    }

    /// Nothing can be undone now, so a socket that fails is left to the relay.
    fn for_each_socket(&self, step: fn(&SocketCopy, &OwnedFd) -> io::Result<()>) {
        for (moved, attached) in &self.messages {
            for (descriptor, copy) in &moved.sockets {
                if let Some(Err(error)) = attached.borrow(*descriptor).map(|it| step(copy, it)) {
                    log::debug!("a connection from another node cannot go on: {error}");
                }
            }
        }
    }
}

/// The machine that gets the sessions.
impl Proxy {
    /// How many more connections `max_connections` allows.
    pub(crate) fn room(&self) -> usize {
        self.shared
            .connections
            .max()
            .saturating_sub(self.connections())
    }

    /// Goes on with the sessions. This machine has their address; `unblock` lets its packets in. The
    /// other machine's clock is `behind_ms`.
    pub(crate) fn welcome(
        &self,
        arrival: Arrival,
        (rates, behind_ms): (HandedRates, i64),
        unblock: impl FnOnce(),
    ) -> io::Result<()> {
        // Or a datagram could begin a second session before its own is here.
        self.pause();
        arrival.for_each_socket(SocketCopy::end_stream);
        unblock();
        arrival.for_each_socket(SocketCopy::start);
        self.shared.client_rates.add(rates, behind_ms);
        let mut adoption = Adoption::begin(self);
        adoption.is_arrival = true;
        let mut messages = arrival.messages.into_iter();
        let added =
            messages.try_for_each(|(moved, attached)| adoption.add(moved.sessions, attached));
        let finished = adoption.finish();
        self.resume();
        added.and(finished)
    }
}
