//! Checks that send and expect bytes, over TCP, TLS, UDP or a Unix socket.

use std::io;
use std::time::Duration;

use rustix::io::Errno;

use crate::config::{Pattern, Protocol, Step};

use super::connection::Connection;
use super::secrets::quoted_step_answer;
use super::tls::TlsSession;
use super::{Deadline, Failure, MAX_ANSWER_BYTES, Outcome, outcome_of_errno};

/// The state of one run of a check's `send` and `expect` steps.
pub(super) struct Exchange<'a> {
    connection: &'a Connection,
    tls: Option<TlsSession>,
    deadline: Deadline,
    timeout: Duration,
    /// The bytes received after the last match. Over UDP, they all come from the latest datagram.
    unmatched: Vec<u8>,
    /// Whether bytes have arrived since the last `send`.
    has_received: bool,
    /// The buffer for receiving, which is large enough for any datagram.
    buffer: Vec<u8>,
}

impl<'a> Exchange<'a> {
    pub fn new(
        (connection, tls): (&'a Connection, Option<TlsSession>),
        deadline: Deadline,
        timeout: Duration,
    ) -> Exchange<'a> {
        Exchange {
            connection,
            tls,
            deadline,
            timeout,
            unmatched: Vec::new(),
            has_received: false,
            buffer: vec![0; MAX_ANSWER_BYTES],
        }
    }

    /// Runs the steps. The PROXY protocol `header` is sent first, together with the first step if
    /// that is a `send`. With `repeats_header`, the header precedes every UDP datagram.
    ///
    /// # Errors
    /// If the check does not pass, returns its outcome.
    pub fn run(
        mut self,
        steps: &[Step],
        header: &[u8],
        repeats_header: bool,
    ) -> Result<(), Outcome> {
        let repeated = if repeats_header && self.is_udp() {
            header
        } else {
            &[]
        };
        let (first, done) = match steps.first() {
            Some(Step::Send(bytes)) => (&bytes[..], 1),
            _ => (&[][..], 0),
        };
        self.connection.complete_handshake();
        if let Some(tls) = &mut self.tls {
            let sent = self
                .connection
                .send(header, self.deadline)
                .map_err(Into::into);
            let begun = sent.and_then(|()| tls.send(self.connection, first, self.deadline));
            begun.map_err(|error| self.outcome_of_tls(&error))?;
        } else {
            // For a UDP check without steps or a header, this sends an empty datagram.
            self.send(&[header, first].concat())?;
        }
        for (at, step) in steps.iter().enumerate().skip(done) {
            let result = match step {
                Step::Send(bytes) => self.send(&[repeated, bytes].concat()),
                Step::Expect(pattern) => self.expect(pattern),
            };
            result.map_err(|outcome| self.at_step(steps, at, outcome))?;
        }
        match self.connection.protocol {
            Protocol::Tcp => self.close(steps.last())?,
            Protocol::Udp if steps.iter().any(|step| matches!(step, Step::Expect(_))) => {}
            Protocol::Udp => self.await_icmp_error()?,
        }
        Ok(())
    }

    /// Waits briefly for an ICMP error, which is the only way for a UDP check that expects no
    /// answer to fail. Also fails if the datagram has not left this host by the deadline.
    fn await_icmp_error(&mut self) -> Result<(), Outcome> {
        for deadline in [self.deadline.halfway(), self.deadline] {
            match self.connection.receive(&mut self.buffer, deadline) {
                Err(Errno::TIMEDOUT) if self.connection.has_unsent() => {}
                Ok(_) | Err(Errno::TIMEDOUT) => return Ok(()),
                Err(errno) => return Err(self.outcome_of(errno)),
            }
        }
        // The datagram is still waiting for ARP. Report the host as unreachable now, because ARP
        // takes 3 s to give up.
        Err(self.outcome_of(Errno::HOSTUNREACH))
    }

    fn outcome_of(&self, errno: Errno) -> Outcome {
        match errno {
            Errno::HOSTUNREACH | Errno::NETUNREACH | Errno::ACCESS if self.is_udp() => {
                Outcome::Failed(Failure::Connect(errno))
            }
            _ => outcome_of_errno(errno, self.timeout),
        }
    }

    fn outcome_of_tls(&self, error: &io::Error) -> Outcome {
        if let Some(errno) = Errno::from_io_error(error) {
            return self.outcome_of(errno);
        }
        let failure = self
            .tls
            .as_ref()
            .and_then(|it| it.trouble().failure_of(error));
        Outcome::Failed(failure.unwrap_or(Failure::Closed))
    }

    fn is_udp(&self) -> bool {
        self.connection.protocol == Protocol::Udp
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), Outcome> {
        self.has_received = false;
        if self.is_udp() {
            self.unmatched.clear();
        }
        if let Some(tls) = &mut self.tls {
            let sent = tls.send(self.connection, bytes, self.deadline);
            return sent.map_err(|error| self.outcome_of_tls(&error));
        }
        let sent = self.connection.send(bytes, self.deadline);
        sent.map_err(|errno| self.outcome_of(errno))
    }

    /// Reads at most `most` bytes into `self.buffer`, and returns their number.
    fn receive(&mut self, most: usize) -> Result<usize, Outcome> {
        let room = &mut self.buffer[..most];
        if let Some(tls) = &mut self.tls {
            let received = tls.receive(self.connection, room, self.deadline);
            return received.map_err(|error| self.outcome_of_tls(&error));
        }
        let received = self.connection.receive(room, self.deadline);
        received.map_err(|errno| self.outcome_of(errno))
    }

    fn expect(&mut self, pattern: &Pattern) -> Result<(), Outcome> {
        let mut searched = self.unmatched.len();
        let mut is_late = false;
        loop {
            if let Some(end) = pattern.end_in(&self.unmatched) {
                self.unmatched.drain(..end);
                return Ok(());
            }
            if searched >= MAX_ANSWER_BYTES {
                return Err(Outcome::Failed(Failure::LargeAnswer));
            }
            // Allow only one read after the deadline. It picks up data that has already arrived,
            // but a server that keeps sending cannot prolong the check.
            if is_late {
                return Err(Outcome::Failed(Failure::NoAnswer(self.timeout)));
            }
            is_late = self.deadline.left().is_zero();
            let count = self.receive(MAX_ANSWER_BYTES - searched)?;
            if self.is_udp() {
                self.unmatched.clear();
            } else if count == 0 {
                return Err(Outcome::Failed(Failure::Closed));
            }
            self.unmatched.extend_from_slice(&self.buffer[..count]);
            self.has_received = true;
            searched += count;
        }
    }

    /// Adds details to a failure: the step that failed, and the bytes that arrived instead of the
    /// expected bytes. Other outcomes and ICMP errors are returned unchanged.
    fn at_step(&self, steps: &[Step], at: usize, outcome: Outcome) -> Outcome {
        let cause = match outcome {
            Outcome::Failed(cause) if !cause.is_icmp_error() => cause,
            other => return other,
        };
        let received = quoted_step_answer(&self.unmatched, steps);
        let problem = match cause {
            _ if self.unmatched.is_empty() => cause.to_string(),
            Failure::NoAnswer(_) => format!("received {received}, and no match before the timeout"),
            Failure::Closed => {
                format!("received {received}, then the server closed the connection")
            }
            _ => format!("received {received}; {cause}"),
        };
        Outcome::Failed(Failure::Step {
            number: at + 1,
            step: steps[at].to_string(),
            problem,
            is_answered: self.has_received && !self.unmatched.is_empty(),
        })
    }

    fn close(&mut self, last: Option<&Step>) -> Result<(), Outcome> {
        if let Some(tls) = &mut self.tls {
            // Closing can still fail the check, because with TLS 1.3 a server rejects the client's
            // certificate only after the handshake.
            let refusal = tls.close(self.connection, self.deadline);
            return refusal.map_or(Ok(()), |failure| Err(Outcome::Failed(failure)));
        }
        // Shut down sending only if the last step is an `expect`. A final `send` is usually a quit
        // command, and OpenLDAP logs an error if the stream ends while it handles that command.
        if let Some(Step::Expect(_)) = last {
            self.connection.finish_sending();
        }
        self.connection.wait_for_close(self.deadline);
        Ok(())
    }
}
