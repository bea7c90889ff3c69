//! The types of settings: how each type is read from the file, and how logs and reloads show it.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use toml::de::DeValue;

use super::key::{Absent, Key, ValueType, thousandths};
use super::problems::Report;
use super::secrets::may_be_peer_secret;
use super::table::Entry;
use crate::logging::Filter;
use crate::util::clock::in_ms;

/// A type that can be read from a value in the configuration file.
pub(super) trait Value: Sized {
    /// Reads the entry's value, and reports anything invalid. Returns `None` if there is no usable
    /// value.
    fn read(entry: &Entry<'_>) -> Option<Self>;

    /// Returns the value for a missing key whose default cannot be written in TOML
    /// (`Absent::Unset`). Returns `None` if the type has no such value.
    fn absent() -> Option<Self> {
        None
    }
}

/// A setting's value that can be formatted for logs and for comparing configurations.
pub(super) trait Show {
    /// Returns the complete value as one line, or `None` if the value is equivalent to not setting
    /// the key.
    fn text(&self) -> Option<String>;

    /// Returns a shortened or redacted text for logs if the complete value is too long or secret.
    /// `None` means that no special text is needed.
    fn excerpt(&self) -> Option<String> {
        None
    }
}

/// Returns the default value of the key `name`, or `None` if the key is required.
pub(super) fn default<T: Value>(keys: &'static [Key], name: &str) -> Option<T> {
    let key = keys.iter().find(|key| key.name() == name)?;
    let text = match key.default {
        Absent::Required => return None,
        Absent::Unset(_) => return T::absent(),
        Absent::Toml(text) | Absent::Empty(text, _) => text,
    };
    let report = Report::new(Path::new("default"), text);
    let value = DeValue::parse(text).expect("a default is TOML");
    T::read(&Entry::of_key(key, &value, &report))
}

/// One setting of a configuration, with its value as text.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    /// The setting's path in the file, such as `groups.1.weight`.
    pub path: String,
    pub key: &'static Key,
    /// The complete value, used for comparing configurations. `None` means that the setting is not
    /// set.
    pub value: Option<String>,
    /// The value as logs and statistics pages may show it: shortened, and without secrets.
    pub shown: String,
}

impl Setting {
    pub fn new(table: &str, key: &'static Key, value: &dyn Show) -> Setting {
        let text = value.text();
        let is_secret = |text: &str| {
            key.is_secret() || key.name() == "peer_secret_file" && may_be_peer_secret(text.as_ref())
        };
        let shown = match (&text, value.excerpt()) {
            (None, _) => match key.default {
                Absent::Unset(meaning) | Absent::Empty(_, meaning) => meaning.replace('`', ""),
                Absent::Toml(value) => value.to_owned(),
                Absent::Required => "none".to_owned(),
            },
            (Some(_), Some(excerpt)) => excerpt,
            (Some(text), None) if is_secret(text) => "given (not shown)".to_owned(),
            (Some(text), None) => text.clone(),
        };
        Setting {
            path: format!("{table}{}", key.name()),
            key,
            value: text,
            shown,
        }
    }

    /// Creates a setting without a value, for a key that does not apply. It is shown as `none`.
    pub fn none(table: &str, key: &'static Key) -> Setting {
        Setting {
            path: format!("{table}{}", key.name()),
            key,
            value: None,
            shown: "none".to_owned(),
        }
    }
}

/// Implements `Show` for the given types by using their `Display` output.
macro_rules! show_as_displayed {
    ($($type:ty),+) => {$(
        impl Show for $type {
            fn text(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    )+};
}
pub(super) use show_as_displayed;

macro_rules! integers {
    ($($type:ty),+) => {
        show_as_displayed!($($type),+);
        $(impl Value for $type {
            fn read(entry: &Entry<'_>) -> Option<$type> {
                entry.integer()?.try_into().ok()
            }
        })+
    };
}
integers!(u8, u16, u32, u64, usize);
show_as_displayed!(bool, String, std::net::IpAddr, PerSecond);

impl Value for bool {
    fn read(entry: &Entry<'_>) -> Option<bool> {
        entry.bool()
    }
}

/// Reads an optional setting, which is `None` if its key is missing.
impl<T: Value> Value for Option<T> {
    fn read(entry: &Entry<'_>) -> Option<Option<T>> {
        T::read(entry).map(Some)
    }

    fn absent() -> Option<Option<T>> {
        Some(None)
    }
}

impl<T: Show> Show for Option<T> {
    fn text(&self) -> Option<String> {
        self.as_ref()?.text()
    }

    fn excerpt(&self) -> Option<String> {
        self.as_ref()?.excerpt()
    }
}

impl Value for Duration {
    fn read(entry: &Entry<'_>) -> Option<Duration> {
        entry.seconds()
    }
}

impl Show for Duration {
    fn text(&self) -> Option<String> {
        Some(format!("{} s", thousandths(in_ms(*self))))
    }
}

/// The value of `reset_lost_after`. `None` stands for `"never"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeOrNever(pub Option<Duration>);

impl Value for TimeOrNever {
    fn read(entry: &Entry<'_>) -> Option<TimeOrNever> {
        Some(TimeOrNever(match entry.value.get_ref().as_str() {
            Some(word) if word.eq_ignore_ascii_case("never") => None,
            // Stay well below the ten minutes for which a silent peer's session list is kept.
            _ => Some(entry.seconds_within(0, 300_000, &entry.takes().expected())?),
        }))
    }
}

impl Show for TimeOrNever {
    fn text(&self) -> Option<String> {
        self.0.text().or_else(|| Some("never".to_owned()))
    }
}

/// Reads `raft_election_timeout`: the shortest and the longest election timeout.
impl Value for (Duration, Duration) {
    fn read(entry: &Entry<'_>) -> Option<(Duration, Duration)> {
        const EXPECTED: &str = "seconds as a number from 0.01 to 60";
        let [shortest, longest] = &entry.expect_array()?[..] else {
            entry.reject();
            return None;
        };
        let read = |element: &Entry<'_>| element.seconds_within(10, 60_000, EXPECTED);
        let (shortest, longest) = (read(shortest)?, read(longest)?);
        if shortest >= longest {
            entry.error("the first time must be shorter than the second");
        }
        Some((shortest, longest))
    }
}

impl Show for (Duration, Duration) {
    fn text(&self) -> Option<String> {
        Some(format!("{} to {}", self.0.text()?, self.1.text()?))
    }
}

impl Value for String {
    fn read(entry: &Entry<'_>) -> Option<String> {
        let ValueType::Text { is_valid, .. } = *entry.takes() else {
            unreachable!("{} is declared as a string", entry.path);
        };
        entry.parsed(|text| is_valid(text).then(|| text.to_owned()))
    }
}

impl Value for PathBuf {
    fn read(entry: &Entry<'_>) -> Option<PathBuf> {
        String::read(entry).map(PathBuf::from)
    }
}

impl Show for PathBuf {
    fn text(&self) -> Option<String> {
        Some(self.display().to_string())
    }
}

/// Reads the setting `log`.
impl Value for Arc<Filter> {
    fn read(entry: &Entry<'_>) -> Option<Arc<Filter>> {
        let filter = Filter::parse_strictly(entry.text()?.trim());
        filter.map(Arc::new).map_err(|why| entry.error(why)).ok()
    }
}

impl Show for Arc<Filter> {
    fn text(&self) -> Option<String> {
        Some(self.spec.clone())
    }
}

impl Value for PerSecond {
    fn read(entry: &Entry<'_>) -> Option<PerSecond> {
        let takes = entry.takes();
        let ValueType::PerSecond {
            min_thousandths,
            max_thousandths,
        } = *takes
        else {
            unreachable!("{} is declared as a rate", entry.path);
        };
        entry
            .thousandths_within(min_thousandths, max_thousandths, &takes.expected())
            .map(PerSecond::from_thousandths)
    }
}

/// A rate of events per second. The lowest possible rate is 0.001.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PerSecond {
    thousandths: NonZeroU64,
}

impl PerSecond {
    /// Creates a rate from thousandths of an event per second. 0 is raised to 1.
    pub fn from_thousandths(thousandths: u64) -> PerSecond {
        PerSecond {
            thousandths: NonZeroU64::new(thousandths).unwrap_or(NonZeroU64::MIN),
        }
    }

    /// Returns the time between two events at this rate, in nanoseconds.
    pub fn interval_ns(self) -> u64 {
        1_000_000_000_000 / self.thousandths
    }
}

impl std::fmt::Display for PerSecond {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&thousandths(self.thousandths.get()))
    }
}

/// Reads `http_headers`, the request headers of an HTTP check. Their values may be secrets.
impl Value for BTreeMap<String, String> {
    fn read(entry: &Entry<'_>) -> Option<BTreeMap<String, String>> {
        const EXPECTED_NAME: &str = "a header's name: letters, digits and !#$%&'*+-.^_`|~";
        const EXPECTED_VALUE: &str = "a header's value: a string without control characters";
        let is_token =
            |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        let mut headers = BTreeMap::new();
        for (name, member) in entry.members("a table such as { Content-Type = \"text/plain\" }") {
            if name.is_empty() || !name.bytes().all(is_token) {
                member.reject_name(name, EXPECTED_NAME);
            }
            let Some(value) = member.text_for(|| EXPECTED_VALUE) else {
                continue;
            };
            if value.chars().any(|c| c.is_control() && c != '\t') {
                member.reject_for(EXPECTED_VALUE);
            }
            headers.insert(name.to_owned(), value.to_owned());
        }
        Some(headers)
    }
}

impl Show for BTreeMap<String, String> {
    fn text(&self) -> Option<String> {
        (!self.is_empty()).then(|| format!("{self:?}"))
    }

    fn excerpt(&self) -> Option<String> {
        let names: Vec<&str> = self.keys().map(String::as_str).collect();
        Some(format!("{} (values not shown)", names.join(", ")))
    }
}
