//! Lists the groups that a client has left.

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::MAX_LISTED;
use super::forecast::Forecaster;
use crate::stats::api::seconds;
use crate::stick_table::{ClientIp, Key, KeyRef, history};
use crate::util::event_log::Timestamp;

/// A group that a client has left.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct FormerGroup {
    /// When the client left the group.
    #[cfg_attr(test, schema(value_type = String, format = DateTime))]
    pub time: Timestamp,
    /// Seconds since the client left the group.
    pub ago_seconds: f64,
    /// The client's key. A part taken from the client's first message is cut to 128 bytes.
    pub key: String,
    /// The group, named as in messages, such as `group 1 (birch)`.
    pub group: String,
    /// A readable description of why the client left the group.
    pub cause: String,
}

impl Forecaster<'_> {
    /// Returns the departures of `keys`, and of all other keys that match the request.
    pub fn history(&self, keys: &[Key]) -> Vec<FormerGroup> {
        let (config, prefix) = (&self.service.config, self.generation.config.key_ipv6_prefix);
        let address = self.question.address.map(|it| ClientIp::new(it, prefix));
        let message = self
            .question
            .message
            .as_deref()
            .map(|it| config.message_in_key(it));
        let matches = |key: KeyRef<'_>| {
            address.is_none_or(|it| key.parts().address == Some(it))
                && message
                    .as_deref()
                    .is_none_or(|it| key.parts().has_short_message(it))
        };
        let found = history::find(|key| {
            key.ip.service() == config.id
                && (matches(key) || keys.iter().any(|it| it.as_ref() == key))
        });
        let shown = found.iter().take(MAX_LISTED).map(|it| FormerGroup {
            time: Timestamp(it.time),
            ago_seconds: seconds(it.time.elapsed().unwrap_or_default()),
            key: it.key.as_ref().to_string(),
            group: it.group.title.clone(),
            cause: it.why(),
        });
        shown.collect()
    }
}
