//! Matches clients against a service's `allow` and `deny`.

use std::net::IpAddr;

#[cfg(test)]
use crate::config::IpNetwork;
use crate::config::ServiceSettings;
use crate::config::networks::NetworkList;
pub use crate::config::networks::Networks;

/// A service's `allow` and `deny` lists. A client is accepted if it is not in `deny`, and `allow`
/// is empty or contains the client.
#[derive(Debug, Default)]
pub struct Access {
    allow: NetworkList,
    deny: NetworkList,
}

impl Access {
    #[cfg(test)]
    pub fn new(allow: &[IpNetwork], deny: &[IpNetwork]) -> Access {
        Access {
            allow: allow.to_vec().into(),
            deny: deny.to_vec().into(),
        }
    }

    pub(crate) fn of(service: &ServiceSettings) -> Access {
        Access {
            allow: service.allow.clone(),
            deny: service.deny.clone(),
        }
    }

    /// Returns whether `allow` and `deny` accept a client with this address.
    pub fn admits(&self, ip: IpAddr) -> bool {
        !self.denies(ip) && (self.allow.is_empty() || self.allow.sorted().contains(ip))
    }

    /// Returns whether the address is in `deny`. Unlike `allow`, this list also applies to load
    /// balancers that send a PROXY protocol header.
    pub fn denies(&self, ip: IpAddr) -> bool {
        self.deny.sorted().contains(ip)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::network;

    fn networks(list: &[&str]) -> Vec<IpNetwork> {
        let read = |text: &&str| network(text).expect("a network");
        list.iter().map(read).collect()
    }

    fn admitted(allow: &[&str], deny: &[&str], clients: &[&str]) -> Vec<bool> {
        let access = Access::new(&networks(allow), &networks(deny));
        let clients = clients.iter().map(|ip| ip.parse().expect("an address"));
        clients.map(|ip| access.admits(ip)).collect()
    }

    #[test]
    fn without_lists_everybody_is_accepted() {
        let clients = [
            "0.0.0.0",
            "192.0.2.1",
            "255.255.255.255",
            "::",
            "2001:db8::1",
        ];
        assert_eq!(admitted(&[], &[], &clients), [true; 5]);
    }

    #[test]
    fn a_network_ends_where_its_prefix_says() {
        let clients = ["10.0.0.0", "10.255.255.255", "9.255.255.255", "11.0.0.0"];
        let inside = [true, true, false, false];
        assert_eq!(admitted(&["10.0.0.0/8"], &[], &clients), inside);
        assert_eq!(
            admitted(&[], &["10.0.0.0/8"], &clients),
            inside.map(|is| !is)
        );
        let clients = [
            "2001:db8::",
            "2001:db8:ffff:ffff:ffff:ffff:ffff:ffff",
            "2001:db9::",
        ];
        assert_eq!(
            admitted(&["2001:db8::/32"], &[], &clients),
            [true, true, false]
        );
        assert_eq!(
            admitted(&["192.0.2.1"], &[], &["192.0.2.1", "192.0.2.2"]),
            [true, false]
        );
    }

    #[test]
    fn deny_overrides_allow() {
        let clients = ["192.0.2.1", "192.0.2.129", "198.51.100.1"];
        let found = admitted(&["192.0.2.0/24"], &["192.0.2.128/25"], &clients);
        assert_eq!(found, [true, false, false]);
        assert_eq!(
            admitted(&["192.0.2.1"], &["0.0.0.0/0"], &clients),
            [false; 3]
        );
    }

    #[test]
    fn all_of_one_ip_family_is_nothing_of_the_other() {
        let clients = ["0.0.0.0", "255.255.255.255", "::", "ffff::1"];
        assert_eq!(
            admitted(&["0.0.0.0/0"], &[], &clients),
            [true, true, false, false]
        );
        assert_eq!(
            admitted(&["::/0"], &[], &clients),
            [false, false, true, true]
        );
    }

    #[test]
    fn an_ipv4_mapped_client_is_the_ipv4_client() {
        let clients = ["192.0.2.1", "::ffff:192.0.2.1", "::ffff:198.51.100.1"];
        assert_eq!(
            admitted(&["192.0.2.0/24"], &[], &clients),
            [true, true, false]
        );
        let mapped = admitted(&["::ffff:192.0.2.0/120"], &[], &clients);
        assert_eq!(mapped, [true, true, false]);
    }

    #[test]
    fn a_list_covers_and_overlaps_what_one_of_its_networks_does() {
        let all = networks(&[
            "0.0.0.0/0",
            "10.0.0.0/8",
            "10.0.0.0/9",
            "10.128.0.0/9",
            "10.0.0.0",
            "10.255.255.255",
            "11.0.0.0/8",
            "::/0",
            "::a00:0/104",
            "ffff::/16",
        ]);
        for chosen in 0..1 << all.len() {
            let indexes = (0..all.len()).filter(|at| chosen & (1 << at) != 0);
            let list = Vec::from_iter(indexes.map(|at| all[at]));
            let set = Networks::new(&list);
            for network in &all {
                let covers = list.iter().any(|it| it.covers(network));
                let overlaps = covers || list.iter().any(|it| network.covers(it));
                let found = (set.covers(network), set.overlaps(network));
                assert_eq!(found, (covers, overlaps), "{network} and {list:?}");
            }
        }
    }

    #[test]
    fn a_list_contains_what_its_networks_contain() {
        // The list has networks that are nested, adjacent, far apart, or start at the same address.
        let list = [
            "10.0.0.0/8",
            "10.0.0.0/16",
            "10.1.0.0/16",
            "10.1.2.0/24",
            "11.0.0.0/30",
            "11.0.0.4/30",
            "192.0.2.7",
            "192.0.2.9",
            "2001:db8::/64",
            "2001:db8::/48",
        ];
        let together = Networks::new(&networks(&list));
        let one_by_one: Vec<Networks> = networks(&list)
            .iter()
            .map(|one| Networks::new(&[*one]))
            .collect();
        let mut inside = 0;
        for last in 0..=255u8 {
            for ip in [
                IpAddr::from([9 + last % 4, 0, 0, last]),
                IpAddr::from([10, last, 2, last]),
                IpAddr::from([11, 0, 0, last]),
                IpAddr::from([192, 0, 2, last]),
                IpAddr::from([
                    0x2001,
                    0xdb8,
                    0,
                    u16::from(last % 3),
                    0,
                    0,
                    0,
                    u16::from(last),
                ]),
            ] {
                let expected = one_by_one.iter().any(|one| one.contains(ip));
                assert_eq!(together.contains(ip), expected, "{ip}");
                inside += u32::from(expected);
            }
        }
        assert!(inside > 300, "{inside} were inside");
    }
}
