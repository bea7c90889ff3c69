//! Tests the proposing client together with duplicate detection, over a network that loses and
//! reorders messages.

use std::collections::BTreeMap;
use std::sync::mpsc::channel;

use proptest::prelude::*;

use super::*;
use crate::sessions::{Admission, Sessions};

#[derive(Clone, Debug)]
enum Step {
    Propose {
        within_ms: u64,
    },
    /// A command in flight reaches the log, or is lost.
    Deliver {
        which: prop::sample::Index,
        lost: bool,
    },
    /// An answer in flight reaches the client, or is lost.
    Answer {
        which: prop::sample::Index,
        lost: bool,
    },
    SetLeader(u64),
    NoLeader,
    Disconnect(u64),
    ReplyNotLeader {
        which: prop::sample::Index,
        hint: Option<u64>,
    },
    Pass {
        ms: u64,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let which = || any::<prop::sample::Index>();
    prop_oneof![
        4 => (50..5_000_u64).prop_map(|within_ms| Step::Propose { within_ms }),
        6 => (which(), prop::bool::weighted(0.2))
            .prop_map(|(which, lost)| Step::Deliver { which, lost }),
        6 => (which(), prop::bool::weighted(0.2))
            .prop_map(|(which, lost)| Step::Answer { which, lost }),
        1 => (1..4_u64).prop_map(Step::SetLeader),
        1 => Just(Step::NoLeader),
        1 => (1..4_u64).prop_map(Step::Disconnect),
        1 => (which(), prop::option::of(1..4_u64))
            .prop_map(|(which, hint)| Step::ReplyNotLeader { which, hint }),
        3 => (0..700_u64).prop_map(|ms| Step::Pass { ms }),
    ]
}

fn leader(node: u64) -> Leader {
    if node == 1 {
        Leader::ThisNode
    } else {
        Leader::Peer(NodeId(node))
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Checks three properties under random loss, repetition and reordering: no command is applied
    /// twice, each answer belongs to its command, and a command whose error `is_certain` was never
    /// applied.
    #[test]
    fn a_command_is_applied_at_most_once_and_gets_its_own_answer(
        steps in prop::collection::vec(step(), 1..300)
    ) {
        let limits = Limits {
            max_waiting: 8,
            max_waiting_bytes: 64,
            max_command_bytes: 100,
            pause_ms: 50,
            resend_ms: 500,
        };
        let id = ClientId { node: NodeId(1), boot: 9 };
        let mut client = Client::new(id, limits);
        let mut sessions = Sessions::default();
        let (sender, results) = channel::<(u64, Result<Bytes, ProposalError>)>();
        let mut now = NodeTime(0);
        let mut made = 0;
        let mut in_flight: Vec<(Leader, Command)> = Vec::new();
        let mut answers: Vec<(Leader, u64, Reply)> = Vec::new();
        let mut applied: BTreeMap<u64, u32> = BTreeMap::new();
        let mut add_to_log = |command: &Command, time: NodeTime| {
            let number = u64::from_le_bytes(command.body[..8].try_into().unwrap());
            match sessions.admit(LogTime(time.0), command) {
                Admission::Fresh => {
                    let answer = command.body.clone();
                    sessions.answered(command.client, command.sequence, &answer);
                    (Reply::Applied(answer), Some(number))
                }
                Admission::Duplicate(answer) => (Reply::Applied(answer), None),
                Admission::Refused(refusal) => (Reply::Refused(RefusalCode::Session(refusal)), None),
                Admission::Unfinished => unreachable!("each is finished at once"),
            }
        };
        for step in steps {
            match step {
                Step::Propose { within_ms } => {
                    made += 1_u64;
                    let (number, sender) = (made, sender.clone());
                    client.propose(
                        Bytes::copy_from_slice(&number.to_le_bytes()),
                        1,
                        now.plus(within_ms),
                        Box::new(move |result| sender.send((number, result)).unwrap()),
                    );
                }
                Step::Deliver { which, lost } if !in_flight.is_empty() => {
                    let (to, command) = in_flight.swap_remove(which.index(in_flight.len()));
                    if !lost {
                        let (reply, fresh) = add_to_log(&command, now);
                        if let Some(number) = fresh {
                            *applied.entry(number).or_default() += 1;
                        }
                        answers.push((to, command.sequence, reply));
                    }
                }
                Step::Answer { which, lost } if !answers.is_empty() => {
                    let (from, sequence, reply) = answers.swap_remove(which.index(answers.len()));
                    if !lost {
                        client.replied(from, sequence, reply, now);
                    }
                }
                // Reply `NotLeader` but keep the command in flight, because it may still reach the
                // log.
                Step::ReplyNotLeader { which, hint } if !in_flight.is_empty() => {
                    let (to, command) = &in_flight[which.index(in_flight.len())];
                    let reply = Reply::NotLeader { leader: hint.map(NodeId) };
                    client.replied(*to, command.sequence, reply, now);
                }
                Step::SetLeader(node) => client.set_leader(leader(node)),
                Step::NoLeader => client.set_leader(Leader::Unknown),
                Step::Disconnect(node) => client.disconnected(NodeId(node)),
                Step::Pass { ms } => {
                    now = now.plus(ms);
                    client.tick(now);
                }
                Step::Deliver { .. } | Step::Answer { .. } | Step::ReplyNotLeader { .. } => {}
            }
            let mut commands = Vec::new();
            client.outgoing(now, LogTime(now.0), &mut commands);
            let to = client.leader();
            in_flight.extend(commands.into_iter().map(|command| (to, command)));
        }
        // Finally, deliver all commands that are still in flight to the log.
        for (_, command) in in_flight {
            if let (_, Some(number)) = add_to_log(&command, now) {
                *applied.entry(number).or_default() += 1;
            }
        }
        client.stop(ProposalError::Stopped);
        let mut reported = 0;
        for (number, result) in results.try_iter() {
            reported += 1;
            let times = applied.get(&number).copied().unwrap_or(0);
            prop_assert!(times <= 1, "applied {times} times");
            match result {
                Ok(answer) => {
                    prop_assert_eq!(times, 1);
                    prop_assert_eq!(&answer[..], &number.to_le_bytes()[..]);
                }
                Err(error) if error.is_certain() => prop_assert_eq!(times, 0),
                Err(_) => {}
            }
        }
        prop_assert_eq!(reported, made, "each callback is called once");
    }
}
