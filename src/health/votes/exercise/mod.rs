//! Checks properties that must hold for any bytes in the Raft log or in a snapshot of the
//! health-check votes. A fuzz target and the property tests both run these checks.

mod generate; // builds commands and memberships from random bytes
pub(super) mod replicas; // checks that replicas agree, and follow the rules of health-check votes
#[cfg(test)]
mod tests;

use tcpffee_raft::wire::source::Source;

use super::codec::{
    decode_command, decode_reply, decode_state, encode_command, encode_reply, encode_state,
};
use super::command::{MAX_CHECKS, MAX_CHECKS_OF_NODE, MAX_NODES};
use crate::util::bytes::Malformed;
use generate::Generator;
#[cfg(test)]
pub(super) use generate::membership;

/// Runs one of this module's property checks. The first byte selects the check, and the remaining
/// bytes are its input.
///
/// # Panics
/// Panics if a command or snapshot is encoded or decoded wrongly, or if a rule of the health-check
/// votes is violated.
pub fn log(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else {
        return;
    };
    match kind % 8 {
        0 => decode_and_encode(bytes),
        1 => encode_and_decode(bytes),
        2 => exceed_limit(bytes),
        3 => {
            let mut generator = Generator::new(bytes);
            let snapshot = generator.source.slice(usize::MAX);
            replicas::restore_over_another(snapshot, generator);
        }
        _ => replicas::run_log(bytes),
    }
}

/// Asserts that if `bytes` decode to a command, reply or snapshot, encoding that value gives the
/// same bytes.
fn decode_and_encode(bytes: &[u8]) {
    if let Ok(command) = decode_command(bytes) {
        assert_eq!(encode_command(&command), bytes);
    }
    if let Ok(reply) = decode_reply(bytes) {
        assert_eq!(encode_reply(reply), bytes);
    }
    if let Ok(state) = decode_state(bytes) {
        assert_eq!(encode_state(&state), bytes);
    }
}

/// Asserts that a command and a reply generated from `bytes` decode to the values that were
/// encoded.
fn encode_and_decode(bytes: &[u8]) {
    let mut generator = Generator::new(bytes);
    let (cut, damage) = (generator.source.short(), generator.source.damage());
    let command = generator.command();
    let encoded = encode_command(&command);
    assert_eq!(decode_command(&encoded), Ok(command));
    only_whole(&encoded, cut, |bytes| decode_command(bytes).err());
    decode_and_encode(&damage.apply_to(&encoded));

    let reply = generator.reply();
    let encoded = encode_reply(reply);
    assert_eq!(decode_reply(&encoded), Ok(reply));
    only_whole(&encoded, cut, |bytes| decode_reply(bytes).err());
    decode_and_encode(&damage.apply_to(&encoded));
}

/// Asserts that decoding fails if `encoded` is truncated or has an extra byte. `error` decodes its
/// input and returns the error.
fn only_whole(encoded: &[u8], cut: u16, error: impl Fn(&[u8]) -> Option<Malformed>) {
    let cut = usize::from(cut) % encoded.len();
    assert_eq!(error(&encoded[..cut]), Some(Malformed::Truncated));
    let longer = [encoded, &[0]].concat();
    assert_eq!(error(&longer), Some(Malformed::Trailing(1)));
}

/// Asserts that decoding fails if the length of a list exceeds its limit, whatever bytes follow.
fn exceed_limit(bytes: &[u8]) {
    let mut source = Source::new(bytes);
    let (which, more) = (source.byte(), u32::from(source.short()) + 1);
    let zeros = |count: usize| vec![0; 4 * count];
    let (before, limit) = match which % 8 {
        // Cases 0 to 2 exceed the list in a `Register`, a `ChangeVotes` and a `SetAlive` command.
        0 => ([&[1], &[1; 16][..]].concat(), MAX_CHECKS),
        1 => ([&[2], &[1; 16][..]].concat(), MAX_CHECKS),
        2 => (vec![3], MAX_NODES),
        // Cases 3 to 5 exceed a snapshot's list of members, of live nodes, and of reports.
        3..=5 => (zeros(usize::from(which % 8) - 3), MAX_NODES),
        // Case 6 exceeds the list of checks in one node's report in a snapshot.
        6 => (
            [&zeros(2)[..], &[1, 0, 0, 0][..], &[1; 17]].concat(),
            MAX_CHECKS_OF_NODE,
        ),
        // The last case exceeds a snapshot's list of agreed check states.
        _ => (zeros(3), MAX_NODES * MAX_CHECKS_OF_NODE),
    };
    let count = limit as u32 + more;
    let encoded = [
        &before[..],
        &count.to_le_bytes()[..],
        source.slice(usize::MAX),
    ]
    .concat();
    let error = match which % 8 {
        0..=2 => decode_command(&encoded).err(),
        _ => decode_state(&[&[1, 0], &[1; 8][..], &encoded[..]].concat()).err(),
    };
    assert_eq!(error, Some(Malformed::TooLong(count.into())));
}
