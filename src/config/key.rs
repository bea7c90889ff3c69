//! What is known of a key of the file, and how settings are declared.
//!
//! [`settings!`] turns one declaration into a field, the code that reads it, the text that logs and
//! reloads show, and the [`Key`] that error messages, documentation and tests use.

/// The longest time that a setting takes: 365 days, in milliseconds.
pub(super) const YEAR_MS: u64 = 365 * DAY_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
pub(super) const HOUR_MS: u64 = 3600 * 1000;

/// One key of the configuration file.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Its path, with `N` for a group's id and `[]` for the elements of an array.
    pub pattern: &'static str,
    /// The values that it takes.
    pub takes: ValueType,
    /// What applies if the key is missing.
    pub default: Absent,
    /// A value that it takes, in TOML.
    pub example: &'static str,
    /// When a reload applies a change.
    pub takes_effect: TakesEffect,
    /// What it does and, after an empty line, advice. In Markdown.
    pub about: &'static str,
}

impl Key {
    /// Its name in its table.
    pub fn name(&self) -> &'static str {
        self.pattern.rsplit('.').next().unwrap_or(self.pattern)
    }

    /// Whether its value may be a secret of the checked servers, which no log and no page shows.
    pub(super) fn is_secret(&self) -> bool {
        ["http_headers", "http_body", "steps", "command"].contains(&self.name())
    }
}

/// When a changed setting takes effect at a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TakesEffect {
    /// At once.
    Live,
    /// For connections accepted from then on.
    NewConnections,
    /// At the next start: a reload that changes it is refused.
    Restart,
}

impl std::fmt::Display for TakesEffect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            TakesEffect::Live => "live",
            TakesEffect::NewConnections => "new connections",
            TakesEffect::Restart => "restart",
        })
    }
}

/// How a service gets a key. A key of a service is `Inherited` by default. A key of a group needs a
/// scope only if a service can set it for all its groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Each service has it for itself.
    Own,
    /// A named service takes it from the top level, unless it sets it.
    Inherited,
}

/// What applies if a key is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absent {
    /// Nothing: the key is required.
    Required,
    /// This value, in TOML.
    Toml(&'static str),
    /// An empty list or table, in TOML, and what it means.
    Empty(&'static str, &'static str),
    /// Something that no value in the file can express.
    Unset(&'static str),
}

impl Absent {
    /// The default in TOML, if there is one.
    pub fn toml(self) -> Option<&'static str> {
        match self {
            Absent::Toml(value) | Absent::Empty(value, _) => Some(value),
            Absent::Required | Absent::Unset(_) => None,
        }
    }
}

/// The values that a key takes.
#[derive(Clone, Copy, Debug)]
pub enum ValueType {
    /// `true` or `false`.
    Bool,
    /// A whole number.
    Integer {
        /// Smallest.
        min: u64,
        /// Largest.
        max: u64,
    },
    /// A time in seconds, fractions allowed.
    Seconds {
        /// Shortest, in milliseconds.
        min_ms: u64,
        /// Longest, in milliseconds.
        max_ms: u64,
    },
    /// A time in whole seconds.
    WholeSeconds {
        /// Shortest, in seconds.
        min: u64,
        /// Longest, in seconds.
        max: u64,
    },
    /// A rate per second, fractions allowed.
    PerSecond {
        /// Lowest, in thousandths.
        min_thousandths: u64,
        /// Highest, in thousandths.
        max_thousandths: u64,
    },
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A string.
    Text {
        /// What it must be, to complete "expected …".
        expected: &'static str,
        /// Whether a string is that.
        is_valid: fn(&str) -> bool,
    },
    /// One value or a list.
    List {
        /// Longest list.
        max: usize,
        /// The values, to complete "expected …".
        expected: &'static str,
    },
    /// Anything else.
    Other {
        /// Type in TOML.
        name: &'static str,
        /// The values, to complete "expected …".
        expected: &'static str,
    },
}

pub(super) const fn integer(min: u64, max: u64) -> ValueType {
    ValueType::Integer { min, max }
}

pub(super) const fn seconds(min_ms: u64, max_ms: u64) -> ValueType {
    ValueType::Seconds { min_ms, max_ms }
}

pub(super) const fn text(expected: &'static str, is_valid: fn(&str) -> bool) -> ValueType {
    ValueType::Text { expected, is_valid }
}

pub(super) const fn list(max: usize, expected: &'static str) -> ValueType {
    ValueType::List { max, expected }
}

pub(super) const fn other(name: &'static str, expected: &'static str) -> ValueType {
    ValueType::Other { name, expected }
}

impl ValueType {
    /// Its name in the documentation.
    pub fn name(&self) -> &'static str {
        match self {
            ValueType::Bool => "boolean",
            ValueType::Integer { .. } | ValueType::WholeSeconds { .. } => "integer",
            ValueType::Seconds { .. } | ValueType::PerSecond { .. } => "number",
            ValueType::Choice(_) | ValueType::Text { .. } => "string",
            ValueType::List { .. } => "string or array",
            ValueType::Other { name, .. } => name,
        }
    }

    /// The values in a table of the documentation.
    pub fn range(&self) -> String {
        match *self {
            ValueType::Bool => "`true`, `false`".to_owned(),
            ValueType::Integer { min, max } => format!("{min} to {max}"),
            ValueType::Seconds { min_ms, max_ms } => {
                format!("{} to {} seconds", thousandths(min_ms), thousandths(max_ms))
            }
            ValueType::WholeSeconds { min, max } => format!("{min} to {max} seconds"),
            ValueType::PerSecond {
                min_thousandths: min,
                max_thousandths: max,
            } => format!("{} to {} a second", thousandths(min), thousandths(max)),
            ValueType::Choice(words) => list_of_words(words, "`"),
            _ => self.expected(),
        }
    }

    /// The values, to complete "expected …".
    pub fn expected(&self) -> String {
        match *self {
            ValueType::Bool => "true or false".to_owned(),
            ValueType::Integer { min, max } => format!("an integer from {min} to {max}"),
            ValueType::Seconds { min_ms, max_ms } => format!(
                "seconds as a number from {} to {}",
                thousandths(min_ms),
                thousandths(max_ms)
            ),
            ValueType::WholeSeconds { min, max } => format!("whole seconds from {min} to {max}"),
            ValueType::PerSecond {
                min_thousandths: min,
                max_thousandths: max,
            } => format!("a number from {} to {}", thousandths(min), thousandths(max)),
            ValueType::Choice(words) => format!("one of {}", list_of_words(words, "")),
            ValueType::Text { expected, .. } | ValueType::Other { expected, .. } => {
                expected.to_owned()
            }
            ValueType::List { max, expected } => format!("{expected} (at most {max})"),
        }
    }
}

/// Words as the file has them: `"v1", "v2"`, each within `mark`.
fn list_of_words(words: &[&str], mark: &str) -> String {
    let quoted: Vec<String> = words
        .iter()
        .map(|word| format!("{mark}\"{word}\"{mark}"))
        .collect();
    quoted.join(", ")
}

/// Thousandths as a decimal number: 1500 is `1.5`, 5000 is `5`.
pub(super) fn thousandths(number: u64) -> String {
    let (whole, rest) = (number / 1000, number % 1000);
    if rest == 0 {
        return whole.to_string();
    }
    let fraction = format!("{rest:03}");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

/// Declares a table of settings:
///
/// ```text
/// /// Event-loop threads.
/// workers: Option<usize> = integer(1, 1024), Unset("one for each CPU"), "4", Restart;
/// ```
///
/// The comment is the manual's text: its first paragraph goes to `docs/CONFIGURATION.md`, and all of
/// it to tcpffee.toml(5). After `=` come the values that the key takes, its default, an example, and
/// when a reload applies a change. `as "name"` names a key that is not called like its field.
/// `scope` gives a key of a service or group its [`Scope`].
/// `by EXPRESSION` reads one that its type alone cannot read; it may use the parameters of `read` and
/// the fields above. Fields under `and` are not keys.
macro_rules! settings {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $struct:ident in $path:literal, read($table:ident $(, $given:ident: $given_type:ty)*) {
            $(
                $(#[doc = $about:literal])+
                $field:ident $(as $name:literal)?: $type:ty
                    = $takes:expr, $default:expr, $example:literal, $takes_effect:ident
                    $(, scope $scope:ident)? $(, by $read:expr)?;
            )+
        }
        $(and {
            $(
                $(#[doc = $other_about:literal])+
                $other:ident: $other_type:ty = $other_value:expr;
            )+
        })?
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, PartialEq)]
        $visibility struct $struct {
            $($(#[doc = $about])+ pub $field: $type,)+
            $($($(#[doc = $other_about])+ pub $other: $other_type,)+)?
        }

        impl $struct {
            /// Its keys, in the order of the documentation.
            pub(super) const KEYS: &'static [Key] = &[$(Key {
                pattern: concat!($path, settings!(@name $field $($name)?)),
                takes: $takes,
                default: $default,
                example: $example,
                takes_effect: TakesEffect::$takes_effect,
                about: concat!($($about, "\n"),+).trim_ascii(),
            }),+];

            /// The name and the scope of each key.
            #[allow(dead_code)] // only services and groups have scopes
            pub(super) const SCOPES: &'static [(&'static str, Option<$crate::config::key::Scope>)] =
                &[$((settings!(@name $field $($name)?), settings!(@scope $($scope)?))),+];

            /// Reads the table. A bad value is reported and replaced by the default; `None` if a
            /// required one is missing or bad.
            pub(super) fn read($table: &Table<'_> $(, $given: $given_type)*) -> Option<$struct> {
                let $table = &$table.with_keys($struct::KEYS);
                $(let $field: Option<$type> =
                    settings!(@read $struct, $table, $type, settings!(@name $field $($name)?) $(, $read)?);)+
                $($(let $other: $other_type = $other_value;)+)?
                Some($struct { $($field: $field?,)+ $($($other,)+)? })
            }

            /// Its settings, each with its value; `path` is the prefix of their names.
            pub(super) fn settings(&self, path: &str) -> Vec<Setting> {
                let values: &[&dyn Show] = &[$(&self.$field),+];
                let keys = $struct::KEYS.iter().zip(values);
                keys.map(|(key, value)| Setting::new(path, key, *value)).collect()
            }
        }
    };
    (@scope) => { None };
    (@scope $scope:ident) => { Some($crate::config::key::Scope::$scope) };
    (@name $field:ident) => { stringify!($field) };
    (@name $field:ident $name:literal) => { $name };
    (@read $struct:ident, $table:ident, $type:ty, $name:expr) => {{
        static DEFAULT: LazyLock<Option<$type>> = LazyLock::new(|| value::default($struct::KEYS, $name));
        $table.setting($name, &DEFAULT)
    }};
    (@read $struct:ident, $table:ident, $type:ty, $name:expr, $read:expr) => {{
        let read = || Some($read); // a `?` leaves only this key out
        read()
    }};
}
pub(super) use settings;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousandths_are_written_as_short_as_possible() {
        for (number, text) in [(5000, "5"), (50, "0.05"), (1, "0.001"), (1500, "1.5")] {
            assert_eq!(thousandths(number), text);
        }
    }
}
