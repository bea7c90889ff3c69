//! Lists, counts and closes open sessions for operator commands. Each worker handles its own
//! sessions, as a task in its event loop.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::worker::Worker;
use super::{End, Proxy, View};
use crate::config::{ServiceId, no_such_service};
use crate::groups::{GroupName, Machine, Named, StickId};
use crate::net::address::{Endpoint, Port};
use crate::stick_table::question::Question;
use crate::stick_table::{AddressFilter, Cursor, Key};

/// The maximum number of sessions that a worker lists in one call. The worker relays nothing during
/// the call.
const DESCRIBED_AT_ONCE: usize = 200;

/// How long an operator command waits for the workers to respond.
const WORKER_TIMEOUT: Duration = Duration::from_secs(1);

/// A filter that selects open sessions. A session must match every field that is set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    pub address: Option<AddressFilter>,
    /// Selects sessions of any of these groups, which may have been removed.
    pub groups: Option<Vec<StickId>>,
    pub services: Option<Vec<ServiceId>>,
    /// Selects sessions by the address of their server, whatever has become of their groups.
    pub machine: Option<Machine>,
    /// Selects the session that connects to its server from this address and port.
    pub source: Option<SocketAddr>,
    /// Selects sessions whose key contains exactly these bytes from the client's first message.
    pub message: Option<Vec<u8>>,
    /// Selects sessions of the client with this key that are connected to a group other than the
    /// given one.
    pub elsewhere: Option<(Key, StickId)>,
}

impl From<&Question> for Selection {
    fn from(question: &Question) -> Selection {
        match question {
            Question::InGroup(group) => Selection {
                groups: Some(vec![*group]),
                ..Selection::default()
            },
            Question::Elsewhere { key, group, .. } => Selection {
                elsewhere: Some((key.clone(), *group)),
                ..Selection::default()
            },
        }
    }
}

/// A snapshot of one open TCP connection or UDP session.
#[derive(Clone, Debug)]
pub(crate) struct OpenSession {
    pub client: SocketAddr,
    pub key: Key,
    pub port: Port,
    pub service: Option<String>,
    /// The stick id of the session's group, or `None` if no group is assigned yet.
    pub group: Option<StickId>,
    /// The server that the session is connected to, or `None` if it is not connected yet.
    pub target: Option<Endpoint>,
    /// The local address and port of the socket to the server, if it has them.
    pub source: Option<SocketAddr>,
    pub age: Duration,
    pub idle: Duration,
    /// The number of bytes sent to the target, and the number sent to the client.
    pub bytes: (u64, u64),
    /// Whether the client's connection no longer exists.
    pub is_client_gone: bool,
    /// Whether the client has closed its side after waiting in vain for the server's first byte.
    pub is_given_up: bool,
}

/// The error when a worker does not respond in time, or is paused for an upgrade or evacuation.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a worker is too busy to answer; try again")]
pub(crate) struct WorkerBusy;

/// The reason why a group, machine or service cannot be turned into a [`Selection`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum SelectError {
    /// The name is unknown or ambiguous.
    #[error("{0}")]
    Name(String),
    #[error(transparent)]
    Busy(#[from] WorkerBusy),
}

impl View {
    /// Selects the sessions of the configured or removed group with this id or name.
    ///
    /// # Errors
    /// There is no such group, several groups have the name, or the removed group has no sessions.
    pub(crate) fn select_group(&self, wanted: &str) -> Result<Selection, SelectError> {
        let groups = &self.generation().groups;
        let in_use = || self.sessions_by_group(&Selection::default());
        let ids = match groups.resolve(wanted).map_err(SelectError::Name)? {
            Named::Configured(group) => {
                let full_name = group.settings.full_name().unwrap_or_default();
                let is_short = wanted != full_name && wanted.parse::<u32>().is_err();
                if is_short && in_use()?.keys().any(|&id| groups.name_of(id).is_none()) {
                    return Err(SelectError::Name(format!(
                        "{wanted:?} may also mean a removed group; for the configured one, use {full_name}"
                    )));
                }
                vec![group.stick_id]
            }
            Named::Removed(name) => {
                let (mut ids, in_use) = (groups.ids_of_removed(&name), in_use()?);
                ids.retain(|id| in_use.contains_key(id));
                ids
            }
            Named::Number(number) => vec![StickId(number)],
            Named::Unknown => Vec::new(),
        };
        if ids.is_empty() {
            return Err(SelectError::Name(groups.why_missing(wanted)));
        }
        Ok(Selection {
            groups: Some(ids),
            ..Selection::default()
        })
    }

    /// Adds addresses to the `machine` of `--host`: if groups have the machine's host name as a
    /// target, the machine gets the addresses to which that name has resolved.
    ///
    /// # Errors
    /// The machine has neither a group nor a session.
    pub(crate) fn select_machine(&self, mut machine: Machine) -> Result<Machine, SelectError> {
        let groups = &self.generation().groups;
        machine.add_addresses_from(groups);
        let selection = Selection {
            machine: Some(machine.clone()),
            ..Selection::default()
        };
        if groups.at(&machine).next().is_none() && self.count_sessions(&selection, false)? == 0 {
            let why = "no group has a target at that host, and no connection leads there; \
                       `tcpffee status --all` lists the groups";
            return Err(SelectError::Name(why.to_owned()));
        }
        Ok(machine)
    }

    /// Returns the id of the configured or removed service with this name.
    ///
    /// # Errors
    /// The service is not configured, and has no sessions.
    pub(crate) fn select_service(&self, name: &str) -> Result<ServiceId, SelectError> {
        let (config, id) = (&self.generation().config, ServiceId::of(name));
        let selection = Selection {
            services: Some(vec![id]),
            ..Selection::default()
        };
        if config.service(id).is_none() && self.count_sessions(&selection, false)? == 0 {
            let names = config.services.iter().filter_map(|it| it.name.as_deref());
            return Err(SelectError::Name(no_such_service(
                name,
                &Vec::from_iter(names),
            )));
        }
        Ok(id)
    }

    /// Returns the name of a configured or removed group, or `None` if the name is forgotten.
    pub(crate) fn group_name(&self, id: StickId) -> Option<GroupName> {
        self.generation().groups.name_of(id)
    }

    /// Returns up to `limit` selected sessions, starting at the cursor `from`. Also returns the
    /// cursor of the next page, or `None` after the last page. A session that stays open appears on
    /// exactly one page.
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

    /// Returns the number of selected sessions, and closes them if `close` is true.
    pub(crate) fn count_sessions(
        &self,
        selection: &Selection,
        close: bool,
    ) -> Result<u64, WorkerBusy> {
        let selection = selection.clone();
        let counts = self.ask_workers(move |it| it.count(&selection, close))?;
        Ok(counts.into_iter().sum())
    }

    /// Returns the servers that open sessions use, whatever has become of their groups.
    pub(crate) fn servers_in_use(&self) -> Result<Vec<Endpoint>, WorkerBusy> {
        let servers = self.ask_workers(Worker::servers_in_use)?;
        Ok(servers.into_iter().flatten().collect())
    }

    /// Counts the selected sessions of each group that has any, including removed groups.
    pub(crate) fn sessions_by_group(
        &self,
        selection: &Selection,
    ) -> Result<HashMap<StickId, u64>, WorkerBusy> {
        let (selection, mut counts) = (selection.clone(), HashMap::new());
        let of_workers = self.ask_workers(move |it| it.count_by_group(&selection))?;
        for (group, count) in of_workers.into_iter().flatten() {
            *counts.entry(group).or_default() += count;
        }
        Ok(counts)
    }

    /// Runs `question` on all workers at the same time, and returns their answers.
    fn ask_workers<T: Send + 'static>(
        &self,
        question: impl Fn(&mut Worker) -> T + Clone + Send + 'static,
    ) -> Result<Vec<T>, WorkerBusy> {
        let answers = self.shared.workers.iter().map(|handle| {
            let question = question.clone();
            // Fail if the worker is paused, because an upgrade may already have copied its sessions
            // to the new process.
            handle.try_call(move |it| (!it.is_paused()).then(|| question(it)))
        });
        let deadline = Instant::now() + WORKER_TIMEOUT;
        let answers = Vec::from_iter(answers).into_iter();
        let answers = answers.map(|answer| answer?.recv_deadline(deadline).ok()?);
        answers.collect::<Option<_>>().ok_or(WorkerBusy)
    }
}

impl Proxy {
    /// Counts the selected sessions, and closes them if `close` is true. Unlike
    /// [`View::count_sessions`], this works while the workers are stopped by [`Proxy::pause`].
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
    /// Describes up to `most` selected sessions, starting at the arena index `from`. Also returns
    /// the index of the next selected session, if there is one.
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

    fn servers_in_use(&mut self) -> Vec<Endpoint> {
        let sessions = self.sessions().0.starting_at(0);
        let servers = HashSet::<_>::from_iter(sessions.filter_map(|(_, it)| it.endpoint()));
        servers.into_iter().cloned().collect()
    }

    fn count_by_group(&mut self, selection: &Selection) -> HashMap<StickId, u64> {
        let ((sessions, cx), mut counts) = (self.sessions(), HashMap::new());
        let selected = sessions
            .starting_at(0)
            .filter(|(_, it)| it.is_selected(cx, selection));
        for group in selected.filter_map(|(_, it)| it.assigned_id()) {
            *counts.entry(group).or_default() += 1;
        }
        counts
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
