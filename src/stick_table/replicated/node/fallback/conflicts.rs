//! Finds out whether other nodes still serve a client to which this node has given another group
//! while it served alone.
//!
//! The log cannot tell: a node reports an open connection only after up to a sixth of `expiration`,
//! and the retentions of a dead or lone node outlive their connections. So this node asks the others.

use std::collections::HashMap;
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use super::Fallback;
use crate::stick_table::Key;
use crate::stick_table::question::Question;
use crate::stick_table::replicated::node::context::Context;
use crate::stick_table::replicated::node::proposals::Proposer;
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::standalone::Use;
use crate::util::clock::Millis;
use crate::util::split_mix::mix;

/// The number of clients that one rejoin asks about, besides those of `key = "everybody"`. Each
/// question makes every node search its sessions. For further clients the retentions decide, which a node
/// brings up to date before it answers any question.
const MAX_QUESTIONS: usize = 32;
/// How long a claim waits for the other nodes' answers. New connections of its client wait too.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The questions that this node has asked in the current rejoin.
#[derive(Default)]
pub(super) struct Conflicts {
    asked: HashMap<Key, Asked>,
    last: Option<Asked>,
}

#[derive(Clone, Copy)]
struct Asked {
    id: u64,
    at: Millis,
}

impl Conflicts {
    /// Returns whether the claim for `used` must lose, because another live node has a connection of
    /// the client to a group that works. A failover that no client has used also loses, against any
    /// node that has kept running. Returns `None` while the answers are awaited.
    pub fn must_yield(
        &mut self,
        fallback: &Fallback,
        proposer: &Proposer,
        used: &Use,
    ) -> Option<bool> {
        let cx = &*fallback.cx;
        let (replica, key) = (&cx.replica, used.key.as_ref());
        let agreed = replica.agreed();
        let is_conflict = replica.stick(key).is_some_and(|it| {
            it.group != used.group && agreed.is_usable(it.group) && !cx.is_dead(it.group)
        });
        if !is_conflict || mutated!(ClaimsWithoutAsking) {
            return Some(false);
        }
        let own_question = self.ask(cx, proposer, used);
        let asked = own_question.or(self.last)?;
        let (answers, roles) = (replica.questions.answers(asked.id), replica.roles());
        let is_other =
            |node: &&NodeId| **node != cx.identity.node && agreed.members.contains_key(node);
        let mut live = roles.registered.union(&roles.claiming).filter(is_other);
        if cx.runtime.running_time().since(asked.at) < ANSWER_TIMEOUT
            && !live.all(|it| answers.contains_key(it))
        {
            return None;
        }
        let retainers = replica.look_at(key, |it| it.retainers()).unwrap_or(0);
        Some(
            answers
                .keys()
                .filter(is_other)
                .any(|node| match own_question {
                    Some(_) => {
                        answers[node] > 0
                            || (fallback.is_unused_failover(used) && !roles.starting.contains(node))
                    }
                    None => {
                        retainers & replica.bit_of(*node) != 0 && !roles.claiming.contains(node)
                    }
                }),
        )
    }

    /// Returns the question about this client, and sends it if it is new. Returns `None` beyond
    /// `MAX_QUESTIONS`.
    fn ask(&mut self, cx: &Context, proposer: &Proposer, used: &Use) -> Option<Asked> {
        let has_room = self.asked.len() < MAX_QUESTIONS || used.key.ip.is_everybody();
        if has_room && !self.asked.contains_key(&used.key) {
            let at = cx.runtime.running_time();
            // The id must differ from those of other rejoins, and of operators' questions.
            let id = mix(self.last.map_or(mix(cx.identity.boot) ^ at.0, |it| it.id));
            let question = Question::Elsewhere {
                key: used.key.clone(),
                group: used.group,
                close: false,
            };
            proposer.notify(Op::Ask { id, question });
            self.asked
                .insert(used.key.clone(), *self.last.insert(Asked { id, at }));
        }
        self.asked.get(&used.key).copied()
    }
}
