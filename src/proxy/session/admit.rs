//! Admit: may the client connect?
//!
//! As soon as the client is known it is checked against `allow`, `deny` and its limits, before any of
//! its data is read. The configuration in force counts, whichever listener the client came to. If
//! nothing is limited this costs a few comparisons and takes no lock.

use std::time::Duration;

use super::{Session, Step, Transport};
use crate::proxy::End;
use crate::proxy::worker::Context;
use crate::stick_table::ClientIp;

/// For this long after a pause of the process, clients that came during it may exceed their rate.
const AFTER_PAUSE: Duration = Duration::from_secs(2);

impl<T: Transport> Session<T> {
    /// Checks the client's address and limits. From here on the session counts as the client's.
    pub(super) fn admit_client(&mut self, cx: &mut Context) -> Step {
        let service = self.service_in_force(cx);
        if !service.access.admits(self.client_address.ip()) {
            return Err(self.refuse_address(cx));
        }
        let rate = service.config.max_new_connections_per_second_per_client;
        if let Some(max) = service.config.max_connections_per_client {
            let client = self.limited_client();
            if !cx.shared.clients.enter(client, max) {
                return Err(self.refuse(cx, End::ClientConnections));
            }
            self.is_counted = true;
        }
        if let Some(rate) = rate {
            let client = self.limited_client();
            // After a pause of this process all who came meanwhile are accepted at once.
            let pause = cx.shared.clock.recent_pause(AFTER_PAUSE);
            let paused = pause.map_or(Duration::ZERO, |pause| pause.length);
            let rates = &cx.shared.client_rates;
            if !rates.take(client, rate, cx.now, paused) {
                return Err(self.refuse(cx, End::ClientRate));
            }
        }
        Ok(())
    }

    /// Whose limits it counts for. Each service has its own.
    pub(super) fn limited_client(&self) -> ClientIp {
        self.client_ip().in_service(self.config().id)
    }

    pub(super) fn refuse_address(&self, cx: &Context) -> End {
        let ip = self.client_address.ip();
        let why = if self.service_in_force(cx).access.denies(ip) {
            " (it is in deny)"
        } else {
            " (it is not in allow)"
        };
        self.refuse_with(cx, End::Denied, &why)
    }

    /// Counts an admitted session for `max_connections_per_client`, unless it is counted already.
    pub(super) fn count_client(&mut self, cx: &Context) {
        let is_limited = self
            .service_in_force(cx)
            .config
            .max_connections_per_client
            .is_some();
        if is_limited && !self.is_counted {
            let client = self.limited_client();
            cx.shared.clients.count_existing(client);
            self.is_counted = true;
        }
    }

    pub(super) fn uncount_client(&mut self, cx: &Context) {
        if std::mem::take(&mut self.is_counted) {
            cx.shared.clients.leave(self.limited_client());
        }
    }
}
