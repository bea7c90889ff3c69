//! Chooses which address of a peer's host name this node connects to. The peer may listen on only
//! one of its addresses, or a firewall may block the other addresses.
//!
//! DNS may be out of date: a pod gets a new address at each start, and name servers cache the old
//! address. So an unreachable peer is also tried at the source address of its own connection to
//! this node.

use std::net::IpAddr;
use std::time::Duration;

use crate::util::clock::Millis;

/// How long an address of a peer is tried before the next one. This allows for a handshake with one
/// lost packet.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the peer's last working address is retried before the next address. The time is long
/// because the peer is most likely just restarting.
const LAST_WORKING_ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Dialled {
    /// The peer address that is being tried or used, and the time when it was chosen or last had a
    /// connection.
    current: Option<(IpAddr, Millis)>,
    has_worked: Option<IpAddr>,
    /// The source address of the peer's connection to this node, if the peer's host name does not
    /// resolve to that address.
    unlisted: Option<IpAddr>,
}

impl Dialled {
    /// Records `source`, the address from which the peer has connected to this node. If `source` is
    /// new and not among the resolved `ips`, it is tried next. Call this only while this node
    /// cannot connect to the peer.
    pub fn note_source(&mut self, source: Option<IpAddr>, ips: &[IpAddr], now: Millis) {
        // Ignore a loopback source, because all nodes on one machine connect from the same loopback
        // address.
        let unlisted = source.filter(|it| !ips.contains(it) && !it.is_loopback());
        if let Some(ip) = unlisted.filter(|&it| Some(it) != self.unlisted) {
            (self.current, self.has_worked) = (Some((ip, now)), None);
        }
        self.unlisted = unlisted;
    }

    /// Returns the peer address to connect to now, or `None` if the peer has no address. `ips` are
    /// the addresses of its host name. `connected` is the address to which a connection is open, if
    /// any.
    pub fn choose(
        &mut self,
        ips: &[IpAddr],
        connected: Option<IpAddr>,
        now: Millis,
    ) -> Option<IpAddr> {
        self.unlisted.take_if(|it| ips.contains(it));
        let ips = [ips, self.unlisted.as_slice()].concat();
        if let Some(ip) = connected {
            (self.current, self.has_worked) = (Some((ip, now)), Some(ip));
        }
        let listed = self
            .current
            .and_then(|(ip, since)| Some((ips.iter().position(|it| *it == ip)?, since)));
        let next = match listed {
            Some((at, since)) => {
                let is_trusted = self.has_worked == Some(ips[at]);
                if now.since(since)
                    < if is_trusted {
                        LAST_WORKING_ADDRESS_TIMEOUT
                    } else {
                        ADDRESS_TIMEOUT
                    }
                {
                    return Some(ips[at]);
                }
                ips[(at + 1) % ips.len()]
            }
            None => *ips.first()?,
        };
        self.current = Some((next, now));
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(letter: char) -> IpAddr {
        IpAddr::from([192, 0, 2, letter as u8])
    }

    /// Calls `choose` once per simulated second, and returns the chosen addresses, one letter each.
    /// `listed` has the addresses of the host name. `works` has, for each second, the address that
    /// accepts connections, or a dash for none.
    fn chosen(dialled: &mut Dialled, from: u64, listed: &str, works: &str) -> String {
        let ips: Vec<IpAddr> = listed.chars().map(ip).collect();
        let choose = |(works, second): (char, u64)| {
            let connected = dialled.current.map(|it| it.0).filter(|it| *it == ip(works));
            let chosen = dialled.choose(&ips, connected, Millis(second * 1_000));
            listed
                .chars()
                .find(|it| Some(ip(*it)) == chosen)
                .unwrap_or('?')
        };
        works.chars().zip(from..).map(choose).collect()
    }

    #[test]
    fn each_address_is_tried_until_one_works() {
        assert_eq!(
            chosen(&mut Dialled::default(), 0, "abc", "cccccccc"),
            "aabbcccc"
        );
        assert_eq!(chosen(&mut Dialled::default(), 0, "ab", "------"), "aabbaa");
        assert_eq!(chosen(&mut Dialled::default(), 0, "", "--"), "??");
    }

    #[test]
    fn a_peer_is_tried_where_it_has_connected_from_and_then_by_its_name_again() {
        let dialled = &mut Dialled::default();
        assert_eq!(chosen(dialled, 0, "a", "aa-"), "aaa");
        dialled.note_source(Some(ip('x')), &[ip('a')], Millis(3_000));
        assert_eq!(chosen(dialled, 3, "a", "----xxxx"), "??aa????");
        assert_eq!(chosen(dialled, 11, "x", "xx"), "xx");
        assert_eq!(chosen(dialled, 13, "b", "x"), "b");
    }

    #[test]
    fn the_address_that_has_worked_is_kept_through_a_restart_and_a_new_order_of_the_name() {
        let dialled = &mut Dialled::default();
        assert_eq!(chosen(dialled, 0, "ab", "bbbb-----bb"), "aabbbbbbbbb");
        assert_eq!(chosen(dialled, 11, "cab", "bb"), "bb");
        assert_eq!(chosen(dialled, 13, "ab", "-------------"), "bbbbbbbbbaabb");
        assert_eq!(chosen(dialled, 26, "c", "-"), "c");
    }
}
