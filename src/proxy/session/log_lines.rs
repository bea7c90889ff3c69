//! Logs a line when a session ends, and at the level `debug` also when its server is connected.
//! A session that `deny` or `deny_file` refuses has its line only at the level `trace`.

use std::fmt::{self, Display};
use std::net::SocketAddr;

use log::{Level, log_enabled};

use super::{Session, Transport};
use crate::proxy::End;
use crate::util::clock::Millis;

const TARGET: &str = "tcpffee::session";

impl<T: Transport> Session<T> {
    /// Returns [`Session::source`] if session lines are on. Otherwise saves that system call.
    pub(super) fn logged_source(&self) -> Option<SocketAddr> {
        log_enabled!(target: TARGET, Level::Info).then(|| self.source())?
    }

    /// Logs the fields that are known once the server is connected, so that a crash hides no session.
    pub(super) fn log_connect(&self, connected: Millis) {
        if log_enabled!(target: TARGET, Level::Debug) {
            log::debug!(
                target: TARGET,
                "{} queued_ms={} connect_ms={}{}",
                self.first_fields(),
                self.queued_ms,
                connected.since(self.accepted).as_millis(),
                self.last_fields(self.source()),
            );
        }
    }

    pub(super) fn log_end(
        &self,
        end: End,
        connected: Option<Millis>,
        source: Option<SocketAddr>,
        now: Millis,
    ) {
        // One blocked client could fill the journal, which would then drop the lines of other clients.
        let level = if self.is_blocked {
            Level::Trace
        } else {
            Level::Info
        };
        if log_enabled!(target: TARGET, level) {
            let (sent, received) = self.transport.bytes();
            log::log!(
                target: TARGET,
                level,
                "{} in={sent} out={received} queued_ms={} connect_ms={} duration_ms={} end={end}{}",
                self.first_fields(),
                self.queued_ms,
                or_dash(connected.map(|at| at.since(self.accepted).as_millis())),
                now.since(self.accepted).as_millis(),
                self.last_fields(source),
            );
        }
    }

    fn first_fields(&self) -> impl Display {
        let group = self.group().map(|id| {
            let groups = &self.view.groups;
            let group = groups.by_stick_id(id);
            group.map_or_else(
                || groups.number_for(id).to_string(),
                |it| it.settings.handle(),
            )
        });
        fmt::from_fn(move |f| {
            write!(
                f,
                "client={} key={} port={} group={} target={}",
                self.client_address,
                self.key(),
                self.port,
                or_dash(group.as_ref()),
                or_dash(self.endpoint()),
            )
        })
    }

    fn last_fields(&self, source: Option<SocketAddr>) -> impl Display {
        fmt::from_fn(move |f| {
            if T::IS_UDP {
                f.write_str(" protocol=udp")?;
            }
            if let Some(name) = &self.config().name {
                write!(f, " service={name}")?;
            }
            write!(f, " source={}", or_dash(source))
        })
    }
}

fn or_dash(value: Option<impl Display>) -> impl Display {
    fmt::from_fn(move |f| match &value {
        Some(value) => value.fmt(f),
        None => f.write_str("-"),
    })
}
