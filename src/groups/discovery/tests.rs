use std::net::Ipv4Addr;

use super::*;
use crate::config::valid;
use Presence::{Gone, Last, Left, Listed};

fn ip(number: u32) -> IpAddr {
    Ipv4Addr::from(0x0a00_0000 + number).into()
}

/// A test node with one `discover` service. Its fields are the inputs for [`Discovery::update`],
/// with addresses given as small numbers.
#[derive(Default)]
struct Node {
    discovery: Discovery,
    others: Vec<(u32, bool)>,
    used: Vec<u32>,
    failed: Vec<u32>,
}

impl Node {
    /// Updates the discovery with this DNS `answer` at the time `second`, until it has settled.
    /// Returns the number and the [`Presence`] of each address that has a group.
    fn at(&mut self, second: u64, answer: Option<&[u32]>) -> Vec<(u32, Presence)> {
        let config = valid("ports = 80\nexpiration = 9\ndiscover = 'a.test'");
        let number = |address| (0..9).find(|&it| ip(it) == address).unwrap();
        let others = self.others.iter();
        let inputs = DiscoveryInputs {
            listing: &|_| Some(answer?.iter().copied().map(ip).collect()),
            of_others: others
                .map(|&(it, listed)| ((ServiceId::UNNAMED, ip(it)), listed))
                .collect(),
            is_in_use: &|(_, address)| self.used.contains(&number(address)),
            has_failed: &|(_, address)| self.failed.contains(&number(address)),
            now: Millis(second * 1_000),
        };
        self.discovery.update(&config, &inputs);
        self.discovery.update(&config, &inputs);
        assert!(!self.discovery.update(&config, &inputs), "it has settled");
        self.discovery
            .groups()
            .map(|it| (number(it.1), it.2))
            .collect()
    }
}

#[test]
fn an_address_that_leaves_is_gone_after_30_s_and_forgotten_without_clients() {
    let mut node = Node {
        used: vec![1],
        ..Node::default()
    };
    assert_eq!(node.at(1, Some(&[1, 2])), [(1, Listed), (2, Listed)]);
    assert_eq!(node.at(2, Some(&[3])), [(1, Left), (2, Left), (3, Listed)]);
    assert_eq!(node.at(31, Some(&[3])), [(1, Left), (3, Listed)]);
    assert_eq!(node.at(32, Some(&[3])), [(1, Gone), (3, Listed)]);
    assert_eq!(node.at(40, Some(&[1])), [(1, Listed), (3, Left)]);
    assert_eq!(node.at(49, Some(&[1])), [(1, Listed)]);
}

#[test]
fn an_unlisted_address_that_fails_comes_back_only_by_being_listed() {
    let mut node = Node {
        used: vec![1, 2, 3],
        failed: vec![1],
        ..Node::default()
    };
    assert_eq!(node.at(1, Some(&[1, 2, 3]))[0], (1, Listed));
    assert_eq!(node.at(2, Some(&[2, 3]))[0], (1, Gone));
    node.failed = vec![2];
    assert_eq!(node.at(3, Some(&[])), [(1, Gone), (2, Gone), (3, Last)]);
    node.failed.clear();
    assert_eq!(node.at(999, Some(&[])), [(1, Gone), (2, Gone), (3, Last)]);
    assert_eq!(
        node.at(1_000, Some(&[2])),
        [(1, Gone), (2, Listed), (3, Left)]
    );
}

#[test]
fn without_an_answer_the_addresses_of_the_last_process_stay_as_they_were() {
    let saved = [(1, Listed), (2, Gone)];
    let discovery = Discovery::restored(
        saved
            .into_iter()
            .map(|(it, presence)| ((ServiceId::UNNAMED, ip(it)), presence)),
    );
    let mut node = Node {
        discovery,
        used: vec![2],
        failed: vec![1],
        ..Node::default()
    };
    assert_eq!(node.at(1, None), saved);
    assert_eq!(node.at(99, None), saved);
}

#[test]
fn a_node_has_the_addresses_of_the_others_too() {
    let mut node = Node {
        others: vec![(2, true), (3, false)],
        ..Node::default()
    };
    assert_eq!(
        node.at(1, Some(&[1])),
        [(1, Listed), (2, Listed), (3, Gone)]
    );
    node.others = vec![(1, true)];
    assert_eq!(
        node.at(9, Some(&[4])),
        [(1, Listed), (2, Left), (4, Listed)]
    );
}

#[test]
fn at_the_limit_departed_addresses_give_way_and_then_the_largest_service() {
    let config = valid(
        "expiration = 9\nservices.large = { ports = 80, discover = 'large.test' }\n\
         services.small = { ports = 81, discover = 'small.test' }",
    );
    let mut discovery = Discovery::default();
    let mut look = |second: u64, large: std::ops::Range<u32>| {
        let inputs = DiscoveryInputs {
            listing: &|name| {
                Some(
                    if name == "large.test" {
                        large.clone()
                    } else {
                        0..96
                    }
                    .map(ip)
                    .collect(),
                )
            },
            of_others: BTreeMap::new(),
            is_in_use: &|_| true,
            has_failed: &|_| false,
            now: Millis(second * 1_000),
        };
        discovery.update(&config, &inputs);
        discovery.update(&config, &inputs);
        let count = |(name, presence)| {
            discovery
                .groups()
                .filter(|it| (it.0, it.2) == (ServiceId::of(name), presence))
                .count()
        };
        (
            [("small", Listed), ("large", Listed), ("large", Left)].map(count),
            discovery.warnings(&config).concat(),
        )
    };
    assert_eq!(look(1, 0..4_000), ([96, 4_000, 0], String::new()));
    let (counts, warning) = look(2, 4_000..5_000);
    assert_eq!(counts, [96, 1_000, 3_000]);
    assert!(
        warning.contains("had left large.test lost their clients early"),
        "{warning}"
    );
    let (counts, warning) = look(99, 0..5_000);
    assert_eq!(counts, [96, 4_000, 0]);
    assert!(
        warning.starts_with("services.large.discover: no room for 1000 "),
        "{warning}"
    );
}

#[test]
fn a_node_without_answers_follows_the_others_and_holds_no_address_for_them() {
    let mut node = Node::default();
    node.at(1, Some(&[1, 2]));
    assert_eq!(node.at(2, None), [(1, Listed), (2, Listed)]);
    assert!(!node.discovery.is_listed((ServiceId::UNNAMED, ip(1))));
    node.others = vec![(2, true), (3, true)];
    assert_eq!(node.at(3, None), [(1, Left), (2, Listed), (3, Listed)]);
    node.others.clear();
    assert_eq!(node.at(99, None), [(2, Listed), (3, Listed)]);
}
