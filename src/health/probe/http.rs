//! HTTP health checks. The ureq library sends the request over a connection that the check has
//! already opened.

use std::io::{self, ErrorKind, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::io::Errno;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Agent, Error, RequestBuilder, Timeout};

use crate::config::{HealthCheck, HttpCheck, HttpMethod, TargetAddr};
use crate::util::locks::Lock;

use super::connection::Connection;
use super::http_heads::ResponseHeads;
use super::secrets::quoted_http_answer;
use super::tls::{TlsErrorExplainer, TlsSession};
use super::{
    Deadline, Failure, MAX_BODY_BYTES, MAX_HEADER_BYTES, NotRun, Outcome, outcome_of_errno,
};

/// An HTTP health check, prepared for one target.
#[derive(Debug)]
pub(super) struct HttpProbe {
    config: Config,
    url: String,
    check: HttpCheck,
    timeout: Duration,
}

/// As much of a response's body as could be read, up to `MAX_BODY_BYTES`.
struct Body {
    bytes: Vec<u8>,
    /// Why the body could not be read to its end.
    error: Option<io::Error>,
}

impl HttpProbe {
    /// Prepares an HTTP check. `host` is sent as the `Host` header, unless the check sets that
    /// header itself.
    pub fn new(check: &HttpCheck, host: &str, timeout: Duration) -> HttpProbe {
        // Set no timeout in ureq, because its timeout would include pauses of this process.
        // `HttpTransport` enforces a deadline instead.
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .max_redirects_will_error(false)
            .max_response_header_size(MAX_HEADER_BYTES)
            .max_idle_connections(0)
            // Ignore proxies set in the environment.
            .proxy(None)
            .user_agent(concat!("tcpffee/", env!("CARGO_PKG_VERSION")))
            .build();
        let mut check = check.clone();
        set_default(&mut check, "Host", host);
        // Ask the server to close the connection. Each run opens a new connection, because
        // connecting is part of the check.
        set_default(&mut check, "Connection", "close");
        HttpProbe {
            config,
            // The URL's host is only a placeholder: the connection is already open, and the `Host`
            // header is set explicitly.
            url: format!("http://localhost/{}", &check.target[1..]),
            check,
            timeout,
        }
    }

    /// Runs the HTTP check over an open connection. `header` is the PROXY protocol header. It is
    /// sent in the same write as the request, or before the TLS handshake.
    ///
    /// The check passes if the response has an expected status and body, or if an interim response
    /// (1xx) has an expected status.
    pub fn run(
        &self,
        (connection, tls): (Connection, Option<TlsSession>),
        header: Vec<u8>,
        deadline: Deadline,
    ) -> Outcome {
        let expected = &self.check.statuses;
        let found_early = Arc::new(AtomicBool::new(false));
        let trouble = tls.as_ref().map(TlsSession::trouble);
        let transport = HttpTransport {
            connection,
            tls,
            deadline,
            buffers: LazyBuffers::new(
                self.config.input_buffer_size(),
                self.config.output_buffer_size(),
            ),
            header,
            needs_options_asterisk: self.check.target == "*",
            received_bytes: 0,
            is_reset: false,
            heads: Some(ResponseHeads::new(expected, &found_early)),
        };
        match self.request(transport) {
            _ if found_early.load(Ordering::Relaxed) => Outcome::Passed,
            Ok((status, body)) if expected.contains(status) => self.judge_body(&body, deadline),
            Ok((status, _)) => Outcome::Failed(self.wrong_status(status, trouble.as_ref())),
            Err(error) => self.outcome_of(error, trouble.as_ref()),
        }
    }

    fn wrong_status(&self, found: u16, trouble: Option<&TlsErrorExplainer>) -> Failure {
        let (statuses, expected) = (&self.check.statuses, self.check.statuses.lowest());
        // Web servers use these statuses to refuse a client that has no acceptable certificate.
        let is_refusal = matches!(found, 400 | 401 | 403 | 495 | 496);
        let hint = trouble.and_then(TlsErrorExplainer::certificate_hint);
        match hint.filter(|_| is_refusal) {
            Some(hint) => Failure::Answer(format!("answered {found}, expected {statuses}; {hint}")),
            None if *statuses == expected.into() => Failure::Status { found, expected },
            None => Failure::Answer(format!("answered {found}, expected {statuses}")),
        }
    }

    /// Passes if the body has all patterns, even if the rest of the body could not be read.
    fn judge_body(&self, Body { bytes, error }: &Body, deadline: Deadline) -> Outcome {
        let Some(pattern) = self.check.patterns().find(|it| it.end_in(bytes).is_none()) else {
            return Outcome::Passed;
        };
        let received = quoted_http_answer(bytes, &self.check);
        let lacks = |part: &str| format!("the body lacks {pattern}{part}: received {received}");
        Outcome::Failed(Failure::Answer(if bytes.len() >= MAX_BODY_BYTES {
            lacks(&format!(" in its first {} KiB", MAX_BODY_BYTES / 1024))
        } else if deadline.left().is_zero() {
            lacks(" at the timeout")
        } else if let Some(error) = error {
            format!("cannot read the body: {error}; received {received} without {pattern}")
        } else {
            lacks("")
        }))
    }

    /// Sends the request. Returns the response's status and body.
    fn request(&self, transport: HttpTransport) -> Result<(u16, Body), Error> {
        // Create a new agent for each run, because the agent owns the connection and closes it when
        // dropped.
        let connector = OneConnection(Mutex::new(Some(transport)));
        let agent = Agent::with_parts(self.config.clone(), connector, NoResolver);
        let (url, body) = (&self.url, self.check.body.as_deref());
        let send = |request: RequestBuilder<_>| match (self.with_headers(request), body) {
            (request, None) => request.call(),
            (request, Some(body)) => request.force_send_body().send(body),
        };
        let mut response = match (self.check.method, body) {
            (HttpMethod::Get, _) => send(agent.get(url)),
            (HttpMethod::Head, _) => send(agent.head(url)),
            (HttpMethod::Options, _) => send(agent.options(url)),
            (HttpMethod::Post, None) => self.with_headers(agent.post(url)).send_empty(),
            (HttpMethod::Post, Some(body)) => self.with_headers(agent.post(url)).send(body),
        }?;
        // Read the body even if the check does not examine it, so that the server does not see a
        // reset connection.
        let mut bytes = Vec::new();
        let reader = response.body_mut().as_reader();
        let read = reader.take(MAX_BODY_BYTES as u64).read_to_end(&mut bytes);
        let error = read.err();
        Ok((response.status().as_u16(), Body { bytes, error }))
    }

    fn with_headers<B>(&self, mut request: RequestBuilder<B>) -> RequestBuilder<B> {
        for (name, value) in &self.check.headers {
            request = request.header(name, value.as_bytes());
        }
        request
    }

    /// Converts an error from ureq into the outcome of the check.
    fn outcome_of(&self, error: Error, trouble: Option<&TlsErrorExplainer>) -> Outcome {
        Outcome::Failed(match error {
            Error::Timeout(_) => Failure::NoAnswer(self.timeout),
            Error::LargeResponseHeader(..) => Failure::LargeHeaders,
            Error::Io(error) => match Errno::from_io_error(&error) {
                Some(errno) => return outcome_of_errno(errno, self.timeout),
                None if error.kind() == ErrorKind::UnexpectedEof => Failure::Closed,
                None => trouble
                    .and_then(|it| it.failure_of(&error))
                    .unwrap_or_else(|| Failure::NotHttp(error.to_string())),
            },
            Error::Http(_) | Error::BadUri(_) | Error::BodyExceedsLimit(_) => {
                return Outcome::NotRun(NotRun::Request(error.to_string()));
            }
            Error::Protocol(error) => Failure::NotHttp(error.to_string()),
            other => Failure::NotHttp(other.to_string()),
        })
    }
}

/// Adds a header to the check's request, unless the configuration already sets that header.
fn set_default(check: &mut HttpCheck, name: &str, value: &str) {
    let is_same = |given: &String| given.eq_ignore_ascii_case(name);
    if !check.headers.keys().any(is_same) {
        check.headers.insert(name.to_owned(), value.to_owned());
    }
}

/// A resolver for ureq that returns no addresses, because the connection is already open. It
/// replaces ureq's own resolver, which starts threads.
#[derive(Debug)]
struct NoResolver;

impl Resolver for NoResolver {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        Ok(self.empty())
    }
}

/// A connector that hands ureq the check's already open connection, once.
#[derive(Debug)]
struct OneConnection(Mutex<Option<HttpTransport>>);

impl Connector<()> for OneConnection {
    type Out = HttpTransport;

    fn connect(
        &self,
        _: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<HttpTransport>, Error> {
        let mut transport = self.0.locked();
        Ok(transport.take())
    }
}

/// The transport over which ureq sends one request and reads its response. It adds the PROXY
/// protocol header, TLS and the deadline.
#[derive(Debug)]
struct HttpTransport {
    connection: Connection,
    tls: Option<TlsSession>,
    deadline: Deadline,
    buffers: LazyBuffers,
    /// The PROXY protocol header. It is sent ahead of the request or the TLS handshake, and is
    /// empty afterwards.
    header: Vec<u8>,
    /// Whether the request line must still be rewritten from `OPTIONS /` to `OPTIONS *`, which ureq
    /// cannot produce.
    needs_options_asterisk: bool,
    received_bytes: usize,
    /// Whether the target reset the connection while the request was being sent.
    is_reset: bool,
    /// Reads each response's head before ureq does. It is `None` once the final head has arrived.
    heads: Option<ResponseHeads>,
}

impl Transport for HttpTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let output = &mut self.buffers.output()[..amount];
        if output.starts_with(b"OPTIONS / ") && std::mem::take(&mut self.needs_options_asterisk) {
            output["OPTIONS ".len()] = b'*';
        }
        let output = &*output;
        let (connection, deadline) = (&self.connection, self.deadline);
        let header = std::mem::take(&mut self.header);
        let send_plain = |bytes: &[u8]| connection.send(bytes, deadline).map_err(io::Error::from);
        let sent = match &mut self.tls {
            Some(tls) => send_plain(&header).and_then(|()| tls.send(connection, output, deadline)),
            None => send_plain(&[&header, output].concat()),
        };
        match sent {
            // Go on to read the response after a reset, because a server may answer and close
            // before it has read the whole request.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
                ) =>
            {
                self.is_reset = true
            }
            sent => sent.map_err(|error| ureq_error(error, &timeout))?,
        }
        Ok(())
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        // Limit the total bytes received, because ureq would skip any number of interim responses.
        const MAX_BYTES: usize = MAX_HEADER_BYTES + MAX_BODY_BYTES;
        if self.received_bytes >= MAX_BYTES {
            return Err(Error::LargeResponseHeader(self.received_bytes, MAX_BYTES));
        }
        // If the request has `Expect: 100-continue`, wait only part of the time for the 100
        // response. If none arrives, ureq then sends the body anyway.
        let awaits_100 = timeout.reason == Timeout::Await100;
        let deadline = match awaits_100 {
            true => self.deadline.halfway(),
            false => self.deadline,
        };
        let room = self.buffers.input_append_buf();
        let received = match &mut self.tls {
            Some(tls) => tls.receive(&self.connection, room, deadline),
            None => self
                .connection
                .receive(room, deadline)
                .map_err(io::Error::from),
        };
        match received.map_err(|error| ureq_error(error, &timeout))? {
            0 if self.is_reset => Err(Error::Io(Errno::CONNRESET.into())),
            // Report the end of the stream as an error, because ureq would otherwise keep calling
            // this method while it waits for the 100 response.
            0 if awaits_100 => Err(Error::Io(ErrorKind::UnexpectedEof.into())),
            0 => Ok(false),
            count => {
                self.received_bytes += count;
                self.buffers.input_appended(count);
                self.heads.take_if(|heads| !heads.read(&mut self.buffers));
                Ok(true)
            }
        }
    }

    /// Always returns `false`, so that ureq never reuses the connection.
    fn is_open(&mut self) -> bool {
        false
    }
}

impl Drop for HttpTransport {
    fn drop(&mut self) {
        if let Some(tls) = &mut self.tls {
            // Ignore a failure while closing, because the response has already decided the check's
            // outcome.
            let _ = tls.close(&self.connection, self.deadline);
        }
    }
}

/// Converts an I/O error into the error that ureq expects from a transport.
fn ureq_error(error: io::Error, timeout: &NextTimeout) -> Error {
    match error.kind() {
        ErrorKind::TimedOut => Error::Timeout(timeout.reason),
        _ => Error::Io(error),
    }
}

/// Returns the value of a check's `Host` header. A `Host` header that the check sets is used
/// unchanged. Otherwise the value is `tls_name` or the configured target (`localhost` for a Unix
/// socket), followed by the port unless that is the default port.
pub(super) fn host(check: &HealthCheck, target: &TargetAddr) -> String {
    let mut headers = check.http().into_iter().flat_map(|http| &http.headers);
    if let Some((_, given)) = headers.find(|(name, _)| name.eq_ignore_ascii_case("Host")) {
        return given.clone();
    }
    let mut name = match (&check.tls.name, target) {
        (Some(name), _) if check.tls.is_on => name.clone(),
        (_, TargetAddr::Socket(address)) => address.ip().to_string(),
        (_, TargetAddr::Name { host, .. }) => host.clone(),
        (_, TargetAddr::Unix(_)) => "localhost".to_owned(),
    };
    if name.contains(':') {
        name = format!("[{name}]");
    }
    let default_port = if check.tls.is_on { 443 } else { 80 };
    match target.port().map(|own| check.port.unwrap_or(own)) {
        Some(port) if port != default_port => format!("{name}:{port}"),
        _ => name,
    }
}
