//! The settings of a health check. They are declared with the `settings!` macro.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::certificates::{Authorities, ClientCertificate};
use super::check_command::CheckCommand;
use super::choices::{CheckHeader, FallAction, HttpMethod, Protocol, ProxyHeader, SEND_PROXY};
use super::group_settings::GroupSettings;
use super::http_answer::HttpStatuses;
use super::key::Absent::{Empty, Toml, Unset};
use super::key::ValueType::{self, Bool, Choice};
use super::key::{DAY_MS, Key, TakesEffect, integer, list, other, seconds, settings, text};
use super::port_targets::PortTargets;
use super::portmap::Portmap;
use super::settings::{PORT, is_host, is_path};
use super::steps::{MAX_STEP_BYTES, Pattern, Step};
use super::table::{Entry, Table};
use super::value::{self, Setting, Show, Value};
use crate::util::counted;

/// The `rise` setting: when a failing check is passing again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rise {
    /// The check is passing again after this many consecutive successes.
    After(u32),
    /// The server stays out until an operator enables it.
    Manual,
}

impl Rise {
    /// Returns the number that the API shows and that a check's id includes: 0 for `"manual"`.
    pub fn number(self) -> u32 {
        match self {
            Rise::After(successes) => successes,
            Rise::Manual => 0,
        }
    }
}

impl Value for Rise {
    fn read(entry: &Entry<'_>) -> Option<Rise> {
        let word = entry.value.get_ref().as_str();
        if word.is_some_and(|it| it.eq_ignore_ascii_case("manual")) {
            return Some(Rise::Manual);
        }
        let successes = entry.integer_within(1, 1000, &entry.takes().expected())?;
        successes.try_into().ok().map(Rise::After)
    }
}

impl Show for Rise {
    fn text(&self) -> Option<String> {
        Some(match self {
            Rise::After(successes) => successes.to_string(),
            Rise::Manual => "manual".to_owned(),
        })
    }
}

/// How a health check tests its server.
#[derive(Clone, Debug, PartialEq)]
pub enum KindOfCheck {
    /// Connects, with TLS if that is on, and runs the check's steps.
    Tcp,
    /// Runs the check's steps with datagrams.
    Udp,
    /// Sends an HTTP request, with TLS if that is on.
    Http(Box<HttpCheck>),
    /// Runs a program, whose output must match the check's steps.
    Command(CheckCommand),
}

impl KindOfCheck {
    /// Reads the keys that belong to one kind of check. Any `http_` key makes an HTTP check.
    fn read(table: &Table<'_>, protocol: Protocol) -> Option<KindOfCheck> {
        Some(match CommandKeys::read(table)?.command {
            _ if is_http(table) => KindOfCheck::Http(Box::new(HttpCheck::read(table)?)),
            Some(command) => KindOfCheck::Command(command),
            None => KindOfCheck::plain(protocol),
        })
    }

    fn plain(protocol: Protocol) -> KindOfCheck {
        match protocol {
            Protocol::Tcp => KindOfCheck::Tcp,
            Protocol::Udp => KindOfCheck::Udp,
        }
    }
}

settings! {
    /// The settings of one health check, from a table `[[groups.N.healthchecks]]`.
    pub struct HealthCheck in "groups.N.healthchecks[].", read(table, portmap: &Portmap) {
        /// Number of consecutive failures after which the check is failing.
        fall: u32 = integer(1, 1000), Toml("3"), "2", Live;
        /// Number of consecutive successes after which the check is passing again. With `"manual"`,
        /// a server that worked and then failed stays out until you run `tcpffee enable`.
        ///
        /// A server that comes back too early does more harm than one that comes back late. If no
        /// group of the service is Up, one success usually brings a group back.
        rise: Rise =
            other("integer or string", r#"an integer from 1 to 1000, or "manual""#), Toml("5"), "2", Live;
        /// Status of the group while the check is failing. With `"Up"`, failures are shown but do
        /// not affect clients.
        ///
        /// Choose `"Disabled"` if clients must leave a server that fails its check but still
        /// accepts connections. Otherwise keep the default: clients leave a dead server anyway.
        fall_action: FallAction =
            Choice(FallAction::WORDS), Toml(r#""Draining""#), r#""Disabled""#, Live;
        /// Time between two runs of the check.
        interval: Duration = seconds(10, DAY_MS), Toml("5"), "1", Live;
        /// Time limit for one run of the check. If a run takes longer than `interval`, the next
        /// run begins when it has ended.
        timeout: Duration =
            seconds(1, DAY_MS), Unset("half of `interval`"), "0.5", Live,
            by timeout(table, interval);
        /// Port to check instead of the targets' own ports. Not for Unix sockets.
        port: Option<u16> =
            PORT, Unset("each port that is not part of a range; if there are only ranges, all their ports"),
            "8080", Live;
        /// Version of the PROXY protocol header that the check sends first.
        send_proxy: CheckHeader =
            Choice(SEND_PROXY), Unset("that of the group; off if `port` is set, but see `send_proxy_ports`"), r#""v1""#,
            Live;
        /// Whether the TCP or the UDP targets are checked.
        ///
        /// Without `steps`, a UDP check fails only on an ICMP error, so it may miss a host that is
        /// switched off.
        protocol: Protocol =
            Choice(Protocol::WORDS),
            Unset("tcp; udp if the group has only UDP targets, unless the check has `tls`, an `http_` key or another `port`"),
            r#""udp""#, Live, by protocol(table, port.flatten(), portmap);
        /// Data that the check sends and expects, in order, all within `timeout`. Cannot be
        /// combined with `http_` keys.
        steps: Vec<Step> =
            other("array", "up to 32 tables, each with one of the keys send, expect and expect_regex"),
            Empty("[]", "none"), r#"[{ send = "ping" }, { expect = "pong" }]"#, Live;
    }
    and {
        /// How the check tests its server, with the settings that only this kind has.
        kind: KindOfCheck = KindOfCheck::read(table, protocol?)?;
        /// The check's TLS settings, merged from its `tls` and `http_tls` keys.
        tls: TlsCheck = TlsCheck::read(table)?.with_http_keys(table)?;
    }
}

settings! {
    /// The key that makes a health check run a program.
    pub(super) struct CommandKeys in "groups.N.healthchecks[].", read(table) {
        /// Program to run for each target, with its arguments. To pass, the program must exit with
        /// 0. To test its output too, put `expect` or `expect_regex` in `steps`.
        ///
        /// No shell is used. The environment has only `PATH` and these variables for the target:
        /// `TARGET_HOST` as configured, `TARGET_ADDRESS`, `TARGET_PORT` and `TARGET_PROTOCOL`. In
        /// an argument, `${TARGET_HOST}` and the like are replaced by their values. After
        /// `timeout`, the program and its process group are killed.
        command: Option<CheckCommand> =
            other("array", "an array of a program's absolute path and up to 255 arguments"),
            Unset("none"), r#"["/bin/true", "${TARGET_ADDRESS}"]"#, Live;
    }
}

impl HealthCheck {
    /// Returns the longest time between the starts of two runs against one target. A run that takes
    /// longer than `interval` delays the next run.
    pub fn longest_interval(&self) -> Duration {
        self.interval.max(self.timeout)
    }

    /// Creates the check that watches a discovered server after DNS has stopped listing it. The
    /// check tests every second whether `port` is reachable. Its `fall_action` is Up, so it does
    /// not change the group's status directly.
    pub(super) fn watching(protocol: Protocol, port: u16) -> HealthCheck {
        HealthCheck {
            fall: 1,
            rise: Rise::After(1),
            fall_action: FallAction::Up,
            interval: Duration::from_secs(1),
            timeout: Duration::from_secs(2), // long enough to survive one lost packet
            port: Some(port),
            send_proxy: CheckHeader::AsConnections,
            protocol,
            steps: Vec::new(),
            kind: KindOfCheck::plain(protocol),
            tls: TlsCheck {
                is_on: false,
                name: None,
                ca_file: None,
                verify: true,
                cert_file: None,
                key_file: None,
                authorities: None,
                certificate: None,
                key_prefix: "",
            },
        }
    }

    /// Returns whether `rise = "manual"` is set, so that a failed server stays out of service until
    /// an operator enables it.
    pub(crate) fn rises_manually(&self) -> bool {
        self.rise == Rise::Manual
    }

    /// Returns the number of consecutive successes after which the check is passing again. This is
    /// 1 for `rise = "manual"`.
    pub(crate) fn successes_needed(&self) -> u32 {
        self.rise.number().max(1)
    }

    /// Returns the settings of the check's HTTP request, or `None` if it sends none.
    pub(crate) fn http(&self) -> Option<&HttpCheck> {
        match &self.kind {
            KindOfCheck::Http(http) => Some(http),
            _ => None,
        }
    }

    /// Returns the program that the check runs, if any.
    pub(crate) fn command(&self) -> Option<&CheckCommand> {
        match &self.kind {
            KindOfCheck::Command(command) => Some(command),
            _ => None,
        }
    }

    /// Returns the check's name for the log: `TCP`, `UDP with 2 steps`, `HTTP GET /health`.
    pub fn title(&self) -> String {
        let with_steps = |protocol: &str| match self.steps.len() {
            0 => protocol.to_owned(),
            steps => format!("{protocol} with {}", counted(steps as u64, "step")),
        };
        match &self.kind {
            KindOfCheck::Tcp if self.tls.is_on => with_steps("TLS"),
            KindOfCheck::Tcp => with_steps("TCP"),
            KindOfCheck::Udp => with_steps("UDP"),
            KindOfCheck::Http(http) => {
                let scheme = if self.tls.is_on { "HTTPS" } else { "HTTP" };
                format!("{scheme} {} {}", http.method, http.shown_target())
            }
            KindOfCheck::Command(command) => format!("command {command}"),
        }
    }

    /// Returns the targets of `group` that this check tests. Normally these are the targets of the
    /// check's protocol. If the group has none, the targets of the other protocol are returned, and
    /// the check tests their hosts at its own `port`.
    pub(crate) fn targets_in<'g>(&self, group: &'g GroupSettings) -> &'g PortTargets {
        match group.targets_of(self.protocol) {
            none if none.is_empty() => group.targets_of(self.protocol.other()),
            targets => targets,
        }
    }

    /// Returns the PROXY protocol header that this check sends, if any. `group_header` is the
    /// group's `send_proxy` setting.
    pub fn header(&self, group_header: Option<ProxyHeader>) -> Option<ProxyHeader> {
        match (self.send_proxy, self.port) {
            (CheckHeader::Given(header), _) => header,
            (CheckHeader::AsConnections, None) => group_header,
            (CheckHeader::AsConnections, Some(_)) => None,
        }
    }
}

/// Returns the protocol of a health check: its `protocol` setting, or else a default. The default
/// is UDP if the group has only UDP targets, unless the check uses HTTP, TLS, or a `port` that no
/// UDP target has. Otherwise the default is TCP.
fn protocol(check: &Table<'_>, port: Option<u16>, portmap: &Portmap) -> Protocol {
    let is_asked = port.map_or(!portmap.udp.is_empty(), |it| portmap.udp.leads_to(it));
    let needs_tcp = is_http(check) || check.get("tls").is_some();
    let is_udp = portmap.tcp.is_empty() && !needs_tcp && is_asked;
    let given = check
        .get("protocol")
        .and_then(|entry| Protocol::read(&entry));
    given.unwrap_or(if is_udp { Protocol::Udp } else { Protocol::Tcp })
}

fn timeout(check: &Table<'_>, interval: Option<Duration>) -> Duration {
    let entry = check.get("timeout");
    let given = entry.and_then(|entry| entry.seconds());
    given.unwrap_or(interval.unwrap_or_default() / 2)
}

settings! {
    /// The settings of an HTTP health check: the keys that begin with `http_`.
    pub struct HttpCheck in "groups.N.healthchecks[].", read(table) {
        /// Path that the check requests. Any `http_` key makes the check an HTTP check.
        ///
        /// Choose a fast page that tests what the server depends on. With `OPTIONS`, the path may
        /// also be `"*"`.
        target as "http_target": String =
            text(r#"a path that begins with "/", with a query or not, other characters percent-encoded as in a URL"#,
                is_request_target),
            Toml(r#""/""#), r#""/health""#, Live;
        /// Method of the check's HTTP request.
        method as "http_method": HttpMethod =
            Choice(HttpMethod::WORDS), Toml(r#""GET""#), r#""POST""#, Live;
        /// Headers of the check's HTTP request.
        ///
        /// The Host header defaults to the target, or to `localhost` for a Unix socket.
        headers as "http_headers": BTreeMap<String, String> =
            other("table", r#"a table of header name = "value""#), Empty("{}", "none"),
            r#"{ Content-Type = "text/plain" }"#, Live;
        /// Body of the check's HTTP request.
        body as "http_body": Option<String> = text("a string", |_| true), Unset("none"), r#""ping""#, Live;
        /// HTTP status codes that make the check pass. An interim status (1xx) may be listed too.
        ///
        /// Redirections are not followed.
        statuses as "http_status": HttpStatuses =
            list(64, r#"an integer from 100 to 599, a range such as "200-399", or a list of them"#),
            Toml("200"), r#"[204, "300-399"]"#, Live;
        /// Text that the first 64 KiB of the response body must contain.
        expect as "http_expect": Option<Pattern> =
            text("a text of 1 to 4,096 bytes", is_pattern), Unset("any body"), r#""ready""#, Live;
        /// Regular expression that the first 64 KiB of the response body must match.
        expect_regex as "http_expect_regex": Option<Pattern> =
            text("a regular expression of 1 to 4,096 bytes", is_pattern), Unset("any body"),
            r#""green|yellow""#, Live;
    }
}

impl HttpCheck {
    /// Returns `http_target` for display, with its query string hidden, because queries often
    /// contain a token.
    pub(crate) fn shown_target(&self) -> String {
        self.target
            .split_once('?')
            .map_or_else(|| self.target.clone(), |(path, _)| format!("{path}?***"))
    }

    /// Returns the patterns that the response body must match, from `http_expect` and
    /// `http_expect_regex`.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.expect.iter().chain(&self.expect_regex)
    }
}

const HOST: ValueType = text("a host name or an IP address", is_host);
const FILE: ValueType = text("the path of a file", is_path);

settings! {
    /// The TLS settings of a health check: the keys that begin with `tls`.
    pub struct TlsCheck in "groups.N.healthchecks[].", read(table) {
        /// Use TLS 1.2 or 1.3 for the check's `steps` or HTTP request. A check that has neither
        /// tests only the TLS handshake.
        is_on as "tls": bool = Bool, Toml("false"), "true", Live;
        /// Server name that is sent as SNI, expected in the certificate, and used as the default
        /// Host header.
        name as "tls_name": Option<String> =
            HOST, Unset("that of the Host header, else of the target"), r#""app.example.net""#, Live;
        /// PEM file with the certificates (CA or self-signed) to trust instead of the system's. It
        /// is read at each reload.
        ///
        /// Use an absolute path that tcpffee can read. Without this key, the environment variables
        /// `SSL_CERT_FILE` and `SSL_CERT_DIR` can replace the system's authorities.
        ca_file as "tls_ca_file": Option<PathBuf> =
            FILE, Unset("the system's authorities"), r#""/etc/tcpffee/ca.pem""#, Live;
        /// Verify the authority, name and dates of the server's certificate.
        ///
        /// If all servers share one certificate, its expiry takes all groups out of service.
        verify as "tls_verify": bool = Bool, Toml("true"), "false", Live;
        /// PEM file with a client certificate, followed by its chain. It is read at each reload.
        cert_file as "tls_cert_file": Option<PathBuf> =
            FILE, Unset("none"), r#""/etc/tcpffee/check.pem""#, Live;
        /// PEM file with the private key for `tls_cert_file`. The key must not have a password.
        key_file as "tls_key_file": Option<PathBuf> =
            FILE, Unset("`tls_cert_file`"), r#""/etc/tcpffee/check.key""#, Live;
    }
    and {
        /// The trusted CA certificates, or `None` if the check does not verify the server. They are
        /// loaded after the check's settings have been read.
        authorities: Option<Arc<Authorities>> = None;
        /// The client certificate and private key, loaded from `tls_cert_file` and `tls_key_file`.
        certificate: Option<Arc<ClientCertificate>> = None;
        /// The prefix of the TLS keys as the file spells them, for messages: `http_` or empty.
        key_prefix: &'static str = "";
    }
}

settings! {
    /// The other names of four TLS settings. [`TlsCheck`] has the values in force.
    pub(super) struct HttpTlsKeys in "groups.N.healthchecks[].", read(table) {
        /// Like `tls`, but also makes the check an HTTP check.
        tls as "http_tls": bool = Bool, Toml("false"), "true", Live;
        /// Like `tls_name`, but also makes the check an HTTP check.
        tls_name as "http_tls_name": Option<String> =
            HOST, Unset("that of the Host header, else of the target"), r#""app.example.net""#, Live;
        /// Like `tls_ca_file`, but also makes the check an HTTP check.
        tls_ca_file as "http_tls_ca_file": Option<PathBuf> =
            FILE, Unset("the system's authorities"), r#""/etc/tcpffee/ca.pem""#, Live;
        /// Like `tls_verify`, but also makes the check an HTTP check.
        tls_verify as "http_tls_verify": bool = Bool, Toml("true"), "false", Live;
    }
}

impl TlsCheck {
    /// Takes over the settings that `table` gives under their `http_` names. Reports an error if both
    /// names of a setting have different values.
    fn with_http_keys(mut self, table: &Table<'_>) -> Option<TlsCheck> {
        fn join<T: PartialEq>(table: &Table<'_>, key: &str, plain: &mut T, of_http: T) {
            match (table.get(key), table.get(&format!("http_{key}"))) {
                (Some(entry), Some(_)) if *plain != of_http => {
                    entry.error_at_key(format!("the same setting as http_{key}; remove one"));
                }
                (_, Some(_)) => *plain = of_http,
                (_, None) => {}
            }
        }
        let http = HttpTlsKeys::read(table)?;
        join(table, "tls", &mut self.is_on, http.tls);
        join(table, "tls_name", &mut self.name, http.tls_name);
        join(table, "tls_ca_file", &mut self.ca_file, http.tls_ca_file);
        join(table, "tls_verify", &mut self.verify, http.tls_verify);
        if self.is_on && table.get("http_tls").is_some() {
            self.key_prefix = "http_";
        }
        Some(self)
    }

    /// Returns the settings under the names by which an HTTP check shows them.
    pub(super) fn as_http_keys(&self) -> HttpTlsKeys {
        HttpTlsKeys {
            tls: self.is_on,
            tls_name: self.name.clone(),
            tls_ca_file: self.ca_file.clone(),
            tls_verify: self.verify,
        }
    }
}

fn is_pattern(text: &str) -> bool {
    (1..=MAX_STEP_BYTES).contains(&text.len())
}

fn is_http(check: &Table<'_>) -> bool {
    let mut keys = check.values.keys();
    keys.any(|key| key.get_ref().starts_with("http_"))
}

/// Returns whether `text` is `*`, or a path with an optional query. Only pchar, "/" and "?" of RFC
/// 3986, sections 3.3 and 3.4, are allowed. `#` is rejected, because a fragment is never sent.
fn is_request_target(text: &str) -> bool {
    let is_good =
        |byte: u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@%/?".contains(&byte);
    text == "*" || text.starts_with('/') && text.bytes().all(is_good)
}
