//! Matches clients against a service's `allow` and `deny`, with their files.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::config::access::AccessList;
use crate::config::networks::NetworkList;
pub use crate::config::networks::Networks;
use crate::config::{ProcessSettings, ServiceId, ServiceSettings};

/// A service's `allow` and `deny` lists. A client is accepted if it is not in `deny`, and `allow`
/// is empty or contains the client.
#[derive(Debug)]
pub struct Access {
    allow: AccessList,
    deny: AccessList,
}

impl Access {
    pub(crate) fn of(service: &ServiceSettings) -> Access {
        Access {
            allow: service.allowed(),
            deny: service.denied(),
        }
    }

    /// Returns whether `allow` and `deny` accept a client with this address.
    pub fn admits(&self, ip: IpAddr) -> bool {
        self.deny.key_with(ip).is_none()
            && (self.allow.is_empty() || self.allow.key_with(ip).is_some())
    }
}

/// The `allow` and `deny` lists that are in force. Sessions use these, because the lists in their
/// own settings are freed at a reload.
#[derive(Debug, Default)]
pub(crate) struct AccessLists(ArcSwap<BTreeMap<ServiceId, Access>>);

impl AccessLists {
    /// Puts the lists of `new` in force, and frees those of `old`. A removed service keeps its lists
    /// until the next call, because the workers still accept its clients for a moment.
    pub fn replace(&self, old: &ProcessSettings, new: &ProcessSettings) {
        let services = old.services.iter().chain(&new.services);
        let by_service = services.map(|it| (it.id, Access::of(it))).collect();
        self.0.store(Arc::new(by_service));
        lists_of(old).for_each(|it| it.release_unless_among(lists_of(new)));
    }

    /// Returns whether the service accepts a client with this address. If a removed service had
    /// lists and they are gone, it accepts nobody.
    pub fn admits(&self, service: &ServiceSettings, ip: IpAddr) -> bool {
        match self.0.load().get(&service.id) {
            Some(access) => access.admits(ip),
            None => service.access_lists().all(NetworkList::is_empty),
        }
    }

    /// Returns the key `deny` or `deny_file`, if that setting has the address. Unlike `allow`, these
    /// lists also apply to load balancers that send a PROXY protocol header.
    pub fn denying_key(&self, service: &ServiceSettings, ip: IpAddr) -> Option<&'static str> {
        match self.0.load().get(&service.id) {
            Some(access) => access.deny.key_with(ip),
            None => (!service.deny.is_empty() || service.deny_file.is_some()).then_some("deny"),
        }
    }
}

fn lists_of(config: &ProcessSettings) -> impl Iterator<Item = &NetworkList> {
    config.services.iter().flat_map(|it| it.access_lists())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{IpNetwork, network, valid};

    fn networks(list: &[&str]) -> Vec<IpNetwork> {
        let read = |text: &&str| network(text).expect("a network");
        list.iter().map(read).collect()
    }

    fn admitted(allow: &[&str], deny: &[&str], clients: &[&str]) -> Vec<bool> {
        let lists = format!("allow = {allow:?}\ndeny = {deny:?}");
        let text = format!("ports = 1\nexpiration = 9\nservers = '192.0.2.1'\n{lists}");
        let access = Access::of(valid(&text).top_level());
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

    fn file(service: &str, deny: &str) -> ProcessSettings {
        valid(&format!(
            "expiration = 9\ndeny = {deny}\n[services.{service}]\nports = 1\nservers = ['192.0.2.1']"
        ))
    }

    fn admits(lists: &AccessLists, file: &ProcessSettings) -> [bool; 2] {
        let service = file.services.last().unwrap();
        ["10.0.0.1", "10.0.0.2"].map(|ip| lists.admits(service, ip.parse().unwrap()))
    }

    #[test]
    fn replaced_settings_keep_no_list_and_follow_the_one_in_force() {
        let (old, new) = (file("a", "'10.0.0.1'"), file("a", "'10.0.0.2'"));
        let (lists, old_list) = (
            AccessLists::default(),
            Arc::downgrade(&old.top_level().deny.get()),
        );
        lists.replace(&old, &old.clone());
        lists.replace(&old, &old.clone());
        assert_eq!(admits(&lists, &old), [false, true]);
        lists.replace(&old, &new);
        assert_eq!(admits(&lists, &old), [true, false]);
        assert!(old_list.upgrade().is_none());
    }

    #[test]
    fn a_removed_service_never_accepts_a_denied_client() {
        for (deny, at_first, later) in [
            ("'10.0.0.1'", [false, true], [false, false]),
            ("[]", [true, true], [true, true]),
        ] {
            let (old, new, lists) = (file("a", deny), file("b", "[]"), AccessLists::default());
            lists.replace(&old, &new);
            assert_eq!(admits(&lists, &old), at_first);
            lists.replace(&new, &new);
            assert_eq!(admits(&lists, &old), later);
        }
    }
}
