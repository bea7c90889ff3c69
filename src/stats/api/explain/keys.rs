//! Finds the keys and sticks of the client that an `explain` request is about.

use std::borrow::Cow;

use super::forecast::Forecaster;
use crate::config::ClientKey;
use crate::stick_table::listing::EntryView;
use crate::stick_table::{ClientIp, Cursor, Key, KeyParts, KeyRef, PageLimits};

/// The maximum number of one client's keys that an explanation covers.
const MAX_KEYS: usize = 5;
/// The limits for searching the stick table if the request gives only part of a key: an address, or
/// a value from the first message.
const SEARCH: PageLimits = PageLimits {
    limit: MAX_KEYS,
    slice_bytes: usize::MAX,
    slots: 1 << 20,
};

impl Forecaster<'_> {
    pub fn rule(&self) -> Cow<'_, ClientKey> {
        self.service.config.client_key(self.sources.key_type)
    }

    /// Returns the client's keys in this service. If the request gives a complete key, returns only
    /// that key. If it gives only a part, such as the address, returns the keys `seen` in the
    /// client's connections and the keys of its sticks. If there are none, returns that part as a
    /// key.
    pub fn keys<'k>(&self, seen: impl Iterator<Item = &'k Key>) -> Vec<Key> {
        let (config, rule) = (&self.service.config, self.rule());
        let (table, now) = (&self.sources.table, self.sources.clock.now());
        let ip = self
            .question
            .address
            .map(|it| ClientIp::new(it, self.generation.config.key_ipv6_prefix));
        let typed = self.question.message.as_deref();
        let message = typed.map(|it| config.message_in_key(it));
        let message = message.as_deref();
        let address = ip.filter(|&ip| {
            self.generation
                .key_has_address(config.id, &rule, ip, message.is_some())
        });
        let asked = KeyParts {
            service: config.name.as_deref(),
            address,
            message,
        }
        .to_key();
        let (sticks, _) = match (ip, message) {
            (Some(ip), None) if rule.message.is_some() => {
                table.find_of_address(ip.in_service(config.id), None, SEARCH, now, |_, _| true)
            }
            (None, Some(_)) if rule.has_address => {
                table.find(Cursor::START, SEARCH, now, |key, _| {
                    key.ip.service() == config.id && key.parts().message == message
                })
            }
            (None, Some(_)) if self.stick(asked.as_ref()).is_none() => (Vec::new(), None),
            _ => return vec![asked],
        };
        let mut keys = Vec::new();
        for key in seen.cloned().chain(sticks.into_iter().map(|it| it.key)) {
            if keys.len() < MAX_KEYS && !keys.contains(&key) {
                keys.push(key);
            }
        }
        if keys.is_empty() { vec![asked] } else { keys }
    }

    pub fn stick(&self, key: KeyRef<'_>) -> Option<EntryView> {
        let stick = self.sources.table.stick(key, self.sources.clock.now());
        stick.filter(|it| {
            self.service.config.sticky && it.expires_in.is_none_or(|left| !left.is_zero())
        })
    }
}
