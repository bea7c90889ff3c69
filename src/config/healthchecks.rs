//! The settings of a health check, declared like those in `settings`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::addresses::TargetAddr;
use super::authorities::Authorities;
use super::choices::{CheckHeader, FallAction, HttpMethod, Protocol, ProxyHeader, SEND_PROXY};
use super::group_settings::GroupConfig;
use super::key::Absent::{Empty, Toml, Unset};
use super::key::ValueType::{Bool, Choice};
use super::key::{DAY_MS, Key, TakesEffect, integer, other, seconds, settings, text};
use super::portmap::Portmap;
use super::settings::{PORT, is_host, is_path};
use super::steps::Step;
use super::table::Table;
use super::value::{self, Setting, Show, Value};
use crate::util::counted;

settings! {
    /// One `[[groups.N.healthchecks]]`.
    pub struct HealthCheck in "groups.N.healthchecks[].", read(table, portmap: &Portmap) {
        /// Failures in a row until the check is failing.
        fall: u32 = integer(1, 1000), Toml("3"), "2", Live;
        /// Successes in a row until it is passing again.
        ///
        /// A server that comes back too early does more harm than one that is late.
        rise: u32 = integer(1, 1000), Toml("5"), "2", Live;
        /// Status of the group while the check is failing; `"Up"` only watches.
        ///
        /// `"Draining"` suits servers that recover and hold their clients' state, `"Disabled"`
        /// those that can replace each other.
        fall_action: FallAction =
            Choice(FallAction::WORDS), Toml(r#""Draining""#), r#""Disabled""#, Live;
        /// Time between two runs.
        interval: Duration = seconds(10, DAY_MS), Toml("5"), "1", Live;
        /// Time until a run without an answer fails; at most `interval`.
        timeout: Duration =
            seconds(1, DAY_MS), Unset("half of `interval`"), "0.5", Live,
            by timeout(table, interval);
        /// Port to check instead of the targets' own. Not for Unix sockets.
        port: Option<u16> =
            PORT, Unset("the group's single ports, or all ports if it has only ranges"), "8080",
            Live;
        /// PROXY protocol header before the check.
        send_proxy: CheckHeader =
            Choice(SEND_PROXY), Unset("that of the group; off if `port` is set"), r#""v1""#,
            Live;
        /// Whether the TCP or the UDP targets are checked.
        ///
        /// Without `steps`, a UDP check fails only at an ICMP error, so it may miss a host that is
        /// switched off.
        protocol: Protocol =
            Choice(Protocol::WORDS),
            Unset("tcp; udp if the group has only UDP targets, unless the check has an `http_` key or another `port`"),
            r#""udp""#, Live, by protocol(table, port.flatten(), portmap);
        /// What to send and expect, in order, all within `timeout`. Not with `http_` keys.
        steps: Vec<Step> =
            other("array", "up to 32 tables, each with one of the keys send, expect and expect_regex"),
            Empty("[]", "none"), r#"[{ send = "ping" }, { expect = "pong" }]"#, Live;
    }
    and {
        /// An HTTP check if there is any `http_` key.
        http: Option<HttpCheck> = is_http(table).then(|| HttpCheck::read(table)).flatten();
    }
}

impl HealthCheck {
    /// Its name in the log: `TCP`, `UDP with 2 steps`, `HTTP GET /health`.
    pub fn title(&self) -> String {
        let protocol = self.protocol.as_str().to_uppercase();
        match (&self.http, self.steps.len()) {
            (Some(http), _) if http.tls => format!("HTTPS {} {}", http.method, http.target),
            (Some(http), _) => format!("HTTP {} {}", http.method, http.target),
            (None, 0) => protocol,
            (None, steps) => format!("{protocol} with {}", counted(steps as u64, "step")),
        }
    }

    /// The targets of a group that it asks: those of its protocol. If there are none, it asks its own
    /// `port` at the hosts of the others.
    pub fn targets<'g>(&self, group: &'g GroupConfig) -> &'g BTreeMap<u16, TargetAddr> {
        match group.targets_of(self.protocol) {
            none if none.is_empty() => group.targets_of(self.protocol.other()),
            targets => targets,
        }
    }

    /// The header before this check of a group whose connections begin with `group_header`.
    pub fn header(&self, group_header: Option<ProxyHeader>) -> Option<ProxyHeader> {
        match (self.send_proxy, self.port) {
            (CheckHeader::Given(header), _) => header,
            (CheckHeader::AsConnections, None) => group_header,
            (CheckHeader::AsConnections, Some(_)) => None,
        }
    }
}

/// The protocol of a check. By default, a server that has only UDP ports is not asked for them by TCP.
fn protocol(check: &Table<'_>, port: Option<u16>, portmap: &Portmap) -> Protocol {
    let is_asked = |target: &TargetAddr| port.is_none() || target.port() == port;
    let is_udp = portmap.tcp.is_empty() && !is_http(check) && portmap.udp.values().any(is_asked);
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
    /// The `http_` keys of a health check.
    pub struct HttpCheck in "groups.N.healthchecks[].", read(table) {
        /// Path to request. Any `http_` key makes an HTTP check.
        ///
        /// Choose a fast page that tests what the server depends on.
        target as "http_target": String =
            text(r#"a path that begins with "/", with a query or not, other characters percent-encoded as in a URL"#,
                is_request_target),
            Toml(r#""/""#), r#""/health""#, Live;
        /// Method of the request.
        method as "http_method": HttpMethod =
            Choice(HttpMethod::WORDS), Toml(r#""GET""#), r#""POST""#, Live;
        /// Headers of the request.
        ///
        /// The default Host is the target, or `localhost` at a Unix socket.
        headers as "http_headers": BTreeMap<String, String> =
            other("table", r#"a table of header name = "value""#), Empty("{}", "none"),
            r#"{ Content-Type = "text/plain" }"#, Live;
        /// Body of the request.
        body as "http_body": Option<String> = text("a string", |_| true), Unset("none"), r#""ping""#, Live;
        /// Status of a healthy server's answer, or of an interim one (1xx).
        ///
        /// Redirections are not followed.
        status as "http_status": u16 = integer(100, 599), Toml("200"), "204", Live;
        /// Use HTTPS, with TLS 1.2 or 1.3.
        tls as "http_tls": bool = Bool, Toml("false"), "true", Live;
        /// Name for SNI, the certificate, and the default Host header.
        tls_name as "http_tls_name": Option<String> =
            text("a host name or an IP address", is_host),
            Unset("that of the Host header, else of the target"), r#""app.example.net""#, Live;
        /// PEM file with the only authorities, or self-signed certificates, to trust. Read at each
        /// reload.
        ///
        /// Use an absolute path that the service can read.
        tls_ca_file as "http_tls_ca_file": Option<PathBuf> =
            text("the path of a file", is_path), Unset("the system's authorities"),
            r#""/etc/tcpffee/ca.pem""#, Live;
        /// Verify the certificate's authority, name and dates.
        ///
        /// A certificate that all servers share takes all groups out when it expires.
        tls_verify as "http_tls_verify": bool = Bool, Toml("true"), "false", Live;
    }
    and {
        /// The trusted certificates, if the check verifies any. They are read after all settings.
        authorities: Option<Arc<Authorities>> = None;
    }
}

fn is_http(check: &Table<'_>) -> bool {
    let mut keys = check.values.keys();
    keys.any(|key| key.get_ref().starts_with("http_"))
}

/// Whether a text has only the characters of a path and a query: pchar, "/" and "?" of RFC 3986,
/// sections 3.3 and 3.4. A fragment is never sent.
fn is_request_target(text: &str) -> bool {
    let is_good =
        |byte: u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@%/?".contains(&byte);
    text.starts_with('/') && text.bytes().all(is_good)
}
