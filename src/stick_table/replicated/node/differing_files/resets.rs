//! Remembers which missing groups have just cost clients their connections, for the health page.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use crate::groups::{Groups, Status, StickId};
use crate::net::address::Port;
use crate::stick_table::Route;
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::{ClientIp, Refusal};
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// How long a reset makes the node unhealthy, unless the files agree sooner.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// For each missing group, the time of the last reset that the group has caused.
#[derive(Default)]
pub(super) struct Resets(Mutex<BTreeMap<StickId, Millis>>);

impl Resets {
    pub fn note(&self, group: StickId, now: Millis) {
        let mut times = self.0.locked();
        times.retain(|_, at| now.since(*at) < REPORTED_FOR);
        times.insert(group, now);
    }

    /// Returns the groups that have just caused a reset, and that some files still have and others lack.
    pub fn recent(&self, agreed: &Agreed, now: Millis) -> Vec<StickId> {
        let mut times = self.0.locked();
        times.retain(|&id, at| now.since(*at) < REPORTED_FOR && agreed.differs_in(id));
        times.keys().copied().collect()
    }
}

/// Returns the missing group because of which `route` leaves a client without a server, if any.
pub(super) fn cause(
    route: Route,
    (client, port): (ClientIp, Port),
    agreed: &Agreed,
    groups: &Groups,
) -> Option<StickId> {
    match route {
        Route::Group(given) => groups
            .by_stick_id(given.group)
            .is_none()
            .then_some(given.group),
        Route::Refuse(Refusal::NoGroup | Refusal::ConnectFailed) => {
            let mut own = groups
                .of_service(client.service())
                .filter(|it| it.serves(port));
            if own.clone().any(|it| it.status() == Status::Up) {
                return None;
            }
            let unused =
                own.find(|it| agreed.is_only_missing(it.stick_id) && !it.state().fails_checks);
            unused.map(|it| it.stick_id)
        }
        _ => None,
    }
}
