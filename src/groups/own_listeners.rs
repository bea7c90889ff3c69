//! Recognises targets that are the proxy's own listeners. Connecting to one would be an endless
//! loop.

use std::net::{IpAddr, SocketAddr};

use crate::config::{ProcessSettings, Protocol};
use crate::net::sys;

/// The addresses at which this proxy listens.
#[derive(Debug)]
pub struct OwnListeners {
    /// Each address, and whether `[::]` accepts no IPv4 there.
    listening: Vec<(SocketAddr, bool)>,
    /// The addresses of this host's interfaces.
    host: Vec<IpAddr>,
}

impl OwnListeners {
    /// The listeners of a configuration, on the addresses that this host has now.
    pub(crate) fn new(config: &ProcessSettings, protocol: Protocol) -> OwnListeners {
        let host = sys::interface_addresses().unwrap_or_else(|error| {
            log::warn!("cannot list this host's addresses: {error}");
            Vec::new()
        });
        OwnListeners {
            listening: config.listeners(protocol),
            host,
        }
    }

    /// Whether connecting to `target` would reach one of them.
    pub fn contains(&self, target: SocketAddr) -> bool {
        let ip = target.ip().to_canonical();
        let is_own = ip.is_loopback() || ip.is_unspecified() || self.host.contains(&ip);
        self.listening
            .iter()
            .filter(|(listening, _)| listening.port() == target.port())
            .any(|(listening, v6only)| {
                let bound = listening.ip().to_canonical();
                let takes_family = bound.is_ipv4() == ip.is_ipv4()
                    || (listening.is_ipv6() && ip.is_ipv4() && !v6only);
                // Connecting to the unspecified address reaches this host.
                bound == ip
                    || (is_own && takes_family && (bound.is_unspecified() || ip.is_unspecified()))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_listeners_are_recognised_by_address_and_by_wildcard() {
        let own = OwnListeners {
            listening: vec![
                ("0.0.0.0:80".parse().unwrap(), true),
                ("192.0.2.1:81".parse().unwrap(), true),
            ],
            host: vec!["198.51.100.7".parse().unwrap()],
        };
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
            let listening = vec![("[::]:80".parse().unwrap(), v6only)];
            let own = OwnListeners {
                listening,
                host: Vec::new(),
            };
            assert_eq!(own.contains("127.0.0.1:80".parse().unwrap()), !v6only);
            assert!(own.contains("[::1]:80".parse().unwrap()));
        }
    }
}
