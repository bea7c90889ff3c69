//! Recognises targets that are the proxy's own listeners. Connecting to such a target would create
//! an endless loop.
//!
//! A proxy that listens on all addresses can still loop, if the addresses of several servers move
//! onto its host at once. A specific `bind_addr` prevents that.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::config::{ProcessSettings, Protocol, ServiceSettings};
use crate::net::sys;

/// The addresses at which this proxy listens.
#[derive(Debug)]
pub struct OwnListeners {
    protocol: Protocol,
    /// The services that listen on at least one port of `protocol`.
    services: Vec<Arc<ServiceSettings>>,
    /// The addresses of this host's interfaces.
    host: Vec<IpAddr>,
}

impl OwnListeners {
    /// Collects the listeners that `config` has for `protocol`, and the addresses that this host
    /// has now.
    pub(crate) fn new(config: &ProcessSettings, protocol: Protocol) -> OwnListeners {
        let host = sys::interface_addresses().unwrap_or_else(|error| {
            log::warn!("cannot list this host's addresses: {error}");
            Vec::new()
        });
        OwnListeners {
            protocol,
            services: config
                .services
                .iter()
                .filter(|it| !it.ports_of(protocol).is_empty())
                .cloned()
                .collect(),
            host,
        }
    }

    /// Returns whether connecting to `target` would reach one of this proxy's own listeners.
    pub fn contains(&self, target: SocketAddr) -> bool {
        self.services_at(target.ip())
            .any(|it| it.has_port(self.protocol, target.port()))
    }

    /// Returns whether this proxy listens on any port of the address `ip`.
    pub(crate) fn has_address(&self, ip: IpAddr) -> bool {
        self.services_at(ip).next().is_some()
    }

    fn services_at(&self, ip: IpAddr) -> impl Iterator<Item = &Arc<ServiceSettings>> {
        let ip = ip.to_canonical();
        let is_own = ip.is_loopback() || ip.is_unspecified() || self.host.contains(&ip);
        self.services.iter().filter(move |service| {
            service.bind_addrs.iter().any(|listening| {
                let bound = listening.to_canonical();
                let takes_family = bound.is_ipv4() == ip.is_ipv4()
                    || (listening.is_ipv6() && ip.is_ipv4() && !service.is_v6only());
                // An unspecified target address (`0.0.0.0` or `::`) matches too, because connecting
                // to it reaches this host.
                bound == ip
                    || (is_own && takes_family && (bound.is_unspecified() || ip.is_unspecified()))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(lines: &str) -> OwnListeners {
        let config = crate::config::valid(&format!(
            "expiration = 9\nports = 80\nservers = 'a'\n{lines}"
        ));
        OwnListeners {
            host: vec![[198, 51, 100, 7].into()],
            ..OwnListeners::new(&config, Protocol::Tcp)
        }
    }

    #[test]
    fn own_listeners_are_recognised_by_address_and_by_wildcard() {
        let own = own("services.b = { bind_addr = '192.0.2.1', ports = 81, servers = 'a' }");
        for (target, expected) in [
            ("127.0.0.1:80", true),
            ("127.9.9.9:80", true),
            ("198.51.100.7:80", true),
            ("198.51.100.8:80", false),
            ("127.0.0.1:82", false),
            ("192.0.2.1:81", true),
            ("127.0.0.1:81", false),
            ("0.0.0.0:81", true),
            ("[::ffff:127.0.0.1]:80", true),
        ] {
            assert_eq!(own.contains(target.parse().unwrap()), expected, "{target}");
        }
    }

    #[test]
    fn an_ipv6_wildcard_accepts_ipv4_only_if_it_is_dual_stack() {
        for v6only in [true, false] {
            let own = own(if v6only {
                "bind_addr = ['::', '192.0.2.1']"
            } else {
                "bind_addr = '::'"
            });
            assert_eq!(own.contains("127.0.0.1:80".parse().unwrap()), !v6only);
            assert!(own.contains("[::1]:80".parse().unwrap()));
        }
    }
}
