//! Typed access to the tables and values of the parsed configuration file.
//!
//! An invalid value is recorded in the [`Report`] with its position. The caller gets `None` and
//! continues, so that one pass finds every problem.

use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::addresses::missing_interface;
use super::key::{DAY_MS, HOUR_MS, Key, ValueType};
use super::problems::{Fault, Report, Span, shown, shown_key, shown_with_type};
use super::secrets::{masked, masked_name};
use super::slips;
use super::value::Value;

/// One TOML table of the configuration file, with the context needed to report problems in it.
#[derive(Clone)]
pub(super) struct Table<'a> {
    pub report: &'a Report<'a>,
    pub values: &'a DeTable<'a>,
    /// The position of the table's header, at which missing keys are reported.
    span: Span,
    /// The table's path in the file, such as `groups.1`. It is empty for the top level.
    path: String,
    /// The declarations of the keys that are read from this table.
    keys: &'static [Key],
    defaults: Option<Rc<Defaults<'a>>>,
}

/// A fallback table that supplies missing keys, such as the top level for a named service. `has`
/// returns whether a key may be taken from it.
struct Defaults<'a> {
    table: Table<'a>,
    has: fn(&str) -> bool,
}

impl<'a> Table<'a> {
    /// Creates the top-level table of the file.
    pub fn top(report: &'a Report<'a>, values: &'a DeTable<'a>) -> Table<'a> {
        Table {
            report,
            values,
            span: 0..0,
            path: String::new(),
            keys: &[],
            defaults: None,
        }
    }

    /// Returns a copy of this table that validates its values against the declarations in `keys`.
    pub fn with_keys(&self, keys: &'static [Key]) -> Table<'a> {
        Table {
            keys,
            ..self.clone()
        }
    }

    /// Returns a copy of this table that looks up missing keys in `table`. Only keys for which
    /// `has` returns true are looked up there.
    pub fn with_defaults(&self, table: &Table<'a>, has: fn(&str) -> bool) -> Table<'a> {
        let table = table.clone();
        Table {
            defaults: Some(Rc::new(Defaults { table, has })),
            ..self.clone()
        }
    }

    /// Returns the entry for `name` only if this table itself sets it. Unlike [`Table::get`], this
    /// ignores inherited values.
    pub fn own(&self, name: &str) -> Option<Entry<'a>> {
        self.get(name).filter(|_| self.values.contains_key(name))
    }

    /// Returns the elements of a key's array, or its single value. Reports no problems.
    pub fn elements_of(&self, name: &str) -> Vec<Entry<'a>> {
        let elements = |entry: Entry<'a>| entry.elements().unwrap_or_else(|| vec![entry]);
        self.get(name).map_or_default(elements)
    }

    /// Reports an error at the value of a key, if the key is set.
    pub fn error_at(&self, name: &str, sentence: impl Into<String>) {
        self.get(name).inspect(|entry| entry.error(sentence));
    }

    /// Returns the entry for `name` from this table or, if the key is inherited, from the fallback
    /// table. Returns `None` if neither sets it.
    pub fn get(&self, name: &str) -> Option<Entry<'a>> {
        let known = self.keys.iter().find(|key| key.name() == name);
        let Some((key, value)) = self.values.get_key_value(name) else {
            let defaults = self.defaults.as_ref().filter(|it| (it.has)(name))?;
            let entry = defaults.table.get(name)?;
            return Some(Entry {
                key: known,
                ..entry
            });
        };
        Some(Entry {
            report: self.report,
            value,
            key_span: key.span(),
            path: join(&self.path, name),
            key: known,
        })
    }

    /// Returns the name and entry of every key that this table itself sets.
    pub fn entries(&self) -> impl Iterator<Item = (&'a str, Entry<'a>)> {
        self.values.iter().map(|(key, value)| {
            let name = key.get_ref().as_ref();
            let entry = Entry {
                report: self.report,
                value,
                key_span: key.span(),
                path: join(&self.path, &shown_key(name)),
                key: None,
            };
            (name, entry)
        })
    }

    /// Reads the setting `name`, and returns `default` if it is missing or invalid. If `default` is
    /// `None`, the setting is required, and its absence is reported.
    pub fn setting<T: Value + Clone>(&self, name: &str, default: &Option<T>) -> Option<T> {
        let entry = self.get(name);
        if entry.is_none() && default.is_none() {
            self.missing_setting(name);
        }
        let value = entry.and_then(|entry| T::read(&entry));
        value.or_else(|| default.clone())
    }

    /// Reports that a required setting is missing.
    pub fn missing_setting(&self, name: &str) {
        let key = self.keys.iter().find(|key| key.name() == name);
        let example = key.map_or("", |key| key.example);
        self.missing(name, format!("a line such as {name} = {example}"));
    }

    /// Reports that the key `name` is missing from this table. `expected` describes what to add.
    pub fn missing(&self, name: &str, expected: impl Into<String>) {
        let expected = expected.into();
        let path = join(&self.path, name);
        let fault = Fault::Missing { expected };
        self.report.error(self.span.clone(), &path, fault);
    }
}

/// Parses a time with units, such as `500ms`, `1.5 h` or `1h30m`, into milliseconds.
pub(crate) fn milliseconds(text: &str) -> Option<u64> {
    let (mut rest, mut sum) = (text.trim(), 0.0);
    loop {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let after = after.trim_start();
        let end = after.find(|c: char| !c.is_ascii_alphabetic());
        let (unit, after) = after.split_at(end.unwrap_or(after.len()));
        let unit_ms = match unit.to_ascii_lowercase().as_str() {
            "ms" => 1,
            "s" | "sec" => 1_000,
            // Reject an upper-case "M" as ambiguous, because systemd uses it for months.
            "m" | "min" if unit != "M" => 60_000,
            "h" => HOUR_MS,
            "d" => DAY_MS,
            _ => return None,
        };
        sum += number.parse::<f64>().ok()? * unit_ms as f64;
        rest = after.trim_start();
        if rest.is_empty() {
            return Some(sum.round() as u64);
        }
    }
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

/// One value in the configuration file, with the context needed to report problems about it.
#[derive(Clone)]
pub(super) struct Entry<'a> {
    pub report: &'a Report<'a>,
    pub value: &'a Spanned<DeValue<'a>>,
    /// The position of the value's key in the file.
    key_span: Span,
    /// The value's path in the file, such as `groups.1.weight` or `ports[2]`.
    pub path: String,
    /// The declaration of the setting. It is `None` for entries without a declaration, such as
    /// nested tables.
    key: Option<&'static Key>,
}

impl<'a> Entry<'a> {
    /// Creates an entry for a value that does not come from the configuration file, such as a
    /// default.
    pub fn of_key(
        key: &'static Key,
        value: &'a Spanned<DeValue<'a>>,
        report: &'a Report<'a>,
    ) -> Entry<'a> {
        Entry {
            report,
            value,
            key_span: 0..0,
            path: key.pattern.to_owned(),
            key: Some(key),
        }
    }

    /// Returns the type and range of values that this entry's setting accepts. Panics if the entry
    /// has no declaration.
    pub fn takes(&self) -> &'static ValueType {
        let key = self.key.expect("every setting that is read is declared");
        &key.takes
    }

    pub fn span(&self) -> Span {
        self.value.span()
    }

    /// Reports the value as invalid, with the setting's general description of the accepted values.
    pub fn reject(&self) {
        self.reject_for(self.takes().expected());
    }

    /// Reports the value as invalid. `expected` describes what would be valid.
    pub fn reject_for(&self, expected: impl Into<String>) {
        if let Some(interface) = self.value.get_ref().as_str().and_then(missing_interface) {
            return self.error(format!(
                "this host has no interface {interface:?}; see `ip link`"
            ));
        }
        let (found, expected) = (self.found(shown), expected.into());
        let fault = Fault::Value { found, expected };
        self.report.error(self.span(), &self.path, fault);
    }

    /// Reports that the value does not have the expected type.
    fn reject_type(&self, expected: impl Into<String>) {
        let (found, expected) = (self.found(shown_with_type), expected.into());
        let fault = Fault::Value { found, expected };
        self.report.error(self.span(), &self.path, fault);
    }

    /// Reports that the entry's key `name` is invalid, as opposed to its value.
    pub fn reject_name(&self, name: &str, expected: impl Into<String>) {
        let (found, expected) = (format!("{:?}", self.shown_name(name)), expected.into());
        self.fault_at_key(Fault::Value { found, expected });
    }

    /// Returns the name of a member of this setting for an error message. In a secret setting, the
    /// name may be a whole line, such as `Authorization: Bearer TOKEN`.
    fn shown_name(&self, name: &str) -> String {
        if self.key.is_some_and(Key::is_secret) {
            masked_name(name)
        } else {
            masked(name)
        }
    }

    pub fn fault_at_key(&self, fault: Fault) {
        self.report.error(self.key_span.clone(), &self.path, fault);
    }

    /// Formats the value for an error message. Values that may be secret are hidden, because
    /// problems are logged and appear in the statistics.
    fn found(&self, show: fn(&DeValue<'_>) -> String) -> String {
        let value = self.value.get_ref();
        let has_query = |key: &Key| {
            key.name() == "http_target" && value.as_str().is_some_and(|it| it.contains('?'))
        };
        // A text in place of a health check is probably a command line or a request.
        let name = self.path.rsplit('.').next().unwrap_or_default();
        let replaces_check = name.starts_with("healthchecks") && value.is_str();
        match replaces_check
            || self
                .key
                .is_some_and(|key| key.is_secret() || has_query(key))
        {
            true => format!("a value of type {} (not shown)", value.type_str()),
            false if value.is_str() => show(value) + &self.odd_character(),
            false => show(value),
        }
    }

    /// Returns a note that names the first invisible or look-alike character in the value, with its
    /// position. Returns an empty string if there is none.
    fn odd_character(&self) -> String {
        // Finding a column takes long in a line with thousands of values, so skip it for an error
        // that is only counted.
        if self.report.is_full() {
            return String::new();
        }
        let Some((offset, character)) = self.report.odd_character(self.span()) else {
            return String::new();
        };
        let (line, column) = self.report.line_and_column(offset);
        format!(" (with {character} at {line}:{column})")
    }

    pub fn error(&self, sentence: impl Into<String>) {
        let fault = Fault::Other(sentence.into());
        self.report.error(self.span(), &self.path, fault);
    }

    pub fn warn(&self, sentence: impl Into<String>) {
        self.report.warning(self.span(), &self.path, sentence);
    }

    /// Reports an error at the position of the entry's key. Use this for errors about a whole table
    /// or array.
    pub fn error_at_key(&self, sentence: impl Into<String>) {
        self.fault_at_key(Fault::Other(sentence.into()));
    }

    /// Reports a warning at the position of the entry's key. Use this for warnings about a whole
    /// table or array.
    pub fn warn_at_key(&self, sentence: impl Into<String>) {
        let span = self.key_span.clone();
        self.report.warning(span, &self.path, sentence);
    }

    pub fn bool(&self) -> Option<bool> {
        let value = self.value.get_ref().as_bool();
        if value.is_none() {
            self.reject_type(self.takes().expected());
        }
        value
    }

    /// Reads an integer within the setting's declared bounds. Reports any other value and returns
    /// `None`.
    pub fn integer(&self) -> Option<u64> {
        let takes = self.takes();
        let (ValueType::Integer { min, max } | ValueType::WholeSeconds { min, max }) = *takes
        else {
            unreachable!("{} is declared as an integer", self.path);
        };
        self.integer_within(min, max, &takes.expected())
    }

    pub fn integer_within(&self, min: u64, max: u64, expected: &str) -> Option<u64> {
        let Some(integer) = self.value.get_ref().as_integer() else {
            self.reject_type(expected);
            return None;
        };
        let value = i128::from_str_radix(integer.as_str(), integer.radix())
            .ok()
            .and_then(|value| u64::try_from(value).ok())
            .filter(|value| (min..=max).contains(value));
        if value.is_none() {
            self.reject_for(expected);
        }
        value
    }

    /// Reads a time within the setting's declared bounds, rounded to milliseconds. Reports any
    /// other value and returns `None`.
    pub fn seconds(&self) -> Option<Duration> {
        let takes = self.takes();
        match *takes {
            ValueType::Seconds { min_ms, max_ms } => {
                let Some(hint) = slips::milliseconds_hint(self.key?.name(), self.value.get_ref())
                else {
                    return self.seconds_within(min_ms, max_ms, &takes.expected());
                };
                let time =
                    self.seconds_within(min_ms, max_ms, &format!("{} ({hint})", takes.expected()))?;
                self.warn(format!(
                    "read as {} minutes: {hint}, or \"{}s\" to keep it",
                    time.as_secs() / 60,
                    time.as_secs()
                ));
                Some(time)
            }
            ValueType::WholeSeconds { min, max } if self.value.get_ref().is_str() => {
                let time = self.seconds_within(min * 1000, max * 1000, &takes.expected())?;
                if time.subsec_millis() != 0 {
                    self.reject();
                }
                Some(time)
            }
            _ => self.integer().map(Duration::from_secs),
        }
    }

    pub fn seconds_within(&self, min_ms: u64, max_ms: u64, expected: &str) -> Option<Duration> {
        let Some(text) = self.value.get_ref().as_str() else {
            let ms = self.thousandths_within(min_ms, max_ms, expected);
            return ms.map(Duration::from_millis);
        };
        match milliseconds(text) {
            Some(ms) if (min_ms..=max_ms).contains(&ms) => return Some(Duration::from_millis(ms)),
            Some(_) => self.reject_for(expected),
            None => self.reject_type(format!(
                "{expected}, or a time such as \"30s\" (ms, s, m, h, d)"
            )),
        }
        None
    }

    /// Reads an integer or float, and returns it in thousandths. `min` and `max` are in thousandths
    /// too. Reports any other value and returns `None`.
    pub fn thousandths_within(&self, min: u64, max: u64, expected: &str) -> Option<u64> {
        let number: f64 = match self.value.get_ref() {
            DeValue::Integer(integer) => i128::from_str_radix(integer.as_str(), integer.radix())
                .map_or(f64::NAN, |i| i as f64),
            DeValue::Float(float) => float.as_str().parse().unwrap_or(f64::NAN),
            _ => {
                self.reject_type(expected);
                return None;
            }
        };
        let is_within = number >= min as f64 / 1000.0 && number <= max as f64 / 1000.0;
        if !is_within {
            self.reject_for(expected);
            return None;
        }
        Some((number * 1000.0).round() as u64)
    }

    pub fn text(&self) -> Option<&'a str> {
        self.text_for(|| self.takes().expected())
    }

    /// Reads a string. For any other type, reports an error with the description from `expected`
    /// and returns `None`.
    pub fn text_for<T: Into<String>>(&self, expected: impl FnOnce() -> T) -> Option<&'a str> {
        let text = self.value.get_ref().as_str();
        if text.is_none() {
            self.reject_type(expected());
        }
        text
    }

    /// Reads a string and converts it with `parse`. Reports the value as invalid if `parse` returns
    /// `None`.
    pub fn parsed<T>(&self, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let value = parse(self.text()?);
        if value.is_none() {
            self.reject();
        }
        value
    }

    /// Returns the value as a table, or `None` if it is not one. Nothing is reported.
    pub fn as_table(&self) -> Option<Table<'a>> {
        Some(Table {
            values: self.value.get_ref().as_table()?,
            ..self.as_empty_table()
        })
    }

    /// Returns an empty table that has this entry's path and position, for use in error messages.
    pub fn as_empty_table(&self) -> Table<'a> {
        static EMPTY: LazyLock<DeTable<'static>> = LazyLock::new(DeTable::new);
        Table {
            span: self.key_span.clone(),
            path: self.path.clone(),
            ..Table::top(self.report, &EMPTY)
        }
    }

    /// Returns the value as a table. For any other type, reports an error and returns `None`.
    pub fn expect_table(&self, expected: &str) -> Option<Table<'a>> {
        let table = self.as_table();
        if table.is_none() {
            self.reject_type(expected);
        }
        table
    }

    /// Returns the names and entries in this value, which must be a table. For any other type,
    /// reports an error and returns an empty list.
    pub fn members(&self, expected: &str) -> Vec<(&'a str, Entry<'a>)> {
        let table = self.expect_table(expected);
        let members = table.iter().flat_map(Table::entries);
        let with_key = |(name, member)| {
            let (key, path) = (
                self.key,
                join(&self.path, &shown_key(&self.shown_name(name))),
            );
            (
                name,
                Entry {
                    key,
                    path,
                    ..member
                },
            )
        };
        members.map(with_key).collect()
    }

    /// Returns the elements of the value, or `None` if it is not an array. Nothing is reported.
    pub fn elements(&self) -> Option<Vec<Entry<'a>>> {
        let array = self.value.get_ref().as_array()?;
        let element = |(at, value): (usize, &'a Spanned<DeValue<'a>>)| Entry {
            report: self.report,
            value,
            key_span: value.span(),
            path: format!("{}[{at}]", self.path),
            key: self.key,
        };
        Some(array.iter().enumerate().map(element).collect())
    }

    /// Returns the elements of the value. If it is not an array, reports an error and returns
    /// `None`.
    pub fn expect_array(&self) -> Option<Vec<Entry<'a>>> {
        let elements = self.elements();
        if elements.is_none() {
            self.reject_type(self.takes().expected());
        }
        elements
    }

    /// Returns whether this setting accepts an empty list, which is the case if its default is
    /// `[]`.
    pub fn may_be_empty(&self) -> bool {
        self.key.is_some_and(|key| key.default.toml() == Some("[]"))
    }

    /// Returns the elements of an array, or the value itself if it is not an array. An array that
    /// is too long, or empty when it must not be, is reported and gives no elements.
    pub fn one_or_more(&self) -> Vec<Entry<'a>> {
        let max = match *self.takes() {
            ValueType::List { max, .. } => max,
            _ => usize::MAX,
        };
        match self.elements() {
            None => vec![self.clone()],
            Some(elements)
                if elements.len() > max || (elements.is_empty() && !self.may_be_empty()) =>
            {
                self.reject();
                Vec::new()
            }
            Some(elements) => elements,
        }
    }

    /// Returns the tables in an array of tables. Reports an error if the value is not an array, and
    /// for each element that is not a table.
    pub fn tables(&self, expected: &str) -> Vec<Table<'a>> {
        let Some(elements) = self.elements() else {
            self.reject_type(expected);
            return Vec::new();
        };
        let tables = elements
            .iter()
            .filter_map(|element| element.expect_table(expected));
        tables.collect()
    }
}
