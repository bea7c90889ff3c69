//! When the stick table's leader asks another node to lead.
//!
//! Only the leader writes health verdicts into the log. If it does not get the votes, known clients stay at a
//! dead server on all nodes.

use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use crate::util::clock::Millis;

/// Longer than the votes are missing during an election.
const FIRST_WAIT: Duration = Duration::from_secs(5);
/// The wait doubles with each try, up to this often: perhaps no node gets the votes.
const MAX_DOUBLINGS: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Succession {
    waits_since: Option<Millis>,
    /// How often this node has asked another one since it last had the votes.
    tries: usize,
}

impl Succession {
    pub fn note_votes(&mut self) {
        *self = Succession::default();
    }

    /// The node to ask now, while the votes are missing. `candidates` is empty unless this node leads. They are
    /// asked in turn, since some may lack the votes too.
    pub fn choose(&mut self, candidates: &[NodeId], now: Millis) -> Option<NodeId> {
        if candidates.is_empty() {
            self.waits_since = None;
            return None;
        }
        let wait = FIRST_WAIT * (1 << self.tries.min(MAX_DOUBLINGS));
        if now.since(*self.waits_since.get_or_insert(now)) < wait {
            return None;
        }
        let successor = candidates[self.tries % candidates.len()];
        self.tries += 1;
        self.waits_since = Some(now);
        Some(successor)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// At which second which node is asked.
    fn asked(succession: &mut Succession, seconds: Range<u64>) -> Vec<(u64, u64)> {
        let candidates = [NodeId(2), NodeId(3)];
        seconds
            .filter_map(|at| Some((at, succession.choose(&candidates, Millis(at * 1_000))?.0)))
            .collect()
    }

    #[test]
    fn candidates_are_asked_in_turn_and_ever_less_often() {
        let (times, nodes): (Vec<_>, Vec<_>) = asked(&mut Succession::default(), 0..500)
            .into_iter()
            .unzip();
        assert_eq!(times, [5, 15, 35, 75, 155, 315, 475]);
        assert_eq!(nodes, [2, 3, 2, 3, 2, 3, 2]);
    }

    #[test]
    fn only_the_votes_make_the_wait_short_again() {
        let mut succession = Succession::default();
        assert_eq!(asked(&mut succession, 0..6), [(5, 2)]);
        assert_eq!(succession.choose(&[], Millis(99_000)), None);
        assert_eq!(asked(&mut succession, 100..111), [(110, 3)]);
        succession.note_votes();
        assert_eq!(asked(&mut succession, 200..206), [(205, 2)]);
    }
}
