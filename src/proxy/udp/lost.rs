//! Starts sessions that continue those which another process has lost.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::Listeners;
use super::room::make_room;
use crate::proxy::End;
use crate::proxy::lasting::Record;
use crate::proxy::session::{AnySession, Reopened, Session};
use crate::proxy::worker::{Context, Sessions};
use crate::util::clock::Millis;

/// How much earlier than the process a client may have noticed that an address has arrived.
const ARRIVAL_LAG: Duration = Duration::from_secs(1);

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
            .filter_map(|it| it.udp_timeout);
        std::iter::once(config.udp_timeout)
            .chain(of_groups)
            .find(|&timeout| age < timeout)?;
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
