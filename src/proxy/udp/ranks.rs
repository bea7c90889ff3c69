//! Chooses which UDP session to evict, among the sessions of one worker and service.
//!
//! An answered query and a registered telephone look alike: one exchange, then silence. So the
//! oldest such session must not simply be evicted first. The older half of these sessions is spared
//! until `udp_timeout`. Sessions on ports other than the flooded one, and sessions of clients with
//! few sessions, are spared too. The remaining sessions are evicted oldest first.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::config::ServiceId;
use crate::proxy::worker::arena::SessionId;
use crate::util::clock::Millis;
use crate::util::split_mix::mix;

/// Two kinds of session are protected from eviction: long-lived ones, and those that were passed
/// over earlier (`List::Kept`). The protection ends if they outnumber the sessions that could be
/// evicted instead by more than this factor.
const MOST_SPARED: usize = 7;
/// A client with at most this many sessions is not considered part of a flood. Even on the flooded
/// port, its sessions are passed over for eviction, until the sessions passed over outnumber the
/// remaining candidates by the factor `SPARED_OF_FEW`.
const FEW_SESSIONS: u32 = 2;
const SPARED_OF_FEW: usize = 3;
/// The number of counters for sessions per client. Each client is mapped to a counter by a hash of
/// its address.
const CLIENT_COUNTERS: usize = 4096;
/// The minimum time that a long-lived session must be silent before it can be evicted.
const LONG_SILENCE: Duration = Duration::from_secs(5);
/// If the sessions without an answer outnumber the sessions with a single exchange by more than
/// this factor, they are considered a flood, and are evicted first.
const UNANSWERED_FLOOD: usize = 4;
/// The upper limit of the counter that tracks which port gets most new sessions
/// (`OfService::flood`). The limit lets a newly flooded port take over quickly.
const MAX_LEAD: u8 = 32;
/// The minimum time between two moves of an active session to the end of its eviction list. This
/// avoids a move for every datagram.
const PRECISION: Duration = Duration::from_millis(10);

const NONE: u32 = u32::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// The server has not answered. The session may be a pending request, a one-way stream, or a
    /// forged datagram.
    Unanswered,
    /// The session has had one exchange with its server, and may be finished.
    Answered,
    /// The server has answered, and the session was used again later.
    LongLived,
}

impl Rank {
    pub const ALL: [Rank; 3] = [Rank::Unanswered, Rank::Answered, Rank::LongLived];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum List {
    Unanswered,
    Recent,
    /// The sessions that have had only one exchange with their server, but were passed over for
    /// eviction. They may be silent registrations, so they are protected from a flood of new
    /// sessions.
    Kept,
    LongLived,
}

#[derive(Clone, Copy, Debug)]
struct Link {
    id: SessionId,
    list: List,
    port: u16,
    /// The index of the counter in `OfService::clients` that counts this session's client.
    client: u16,
    active_at: Millis,
    previous: u32,
    next: u32,
}

#[derive(Clone, Copy, Debug)]
struct Ends {
    first: u32,
    last: u32,
    length: usize,
}

impl Default for Ends {
    fn default() -> Ends {
        Ends {
            first: NONE,
            last: NONE,
            length: 0,
        }
    }
}

/// The eviction order of one worker's UDP sessions, for all services.
#[derive(Debug, Default)]
pub struct AllRanks {
    /// The list node of each session, by the session's arena index.
    links: Vec<Option<Link>>,
    services: BTreeMap<ServiceId, OfService>,
}

#[derive(Debug, Default)]
struct OfService {
    lists: [Ends; 4],
    /// The port that receives most new sessions, and its lead over the other ports (Boyer-Moore
    /// majority vote).
    flood: (u16, u8),
    /// The number of sessions per client, indexed by a hash of the client's address. Empty until
    /// the first session is added.
    clients: Vec<u32>,
}

/// The eviction lists of one service's UDP sessions. Each list starts with the session that has
/// been silent longest. Every update takes constant time.
pub struct Ranks<'a> {
    links: &'a mut Vec<Option<Link>>,
    own: &'a mut OfService,
}

impl AllRanks {
    pub fn of(&mut self, service: ServiceId) -> Ranks<'_> {
        Ranks {
            links: &mut self.links,
            own: self.services.entry(service).or_default(),
        }
    }

    pub fn forget_unused_services(&mut self) {
        self.services
            .retain(|_, it| it.lists.iter().any(|list| list.length > 0));
    }
}

/// Methods that add, move and remove sessions in the eviction lists.
impl Ranks<'_> {
    /// Records activity of a session, and moves it to the end of the list for `rank`. `ip` and
    /// `port` are the client's address and the listening port. Returns the previous rank, or `None`
    /// for a new session.
    pub fn set(
        &mut self,
        id: SessionId,
        rank: Rank,
        (ip, port): (IpAddr, u16),
        now: Millis,
    ) -> Option<Rank> {
        let list = match rank {
            Rank::Unanswered => List::Unanswered,
            Rank::Answered => List::Recent,
            Rank::LongLived => List::LongLived,
        };
        let known = self.link(id.index);
        if known.is_some_and(|it| it.list == list && now.since(it.active_at) < PRECISION) {
            return Some(rank);
        }
        let known = known.map(|link| link.client);
        let client = known.unwrap_or_else(|| counter_of(ip));
        let before = self.remove(id);
        if before.is_none() {
            self.own.flood = match self.own.flood {
                (flood, lead) if flood == port || lead == 0 => (port, (lead + 1).min(MAX_LEAD)),
                (flood, lead) => (flood, lead - 1),
            };
        }
        self.push(Link {
            id,
            list,
            port,
            client,
            active_at: now,
            previous: NONE,
            next: NONE,
        });
        before
    }

    /// Removes a session from its list. Returns the rank that it had, or `None` if it was in no
    /// list.
    pub fn remove(&mut self, id: SessionId) -> Option<Rank> {
        let Link {
            list,
            client,
            previous,
            next,
            ..
        } = self.links.get_mut(id.index as usize)?.take()?;
        let ends = &mut self.own.lists[list as usize];
        ends.length -= 1;
        self.own.clients[usize::from(client)] -= 1;
        match self.links.get_mut(previous as usize) {
            Some(Some(link)) => link.next = next,
            _ => ends.first = next,
        }
        match self.links.get_mut(next as usize) {
            Some(Some(link)) => link.previous = previous,
            _ => ends.last = previous,
        }
        Some(match list {
            List::Unanswered => Rank::Unanswered,
            List::Recent | List::Kept => Rank::Answered,
            List::LongLived => Rank::LongLived,
        })
    }

    fn push(&mut self, link: Link) {
        let (index, ends) = (link.id.index, &mut self.own.lists[link.list as usize]);
        let previous = std::mem::replace(&mut ends.last, index);
        ends.length += 1;
        self.own.clients.resize(CLIENT_COUNTERS, 0);
        self.own.clients[usize::from(link.client)] += 1;
        match self.links.get_mut(previous as usize) {
            Some(Some(link)) => link.next = index,
            _ => ends.first = index,
        }
        if self.links.len() <= index as usize {
            self.links.resize(index as usize + 1, None);
        }
        self.links[index as usize] = Some(Link {
            previous,
            next: NONE,
            ..link
        });
    }
}

/// Methods that choose a session to evict.
impl Ranks<'_> {
    /// Returns the best session to evict, of any rank. An unanswered session is chosen only if
    /// `can_end` returns true for it.
    ///
    /// Normally, sessions with one exchange are evicted first, then unanswered ones. Idle
    /// long-lived sessions are evicted only if they far outnumber the rest.
    pub fn least_needed(
        &mut self,
        can_end: impl Fn(SessionId) -> bool,
        now: Millis,
    ) -> Option<SessionId> {
        let others = self.answered() + self.length(List::Unanswered);
        let quiet = self.silent_for(List::LongLived, LONG_SILENCE, now);
        let quiet = quiet.filter(|_| self.length(List::LongLived) > MOST_SPARED * others);
        let waiting = self
            .unanswered_for(Duration::ZERO, now)
            .filter(|&id| can_end(id));
        let flood = waiting.filter(|_| self.has_unanswered_flood());
        quiet.or(flood).or_else(|| self.finished()).or(waiting)
    }

    pub fn has_unanswered_flood(&self) -> bool {
        self.length(List::Unanswered) > UNANSWERED_FLOOD * self.answered()
    }

    /// Returns the unanswered session that has been silent longest, if it has been silent for at
    /// least `silence`.
    pub fn unanswered_for(&self, silence: Duration, now: Millis) -> Option<SessionId> {
        self.silent_for(List::Unanswered, silence, now)
    }

    /// Returns the best session to evict among those that have had only one exchange with their
    /// server. Sessions that are passed over move to `List::Kept`, which protects them from later
    /// evictions.
    pub fn finished(&mut self) -> Option<SessionId> {
        loop {
            let (kept, recent) = (self.length(List::Kept), self.length(List::Recent));
            if kept > MOST_SPARED * recent {
                return self
                    .link(self.own.lists[List::Kept as usize].last)
                    .map(|it| it.id);
            }
            let oldest = self.link(self.own.lists[List::Recent as usize].first)?;
            let share = if oldest.port != self.own.flood.0 {
                MOST_SPARED
            } else if self.own.clients[usize::from(oldest.client)] <= FEW_SESSIONS {
                SPARED_OF_FEW
            } else {
                1
            };
            if kept >= share * (recent - 1) {
                return Some(oldest.id);
            }
            self.remove(oldest.id);
            self.push(Link {
                list: List::Kept,
                ..oldest
            });
        }
    }

    /// Returns the sessions that have had only one exchange, most recently active first.
    pub fn latest_finished(&self) -> impl Iterator<Item = SessionId> {
        let backwards = |list: List| {
            let last = self.link(self.own.lists[list as usize].last);
            std::iter::successors(last, |link| self.link(link.previous))
        };
        backwards(List::Recent)
            .chain(backwards(List::Kept))
            .map(|link| link.id)
    }

    pub fn answered(&self) -> usize {
        self.length(List::Recent) + self.length(List::Kept)
    }

    fn silent_for(&self, list: List, silence: Duration, now: Millis) -> Option<SessionId> {
        let oldest = self.link(self.own.lists[list as usize].first)?;
        (oldest.active_at + silence <= now).then_some(oldest.id)
    }

    fn length(&self, list: List) -> usize {
        self.own.lists[list as usize].length
    }

    fn link(&self, index: u32) -> Option<Link> {
        *self.links.get(index as usize)?
    }
}

fn counter_of(client: IpAddr) -> u16 {
    let bits = match client {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => (ip.to_bits() >> 64) as u64 ^ ip.to_bits() as u64,
    };
    (mix(bits) % CLIENT_COUNTERS as u64) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use Rank::{Answered, LongLived, Unanswered};

    const LIMIT: u32 = 100;
    const DNS: u16 = 53;
    const SIP: u16 = 5060;

    /// Simulates sessions that arrive once per millisecond and evict others at `LIMIT`. Each entry
    /// of `arrivals` is one client's number of sessions, their rank and their port. Returns, for
    /// each entry, which of its sessions have survived.
    fn survivors(arrivals: &[(usize, Rank, u16)]) -> Vec<Vec<bool>> {
        let mut all = AllRanks::default();
        let (mut ranks, mut count) = (all.of(ServiceId::UNNAMED), 0);
        let id = |index| SessionId { index, occupant: 0 };
        let mut ids = Vec::new();
        for &(sessions, rank, port) in arrivals {
            ids.push(count..count + sessions as u32);
            let port = (IpAddr::from(count.to_be_bytes()), port);
            for _ in 0..sessions {
                let now = Millis(count.into());
                if count >= LIMIT {
                    let victim = ranks.least_needed(|_| true, now).expect("one gives way");
                    assert!(ranks.remove(victim).is_some());
                }
                assert_eq!(ranks.set(id(count), Unanswered, port, now), None);
                assert_eq!(ranks.set(id(count), rank, port, now), Some(Unanswered));
                count += 1;
            }
        }
        let is_left = |index| ranks.link(index).is_some();
        ids.into_iter()
            .map(|ids| ids.map(is_left).collect())
            .collect()
    }

    #[test]
    fn quiet_sessions_outlive_a_flood() {
        for flood in [(9_000, Answered, DNS), (9_000, Unanswered, DNS)] {
            for quiet in [
                (80, LongLived, DNS),
                (19, Answered, DNS),
                (19, Answered, SIP),
            ] {
                let left = survivors(&[quiet, flood]);
                assert!(left[0].iter().all(|&it| it), "{quiet:?} in {flood:?}");
            }
        }
        let flood = (1_000, Answered, DNS);
        let left = survivors(&[flood, (10, Answered, SIP), flood]);
        assert_eq!(left[1], [true; 10], "they came during the flood");
        let left = survivors(&[flood, (1, Answered, DNS), flood]);
        assert_eq!(left[1], [true], "even on its port");
    }

    #[test]
    fn the_latest_sessions_of_a_flood_have_time_for_further_answers() {
        for rank in [Answered, Unanswered] {
            let left = survivors(&[(1_000, rank, DNS), (45, rank, DNS)]);
            assert_eq!(left[1], [true; 45], "{rank:?}");
        }
    }

    #[test]
    fn questions_that_wait_outlive_answered_ones() {
        let left = survivors(&[(200, Answered, DNS), (70, Unanswered, DNS)]);
        assert_eq!(left[1], [true; 70]);
    }

    #[test]
    fn a_long_lived_session_gives_way_last_and_only_if_it_is_quiet() {
        let mut all = AllRanks::default();
        let mut ranks = all.of(ServiceId::UNNAMED);
        let ids = [0, 1].map(|index| SessionId { index, occupant: 0 });
        for (id, at) in [(ids[0], 0), (ids[1], 10), (ids[0], 20)] {
            ranks.set(id, LongLived, ([0; 4].into(), SIP), Millis(at));
        }
        assert_eq!(ranks.least_needed(|_| true, Millis(5_009)), None);
        assert_eq!(ranks.least_needed(|_| true, Millis(5_010)), Some(ids[1]));
    }
}
