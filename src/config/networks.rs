//! Stores lists of networks, such as `allow`, `deny` and `accept_proxy_from`.
//!
//! The lists may be long, and are searched at every accept. So each list is stored as sorted,
//! non-overlapping ranges. A binary search then takes 20 comparisons for a million networks.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;

use super::addresses::{IpNetwork, bits, family_bits, from_bits};
use super::lists::read_network;
use super::parser_memory;
use super::table::{Entry, Table};
use super::value::{Show, Value};

/// The most networks in `allow` or `deny`. Their files have a limit of their own.
pub(super) const MAX_NETWORKS: usize = 200_000;

/// A list such as `allow` or `deny`. It is copied and compared in constant time, because hundreds of
/// services can inherit one list, and a reload compares the list for each of their groups.
#[derive(Clone, Debug)]
pub(crate) struct NetworkList {
    content: Arc<ArcSwap<Listed>>,
    is_empty: bool,
    /// A hash of the networks. Its key is random, so that nobody can write two lists with one hash.
    /// The hash is therefore valid only within this process.
    hash: u64,
}

/// The networks of a [`NetworkList`].
#[derive(Debug, Default)]
pub(crate) struct Listed {
    /// The networks, each once. Those of a setting have the order in which it lists them.
    pub networks: Vec<IpNetwork>,
    pub sorted: Networks,
}

/// Returns the memory of a long list to the system, so that reloads do not grow the process.
impl Drop for Listed {
    fn drop(&mut self) {
        let bytes = size_of_val(self.networks.as_slice());
        (self.networks, self.sorted) = Default::default();
        parser_memory::release_after(bytes);
    }
}

impl NetworkList {
    /// Creates a list from networks of which none is repeated.
    pub(super) fn of_distinct(listed: Vec<IpNetwork>) -> NetworkList {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        NetworkList {
            hash: HASHER.hash_one(&listed),
            is_empty: listed.is_empty(),
            content: Arc::new(ArcSwap::from_pointee(Listed {
                sorted: Networks::new(&listed),
                networks: listed,
            })),
        }
    }

    /// Reads the setting `key` of a service. If a named service does not set it, the service shares
    /// `inherited`, the top level's list.
    pub(super) fn of_service(
        table: &Table<'_>,
        key: &str,
        inherited: Option<&NetworkList>,
    ) -> NetworkList {
        let own = table.own(key).and_then(|it| NetworkList::read(&it));
        own.or_else(|| inherited.cloned()).unwrap_or_default()
    }

    /// Returns whether the file lists no network.
    pub fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Returns the networks. There are none after [`NetworkList::release`] has freed them.
    pub fn get(&self) -> Arc<Listed> {
        self.content.load_full()
    }

    /// Frees the networks of the `lists` and of all their copies, except for the copies of `kept`.
    /// Open sessions keep the settings that a reload has replaced, and a list can take megabytes.
    pub fn release(
        lists: impl Iterator<Item = NetworkList>,
        kept: impl Iterator<Item = NetworkList>,
    ) {
        let kept = HashSet::<_>::from_iter(kept.map(|it| Arc::as_ptr(&it.content)));
        for list in lists.filter(|it| !kept.contains(&Arc::as_ptr(&it.content))) {
            list.content.store(Arc::default());
        }
    }
}

impl From<Vec<IpNetwork>> for NetworkList {
    fn from(mut listed: Vec<IpNetwork>) -> NetworkList {
        let mut seen = HashSet::with_capacity(listed.len());
        listed.retain(|&network| seen.insert(network));
        NetworkList::of_distinct(listed)
    }
}

impl Default for NetworkList {
    fn default() -> NetworkList {
        Vec::new().into()
    }
}

impl PartialEq for NetworkList {
    fn eq(&self, other: &NetworkList) -> bool {
        self.hash == other.hash
    }
}

/// Reads `allow` or `deny`. A repeated network is accepted, because such lists are often merged
/// from several sources.
impl Value for NetworkList {
    fn read(entry: &Entry<'_>) -> Option<NetworkList> {
        let listed = Vec::from_iter(entry.one_or_more().iter().filter_map(read_network));
        Some(listed.into())
    }
}

impl Show for NetworkList {
    /// Returns the hash in place of a long list. Such a text is only compared, and logs show the
    /// excerpt.
    fn text(&self) -> Option<String> {
        let hash = self.excerpt().map(|_| self.hash.to_string());
        hash.or_else(|| self.get().networks.text())
    }

    fn excerpt(&self) -> Option<String> {
        self.get().networks.excerpt()
    }
}

/// A set of IP networks. `::/0` contains every IPv6 address and no IPv4 address. An IPv4-mapped
/// address is treated as its IPv4 address.
#[derive(Debug, Default)]
pub struct Networks {
    v4: Ranges<u32>,
    v6: Ranges<u128>,
}

impl Networks {
    /// Creates the set of these networks. They may overlap.
    pub fn new(networks: &[IpNetwork]) -> Networks {
        let v4 = networks.iter().filter(|it| it.address.is_ipv4());
        let v6 = networks.iter().filter(|it| it.address.is_ipv6());
        let narrowed = |(first, last)| (first as u32, last as u32);
        Networks {
            v4: Ranges::new(v4.map(range).map(narrowed).collect()),
            v6: Ranges::new(v6.map(range).collect()),
        }
    }

    /// Returns whether one of the networks contains `ip`.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.find(ip, bits(ip), bits(ip)).is_some()
    }

    /// Returns the largest of the networks that contain `ip`.
    pub(crate) fn widest_with(&self, ip: IpAddr) -> Option<IpNetwork> {
        let ip = ip.to_canonical();
        let (first, last) = self.find(ip, bits(ip), bits(ip))?;
        Some(IpNetwork {
            address: from_bits(first, ip.is_ipv4()),
            prefix: family_bits(ip) - (last - first).count_ones() as u8,
        })
    }

    /// Returns whether one of the networks contains all of `network`.
    pub(crate) fn covers(&self, network: &IpNetwork) -> bool {
        let (first, last) = range(network);
        self.find(network.address, first, last).is_some()
    }

    /// Returns whether one of the networks contains any address of `network`.
    pub(crate) fn overlaps(&self, network: &IpNetwork) -> bool {
        let (first, last) = range(network);
        self.find(network.address, last, first).is_some()
    }

    /// Works like [`Ranges::find`] on the ranges that have the IP family of `ip`.
    fn find(&self, ip: IpAddr, latest_start: u128, earliest_end: u128) -> Option<(u128, u128)> {
        if ip.is_ipv4() {
            self.v4.find(latest_start, earliest_end)
        } else {
            self.v6.find(latest_start, earliest_end)
        }
    }
}

/// Returns the first and last address of a network.
fn range(network: &IpNetwork) -> (u128, u128) {
    let host_bits = u32::from(family_bits(network.address) - network.prefix);
    let hosts = u128::MAX.checked_shr(128 - host_bits).unwrap_or_default();
    let first = bits(network.address);
    (first, first | hosts)
}

/// Sorted, non-overlapping address ranges. Each range has its first and last address, as integers that
/// are as wide as the addresses of their IP family.
#[derive(Debug, Default)]
struct Ranges<T>(Box<[(T, T)]>);

impl<T: Copy + Ord + Into<u128>> Ranges<T> {
    fn new(mut ranges: Vec<(T, T)>) -> Ranges<T> {
        ranges.sort_unstable_by_key(|&(first, last)| (first, Reverse(last)));
        // Drop each range that lies within the previous one. Networks overlap only if one contains
        // the other.
        ranges.dedup_by(|later, earlier| later.1 <= earlier.1);
        Ranges(ranges.into_boxed_slice())
    }

    /// Returns a range that starts at or before `latest_start`, and ends at or after `earliest_end`.
    fn find(&self, latest_start: u128, earliest_end: u128) -> Option<(u128, u128)> {
        let after = self.0.partition_point(|it| it.0.into() <= latest_start);
        let &(first, last) = self.0[..after].last()?;
        (earliest_end <= last.into()).then(|| (first.into(), last.into()))
    }
}
