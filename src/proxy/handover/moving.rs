//! The proxy's part of an evacuation on the machine that is being left: sends the sessions at
//! `movable_addresses` to another machine.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};
use serde::{Deserialize, Serialize};

use super::{HandedSessions, SESSIONS_PER_MESSAGE, result_of};
use crate::net::channel::{Descriptor, Outgoing};
use crate::net::sys;
use crate::proxy::session::AnySession;
use crate::proxy::sockets::repair::{Addresses, SocketCopy};
use crate::proxy::sockets::udp_ports::Steering;
use crate::proxy::worker::Worker;
use crate::proxy::worker::arena::SessionId;
use crate::proxy::{End, HandedRates, Proxy};
use crate::util::counted;

/// No further session is added to a message once the message has this many attached bytes.
const MESSAGE_BYTES: usize = 1024 * 1024;

/// A batch of evacuated sessions for one worker of the receiving machine, with the copied state of
/// their sockets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MovedSessions {
    pub(super) sessions: HandedSessions,
    pub(super) sockets: Vec<(Descriptor, SocketCopy)>,
}

/// The plan and outcome of an evacuation: which sessions move, which cannot move, and how many are
/// unaffected.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    /// The sessions of each worker, indexed by worker number.
    shares: Vec<Share>,
    /// The sessions that were sent to the other machine, in the order of sending. Each has the
    /// index of its worker.
    sent: Vec<(usize, SessionId)>,
}

#[derive(Clone, Debug, Default)]
struct Share {
    /// The sessions that are planned to move, oldest first. A session that later fails to move
    /// stays here, and is also added to `stranded`.
    moving: Vec<SessionId>,
    /// The sessions whose local address moves but that cannot move with it, each with the reason.
    stranded: Vec<(SessionId, String)>,
    /// The number of sessions whose local address is not in `movable_addresses`.
    staying: usize,
}

impl Share {
    fn moved(&self) -> impl Iterator<Item = SessionId> {
        let stranded = BTreeSet::from_iter(self.stranded.iter().map(|it| it.0.index));
        self.moving
            .iter()
            .copied()
            .filter(move |it| !stranded.contains(&it.index))
    }
}

/// One message for the other machine, its attached bytes, and the worker index and id of each
/// session in it.
type Copied = (MovedSessions, Vec<u8>, Vec<(usize, SessionId)>);

impl Departure {
    pub fn moving(&self) -> usize {
        self.shares.iter().map(|it| it.moved().count()).sum()
    }

    /// Marks the sessions that the other machine could not recreate as unable to move. `refused`
    /// comes from [`super::Arrival::refused`].
    pub fn note_refused(&mut self, refused: Vec<(usize, String)>) {
        for (number, reason) in refused {
            if let Some(&(worker, id)) = self.sent.get(number) {
                self.shares[worker].stranded.push((id, reason));
            }
        }
    }

    /// Returns one line of text for each reason why sessions do not move, with their number. A line
    /// begins with `end` for sessions that lose their address, and with `stay` for sessions at
    /// other addresses.
    pub fn losses(&self, end: &str, stay: &str) -> Vec<String> {
        let staying = self.shares.iter().map(|it| it.staying as u64).sum();
        let mut counts = BTreeMap::from([((stay, "at other addresses"), staying)]);
        for (_, reason) in self.shares.iter().flat_map(|it| &it.stranded) {
            *counts.entry((end, reason)).or_default() += 1;
        }
        counts.retain(|_, count| *count > 0);
        let line = |((what, reason), count)| {
            format!("{what}: {} ({reason})", counted(count, "connection"))
        };
        counts.into_iter().map(line).collect()
    }
}

/// The steps of an evacuation on the machine that the sessions leave.
impl Proxy {
    /// Runs `job` on all workers in parallel, and returns their results. This thread runs
    /// `meanwhile` before it waits for the workers.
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

    /// Makes the listeners of `movable_addresses` and of wildcard addresses drop new SYNs if
    /// `holds_back` is true, so that new clients retry. With false, the listeners accept handshakes
    /// again.
    pub(crate) fn hold_back_handshakes(&self, holds_back: bool) -> io::Result<()> {
        let job = move |_, worker: &mut Worker| {
            let (listeners, _, cx) = worker.accepting();
            listeners.hold_back_handshakes(cx, holds_back)
        };
        self.on_workers(job, || Ok(())).map(drop)
    }

    /// Predicts which sessions could move if the addresses in `moving` were evacuated now. Changes
    /// nothing.
    pub(crate) fn foresee_departure(&self, moving: &[IpAddr]) -> io::Result<Departure> {
        self.departure(moving, foresee_share)
    }

    /// Accepts the clients that are queued at `movable_addresses`, determines which sessions move,
    /// and prepares them for copying. The proxy must be paused, and incoming packets for the
    /// addresses in `moving` must be blocked.
    pub(crate) fn plan_departure(&self, moving: &[IpAddr]) -> io::Result<Departure> {
        self.departure(moving, plan_share)
    }

    fn departure(
        &self,
        moving: &[IpAddr],
        share: fn(&mut Worker, &Addresses) -> io::Result<Share>,
    ) -> io::Result<Departure> {
        let addresses = Arc::new(Addresses {
            movable: moving.to_vec(),
            own: sys::interface_addresses()?,
        });
        let shares = self.on_workers(move |_, worker| share(worker, &addresses), || Ok(()))?;
        Ok(Departure {
            shares,
            sent: Vec::new(),
        })
    }

    /// Copies the sessions that move to the other machine, and passes them to `send`. `workers` is
    /// the number of workers of the receiving proxy. The sessions' outgoing packets must be
    /// blocked, so that the sockets send nothing after they are copied.
    pub(crate) fn copy_departure(
        &self,
        departure: &mut Departure,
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
                .try_for_each(|(some, bytes, ids): Copied| {
                    departure.sent.extend(ids);
                    send(some, &bytes)
                })
        };
        let failed = self.on_workers(copy, send_all)?;
        for (share, failed) in departure.shares.iter_mut().zip(failed) {
            share.stranded.extend(failed);
        }
        Ok(())
    }

    /// Returns the clients' connection rates, so that the receiving machine can continue to limit
    /// them.
    pub(crate) fn client_rates(&self) -> HandedRates {
        self.shared.client_rates.hand_over(self.shared.clock.now())
    }

    /// Resumes the sessions on this machine after a failed evacuation that paused them for `pause`.
    /// Their packets must be unblocked first.
    pub(crate) fn cancel_departure(&self, departure: &Departure, pause: Duration) {
        self.for_each_share(departure, move |worker, share| {
            let (sessions, cx) = worker.sessions();
            for &id in &share.moving {
                sessions.step(cx, id, |session, cx| session.stay(cx, pause));
            }
        });
    }

    /// Closes the sessions that now continue on the other machine, without sending a FIN or reset
    /// to their peers.
    pub(crate) fn close_moved(&self, departure: &Departure) {
        self.for_each_share(departure, |worker, share| {
            let (sessions, cx) = worker.sessions();
            for id in share.moved() {
                sessions.close(cx, id, End::Moved);
            }
        });
    }

    /// Resets the sessions that could not move to the other machine. Their packets must be
    /// unblocked first.
    pub(crate) fn reset_stranded(&self, departure: &Departure) {
        self.for_each_share(departure, |worker, share| {
            let (sessions, cx) = worker.sessions();
            for &(id, _) in &share.stranded {
                sessions.close(cx, id, End::NotMoved);
            }
        });
    }

    /// Resets the sessions at an address that this machine has lost, so that their servers close
    /// them too. Returns the number of these sessions.
    pub(crate) fn reset_at(&self, address: IpAddr) -> io::Result<usize> {
        let reset = move |_, worker: &mut Worker| {
            let (sessions, cx) = worker.sessions();
            let lost = sessions
                .starting_at(0)
                .filter(|(_, it)| it.movable_address(cx) == Some(address));
            let lost = Vec::from_iter(lost.map(|(id, _)| id));
            for &id in &lost {
                sessions.close(cx, id, End::NotMoved);
            }
            Ok(lost.len())
        };
        Ok(self.on_workers(reset, || Ok(()))?.into_iter().sum())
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
        // Ignore the result: the call fails only if a worker has exited.
        let _ = self.on_workers(job, || Ok(()));
    }
}

fn foresee_share(worker: &mut Worker, addresses: &Addresses) -> io::Result<Share> {
    let (sessions, cx) = worker.sessions();
    let mut all: Vec<_> = sessions.starting_at(0).collect();
    all.sort_by_key(|(_, session)| session.accepted());
    let mut share = Share::default();
    for (id, session) in all {
        if session.movable_address(cx).is_none() {
            share.staying += 1;
        } else if let Some(reason) = session.obstacle(addresses) {
            share.stranded.push((id, reason.to_owned()));
        } else {
            share.moving.push(id);
        }
    }
    Ok(share)
}

fn plan_share(worker: &mut Worker, addresses: &Addresses) -> io::Result<Share> {
    let (listeners, sessions, cx) = worker.accepting();
    listeners.accept_movable(sessions, cx)?;
    let share = foresee_share(worker, addresses)?;
    let (sessions, cx) = worker.sessions();
    for &id in &share.moving {
        let prepared = sessions.step(cx, id, |session, cx| Ok(session.prepare_to_move(cx)));
        prepared.transpose()?;
    }
    Ok(share)
}

/// Copies one worker's moving sessions, and sends them in batches through `to_sender`. Returns the
/// sessions that could not be copied, each with the reason.
fn copy_share(
    worker: &mut Worker,
    moving: &[SessionId],
    workers: usize,
    to_sender: &Sender<Copied>,
) -> io::Result<Vec<(SessionId, String)>> {
    let mut failed = Vec::new();
    let (sessions, cx) = worker.sessions();
    let mut by_worker: BTreeMap<usize, Vec<(SessionId, &AnySession)>> = BTreeMap::new();
    for (id, session) in moving
        .iter()
        .filter_map(|&id| Some((id, sessions.get(id)?)))
    {
        let to = Steering::Plain.worker_of(session.client_address(), workers);
        by_worker.entry(to).or_default().push((id, session));
    }
    for (worker, left) in by_worker {
        let mut left = left.into_iter().peekable();
        while left.peek().is_some() {
            let (mut attached, mut sessions, mut sockets) =
                (Outgoing::default(), Vec::new(), Vec::new());
            let (mut some, mut ids) = (left.by_ref().take(SESSIONS_PER_MESSAGE), Vec::new());
            while attached.byte_count() < MESSAGE_BYTES
                && let Some((id, session)) = some.next()
            {
                let mut handed = session.hand_over(cx, &mut attached);
                let before = sockets.len();
                if let Err(error) = handed.copy_sockets(&mut attached, &mut sockets) {
                    sockets.truncate(before);
                    failed.push((id, format!("the socket cannot be copied: {error}")));
                    continue;
                }
                sessions.push(handed);
                ids.push((cx.index, id));
            }
            let sessions = HandedSessions { worker, sessions };
            let message = (
                MovedSessions { sessions, sockets },
                attached.into_bytes(),
                ids,
            );
            to_sender
                .send(message)
                .map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
    }
    Ok(failed)
}
