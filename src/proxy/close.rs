//! Close: the end of a session, whatever the reason.

use std::fmt::{self, Display};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::net::sockopt;

use crate::logging::RateLimit;
use crate::util::clock::Millis;

use super::End;
use super::counters::SESSION_BOUNDS_US;
use super::session::{Flush, Session, Side, State};
use super::sockets::direction::Flow;
use super::sockets::stream::Stream;
use super::worker::Step;
use super::worker::Worker;
use super::worker::arena::SessionId;

/// After a reset of one side: how long the other may take nothing before it is reset with data left.
pub const RESET_PATIENCE: Duration = Duration::from_secs(5);
/// Shortest and longest time between two looks at the send queue of the side that is left.
const FLUSH_PAUSE_MS: (u32, u32) = (2, 100);

/// One for each reason, so that a flood of one hides no other.
static REFUSED: [RateLimit; End::ALL.len()] = [const { RateLimit::new() }; End::ALL.len()];

impl Worker {
    /// One side was reset, and all that it sent is passed on. The other side is reset too, as soon as
    /// it has got the bytes: a reset would drop them.
    pub fn start_flush(&mut self, id: SessionId, survivor: Side) -> Step {
        let session = &mut self.sessions[id];
        let State::Relaying(relay) = session.state else {
            return Ok(());
        };
        let (to_survivor, back) = match survivor {
            Side::Client => (&mut session.to_client, &mut session.to_target),
            Side::Target => (&mut session.to_target, &mut session.to_client),
        };
        to_survivor.flow = Flow::Ended;
        back.discard(&mut self.pipes, &self.shared.buffered);
        let flush = Flush {
            survivor,
            unsent: u32::MAX,
            progress: self.now,
            pause_ms: FLUSH_PAUSE_MS.0,
        };
        session.state = State::Flushing(relay, Box::new(flush));
        self.flush(id)
    }

    /// Checks whether the side that is left has got everything.
    pub fn flush(&mut self, id: SessionId) -> Step {
        let now = self.now;
        let session = &mut self.sessions[id];
        let State::Flushing(_, flush) = &mut session.state else {
            return Ok(());
        };
        let stream = match flush.survivor {
            Side::Client => Some(session.client.stream()),
            Side::Target => session.target.as_ref(),
        };
        let unsent = stream.map_or(0, Stream::unacknowledged_bytes);
        if unsent < flush.unsent {
            flush.unsent = unsent;
            flush.progress = now;
        }
        if unsent == 0 || now.since(flush.progress) >= RESET_PATIENCE {
            let survivor = flush.survivor;
            return Err(session.reset_end(survivor));
        }
        let next = now + Duration::from_millis(flush.pause_ms.into());
        flush.pause_ms = (flush.pause_ms * 2).min(FLUSH_PAUSE_MS.1);
        let armed = session.timer.deadline();
        if armed.is_none_or(|armed| armed > next || armed <= now) {
            self.timers.arm(&mut self.sessions, id.index, next);
        }
        Ok(())
    }

    /// Logs why a connection is reset before any of its data is relayed. Returns the reason.
    pub fn refuse(&self, id: SessionId, end: End) -> End {
        self.refuse_with(id, end, &"")
    }

    /// The same, with details.
    pub fn refuse_with(&self, id: SessionId, end: End, details: &dyn Display) -> End {
        if let Some(left_out) = REFUSED[end as usize].admit(self.now) {
            let session = &self.sessions[id];
            let (client, port) = (session.client_address, session.listened());
            let why = end.explanation();
            let what = if port.is_udp() { "dropped" } else { "reset" };
            log::warn!("{client} on port {port} is {what}: {why}{details}{left_out}");
        }
        end
    }

    /// Closes a session, and gives back everything that it had.
    pub fn close(&mut self, id: SessionId, end: End) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        if session.is_udp() {
            self.release_udp(id);
        } else if !matches!(end, End::ClientFinished | End::TargetFinished) {
            reset_at_close(&session.client.stream().socket);
            if let Some(target) = &session.target {
                reset_at_close(&target.socket);
            }
        }
        let session = &mut self.sessions[id];
        for direction in [&mut session.to_target, &mut session.to_client] {
            direction.discard(&mut self.pipes, &self.shared.buffered);
        }
        // Before the sockets are closed: a client that sees the end may come back at once.
        if let Some(client) = session.counted_client.take() {
            self.shared.clients.leave(client);
        }
        self.release_slot(id);
        self.timers.cancel(&mut self.sessions, id.index);
        let Some(session) = self.sessions.remove(id) else {
            return;
        };
        self.release_assignment(&session);
        self.count_end(&session, end);
        session.log(end, self.now);
        drop(session); // closes the sockets before another connection gets their room
        self.shared.connections.leave();
    }

    /// The session does not count in the stick table and its group any more.
    fn release_assignment(&self, session: &Session) {
        let Some(assignment) = session.assignment else {
            return;
        };
        match session.is_established() {
            true => self.shared.sticks.closed(assignment.stick, self.now),
            false => self.shared.sticks.abandoned(assignment.stick, self.now),
        }
        if session.connected().is_some()
            && let Some(group) = session.assigned_group()
        {
            group.counters.add_connections(self.index, -1);
        }
    }

    fn count_end(&self, session: &Session, end: End) {
        session.port_cell.closed.add(1);
        let Some(cell) = session.group_cell else {
            return self.counters().ended(end).add(1);
        };
        cell.ended(end).add(1);
        if session.connected().is_some() {
            let took = self.now.since(session.accepted);
            cell.session_time.note(SESSION_BOUNDS_US, took);
        }
    }
}

/// Makes close(2) send a reset, even if there is data left to send (SO_LINGER with no time, socket(7)).
fn reset_at_close(socket: &OwnedFd) {
    // It fails only on a dead socket, which needs no reset.
    let _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}

impl Session {
    /// The reason if one side was reset and this one was left.
    pub fn reset_end(&self, survivor: Side) -> End {
        let target_is_lost = || self.target.as_ref().is_some_and(|target| target.is_lost);
        match survivor {
            Side::Target if self.client.stream().is_lost => End::ClientLost,
            Side::Target => End::ClientReset,
            Side::Client if target_is_lost() => End::TargetLost,
            Side::Client => End::TargetReset,
        }
    }

    fn log(&self, end: End, now: Millis) {
        const TARGET: &str = "tcpffee::session";
        if !log::log_enabled!(target: TARGET, log::Level::Info) {
            return;
        }
        let key = self.key();
        let connect_ms = self
            .connected()
            .map(|at| at.since(self.accepted).as_millis());
        log::info!(
            target: TARGET,
            "client={} key={key} port={} group={} target={} in={} out={} queued_ms={} \
             connect_ms={} duration_ms={} end={end}{}",
            self.client_address,
            self.port,
            OrDash(self.group()),
            OrDash(self.endpoint()),
            self.to_target.bytes,
            self.to_client.bytes,
            self.queued_ms,
            OrDash(connect_ms),
            now.since(self.accepted).as_millis(),
            if self.is_udp() { " protocol=udp" } else { "" },
        );
    }
}

struct OrDash<T>(Option<T>);

impl<T: Display> Display for OrDash<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(f),
            None => f.write_str("-"),
        }
    }
}
