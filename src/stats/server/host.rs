//! Decides which `Host` headers are accepted, as a protection against DNS rebinding.
//!
//! A web page may send requests to any address that its own host name resolves to, and read the
//! responses. An attacker who points such a name to 127.0.0.1 could thus read the stick table.
//! Browsers always send the `Host` header, so the server requires a value that an attacker's page
//! cannot have:
//!
//! - an IP address;
//! - a name without a dot (`localhost`, a container's name);
//! - a name in a private domain (`tcpffee.monitoring`, `lb1.lan`);
//! - this host's own fully qualified name, or a name in `stats_hosts`.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::net::resolve::AddressInfo;

/// The top-level domains in which anyone can register a name, from the Public Suffix List.
const PUBLIC_DOMAINS: &str = include_str!("public_domains.txt");
/// How long to wait before retrying a failed lookup of this host's fully qualified name.
const LOOK_UP_PAUSE: Duration = Duration::from_secs(60);

/// The value of a `Host` header, classified by whether an attacker could register that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostHeader<'h> {
    /// An IP address or a private name. An attacker's web page cannot have such a host.
    Private,
    /// A name in a public top-level domain, without its trailing dot.
    Public(&'h str),
    /// The value is not a valid host name or address.
    Invalid,
}

impl HostHeader<'_> {
    /// Parses and classifies the value of a `Host` header, with or without a port.
    pub fn parse(host: &str) -> HostHeader<'_> {
        if host.is_empty() {
            return HostHeader::Private;
        }
        let (name, port) = match host.strip_prefix('[') {
            Some(rest) => match rest.split_once(']') {
                Some((address, port)) if address.parse::<Ipv6Addr>().is_ok() => ("localhost", port),
                _ => return HostHeader::Invalid,
            },
            None => match host.find(':') {
                Some(at) => host.split_at(at),
                None => (host, ""),
            },
        };
        let name = name.trim_suffix('.');
        if !is_port(port) || !name.split('.').all(is_label) {
            HostHeader::Invalid
        } else if name.parse::<Ipv4Addr>().is_ok() || is_private(name) {
            HostHeader::Private
        } else {
            HostHeader::Public(name)
        }
    }
}

/// Returns whether `name` has no dot, or ends in a top-level domain that is not public. The
/// documentation domain `example` is treated as public.
fn is_private(name: &str) -> bool {
    name.rsplit_once('.').is_none_or(|(_, domain)| {
        let mut public = PUBLIC_DOMAINS.split_ascii_whitespace().chain(["example"]);
        !public.any(|public| public.eq_ignore_ascii_case(domain))
    })
}

/// Returns whether `text` is a valid port suffix of a `Host` header: empty, or a colon followed
/// only by digits.
fn is_port(text: &str) -> bool {
    let digits = text.strip_prefix(':');
    text.is_empty() || digits.is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit()))
}

fn is_label(label: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    !label.is_empty() && label.bytes().all(is_valid)
}

/// The short and the fully qualified name of this host, which are both accepted in `Host` headers.
pub struct HostNames {
    /// The host name from uname(2). It is often only the first label of the fully qualified name.
    short: String,
    /// The fully qualified name, once it has been resolved. While a lookup is running, its thread
    /// holds a second reference to this `Arc`.
    full: Arc<OnceLock<String>>,
    next_look_up: Option<Instant>,
}

impl HostNames {
    /// Reads the host name from the kernel. [`HostNames::look_up`] adds the fully qualified name
    /// later.
    pub fn new() -> HostNames {
        HostNames {
            short: crate::net::sys::host_name(),
            full: Arc::default(),
            next_look_up: None,
        }
    }

    /// Returns whether `name`, given without a trailing dot, is one of this host's names.
    pub fn include(&self, name: &str) -> bool {
        let full = self.full.get().map(String::as_str);
        let mut own = [Some(self.short.as_str()), full].into_iter().flatten();
        own.any(|own| own.trim_end_matches('.').eq_ignore_ascii_case(name))
    }

    /// Starts a lookup of this host's fully qualified name, unless the name is already known or was
    /// looked up recently. The lookup runs on its own thread, because the resolver may block for
    /// long.
    pub fn look_up(&mut self, now: Instant) {
        let is_due = self.next_look_up.is_none_or(|next| next <= now);
        let is_running = Arc::strong_count(&self.full) > 1;
        if self.full.get().is_some() || !is_due || is_running {
            return;
        }
        self.next_look_up = Some(now + LOOK_UP_PAUSE);
        let (full, short) = (Arc::clone(&self.full), self.short.clone());
        let thread = std::thread::Builder::new().name("stats-name".to_owned());
        let started = thread.spawn(move || {
            if let Some(name) = AddressInfo::of(&short).unwrap_or_default().canonical_name {
                log::debug!("statistics server: also accepts the host name {name}");
                let _ = full.set(name);
            }
        });
        if let Err(error) = started {
            log::debug!("statistics server: no thread to look up this host's name: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_below_public_domains_need_a_setting() {
        use HostHeader::{Invalid, Private, Public};
        for (host, expected) in [
            ("127.0.0.1", Private),
            ("127.0.0.1:2340", Private),
            ("[::1]", Private),
            ("[2001:db8::7]:2340", Private),
            ("localhost", Private),
            ("LOCALHOST:2340", Private),
            ("localhost.", Private),
            ("proxy-1:2340", Private),
            ("", Private),
            ("proxy-1.example.com:2340", Public("proxy-1.example.com")),
            ("Proxy-1.Example.Com.", Public("Proxy-1.Example.Com")),
            ("evil.example.:80", Public("evil.example")),
            (
                "127.0.0.1.evil.example:2340",
                Public("127.0.0.1.evil.example"),
            ),
            ("localhost.evil.example", Public("localhost.evil.example")),
            (":2340", Invalid),
            (".", Invalid),
            ("a..b", Invalid),
            ("tcpffee.monitoring:2340", Private),
            ("tcpffee.monitoring.svc.cluster.local", Private),
            ("evil.com", Public("evil.com")),
            ("evil.XN--P1AI", Public("evil.XN--P1AI")),
            ("127.0.0.1:", Private),
            ("127.0.0.1:x", Invalid),
            ("[::1", Invalid),
            ("[::1]x", Invalid),
            ("[evil.example]", Invalid),
            ("::1", Invalid),
            ("127.0.0.1@evil.example", Invalid),
        ] {
            assert_eq!(HostHeader::parse(host), expected, "{host:?}");
        }
    }
}
