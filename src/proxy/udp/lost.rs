//! Starts sessions that continue those which another process has lost.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::Listeners;
use super::room::make_room;
use crate::net::bind_source::usual_source;
use crate::proxy::generation::ServiceView;
use crate::proxy::lasting::{Ends, Record};
use crate::proxy::session::{AnySession, Reopened, Session};
use crate::proxy::worker::{Context, Sessions};
use crate::proxy::{End, View};
use crate::util::clock::Millis;

/// How much earlier than the process a client may have noticed that an address has arrived.
const ARRIVAL_LAG: Duration = Duration::from_secs(1);
/// The number of UDP sessions that the workers continue at a time. They relay nothing meanwhile.
const CONTINUED_AT_ONCE: usize = 256;

/// The lost sessions that the workers are about to continue. Meanwhile their clients get no new session, and
/// new sessions avoid their ports. A server would otherwise take one client for another.
#[derive(Debug)]
pub struct Awaited {
    /// The client's and the local address of each session.
    pub flows: HashSet<(SocketAddr, SocketAddr)>,
    pub ports: HashSet<u16>,
}

impl View {
    /// Lets the workers continue UDP sessions that were lost `age` ago, from their old source addresses and ports.
    /// Sessions that the same clients have begun since `arrived` are replaced. Returns how many continue.
    pub(crate) fn continue_sessions(&self, lost: &[Record], age: Duration, arrived: Millis) -> u64 {
        self.shared.udp.awaited.store(Some(Arc::new(Awaited {
            flows: lost
                .iter()
                .map(|it| (it.client.peer, it.client.local))
                .collect(),
            ports: lost
                .iter()
                .filter_map(|it| Some(it.server?.local.port()))
                .collect(),
        })));
        let continue_some = |some: &[Record]| -> u64 {
            let some = Arc::<[Record]>::from(some);
            let calls = self.shared.workers.iter().map(|worker| {
                let some = Arc::clone(&some);
                worker.call(move |it| it.continue_sessions(&some, age, arrived))
            });
            Vec::from_iter(calls)
                .iter()
                .filter_map(|it| it.recv().ok())
                .sum()
        };
        // Repeat an incomplete batch, because a session that has been replaced since may have had a needed port.
        let counts = Vec::from_iter(
            lost.chunks(CONTINUED_AT_ONCE)
                .map(|it| (it, continue_some(it))),
        );
        let complete = |(some, count): (&[Record], u64)| {
            count
                + if count < some.len() as u64 {
                    continue_some(some)
                } else {
                    0
                }
        };
        let count = counts.into_iter().map(complete).sum();
        self.shared.udp.awaited.store(None);
        count
    }
}

/// Continues those `lost` sessions whose datagrams this worker receives, and returns their number. They were
/// lost `age` ago, and their address has `arrived` at the given time.
pub(in crate::proxy) fn continue_sessions(
    listeners: &Listeners,
    sessions: &mut Sessions,
    cx: &mut Context,
    lost: &[Record],
    (age, arrived): (Duration, Millis),
) -> u64 {
    let mut ports = HashMap::<_, Vec<_>>::new();
    for port in listeners.ports() {
        ports.entry(port.address.port()).or_default().push(port);
    }
    let mut usual_sources = HashMap::new();
    let mut continue_one = |record: &Record| {
        let (client, local) = (record.client.peer, record.client.local);
        let covering = ports
            .get(&local.port())?
            .iter()
            .filter(|it| it.covers(local));
        let port = covering
            .min_by_key(|it| it.address != local)
            .filter(|it| it.worker_of(client) == Some(cx.index))?;
        let view =
            Listeners::service_of(cx, port, local).filter(|it| it.service.spreads_by.is_none())?;
        let config = &view.service.config;
        let of_groups = view
            .groups
            .of_service(config.id)
            .filter_map(|it| it.settings.udp_timeout);
        std::iter::once(config.udp_timeout)
            .chain(of_groups)
            .find(|&timeout| age < timeout)?;
        has_configured_source(record, &view, &mut usual_sources).then_some(())?;
        let lost = Reopened::of(record)?;
        // Replace a session that the client has only just begun, from a port that its server does not know.
        if let Some(id) = cx.udp_table.find(lost.flow) {
            sessions
                .get(id)
                .filter(|it| it.accepted() + ARRIVAL_LAG >= arrived)?;
            sessions.close(cx, id, End::Moved);
        }
        make_room(sessions, cx, lost.flow, &view.service).then_some(())?;
        let id = sessions.next_id(cx);
        sessions.insert(AnySession::Udp(Session::received(
            cx,
            id,
            Arc::clone(port),
            lost.flow,
            view,
        )));
        sessions.step_udp(cx, id, |it, cx| it.continue_lost(cx, lost))
    };
    lost.iter().filter_map(&mut continue_one).count() as u64
}

/// Returns whether a new session could get the source address of a lost one. A restart may have changed
/// `bind_source` or `transparent`. `usual_sources` caches the kernel's choice for each server.
fn has_configured_source(
    record: &Record,
    view: &ServiceView,
    usual_sources: &mut HashMap<SocketAddr, Option<IpAddr>>,
) -> bool {
    let Some(Ends { local, peer }) = record.server else {
        return false;
    };
    let mut groups = view.groups.of_service(view.service.config.id);
    if !groups.any(|it| it.settings.transparent == record.is_transparent) {
        return false;
    }
    if record.is_transparent || view.config.movable_addresses.contains(&local.ip()) {
        return true;
    }
    match view.service.sources.towards(peer) {
        [] => {
            *usual_sources
                .entry(peer)
                .or_insert_with(|| usual_source(peer))
                == Some(local.ip())
        }
        sources => sources.contains(&local.ip()),
    }
}
