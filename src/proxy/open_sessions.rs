//! Lists, counts and closes open sessions for operators. Each worker does that for its own, between two
//! turns.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::worker::Worker;
use super::{End, Proxy, View};
use crate::config::ServiceId;
use crate::groups::StickId;
use crate::net::address::{Endpoint, Port};
use crate::stick_table::question::Question;
use crate::stick_table::{AddressFilter, Cursor, Key};

/// The most sessions that a worker describes at once. Its traffic waits meanwhile.
const DESCRIBED_AT_ONCE: usize = 200;

/// How long the workers may take to answer.
const WORKER_TIMEOUT: Duration = Duration::from_secs(1);

/// Which sessions are meant. Groups are named by their stick ids.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    pub address: Option<AddressFilter>,
    pub group: Option<StickId>,
    pub services: Option<Vec<ServiceId>>,
    /// Those whose key has this part of a first message.
    pub message: Option<Vec<u8>>,
    /// Those of this client that are connected to another group than this one.
    pub elsewhere: Option<(Key, StickId)>,
}

impl From<&Question> for Selection {
    fn from(question: &Question) -> Selection {
        match question {
            Question::InGroup(group) => Selection {
                group: Some(*group),
                ..Selection::default()
            },
            Question::Elsewhere { key, group, .. } => Selection {
                elsewhere: Some((key.clone(), *group)),
                ..Selection::default()
            },
        }
    }
}

/// A TCP connection or UDP session at one moment.
#[derive(Clone, Debug)]
pub(crate) struct OpenSession {
    pub client: SocketAddr,
    pub key: Key,
    pub port: Port,
    pub service: Option<String>,
    /// The stick id and the name.
    pub group: Option<(StickId, Option<String>)>,
    /// `None` until it is connected.
    pub target: Option<Endpoint>,
    pub age: Duration,
    pub idle: Duration,
    /// To the target, and to the client.
    pub bytes: (u64, u64),
}

/// A worker has not answered in time, or stands still for an upgrade.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a worker is too busy to answer; try again")]
pub(crate) struct WorkerBusy;

impl View {
    /// Up to `limit` sessions from a position on, and where to continue. One that stays open is listed
    /// once.
    pub(crate) fn sessions(
        &self,
        selection: &Selection,
        from: Cursor,
        limit: usize,
    ) -> Result<(Vec<OpenSession>, Option<Cursor>), WorkerBusy> {
        let (mut worker, mut slot) = ((from.to_u64() >> 32) as usize, from.to_u64() as u32);
        let mut found = Vec::new();
        while let Some(handle) = self.shared.workers.get(worker) {
            let room = limit.saturating_sub(found.len()).min(DESCRIBED_AT_ONCE);
            if room == 0 {
                let next = Cursor::from_u64((worker as u64) << 32 | u64::from(slot));
                return Ok((found, Some(next)));
            }
            let selection = selection.clone();
            let page = handle.try_call(move |worker| worker.describe(&selection, slot, room));
            let page = page.and_then(|it| it.recv_timeout(WORKER_TIMEOUT).ok());
            let (sessions, next) = page.ok_or(WorkerBusy)?;
            found.extend(sessions);
            (worker, slot) = next.map_or((worker + 1, 0), |next| (worker, next));
        }
        Ok((found, None))
    }

    /// Counts sessions, and with `close` ends them.
    pub(crate) fn count_sessions(
        &self,
        selection: &Selection,
        close: bool,
    ) -> Result<u64, WorkerBusy> {
        let counts = self.shared.workers.iter().map(|handle| {
            let selection = selection.clone();
            // The new process of an upgrade may have the sessions of a paused worker.
            handle.try_call(move |it| (!it.is_paused()).then(|| it.count(&selection, close)))
        });
        let deadline = Instant::now() + WORKER_TIMEOUT;
        let counts = Vec::from_iter(counts).into_iter();
        let counts = counts.map(|count| count?.recv_deadline(deadline).ok()?);
        counts.sum::<Option<u64>>().ok_or(WorkerBusy)
    }
}

impl Proxy {
    /// [`View::count_sessions`] for the caller of [`Proxy::pause`].
    pub(crate) fn count_paused(&self, selection: &Selection, close: bool) -> u64 {
        let count = |worker| {
            let selection = selection.clone();
            let count = self.on_worker(worker, move |it| it.count(&selection, close));
            count.recv().unwrap_or(0)
        };
        (0..self.shared.workers.len()).map(count).sum()
    }
}

impl Worker {
    /// Also returns the slot of the next selected session.
    fn describe(
        &mut self,
        selection: &Selection,
        from: u32,
        most: usize,
    ) -> (Vec<OpenSession>, Option<u32>) {
        let (sessions, cx) = self.sessions();
        let mut selected = sessions
            .starting_at(from)
            .filter(|(_, it)| it.is_selected(cx, selection));
        let described = selected.by_ref().take(most).map(|(_, it)| it.describe(cx));
        (described.collect(), selected.next().map(|(id, _)| id.index))
    }

    fn count(&mut self, selection: &Selection, close: bool) -> u64 {
        let (sessions, cx) = self.sessions();
        let selected = sessions
            .starting_at(0)
            .filter(|(_, it)| it.is_selected(cx, selection));
        let ids: Vec<_> = selected.map(|(id, _)| id).collect();
        if close {
            ids.iter()
                .for_each(|&id| sessions.close(cx, id, End::ClosedByOperator));
        }
        ids.len() as u64
    }
}
