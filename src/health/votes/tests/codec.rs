//! Tests of the encoding of the commands for health-check votes. Random commands, replies and
//! snapshots are tested in [`exercise`](super::super::exercise).

use super::*;
use crate::health::votes::codec::{decode_command, encode_command};
use crate::health::votes::command::MAX_CHECKS;

#[test]
fn lists_are_sorted_before_they_are_encoded() {
    let register = |numbers: &[u64]| Command::Register {
        node: NodeId(1),
        boot: 1,
        checks: numbers.iter().map(|it| (check(*it), Failing)).collect(),
    };
    let bytes = encode_command(&register(&[3, 1, 2, 1]));
    assert_eq!(decode_command(&bytes), Ok(register(&[1, 2, 3])));
}

#[test]
fn a_count_without_items_is_an_error_before_anything_is_allocated() {
    let mut bytes = vec![1; 17];
    bytes.extend(u32::MAX.to_le_bytes());
    assert!(decode_command(&bytes).is_err());
    bytes.truncate(17);
    bytes.extend((MAX_CHECKS as u32).to_le_bytes());
    assert!(decode_command(&bytes).is_err());
}

#[test]
fn the_largest_command_fits_into_an_entry_of_the_log() {
    let checks = (0..MAX_CHECKS as u64).map(|number| (check(number), Failing));
    let command = Command::Register {
        node: NodeId(1),
        boot: 1,
        checks: checks.collect(),
    };
    let bytes = encode_command(&command);
    let most = tcpffee_raft::settings::Settings::default().max_command_bytes;
    assert!(bytes.len() <= most, "{} bytes", bytes.len());
    assert_eq!(decode_command(&bytes), Ok(command));
}
