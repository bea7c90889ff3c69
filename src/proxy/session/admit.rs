//! The admit step, which decides whether a client may connect.
//!
//! As soon as the client's address is known, it is checked against `allow`, `deny` and the
//! per-client limits, before any of its data is read. The current configuration applies, even if
//! the listener belongs to an older one. Without limits, this costs a few comparisons and takes no
//! lock.

use std::time::Duration;

use super::{Session, Step, Transport};
use crate::config::access::{Rejection, Role};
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
        self.admit(cx, Role::Client)
    }

    /// Works like [`Session::admit_client`], but can also admit a load balancer's own connection, such
    /// as its health check.
    pub(super) fn admit(&mut self, cx: &mut Context, role: Role) -> Step {
        self.check_lists(cx, role)?;
        let service = self.service_in_force(cx);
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

    /// Returns whether `allow`, `deny` and their files accept the client.
    pub(super) fn is_allowed(&self, cx: &Context) -> bool {
        self.rejection(cx, Role::Client).is_none()
    }

    pub(super) fn rejection(&self, cx: &Context, role: Role) -> Option<Rejection> {
        let ip = self.client_address.ip();
        cx.shared.access.rejection(self.config(), ip, role)
    }

    /// Refuses the session unless `allow`, `deny` and their files accept its address.
    pub(super) fn check_lists(&mut self, cx: &Context, role: Role) -> Step {
        match self.rejection(cx, role) {
            Some(why) => Err(self.refuse_address(cx, why)),
            None => Ok(()),
        }
    }

    pub(super) fn refuse_address(&mut self, cx: &Context, why: Rejection) -> End {
        self.is_blocked = why != Rejection::NotInAllow;
        let details = match why {
            Rejection::InDeny => " (it is in deny)",
            Rejection::InDenyFile => " (it is in deny_file)",
            Rejection::NotInAllow => " (it is not in allow)",
        };
        self.refuse_with(cx, End::Denied, &details)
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
