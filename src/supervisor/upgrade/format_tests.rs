//! This version reads the messages of the oldest release that hands over.
//! `tests/released/live/messages.rs` records them.

use std::sync::Arc;

use serde_json::Value;

use super::{FromNew, FromOld, OLDEST_RELEASE};
use crate::config::StickTableFull;
use crate::groups::GroupRegistry;
use crate::stick_table::{Expirations, Key, Settings, Table, TableCopy};
use crate::util::clock::Millis;

/// The fields of the recorded messages that this version does not need.
const UNUSED_FIELDS: [&str; 1] = ["last_answer"];

/// Whether `read` has every value of `sent`. It may have further fields.
fn has_all(read: &Value, sent: &Value) -> bool {
    match (read, sent) {
        (_, Value::Object(sent)) => sent
            .iter()
            .all(|(name, it)| UNUSED_FIELDS.contains(&name.as_str()) || has_all(&read[name], it)),
        (Value::Array(read), Value::Array(sent)) => {
            read.len() == sent.len() && read.iter().zip(sent).all(|(a, b)| has_all(a, b))
        }
        _ => read == sent,
    }
}

#[test]
fn every_value_of_the_oldest_release_that_hands_over_is_read() {
    let sample = include_str!("../../../tests/released/upgrade.jsonl");
    let version = format!(r#""version":"{OLDEST_RELEASE}""#);
    assert!(sample.contains(&version), "record that release's messages");
    let mut copy = TableCopy::default();
    for line in sample.lines() {
        let (sent, bytes): (Value, Vec<u8>) = serde_json::from_str(line).unwrap();
        let read = match serde_json::from_value::<FromNew>(sent.clone()) {
            Ok(message) => serde_json::to_value(message),
            Err(_) => {
                serde_json::from_value::<FromOld>(sent.clone()).and_then(serde_json::to_value)
            }
        };
        assert!(has_all(&read.unwrap(), &sent), "{sent}");
        if sent == "Sticks" || sent.get("Sticks").is_some() {
            copy.read(&bytes).unwrap();
        }
    }
    let settings = Settings {
        expirations: Expirations::all(60_000),
        max_entries: 9,
        full: StickTableFull::Evict,
        forced_balance: None,
    };
    let table = Table::new(settings, Arc::new(GroupRegistry::new(1)));
    table.apply_copy(copy);
    let entry = table.remove_stick(Key::parse("192.0.2.7/7").unwrap().as_ref(), Millis(0));
    assert_eq!(entry.unwrap().group.0, 3);
}
