//! Tracks each node's *silence*: the time since the leader of a Raft group last received a message
//! from that node.
//!
//! Raft measures silence with a clock that keeps running while this process is paused. After a
//! pause, every node appears silent although its messages are merely unread. So here the silence
//! grows only while this process runs, and never exceeds Raft's value.

use std::collections::BTreeMap;
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use crate::util::clock::Millis;

/// Tracks how long each node has been silent, while this node is the leader. Create a new value
/// each time this node becomes leader.
#[derive(Debug, Default)]
pub struct Liveness {
    updated_at: Option<Millis>,
    nodes: BTreeMap<NodeId, Silence>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Silence {
    /// The time since the node's last message, excluding pauses of this process.
    running: Duration,
    /// The time since the node's last message as Raft measures it, including pauses. `None` if this
    /// leader has never had a message from the node.
    by_raft: Option<Duration>,
}

impl Liveness {
    /// Updates how long each node has been silent. Each item has the ms since the node's last
    /// message, as Raft measures it, or `None` if this leader has never had one. A node's silence
    /// is counted from the first update at the earliest, because the previous leader may have heard
    /// from it.
    pub(crate) fn update(
        &mut self,
        now: Millis,
        nodes: impl Iterator<Item = (NodeId, Option<u64>)>,
    ) {
        let step = self.updated_at.map_or(Duration::ZERO, |at| now.since(at));
        self.updated_at = Some(now);
        let before = std::mem::take(&mut self.nodes);
        let silence = nodes.map(|(node, raft_ms)| {
            let before = before.get(&node);
            let counted = before.map_or(Duration::ZERO, |before| before.running + step);
            let by_raft = raft_ms.map(Duration::from_millis);
            let running = counted.min(by_raft.unwrap_or(Duration::MAX));
            (node, Silence { running, by_raft })
        });
        self.nodes = silence.collect();
    }

    /// Returns how long this leader has had no message from `node`, excluding pauses of this
    /// process. The time is counted from the first update at the earliest.
    pub fn silence(&self, node: NodeId) -> Duration {
        self.nodes.get(&node).copied().unwrap_or_default().running
    }

    /// Returns whether this leader has had a message from `node` within the last `within` of real
    /// time, including pauses of this process.
    pub fn has_heard(&self, node: NodeId, within: Duration) -> bool {
        let by_raft = self.nodes.get(&node).and_then(|silence| silence.by_raft);
        by_raft.is_some_and(|silence| silence < within)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    fn silence_ms(liveness: &mut Liveness, running_ms: u64, raft_ms: Option<u64>) -> u64 {
        liveness.update(Millis(running_ms), [(NODE, raft_ms)].into_iter());
        liveness.silence(NODE).as_millis() as u64
    }

    #[test]
    fn silence_counts_from_when_the_leader_first_listened() {
        let mut liveness = Liveness::default();
        assert_eq!(silence_ms(&mut liveness, 1_000, Some(20)), 0);
        assert_eq!(silence_ms(&mut liveness, 1_100, Some(120)), 100);
        assert_eq!(silence_ms(&mut liveness, 4_100, Some(3_120)), 3_100);
        // A new message from the node resets its silence.
        assert_eq!(silence_ms(&mut liveness, 4_200, Some(30)), 30);
    }

    #[test]
    fn a_pause_of_the_leader_does_not_count_as_silence() {
        let mut liveness = Liveness::default();
        silence_ms(&mut liveness, 1_000, Some(20));
        // The process was paused for a minute: Raft's value grew by 60 s, but the process's clock
        // by only 400 ms.
        assert_eq!(silence_ms(&mut liveness, 1_400, Some(60_020)), 400);
        assert_eq!(silence_ms(&mut liveness, 1_500, Some(60_120)), 500);
    }

    #[test]
    fn a_node_that_was_never_heard_is_silent_from_the_first_update_on() {
        let mut liveness = Liveness::default();
        assert_eq!(silence_ms(&mut liveness, 1_000, None), 0);
        assert_eq!(silence_ms(&mut liveness, 61_000, None), 60_000);
        assert_eq!(liveness.silence(NodeId(3)), Duration::ZERO);
    }
}
