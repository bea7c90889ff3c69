//! Holds each service's `allow` and `deny`, with their files, as they are in force.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;

use crate::config::access::{Access, Rejection, Role};
use crate::config::networks::NetworkList;
pub use crate::config::networks::Networks;
use crate::config::{ProcessSettings, ServiceId, ServiceSettings};
use crate::util::wait_until;

/// How long a reload waits for workers that are just searching the replaced lists.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(100);

/// The `allow` and `deny` lists that are in force. Sessions use these, because the lists in their
/// own settings are freed at a reload.
#[derive(Debug, Default)]
pub(crate) struct AccessLists(ArcSwap<BTreeMap<ServiceId, Access>>);

impl AccessLists {
    /// Puts all lists of `new` in force at once, and frees those of `old`. A removed service keeps its
    /// lists until the next call, because the workers still accept its clients for a moment.
    pub fn replace(&self, old: &ProcessSettings, new: &ProcessSettings) {
        let services = old.services.iter().chain(&new.services);
        let by_service = services.map(|it| (it.id, Access::of(it))).collect();
        let replaced = self.0.swap(Arc::new(by_service));
        // Freeing a long list takes milliseconds, so do not leave that to a worker.
        wait_until(SEARCH_TIMEOUT, || Arc::strong_count(&replaced) == 1);
        NetworkList::release(lists_of(old), lists_of(new));
    }

    /// Returns why the service rejects this address, or `None` if it accepts the address. If a removed
    /// service had lists and they are gone, it accepts nobody.
    pub fn rejection(
        &self,
        service: &ServiceSettings,
        ip: IpAddr,
        role: Role,
    ) -> Option<Rejection> {
        if let Some(access) = self.0.load().get(&service.id) {
            access.rejection(ip, role)
        } else if !service.deny.is_empty() {
            Some(Rejection::InDeny)
        } else {
            let has_entries = service.access_lists().any(|it| !it.is_empty());
            has_entries.then_some(Rejection::NotInAllow)
        }
    }

    /// Returns a sentence that says why the service rejects a client with this address, or `None` if it
    /// accepts the client.
    pub fn explain(&self, service: ServiceId, ip: IpAddr) -> Option<String> {
        self.0.load().get(&service)?.explain(ip)
    }
}

fn lists_of(config: &ProcessSettings) -> impl Iterator<Item = NetworkList> {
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
        clients
            .map(|ip| access.rejection(ip, Role::Client).is_none())
            .collect()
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
                let first = crate::config::network(&network.address.to_string()).unwrap();
                let around = list.iter().copied().filter(|it| it.covers(&first));
                let widest = around.min_by_key(|it| it.prefix);
                assert_eq!(set.widest_with(first.address), widest, "{list:?}");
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
        ["10.0.0.1", "10.0.0.2"].map(|ip| {
            lists
                .rejection(service, ip.parse().unwrap(), Role::Client)
                .is_none()
        })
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
    fn an_updated_list_file_applies_to_old_settings_and_frees_its_old_networks() {
        let list = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&list, "10.0.0.1").unwrap();
        let config = file("a", &format!("[]\ndeny_file = {:?}", list.path()));
        let (of_session, lists) = (config.clone(), AccessLists::default());
        lists.replace(&config, &config);
        let old_list = Arc::downgrade(&config.top_level().deny_file[0].list().get());
        std::fs::write(&list, "10.0.0.2").unwrap();
        config.update_lists(&config.read_lists_again().unwrap());
        assert_eq!(admits(&lists, &of_session), [false, true]);
        lists.replace(&config, &config);
        assert_eq!(admits(&lists, &of_session), [true, false]);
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
