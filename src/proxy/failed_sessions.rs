//! Remembers the last failed connections of each client, in bounded memory.
//!
//! The entries are spread over many short lists by a hash of the client's source (its IPv4 address
//! or IPv6 subnet). A repeated failure increments a count instead of adding an entry. A client or
//! source that has reached its limit in a list replaces its own oldest entry, so it cannot evict
//! the entries of other clients.

use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::SystemTime;

use foldhash::quality::RandomState;

use super::End;
use crate::config::ServiceId;
use crate::net::address::{Endpoint, Port};
use crate::stick_table::{ClientIp, Key};
use crate::util::locks::Lock;

const LISTS: usize = 256;
const MAX_IN_LIST: usize = 64;
const MAX_OF_SOURCE: usize = 32;
const MAX_OF_CLIENT: usize = 8;

/// A record of a failed connection or UDP session. `count` includes earlier sessions of the same
/// client that failed in the same way.
#[derive(Clone, Debug)]
pub(crate) struct FailedSession {
    pub time: SystemTime,
    pub count: u64,
    pub client: SocketAddr,
    pub key: Key,
    pub port: Port,
    /// The number and name of the group that the session was last assigned to, as text such as
    /// `1 (birch)`. `None` if the session had no group.
    pub group: Option<String>,
    pub target: Option<Endpoint>,
    pub end: End,
    pub cause: String,
}

impl FailedSession {
    pub fn has_message(&self, message: &[u8]) -> bool {
        self.key.as_ref().parts().has_short_message(message)
    }

    pub fn service(&self) -> ServiceId {
        self.key.ip.service()
    }

    fn source(&self) -> ClientIp {
        ClientIp::new(self.client.ip(), 64)
    }

    fn has_client_of(&self, other: &FailedSession) -> bool {
        self.client.ip() == other.client.ip() && self.key == other.key
    }

    fn repeats(&self, other: &FailedSession) -> bool {
        self.has_client_of(other)
            && (self.port, &self.target, &self.cause) == (other.port, &other.target, &other.cause)
    }
}

pub(crate) struct FailedSessions {
    /// The records, spread over lists by a hash of the client's address. Each list is ordered
    /// oldest first.
    lists: Box<[Mutex<Vec<FailedSession>>]>,
    hasher: RandomState,
}

impl Default for FailedSessions {
    fn default() -> FailedSessions {
        FailedSessions {
            lists: (0..LISTS).map(|_| Mutex::default()).collect(),
            hasher: RandomState::default(),
        }
    }
}

impl FailedSessions {
    pub(super) fn add(&self, mut new: FailedSession) {
        let source = new.source();
        let list = &self.lists[self.hasher.hash_one(source) as usize % LISTS];
        let mut list = list.locked();
        let repeated = list.iter().rposition(|it| new.repeats(it));
        new.count += repeated.map_or(0, |at| list[at].count);
        let replaced = repeated
            .or_else(|| oldest_at_limit(&list, MAX_OF_CLIENT, |it| it.has_client_of(&new)))
            .or_else(|| oldest_at_limit(&list, MAX_OF_SOURCE, |it| it.source() == source))
            .or_else(|| oldest_at_limit(&list, MAX_IN_LIST, |_| true));
        if let Some(at) = replaced {
            list.remove(at);
        }
        list.push(new);
    }

    /// Returns the records that match `is_wanted`, newest first.
    pub fn find(&self, is_wanted: impl Fn(&FailedSession) -> bool) -> Vec<FailedSession> {
        let mut found = Vec::new();
        for list in &self.lists {
            let list = list.locked();
            found.extend(list.iter().rev().filter(|it| is_wanted(it)).cloned());
        }
        found.sort_by_key(|it| std::cmp::Reverse(it.time));
        found
    }
}

/// Returns the index of the oldest entry that matches `counts`, if at least `limit` entries match.
/// Returns `None` if fewer match.
fn oldest_at_limit(
    list: &[FailedSession],
    limit: usize,
    counts: impl Fn(&FailedSession) -> bool,
) -> Option<usize> {
    let first = list.iter().position(&counts)?;
    (list[first..].iter().filter(|it| counts(it)).count() >= limit).then_some(first)
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

    use super::*;
    use crate::stick_table::KeyParts;

    fn failed(ip: impl Into<IpAddr>, port: u16, message: &[u8]) -> FailedSession {
        let (service, address, message) = (None, None, Some(message));
        FailedSession {
            time: SystemTime::now(),
            count: 1,
            client: SocketAddr::new(ip.into(), 40_000),
            key: KeyParts {
                service,
                address,
                message,
            }
            .to_short_key(),
            port: Port::Tcp(port),
            group: None,
            target: None,
            end: End::Denied,
            cause: String::new(),
        }
    }

    #[test]
    fn noisy_clients_push_out_no_others() {
        let kept = FailedSessions::default();
        (0..1_000).for_each(|it| kept.add(failed(Ipv4Addr::from(it), 1, b"quiet")));
        for round in 0..5_000_u16 {
            // Add two kinds of noise: a port scan from the address of a quiet client, and a client
            // that uses a new key and IPv6 address each time.
            kept.add(failed(Ipv4Addr::from(7), round, b"scan"));
            kept.add(failed(
                Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, round),
                1,
                &round.to_be_bytes(),
            ));
            kept.add(failed(Ipv4Addr::from(8), 1, b"again"));
        }
        assert_eq!(kept.find(|it| it.has_message(b"quiet")).len(), 1_000);
        assert_eq!(
            kept.find(|_| true).len(),
            1_000 + MAX_OF_CLIENT + MAX_OF_SOURCE + 1
        );
        assert_eq!(kept.find(|it| it.has_message(b"again"))[0].count, 5_000);
    }

    #[test]
    fn memory_is_bounded() {
        let (kept, long) = (FailedSessions::default(), [b'x'; 4_000]);
        (0..40_000).for_each(|it| kept.add(failed(Ipv4Addr::from(it), 1, &long)));
        let all = kept.find(|it| it.has_message(&long));
        assert_eq!(all.len(), LISTS * MAX_IN_LIST);
        assert_eq!(all[0].key.slice.as_ref().unwrap().len(), 128);
    }
}
