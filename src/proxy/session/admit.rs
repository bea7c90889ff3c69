//! The admit step, which decides whether a client may connect.
//!
//! As soon as the client's address is known, it is checked against `allow`, `deny` and the
//! per-client limits, before any of its data is read. The current configuration applies, even if
//! the listener belongs to an older one. Without limits, this costs a few comparisons and takes no
//! lock.

use std::time::Duration;

use super::{Session, Step, Transport};
use crate::proxy::End;
use crate::proxy::worker::Context;
use crate::stick_table::ClientIp;

/// For this long after the process was frozen, clients may exceed their connection rate. The
/// connections made during the freeze are all accepted in one burst.
const AFTER_PAUSE: Duration = Duration::from_secs(2);

impl<T: Transport> Session<T> {
    /// Checks the client against `allow`, `deny` and the per-client limits, and counts the session
    /// towards those limits.
    pub(super) fn admit_client(&mut self, cx: &mut Context) -> Step {
        let service = self.service_in_force(cx);
        if !self.is_allowed(cx) {
            return Err(self.refuse_address(cx));
        }
        let ip = self.client_address.ip();
        let rate = service.config.rate_limit_of(ip);
        if let Some(max) = service.config.connection_limit_of(ip) {
            let client = self.limited_client();
            if !cx.shared.clients.enter(client, max) {
                return Err(self.refuse(cx, End::ClientConnections));
            }
            self.is_counted = true;
        }
        if let Some(rate) = rate {
            let client = self.limited_client();
            // Allow extra connections if this process was recently frozen, because all connections
            // made during the freeze are accepted in one burst.
            let pause = cx.shared.clock.recent_pause(AFTER_PAUSE);
            let paused = pause.map_or(Duration::ZERO, |pause| pause.length);
            let rates = &cx.shared.client_rates;
            if !rates.take(client, rate, cx.now, paused) {
                return Err(self.refuse(cx, End::ClientRate));
            }
        }
        Ok(())
    }

    /// Returns the value under which the per-client limits count this session: the client's address
    /// together with its service.
    pub(super) fn limited_client(&self) -> ClientIp {
        self.client_ip().in_service(self.config().id)
    }

    /// Returns whether `allow` and `deny` accept the client.
    pub(super) fn is_allowed(&self, cx: &Context) -> bool {
        cx.shared
            .access
            .admits(self.config(), self.client_address.ip())
    }

    pub(super) fn refuse_address(&self, cx: &Context) -> End {
        let ip = self.client_address.ip();
        match cx.shared.access.denying_key(self.config(), ip) {
            Some(key) => self.refuse_with(cx, End::Denied, &format_args!(" (it is in {key})")),
            None => self.refuse_with(cx, End::Denied, &" (it is not in allow)"),
        }
    }

    /// Counts an admitted session towards `max_connections_per_client`, if that limit applies and
    /// the session is not counted yet.
    pub(super) fn count_client(&mut self, cx: &Context) {
        let config = &self.service_in_force(cx).config;
        let limit = config.connection_limit_of(self.client_address.ip());
        if limit.is_some() && !self.is_counted {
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
