//! The description of a configuration key, and the macro that declares settings.
//!
//! [`settings!`] turns one declaration into a struct field, the code that reads it, and the text
//! that logs and reloads show. It also generates the [`Key`] that error messages, documentation and
//! tests use.

/// 365 days, which is the longest time that any setting accepts.
pub(super) const YEAR_MS: u64 = 365 * DAY_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
pub(super) const HOUR_MS: u64 = 3600 * 1000;

/// The description of one key of the configuration file: its path, type, default and documentation.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The key's path, with `N` for a group's id and `[]` for the elements of an array.
    pub pattern: &'static str,
    /// The type and range of the values that the key accepts.
    pub takes: ValueType,
    /// The default that applies if the file does not set the key.
    pub default: Absent,
    /// An example of a valid value, in TOML.
    pub example: &'static str,
    /// When a change of this key takes effect.
    pub takes_effect: TakesEffect,
    /// The key's text in the manual, in Markdown. The first paragraph describes the key, and any
    /// further paragraph gives advice.
    pub about: &'static str,
}

impl Key {
    /// Returns the last component of the key's path, such as `weight` for `groups.N.weight`.
    pub fn name(&self) -> &'static str {
        self.pattern.rsplit('.').next().unwrap_or(self.pattern)
    }

    /// Returns whether the key's value may contain credentials for the checked servers. Logs and
    /// statistics pages never show such values.
    pub(super) fn is_secret(&self) -> bool {
        ["http_headers", "http_body", "steps", "command"].contains(&self.name())
    }
}

/// When a changed setting takes effect at a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TakesEffect {
    /// The change applies immediately.
    Live,
    /// The change applies to connections that are accepted after the reload.
    NewConnections,
    /// The change needs a restart. A reload that changes the setting is refused.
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

/// Whether a named service inherits a setting from the top level of the file. Service settings are
/// `Inherited` by default. A group setting has a scope only if a service can set it for all its
/// groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// The setting is not inherited. Each service sets its own value.
    Own,
    /// A named service uses the top level's value, unless it sets its own.
    Inherited,
}

/// The default that applies if the configuration file does not set a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absent {
    /// There is no default. The key is required.
    Required,
    /// The default is this value, written in TOML.
    Toml(&'static str),
    /// The default is an empty list or table. The fields are its TOML text and a description of its
    /// meaning.
    Empty(&'static str, &'static str),
    /// No TOML value can express the default. The text describes it for the manual.
    Unset(&'static str),
}

impl Absent {
    /// Returns the default as TOML text, or `None` if there is no default or TOML cannot express
    /// it.
    pub fn toml(self) -> Option<&'static str> {
        match self {
            Absent::Toml(value) | Absent::Empty(value, _) => Some(value),
            Absent::Required | Absent::Unset(_) => None,
        }
    }
}

/// The type and range of the values that a configuration key accepts.
#[derive(Clone, Copy, Debug)]
pub enum ValueType {
    /// `true` or `false`.
    Bool,
    /// A whole number.
    Integer {
        /// The smallest accepted value.
        min: u64,
        /// The largest accepted value.
        max: u64,
    },
    /// A time in seconds, fractions allowed.
    Seconds {
        /// The shortest accepted time, in milliseconds.
        min_ms: u64,
        /// The longest accepted time, in milliseconds.
        max_ms: u64,
    },
    /// A time in whole seconds.
    WholeSeconds {
        /// The shortest accepted time, in seconds.
        min: u64,
        /// The longest accepted time, in seconds.
        max: u64,
    },
    /// A rate per second, fractions allowed.
    PerSecond {
        /// The lowest accepted rate, in thousandths of an event per second.
        min_thousandths: u64,
        /// The highest accepted rate, in thousandths of an event per second.
        max_thousandths: u64,
    },
    /// A string that must be one of the listed words.
    Choice(&'static [&'static str]),
    /// A string that a function validates.
    Text {
        /// A description of the valid strings. Error messages print it after "expected".
        expected: &'static str,
        /// Returns whether a string is a valid value.
        is_valid: fn(&str) -> bool,
    },
    /// A single value, or a list of values.
    List {
        /// The maximum number of elements in the list.
        max: usize,
        /// A description of the valid values. Error messages print it after "expected".
        expected: &'static str,
    },
    /// A value that fits none of the other variants, and is described only in words.
    Other {
        /// The name of the TOML type in the manual, such as `string or table`.
        name: &'static str,
        /// A description of the valid values. Error messages print it after "expected".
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
    /// Returns the name of the TOML type for the manual, such as `integer`.
    pub fn name(&self) -> &'static str {
        match self {
            ValueType::Bool => "boolean",
            ValueType::Integer { .. } | ValueType::WholeSeconds { .. } => "integer",
            ValueType::Seconds { .. } | ValueType::PerSecond { .. } => "number",
            ValueType::Choice(_) | ValueType::Text { .. } => "string",
            ValueType::List { expected, .. } if expected.starts_with("an integer") => {
                "integer, string or array"
            }
            ValueType::List { .. } => "string or array",
            ValueType::Other { name, .. } => name,
        }
    }

    /// Describes the accepted values for the manual's table of settings, such as `1 to 1024`.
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

    /// Describes the accepted values for error messages, which print the result after "expected".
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

/// Formats words as a list of TOML strings, such as `"v1", "v2"`. `mark` is put before and after
/// each string, for example a backtick for Markdown.
fn list_of_words(words: &[&str], mark: &str) -> String {
    crate::util::joined(words.iter().map(|word| format!("{mark}\"{word}\"{mark}")))
}

/// Formats a number of thousandths as a decimal number: 1500 becomes `1.5`, and 5000 becomes `5`.
pub(super) fn thousandths(number: u64) -> String {
    let (whole, rest) = (number / 1000, number % 1000);
    if rest == 0 {
        return whole.to_string();
    }
    let fraction = format!("{rest:03}");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

/// Declares a struct whose fields are the settings of one TOML table. A field is declared like
/// this:
///
/// ```text
/// /// Event-loop threads.
/// workers: Option<usize> = integer(1, 1024), Unset("one for each CPU"), "4", Restart;
/// ```
///
/// The doc comment is the manual's text. Its first paragraph goes to `docs/CONFIGURATION.md`, and
/// the whole comment to tcpffee.toml(5). After `=` come the accepted values, the default, an
/// example, and when a change takes effect.
///
/// - `as "name"` gives the key a name that differs from the field's name.
/// - `scope` sets the [`Scope`] of a service or group setting.
/// - `by EXPRESSION` replaces the type's usual way of reading the value. The expression may use the
///   parameters of `read` and the fields declared earlier.
/// - Fields under `and` are computed, and have no key in the file.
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
            /// The descriptions of this table's keys, in the order of the documentation.
            pub(super) const KEYS: &'static [Key] = &[$(Key {
                pattern: concat!($path, settings!(@name $field $($name)?)),
                takes: $takes,
                default: $default,
                example: $example,
                takes_effect: TakesEffect::$takes_effect,
                about: concat!($($about, "\n"),+).trim_ascii(),
            }),+];

            /// The name of each key, with its scope if the declaration gives one.
            #[allow(dead_code)] // only service and group settings use `SCOPES`
            pub(super) const SCOPES: &'static [(&'static str, Option<$crate::config::key::Scope>)] =
                &[$((settings!(@name $field $($name)?), settings!(@scope $($scope)?))),+];

            /// Reads the settings from a TOML table. An invalid value is reported and replaced by
            /// its default. Returns `None` if a required setting is missing or invalid.
            pub(super) fn read($table: &Table<'_> $(, $given: $given_type)*) -> Option<$struct> {
                let $table = &$table.with_keys($struct::KEYS);
                $(let $field: Option<$type> =
                    settings!(@read $struct, $table, $type, settings!(@name $field $($name)?) $(, $read)?);)+
                $($(let $other: $other_type = $other_value;)+)?
                Some($struct { $($field: $field?,)+ $($($other,)+)? })
            }

            /// Returns every setting with its value as text. `path` is prepended to each key's
            /// name.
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
        let read = || Some($read); // in a closure, so that a `?` fails only this key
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
