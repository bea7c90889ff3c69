use std::sync::mpsc::{Receiver, Sender, channel};

use super::*;
use crate::sessions::{Refusal, WINDOW};

const LIMITS: Limits = Limits {
    max_waiting: 10,
    max_waiting_bytes: 10_000,
    max_command_bytes: 100,
    pause_ms: 50,
    resend_ms: 500,
};

const ME: NodeId = NodeId(1);
const A: Leader = Leader::Peer(NodeId(2));
const B: Leader = Leader::Peer(NodeId(3));

type Outcome = (u64, Result<Bytes, ProposalError>);

struct Bench {
    client: Client,
    results: Receiver<Outcome>,
    sender: Sender<Outcome>,
    made: u64,
}

impl Bench {
    fn new() -> Bench {
        let (sender, results) = channel();
        let id = ClientId { node: ME, boot: 9 };
        Bench {
            client: Client::new(id, LIMITS),
            results,
            sender,
            made: 0,
        }
    }

    /// Proposes a command, and returns the number that identifies its result in [`Bench::results`].
    fn propose(&mut self, deadline: u64) -> u64 {
        self.made += 1;
        let (number, sender) = (self.made, self.sender.clone());
        self.client.propose(
            Bytes::from(number.to_string()),
            1,
            NodeTime(deadline),
            Box::new(move |result| sender.send((number, result)).expect("the receiver exists")),
        );
        number
    }

    fn sent(&mut self, now: u64) -> Vec<u64> {
        let mut commands = Vec::new();
        self.client
            .outgoing(NodeTime(now), LogTime(now), &mut commands);
        commands.iter().map(|command| command.sequence).collect()
    }

    fn reply(&mut self, from: Leader, sequence: u64, reply: Reply, now: u64) {
        self.client.replied(from, sequence, reply, NodeTime(now));
    }

    fn results(&self) -> Vec<Outcome> {
        self.results.try_iter().collect()
    }
}

fn applied() -> Reply {
    Reply::Applied(Bytes::from("ok"))
}

#[test]
fn commands_wait_while_there_is_no_leader() {
    let mut bench = Bench::new();
    bench.propose(1000);
    assert!(bench.sent(0).is_empty());
    bench.client.set_leader(A);
    assert_eq!(bench.sent(0), [1]);
    assert!(bench.sent(1).is_empty());
    bench.reply(A, 1, applied(), 2);
    assert_eq!(bench.results(), [(1, Ok(Bytes::from("ok")))]);
}

#[test]
fn copies_have_the_same_number_and_time() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    bench.propose(10_000);
    let mut commands = Vec::new();
    bench
        .client
        .outgoing(NodeTime(0), LogTime(7), &mut commands);
    bench.client.set_leader(B);
    bench
        .client
        .outgoing(NodeTime(5), LogTime(99), &mut commands);
    assert_eq!(commands.len(), 2);
    assert_eq!(commands[0], commands[1]);
    assert_eq!(commands[0].issued, LogTime(7));
}

#[test]
fn unanswered_commands_are_resent_on_lost_connection_new_leader_and_timeout() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    bench.propose(100_000);
    bench.propose(100_000);
    assert_eq!(bench.sent(0), [1, 2]);
    bench.client.disconnected(NodeId(3));
    assert!(bench.sent(1).is_empty(), "that was another connection");
    bench.client.disconnected(NodeId(2));
    assert_eq!(bench.sent(1), [1, 2]);
    bench.reply(A, 1, applied(), 2);
    bench.client.set_leader(Leader::ThisNode);
    assert_eq!(bench.sent(3), [2]);
    // After the third transmission, the retry timer is four times `resend_ms`: 2,000 ms.
    assert!(!bench.client.tick(NodeTime(3 + 1999)));
    assert!(bench.sent(3 + 1999).is_empty());
    assert!(bench.client.tick(NodeTime(3 + 2000)));
    assert_eq!(bench.sent(3 + 2000), [2]);
    assert_eq!(bench.client.counters().sent_again, 4);
}

#[test]
fn follows_hints_of_the_current_leader_only() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    bench.propose(10_000);
    bench.propose(10_000);
    bench.sent(0);
    let to_b = Reply::NotLeader {
        leader: Some(NodeId(3)),
    };
    bench.reply(A, 1, to_b.clone(), 10);
    assert_eq!(bench.client.leader(), B);
    bench.reply(A, 2, to_b, 10);
    assert_eq!(bench.sent(10), [1, 2]);
    let to_a = Reply::NotLeader {
        leader: Some(NodeId(2)),
    };
    bench.reply(B, 1, to_a, 11);
    assert_eq!(bench.client.leader(), A);
    assert!(
        bench.sent(12).is_empty(),
        "nodes that name each other are not asked without a pause"
    );
    assert_eq!(bench.client.next_deadline(), NodeTime(61));
    assert_eq!(bench.sent(61), [1, 2]);
}

#[test]
fn a_busy_leader_gets_the_command_again_after_a_pause() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    bench.propose(10_000);
    bench.sent(0);
    bench.reply(A, 1, Reply::Refused(RefusalCode::Later), 10);
    bench.reply(
        A,
        1,
        Reply::Refused(RefusalCode::Session(Refusal::TooManyClients)),
        10,
    );
    assert!(bench.sent(59).is_empty());
    assert_eq!(bench.sent(60), [1]);
    assert!(bench.results().is_empty());
}

#[test]
fn a_refused_command_does_not_delay_others() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    bench.propose(10_000);
    assert_eq!(bench.sent(0), [1]);
    let refused = Reply::Refused(RefusalCode::Session(Refusal::IssuedAhead));
    bench.reply(A, 1, refused, 10);
    bench.propose(10_000);
    assert_eq!(bench.sent(11), [2]);
    assert_eq!(bench.client.next_deadline(), NodeTime(60));
    bench.client.tick(NodeTime(59));
    assert!(bench.sent(59).is_empty());
    bench.client.tick(NodeTime(60));
    assert_eq!(bench.sent(60), [1]);
}

#[test]
fn unanswered_commands_fit_into_the_session_window() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    for _ in 0..WINDOW {
        bench.propose(10_000);
        bench.sent(0);
    }
    for _ in 0..LIMITS.max_waiting {
        bench.propose(10_000);
    }
    assert!(bench.sent(0).is_empty());
    bench.reply(A, 2, applied(), 1);
    assert!(bench.sent(1).is_empty(), "the oldest has no answer yet");
    bench.reply(A, 1, applied(), 1);
    assert_eq!(bench.sent(1), [WINDOW + 1, WINDOW + 2]);
    assert_eq!(bench.results().len(), 2);
    bench.propose(10_000);
    bench.propose(10_000);
    let refused = bench.propose(10_000);
    let busy = bench.results();
    std::assert_matches!(busy[..], [(number, Err(ProposalError::Busy { .. }))] if number == refused);
}

#[test]
fn unanswered_bytes_are_limited_but_one_command_is_always_sent() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    let propose = |bench: &mut Bench| {
        let body = Bytes::from(vec![0; LIMITS.max_command_bytes]);
        let deadline = NodeTime(10_000);
        bench.client.propose(body, 1, deadline, Box::new(|_| {}));
        bench.sent(0).len()
    };
    let max = LIMITS.max_waiting_bytes / LIMITS.max_command_bytes;
    for _ in 0..max {
        assert_eq!(propose(&mut bench), 1);
    }
    assert_eq!(propose(&mut bench), 0);
    bench.reply(A, 7, applied(), 1);
    assert_eq!(bench.sent(1), [max as u64 + 1]);
}

#[test]
fn a_deadline_ends_sent_and_waiting_commands() {
    let mut bench = Bench::new();
    bench.propose(100);
    bench.client.set_leader(A);
    bench.sent(0);
    bench.client.set_leader(Leader::Unknown);
    bench.propose(200);
    bench.propose(300);
    assert_eq!(bench.client.next_deadline(), NodeTime(100));
    bench.client.tick(NodeTime(99));
    assert!(bench.results().is_empty());
    bench.client.tick(NodeTime(100));
    assert_eq!(bench.results(), [(1, Err(ProposalError::TimedOut))]);
    assert!(!ProposalError::TimedOut.is_certain());
    bench.client.tick(NodeTime(250));
    assert_eq!(bench.results(), [(2, Err(ProposalError::TimedOut))]);
    bench.client.set_leader(A);
    assert_eq!(bench.sent(260), [2], "only the third is left");
    // An answer to a command that has already timed out is ignored.
    bench.reply(A, 1, applied(), 261);
    assert!(bench.results().is_empty());
}

#[test]
fn a_refusal_is_final_only_if_there_is_no_other_copy() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    bench.propose(10_000);
    bench.sent(0);
    bench.reply(A, 1, Reply::Refused(RefusalCode::Version), 1);
    assert_eq!(
        bench.results(),
        [(1, Err(ProposalError::Version { version: 1 }))]
    );
    bench.propose(10_000);
    bench.sent(2);
    bench.client.set_leader(B);
    bench.sent(3);
    bench.reply(B, 2, Reply::Refused(RefusalCode::Version), 4);
    assert!(bench.results().is_empty());
    bench.client.tick(NodeTime(10_000));
    assert_eq!(bench.results(), [(2, Err(ProposalError::TimedOut))]);
}

#[test]
fn an_expired_command_gets_a_new_number_and_time_if_it_has_one_copy() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    bench.propose(10_000);
    assert_eq!(bench.sent(0), [1]);
    let expired = Reply::Refused(RefusalCode::Session(Refusal::Expired));
    bench.reply(A, 1, expired.clone(), 1);
    let mut commands = Vec::new();
    bench
        .client
        .outgoing(NodeTime(2), LogTime(999), &mut commands);
    assert_eq!(
        (commands[0].sequence, commands[0].issued),
        (2, LogTime(999))
    );
    // If the command was sent twice, `Expired` is final, because the other copy may have been
    // applied.
    bench.client.disconnected(NodeId(2));
    assert_eq!(bench.sent(3), [2]);
    bench.reply(A, 2, expired, 4);
    assert_eq!(
        bench.results(),
        [(1, Err(ProposalError::Refused(Refusal::Expired)))]
    );
}

#[test]
fn stop_ends_current_and_later_commands() {
    let mut bench = Bench::new();
    bench.client.set_leader(A);
    bench.propose(10_000);
    bench.sent(0);
    bench.propose(10_000);
    bench.client.stop(ProposalError::DiskFailed);
    let failed = Err(ProposalError::DiskFailed);
    assert_eq!(bench.results(), [(1, failed.clone()), (2, failed.clone())]);
    bench.propose(10_000);
    assert_eq!(bench.results(), [(3, failed)]);
}
