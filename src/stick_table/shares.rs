//! Decides which service loses sticks when the table is full: the service with the most sticks.
//! Both the standalone and the replicated table follow these rules.
//!
//! Cluster nodes use these rules when they apply the Raft log, so a change requires a new version
//! of the log's commands.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::TableReader;
use crate::config::{ServiceId, StickTableFull};
use crate::groups::Groups;

/// Divisor for the extra room, `limit / EXCESS_PART`, that a full table grants to UDP clients that
/// no server has answered. The service with the most sticks gets no extra room.
///
/// Such clients may have forged addresses, so they never evict a client that a server has answered.
/// The extra room lets one-way senders keep their sticks when another service has filled the table.
const EXCESS_PART: u64 = 8;

/// The number of sticks of one service, split by whether a server has answered the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Share {
    pub service: ServiceId,
    pub answered: u64,
    pub unanswered: u64,
}

impl Share {
    /// Returns the number of all sticks of the service.
    pub fn total(&self) -> u64 {
        self.answered + self.unanswered
    }
}

/// Returns the services that may lose a stick when a full table needs room for a new client of
/// `service`, in the order in which to try them. Sticks of UDP clients that no server has answered
/// are not counted here.
pub(super) fn services_to_evict_from(
    service: ServiceId,
    mut shares: Vec<Share>,
    full: StickTableFull,
) -> Vec<ServiceId> {
    let own = shares
        .iter()
        .find(|it| it.service == service)
        .map_or(0, |it| it.answered);
    shares.retain(|it| match full {
        StickTableFull::Evict => it.answered > own || it.service == service,
        // Require a lead of two sticks. Otherwise two services would keep evicting each other.
        StickTableFull::Refuse => it.answered > own + 1,
    });
    largest_first(shares)
}

/// Returns the services from which a full `table` would evict a stick for a new client of
/// `service`, each with its number of sticks.
pub(crate) fn evictable(
    table: &TableReader,
    groups: &Groups,
    service: ServiceId,
) -> Vec<(ServiceId, u64)> {
    let shares = match table {
        TableReader::Standalone(table) => table.summaries.shares(),
        TableReader::Replicated(_) => shares_of(groups),
    };
    let services = services_to_evict_from(service, shares.clone(), table.settings().full);
    let shares = shares.iter().filter(|it| services.contains(&it.service));
    shares.map(|it| (it.service, it.answered)).collect()
}

/// Estimates each service's sticks from its groups' counters. Sticks of removed groups are missed.
fn shares_of(groups: &Groups) -> Vec<Share> {
    let mut sticks = BTreeMap::<ServiceId, u64>::new();
    for group in groups.iter() {
        *sticks.entry(group.service).or_default() += group.counters.sticks();
    }
    let shares = sticks.into_iter().map(|(service, answered)| Share {
        service,
        answered,
        unanswered: 0,
    });
    shares.collect()
}

/// Returns the services in descending order of their number of sticks. Sticks of UDP clients that
/// no server has answered are not counted.
pub(super) fn largest_first(mut shares: Vec<Share>) -> Vec<ServiceId> {
    shares.sort_by_key(|it| (Reverse(it.answered), it.service));
    shares.iter().map(|it| it.service).collect()
}

/// Returns which services must drop sticks, and how many each, when the table exceeds its `limit`
/// by `beyond` sticks. This covers only the sticks of UDP clients that no server has answered.
pub(super) fn unanswered_surplus(
    shares: &[Share],
    beyond: u64,
    limit: u64,
) -> Vec<(ServiceId, u64)> {
    let largest = shares.iter().max_by_key(|it| it.total());
    let flooded = shares.iter().max_by_key(|it| it.unanswered);
    let Some((largest, flooded)) = largest.zip(flooded) else {
        return Vec::new();
    };
    let of_largest = beyond.min(largest.unanswered);
    let mut surplus = vec![(largest.service, of_largest)];
    if flooded != largest {
        let rest = (beyond - of_largest).saturating_sub(limit / EXCESS_PART);
        surplus.push((flooded.service, rest.min(flooded.unanswered)));
    }
    surplus.retain(|&(_, count)| count > 0);
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;
    use StickTableFull::{Evict, Refuse};

    fn shares(counts: &[(u64, u64)]) -> Vec<Share> {
        let share = |(id, &(answered, unanswered))| Share {
            service: ServiceId(id),
            answered,
            unanswered,
        };
        (0..).zip(counts).map(share).collect()
    }

    #[test]
    fn only_larger_services_give_way() {
        for (service, full, expected) in [
            (0, Evict, &[2, 1, 0][..]),
            (0, Refuse, &[2]),
            (2, Evict, &[2]),
            (2, Refuse, &[]),
            (9, Refuse, &[2, 1, 0]),
        ] {
            let found = services_to_evict_from(
                ServiceId(service),
                shares(&[(10, 0), (11, 0), (79, 0)]),
                full,
            );
            assert_eq!(Vec::from_iter(found.iter().map(|it| it.0)), expected);
        }
    }

    #[test]
    fn senders_stay_beside_a_flood_and_beside_a_service_that_has_filled_the_table() {
        let surplus = |counts, beyond| unanswered_surplus(&shares(counts), beyond, 80);
        assert_eq!(surplus(&[(0, 5), (0, 78)], 3), [(ServiceId(1), 3)]);
        assert_eq!(surplus(&[(0, 5), (80, 0)], 5), []);
        assert_eq!(
            surplus(&[(0, 5), (60, 0), (0, 27)], 12),
            [(ServiceId(2), 2)]
        );
    }
}
