//! Which address of a peer's name this node connects to. A peer may listen on only one of them, or a
//! firewall may let only one through.
//!
//! A name may be out of date: a pod gets a new address at each start, and name servers cache the old one.
//! So a peer that cannot be reached is also tried at the address from which it has connected.

use std::net::IpAddr;
use std::time::Duration;

use crate::util::clock::Millis;

/// How long an address is tried. That is enough for a handshake with one lost packet.
const TRIED_FOR: Duration = Duration::from_secs(2);
/// The same for the address that has worked last: its peer is most likely just restarting.
const TRUSTED_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Dialled {
    /// The address, and when it was chosen or last had a connection.
    current: Option<(IpAddr, Millis)>,
    has_worked: Option<IpAddr>,
    /// The peer has connected from this address, which its name does not have.
    unlisted: Option<IpAddr>,
}

impl Dialled {
    /// There is no connection to the peer. `source` is the address of its own connection to this node.
    pub fn note_source(&mut self, source: Option<IpAddr>, ips: &[IpAddr], now: Millis) {
        // All nodes of one machine connect from the same loopback address.
        let unlisted = source.filter(|it| !ips.contains(it) && !it.is_loopback());
        if let Some(ip) = unlisted.filter(|&it| Some(it) != self.unlisted) {
            (self.current, self.has_worked) = (Some((ip, now)), None);
        }
        self.unlisted = unlisted;
    }

    /// The address to use now. `connected` is the one that has a connection.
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
                if now.since(since) < if is_trusted { TRUSTED_FOR } else { TRIED_FOR } {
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

    /// The address chosen in each second. `works` has the one that takes connections then, or a dash.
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
