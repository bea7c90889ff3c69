//! Smooth weighted round-robin, as in nginx. At each choice, every candidate's credit grows by its
//! weight. The candidate with the most credit is chosen, and its credit falls by the sum of all
//! weights. This spreads out the turns of a group with a high weight.

use std::collections::HashMap;

use super::{Group, Groups};
use crate::config::GroupId;
use crate::util::clock::Millis;

/// Limits a group's round-robin credit or debt to this many times the sum of all weights.
/// Otherwise, credit that was earned while weights were higher would starve some groups for a long
/// time.
const MAX_TURNS_OWED: i64 = 4;

#[derive(Debug, Default)]
pub(crate) struct Turns {
    credits: HashMap<GroupId, i64, foldhash::fast::RandomState>,
}

impl Turns {
    /// Chooses the next group by weighted round-robin. Returns its index in `candidates` and the
    /// group, or `None` if there are no candidates.
    pub fn next<'g>(
        &mut self,
        groups: &Groups,
        candidates: impl Iterator<Item = &'g Group> + Clone,
        now: Millis,
    ) -> Option<(usize, &'g Group)> {
        let weight = |group: &Group| group.parts(now).cast_signed();
        let most = MAX_TURNS_OWED * candidates.clone().map(weight).sum::<i64>();
        let (mut earned, mut richest) = (0, None);
        for (at, group) in candidates.enumerate() {
            let (credit, weight) = (self.credits.entry(group.id).or_default(), weight(group));
            *credit = (*credit).clamp(-most, most) + weight;
            earned += weight;
            if richest.is_none_or(|(highest, _, _)| *credit > highest) {
                richest = Some((*credit, at, group));
            }
        }
        let (credit, at, chosen) = richest?;
        self.credits.insert(chosen.id, credit - earned);
        if self.credits.len() > groups.iter().len() {
            self.credits.retain(|&id, _| groups.get(id).is_some());
        }
        Some((at, chosen))
    }

    #[cfg(test)]
    pub fn remembered(&self) -> usize {
        self.credits.len()
    }
}
