//! Which service gives way in a full table: the one with the most entries. Both tables follow these rules.
//!
//! They are rules of the cluster's log too, so a change needs a new version of its commands.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::config::{ServiceId, StickTableFull};
use crate::groups::Groups;

/// Unanswered clients may have forged addresses, so they evict no answered one. But one-way senders must
/// not lose their sticks because another service has filled the table. They may exceed it by one in so many.
const EXCESS_PART: u64 = 8;

/// The entries of one service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Share {
    pub service: ServiceId,
    pub answered: u64,
    pub unanswered: u64,
}

/// The services that may lose an answered client to a new one of `service`, the first choice first.
pub(super) fn giving_way_to(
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
        // Otherwise two services would take one place from each other for ever.
        StickTableFull::Refuse => it.answered > own + 1,
    });
    largest_first(shares)
}

/// With `"refuse"`: whether another service would give way to a new client of this one.
pub(crate) fn can_displace(groups: &Groups, service: ServiceId) -> bool {
    let mut sticks = BTreeMap::<ServiceId, u64>::new();
    for group in groups.iter() {
        *sticks.entry(group.service).or_default() += group.counters.sticks();
    }
    let shares = sticks.into_iter().map(|(service, answered)| Share {
        service,
        answered,
        unanswered: 0,
    });
    !giving_way_to(service, shares.collect(), StickTableFull::Refuse).is_empty()
}

/// By their answered clients.
pub(super) fn largest_first(mut shares: Vec<Share>) -> Vec<ServiceId> {
    shares.sort_by_key(|it| (Reverse(it.answered), it.service));
    shares.iter().map(|it| it.service).collect()
}

/// If the table has `beyond` entries more than its `limit`: the services that have too many unanswered
/// clients, and how many.
pub(super) fn unanswered_surplus(
    shares: &[Share],
    beyond: u64,
    limit: u64,
) -> Vec<(ServiceId, u64)> {
    let largest = shares.iter().max_by_key(|it| it.answered + it.unanswered);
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
            let found = giving_way_to(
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
