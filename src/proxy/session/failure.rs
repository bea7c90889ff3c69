//! Decides whether an ending session has failed, and describes the cause for `tcpffee explain`.

use std::time::{Duration, SystemTime};

use super::{Session, State, Transport};
use crate::config::canonical;
use crate::groups::{Group, Miss};
use crate::proxy::worker::Context;
use crate::proxy::{End, FailedSession};
use crate::stick_table::{KeyParts, key_hash};

/// The minimum time that a client must have waited before its leaving counts as giving up. Most
/// clients that leave sooner are only testing the port, or want no answer.
pub(super) const MIN_WAIT: Duration = Duration::from_millis(250);

impl<T: Transport> Session<T> {
    /// Describes why the session failed, or returns `None` if `end` is an ordinary end.
    pub(super) fn failure_cause(&self, cx: &Context, end: End) -> Option<String> {
        let is_unanswered = self.transport.bytes().1 == 0;
        let has_waited = || cx.now.since(self.accepted) >= MIN_WAIT;
        // Decide whether the target should have answered, because some protocols never answer. For
        // UDP, `udp_responses` decides if it is set. Otherwise expect an answer if the group has
        // ever sent data.
        let expects_answer = || {
            let of_group = self.own_group().and_then(|it| it.settings.udp_responses);
            match of_group
                .or(self.config().udp_responses)
                .filter(|_| T::IS_UDP)
            {
                Some(count) => count > 0,
                None => self.group_cell.as_ref().is_some_and(|it| it.has_answered()),
            }
        };
        let error = || self.attempt.as_ref()?.refused;
        let cause = match end {
            End::TargetFinished if is_unanswered => {
                "the target closed the connection without an answer"
            }
            End::TargetReset if is_unanswered => {
                "the target reset the connection without an answer"
            }
            End::ClientFinished | End::ClientReset | End::UdpTimeout
                if is_unanswered && has_waited() && expects_answer() =>
            {
                "the target sent nothing"
            }
            End::ClientLeft if self.retry.is_some() => {
                "the client gave up while its target refused"
            }
            End::ClientLeft if has_waited() => match self.state {
                State::Routing { .. } => "the client gave up while it waited for the cluster",
                State::Queued { .. } => "the client gave up while its group was full",
                State::Connecting { .. } => "the client gave up while its target did not answer",
                State::Own(_) => {
                    "the client left without sending its PROXY protocol header or its key"
                }
                State::Running | State::Paused { .. } => end.explanation(),
            },
            End::ConnectFailed if error().is_some() => {
                return Some(format!("the connect to the target failed: {}", error()?));
            }
            End::ClientFinished
            | End::TargetFinished
            | End::ClientReset
            | End::ClientLeft
            | End::UdpTimeout
            | End::UdpAnswered
            | End::UdpDisplaced
            | End::Moved
            | End::Shutdown => return None,
            _ => end.explanation(),
        };
        Some(cause.to_owned())
    }

    /// Describes that the server has just hung up on this session, or has not answered it.
    pub(super) fn miss(&self, cx: &Context) -> Miss {
        Miss {
            client: self.client_ip().ip(),
            key: key_hash(self.key()),
            at: cx.now,
        }
    }

    fn own_group(&self) -> Option<&Group> {
        self.view.groups.by_stick_id(self.group()?)
    }

    pub(super) fn note_failure(&self, cx: &Context, end: End, cause: String) {
        // Add the service's name explicitly, because the key of a session that was not admitted
        // does not include it yet.
        let service = self.config().name.as_deref();
        cx.shared.failed_sessions.add(FailedSession {
            time: SystemTime::now(),
            count: 1,
            client: canonical(self.client_address),
            key: KeyParts {
                service,
                ..self.key().parts()
            }
            .to_short_key(),
            port: self.listened(),
            group: self.own_group().map(Group::label),
            target: self.endpoint().cloned(),
            end,
            cause,
        });
    }
}
