//! Keeps the most recent events of this process in memory: status changes, reloads, operators'
//! commands and elections. `/api/v1/events` and the dashboard show them. The regular log also has
//! these events, among other lines.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::SystemTime;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
#[cfg(test)]
use utoipa::ToSchema;

use super::bytes::truncated;
use crate::util::locks::Lock;

/// The maximum number of events in the event log. A further event displaces the oldest.
pub const MAX_EVENTS: usize = 256;
/// The maximum length of an event's text, in bytes. Longer texts are truncated.
const MAX_TEXT_BYTES: usize = 1_024;

/// A wall-clock time that is displayed in RFC 3339 format, in UTC and with millisecond precision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp(pub SystemTime);

/// An event in this process, such as a status change, a reload or an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Event {
    /// The event's sequence number. The first event since the start has number 1.
    pub number: u64,
    /// The time of the event.
    #[cfg_attr(test, schema(value_type = String, format = DateTime))]
    pub time: Timestamp,
    /// The category of the event.
    pub kind: EventKind,
    /// Whether the event needs an operator's attention.
    pub is_warning: bool,
    /// A description of the event.
    pub text: String,
}

/// The category of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// The status of a group changed, `discover` added or removed a group, or a service failed
    /// over.
    Status,
    /// The configuration was reloaded, or the reload was refused.
    Reload,
    /// An operator gave a command.
    Operator,
    /// The process started, stopped, moved connections to or from another node, or had a problem.
    Process,
    /// The cluster had an election or a conflict, or a node joined or left.
    Cluster,
}

/// An in-memory log of the most recent [`MAX_EVENTS`] events.
#[derive(Debug, Default)]
pub struct EventLog {
    events: Mutex<Events>,
}

#[derive(Debug, Default)]
struct Events {
    /// The retained events, oldest first.
    kept: VecDeque<Event>,
    last_number: u64,
}

/// The contents of the event log, in the form in which an upgrade passes them to the new process.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedEvents(Vec<(u64, SystemTime, EventKind, bool, String)>);

impl EventLog {
    /// Adds an event that has just happened.
    pub fn note(&self, kind: EventKind, is_warning: bool, text: impl Into<String>) {
        let mut text = super::node_hosts::with_hosts(text.into());
        if text.len() > MAX_TEXT_BYTES {
            text = format!("{}…", truncated(&text, MAX_TEXT_BYTES));
        }
        let mut events = self.events.locked();
        events.last_number += 1;
        let event = Event {
            number: events.last_number,
            time: Timestamp(SystemTime::now()),
            kind,
            is_warning,
            text,
        };
        if events.kept.len() == MAX_EVENTS {
            events.kept.pop_front();
        }
        events.kept.push_back(event);
    }

    /// Returns up to `limit` events, newest first. If `before` is given, only events with a smaller
    /// number are returned.
    pub fn newest(&self, limit: usize, before: Option<u64>) -> Vec<Event> {
        let events = self.events.locked();
        let is_wanted = |event: &&Event| before.is_none_or(|before| event.number < before);
        let wanted = events.kept.iter().rev().filter(is_wanted);
        wanted.take(limit).cloned().collect()
    }

    /// Returns a copy of all retained events, for the new process of an upgrade.
    pub fn hand_over(&self) -> HandedEvents {
        let fields = |it: &Event| {
            (
                it.number,
                it.time.0,
                it.kind,
                it.is_warning,
                it.text.clone(),
            )
        };
        HandedEvents(self.events.locked().kept.iter().map(fields).collect())
    }

    /// Replaces all events with those from the old process of an upgrade.
    pub fn take_over(&self, HandedEvents(handed): HandedEvents) {
        let surplus = handed.len().saturating_sub(MAX_EVENTS);
        let event = |(number, time, kind, is_warning, text)| Event {
            number,
            time: Timestamp(time),
            kind,
            is_warning,
            text,
        };
        let kept: VecDeque<Event> = handed.into_iter().skip(surplus).map(event).collect();
        let last_number = kept.back().map_or(0, |last| last.number);
        *self.events.locked() = Events { kept, last_number };
    }

    /// Returns how many old events have been dropped because the event log was full.
    pub fn dropped(&self) -> u64 {
        let events = self.events.locked();
        events.last_number - events.kept.len() as u64
    }
}

impl std::fmt::Display for Timestamp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let time = OffsetDateTime::from(self.0);
        let rounded = time.replace_millisecond(time.millisecond());
        let rounded = rounded.expect("the millisecond of a valid time is valid");
        f.write_str(&rounded.format(&Rfc3339).unwrap_or_default())
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        let time = OffsetDateTime::parse(&String::deserialize(deserializer)?, &Rfc3339);
        time.map(|it| Timestamp(it.into()))
            .map_err(serde::de::Error::custom)
    }
}

impl Default for Timestamp {
    fn default() -> Timestamp {
        Timestamp(SystemTime::UNIX_EPOCH)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_newest_events_are_kept_and_come_first() {
        let log = EventLog::default();
        for number in 1..=300 {
            log.note(
                EventKind::Status,
                number % 2 == 0,
                format!("number {number}"),
            );
        }
        assert_eq!(log.dropped(), 300 - MAX_EVENTS as u64);
        let newest = log.newest(2, None);
        let numbers: Vec<u64> = newest.iter().map(|event| event.number).collect();
        assert_eq!(numbers, [300, 299]);
        assert_eq!(newest[0].text, "number 300");
        assert!(newest[0].is_warning && !newest[1].is_warning);
        let all = log.newest(usize::MAX, None);
        assert_eq!(all.len(), MAX_EVENTS);
        assert_eq!(all.last().map(|oldest| oldest.number), Some(45));
    }

    #[test]
    fn older_events_can_be_asked_for_by_number() {
        let log = EventLog::default();
        for number in 1..=10 {
            log.note(EventKind::Operator, false, number.to_string());
        }
        let older = log.newest(3, Some(5));
        let texts: Vec<&str> = older.iter().map(|event| event.text.as_str()).collect();
        assert_eq!(texts, ["4", "3", "2"]);
        assert!(log.newest(3, Some(1)).is_empty());
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        let log = EventLog::default();
        log.note(EventKind::Process, false, "ä".repeat(MAX_TEXT_BYTES));
        let text = &log.newest(1, None)[0].text;
        assert!(text.len() <= MAX_TEXT_BYTES + "…".len() && text.ends_with("ä…"));
    }

    #[test]
    fn timestamps_are_in_utc_to_the_millisecond() {
        let time = SystemTime::UNIX_EPOCH + Duration::new(1_772_366_400, 123_456_789);
        assert_eq!(Timestamp(time).to_string(), "2026-03-01T12:00:00.123Z");
    }
}
