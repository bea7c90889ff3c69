//! Tests that the decoder rejects messages that no leader could have sent, so that they never reach
//! the Raft core.

use std::sync::Arc;

use bytes::Bytes;

use crate::codec::{MAX_NUMBER, Malformed};
use crate::entry::{Entry, Payload};
use crate::ids::{Index, LogTime, Position, Term};
use crate::membership::Membership;
use crate::message::{MAX_APPEND_ENTRIES, MAX_APPEND_MEMBERSHIPS, Message, SnapshotMeta};
use crate::wire::frame::HEADER_BYTES;
use crate::wire::message;

/// Encodes `message` with this `term`, and returns the result of decoding it again.
fn decode(term: u64, message: &Message) -> Result<(Term, Message), Malformed> {
    let mut bytes = Vec::new();
    message::put(&mut bytes, Term(term), message).expect("it fits");
    message::get(
        message::frame_type(message),
        Bytes::from(bytes).slice(HEADER_BYTES..),
    )
}

fn at(index: u64, term: u64) -> Position {
    Position {
        term: Term(term),
        index: Index(index),
    }
}

fn entry(index: u64, term: u64, time: u64) -> Entry {
    Entry {
        index: Index(index),
        term: Term(term),
        time: LogTime(time),
        payload: Payload::Empty,
    }
}

fn append(previous: Position, entries: Vec<Entry>) -> Message {
    Message::Append {
        previous,
        commit: Index(0),
        entries,
    }
}

#[test]
fn entries_that_are_not_consecutive_are_errors() {
    let valid = append(at(3, 2), vec![entry(4, 2, 5), entry(5, 4, 5)]);
    assert_eq!(decode(4, &valid), Ok((Term(4), valid)));
    for (what, previous, entries) in [
        ("a gap before the entries", at(3, 2), vec![entry(5, 2, 5)]),
        (
            "a gap between the entries",
            at(3, 2),
            vec![entry(4, 2, 5), entry(6, 2, 5)],
        ),
        (
            "a repeated entry",
            at(3, 2),
            vec![entry(4, 2, 5), entry(4, 2, 5)],
        ),
        ("a decreasing term", at(3, 2), vec![entry(4, 1, 5)]),
        (
            "a decreasing time",
            at(3, 2),
            vec![entry(4, 2, 5), entry(5, 2, 4)],
        ),
        ("an entry of a later term", at(3, 2), vec![entry(4, 5, 5)]),
        ("after an entry of a later term", at(3, 5), Vec::new()),
    ] {
        let message = append(previous, entries);
        assert_eq!(decode(4, &message), Err(Malformed::Disorder), "{what}");
    }
}

#[test]
fn numbers_close_to_the_maximum_are_errors() {
    let beyond = MAX_NUMBER + 1;
    let vote = |term, index| Message::Vote {
        last: at(index, term),
        transfer: false,
    };
    assert!(decode(MAX_NUMBER, &vote(MAX_NUMBER, MAX_NUMBER)).is_ok());
    for (term, message) in [
        (beyond, Message::TimeoutNow),
        (u64::MAX, Message::TimeoutNow),
        (1, vote(beyond, 1)),
        (1, vote(1, u64::MAX)),
        (1, append(at(0, 0), vec![entry(1, 1, beyond)])),
    ] {
        let decoded = decode(term, &message);
        assert!(
            matches!(decoded, Err(Malformed::OutOfRange(_))),
            "{message:?}: {decoded:?}"
        );
    }
}

#[test]
fn a_snapshot_of_a_later_term_or_with_a_later_membership_is_an_error() {
    let chunk = |last, membership_index| Message::SnapshotChunk {
        snapshot: Arc::new(SnapshotMeta {
            last,
            time: LogTime(0),
            membership: Arc::default(),
            membership_index: Index(membership_index),
            size_bytes: 1,
            checksum: 0,
        }),
        offset: 0,
        data: Bytes::from_static(b"x"),
    };
    assert!(decode(4, &chunk(at(9, 4), 9)).is_ok());
    assert_eq!(decode(4, &chunk(at(9, 5), 9)), Err(Malformed::Disorder));
    assert_eq!(decode(4, &chunk(at(9, 4), 10)), Err(Malformed::Disorder));
}

#[test]
fn too_many_entries_or_memberships_are_errors() {
    let of = |count: usize, payload: &Payload| {
        let entries = (1..=count as u64).map(|index| Entry {
            payload: payload.clone(),
            ..entry(index, 1, 0)
        });
        append(at(0, 0), entries.collect())
    };
    let membership = Payload::Membership(Arc::new(Membership::default()));
    for (limit, payload) in [
        (MAX_APPEND_ENTRIES, &Payload::Empty),
        (MAX_APPEND_MEMBERSHIPS, &membership),
    ] {
        assert!(decode(1, &of(limit, payload)).is_ok());
        assert_eq!(
            decode(1, &of(limit + 1, payload)),
            Err(Malformed::TooLong(limit as u64 + 1))
        );
    }
}
