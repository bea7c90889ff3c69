//! Errors and warnings about a configuration, with their position in the file.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use toml::de::DeValue;

use super::secrets::masked;
use super::text::OddCharacter;

/// Whether a configuration can be used in spite of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The configuration is rejected.
    Error,
    /// The configuration can be used, but probably contains a mistake.
    Warning,
}

/// Where a problem was found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// The problem concerns this file as a whole.
    File(PathBuf),
    /// The problem is at a specific character of a file.
    Position {
        /// The path of the file that has the problem.
        file: PathBuf,
        /// The line number, counted from 1.
        line: usize,
        /// The column in characters, counted from 1.
        column: usize,
    },
    /// The problem is in an environment variable of the process.
    Environment,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::File(file) => write!(f, "{}", file.display()),
            Place::Position { file, line, column } => {
                write!(f, "{}:{line}:{column}", file.display())
            }
            Place::Environment => f.write_str("environment"),
        }
    }
}

/// The maximum number of valid names that the error about an unknown name lists when it has no
/// suggestion.
const MAX_SHOWN_NAMES: usize = 10;

/// The kind of mistake that a configuration problem reports, with the details for its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A value has the wrong type, is out of range or cannot be read.
    Value {
        /// The value as the message shows it, preceded by its type if the type is wrong.
        found: String,
        /// A description of the accepted values.
        expected: String,
    },
    /// The name of a key or an environment variable is not recognised.
    Unknown {
        /// The kind of name: `key` or `variable`.
        what: &'static str,
        /// The names that were probably meant, formatted as `"a"` or `"a" or "b"`.
        suggestion: Option<String>,
        /// All valid names at the place where the unknown name was found. The message lists them if
        /// there is no suggestion.
        known: Vec<&'static str>,
    },
    /// A required key or variable is missing.
    Missing {
        /// A description of what the operator should add.
        expected: String,
    },
    /// Any other mistake, described by a ready-made message.
    Other(String),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Value { found, expected } => write!(f, "found {found}, expected {expected}"),
            Fault::Missing { expected } => write!(f, "not given, expected {expected}"),
            Fault::Other(sentence) => f.write_str(sentence),
            Fault::Unknown {
                what,
                suggestion: Some(suggestion),
                ..
            } => write!(f, "unknown {what}, did you mean {suggestion}?"),
            Fault::Unknown { what, known, .. } => {
                let shown = &known[..known.len().min(MAX_SHOWN_NAMES)];
                write!(f, "unknown {what}, known here: {}", shown.join(", "))?;
                match known.len() - shown.len() {
                    0 => Ok(()),
                    more => write!(f, " and {more} more, see tcpffee.toml(5)"),
                }
            }
        }
    }
}

/// One error or warning.
///
/// Displays as `tcpffee.toml:12:7: groups.1.weight: found 0, expected an integer from 1 to
/// 1000000`. A warning has `warning: ` after the position. An error has `error: ` there only in the
/// alternate form (`{:#}`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Whether the problem is an error or a warning.
    pub severity: Severity,
    /// Where the problem is: a position in a file, a whole file, or the environment.
    pub place: Place,
    /// Path of the key, such as `groups.1.healthchecks[0].interval`, or name of the variable;
    /// `None` if the problem is not about a single key.
    pub key: Option<String>,
    /// The kind of mistake, with the details for the message.
    pub fault: Fault,
}

impl Problem {
    /// Creates an error that concerns a file as a whole.
    pub(super) fn of_file(file: &Path, sentence: impl Into<String>) -> Problem {
        Problem {
            severity: Severity::Error,
            place: Place::File(file.to_path_buf()),
            key: None,
            fault: Fault::Other(sentence.into()),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.place)?;
        match self.severity {
            Severity::Warning => f.write_str("warning: ")?,
            Severity::Error if f.alternate() => f.write_str("error: ")?,
            Severity::Error => {}
        }
        if let Some(key) = &self.key {
            write!(f, "{key}: ")?;
        }
        self.fault.fmt(f)
    }
}

/// All errors and warnings of a rejected configuration, in file order. Displays one line per
/// problem, with its severity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problems(pub Vec<Problem>);

impl Problems {
    /// Returns the number of errors, not counting warnings.
    pub fn error_count(&self) -> usize {
        self.iter()
            .filter(|problem| problem.severity == Severity::Error)
            .count()
    }

    /// Returns the errors and warnings in file order.
    pub fn iter(&self) -> std::slice::Iter<'_, Problem> {
        self.0.iter()
    }
}

impl From<Problem> for Problems {
    fn from(problem: Problem) -> Problems {
        Problems(vec![problem])
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = Vec::from_iter(self.iter().map(|problem| format!("{problem:#}")));
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for Problems {}

/// The maximum number of problems that are stored for one file. Further problems are only counted.
const MAX_PROBLEMS: usize = 200;

/// A range of byte offsets in the configuration file's text.
pub(super) type Span = Range<usize>;

/// Collects the problems of one file while it is read.
pub(super) struct Report<'a> {
    file: &'a Path,
    text: &'a str,
    line_starts: Vec<usize>,
    problems: RefCell<Vec<(usize, Problem)>>,
    not_shown: Cell<usize>,
    errors: Cell<usize>,
    /// Whether a health check's program that cannot be run is an error or a warning.
    pub unusable_program: Severity,
}

impl<'a> Report<'a> {
    pub fn new(file: &'a Path, text: &'a str) -> Report<'a> {
        let after_newline = text.match_indices('\n').map(|(at, _)| at + 1);
        Report {
            file,
            text,
            line_starts: std::iter::once(0).chain(after_newline).collect(),
            problems: RefCell::default(),
            not_shown: Cell::new(0),
            errors: Cell::new(0),
            unusable_program: Severity::Error,
        }
    }

    pub fn error(&self, span: Span, key: &str, fault: Fault) {
        self.errors.set(self.errors.get() + 1);
        self.add(Severity::Error, span, key, fault);
    }

    pub fn warning(&self, span: Span, key: &str, sentence: impl Into<String>) {
        self.add(Severity::Warning, span, key, Fault::Other(sentence.into()));
    }

    pub fn has_errors(&self) -> bool {
        self.errors.get() > 0
    }

    /// Returns whether `MAX_PROBLEMS` problems are stored. Further problems are only counted, so
    /// callers can skip building their messages.
    pub fn is_full(&self) -> bool {
        self.problems.borrow().len() >= MAX_PROBLEMS
    }

    fn add(&self, severity: Severity, span: Span, key: &str, fault: Fault) {
        if self.is_full() {
            self.not_shown.set(self.not_shown.get() + 1);
            return;
        }
        let (line, column) = self.line_and_column(span.start);
        let problem = Problem {
            severity,
            place: Place::Position {
                file: self.file.to_path_buf(),
                line,
                column,
            },
            key: (!key.is_empty()).then(|| key.to_owned()),
            fault,
        };
        // Drop duplicates, which occur because an inherited value is read once for each service or
        // group that inherits it.
        let (mut problems, found) = (self.problems.borrow_mut(), (span.start, problem));
        if !problems.contains(&found) {
            problems.push(found);
        }
    }

    /// Converts a byte offset in the file into a line and a column, both counted from 1.
    pub fn line_and_column(&self, offset: usize) -> (usize, usize) {
        let offset = offset.min(self.text.len());
        let line = self.line_starts.partition_point(|start| *start <= offset);
        let line_start = self.line_starts[line - 1];
        let before = self.text.get(line_start..offset).unwrap_or_default();
        (line, before.chars().count() + 1)
    }

    /// Returns the file's text in `span`, exactly as written.
    pub fn source(&self, span: Span) -> &'a str {
        self.text.get(span).unwrap_or_default()
    }

    /// Returns the text of the line with this number, counted from 1.
    pub fn line(&self, line: usize) -> &'a str {
        let start = self.line_starts[line - 1];
        let end = self.line_starts.get(line).copied();
        &self.text[start..end.unwrap_or(self.text.len())]
    }

    /// Returns the first invisible or look-alike character in `span`, such as a typographic quote,
    /// with its byte offset.
    pub fn odd_character(&self, span: Span) -> Option<(usize, OddCharacter)> {
        let mut characters = self.text.get(span.clone())?.char_indices();
        characters.find_map(|(at, c)| Some((span.start + at, OddCharacter::of(c)?)))
    }

    /// Returns the warnings, or fails with all problems if there is any error. Both lists are in
    /// file order.
    pub fn finish(self) -> Result<Vec<Problem>, Problems> {
        let mut problems = self.problems.take();
        problems.sort_by_key(|(offset, _)| *offset);
        let mut problems: Vec<Problem> = problems.into_iter().map(|(_, problem)| problem).collect();
        if self.not_shown.get() > 0 {
            let sentence = format!("{} more problems are not shown", self.not_shown.get());
            problems.push(Problem::of_file(self.file, sentence));
        }
        match self.errors.get() {
            0 => Ok(problems),
            _ => Err(Problems(problems)),
        }
    }
}

/// The maximum number of characters of a value or key that an error message quotes.
const MAX_SHOWN_CHARS: usize = 60;

fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_SHOWN_CHARS) {
        None => text.to_owned(),
        Some((at, _)) => format!("{}…", &text[..at]),
    }
}

/// Formats a key's name for a message: shortened, without secrets, and in quotes if TOML needs them.
pub(super) fn shown_key(name: &str) -> String {
    let is_bare = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    if !name.is_empty() && name.bytes().all(is_bare) {
        shortened(name)
    } else {
        format!("{:?}", shortened(&masked(name)))
    }
}

/// Formats a TOML value for a message: shortened, without secrets, and on one line.
pub(super) fn shown(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => format!("{:?}", shortened(&masked(text))),
        DeValue::Integer(integer) => shortened(&integer.to_string()),
        DeValue::Float(float) => shortened(&float.to_string()),
        DeValue::Boolean(value) => value.to_string(),
        DeValue::Datetime(value) => value.to_string(),
        DeValue::Array(array) if array.is_empty() => "an empty array".to_owned(),
        DeValue::Array(array) => format!("an array of {}", array.len()),
        DeValue::Table(table) if table.is_empty() => "an empty table".to_owned(),
        DeValue::Table(_) => "a table".to_owned(),
    }
}

/// Formats a TOML value for a message, together with its type: `the string "a"`.
pub(super) fn shown_with_type(value: &DeValue<'_>) -> String {
    match value {
        DeValue::Array(_) | DeValue::Table(_) => shown(value),
        DeValue::Datetime(_) => format!("the date {}", shown(value)),
        _ => format!("the {} {}", value.type_str(), shown(value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_one_line() {
        let problem = Problem {
            severity: Severity::Error,
            place: Place::Position {
                file: "tcpffee.toml".into(),
                line: 12,
                column: 7,
            },
            key: Some("groups.1.weight".to_owned()),
            fault: Fault::Value {
                found: "0".to_owned(),
                expected: "an integer from 1 to 9".to_owned(),
            },
        };
        assert_eq!(
            problem.to_string(),
            "tcpffee.toml:12:7: groups.1.weight: found 0, expected an integer from 1 to 9"
        );
        assert!(format!("{problem:#}").contains("12:7: error: groups"));
    }
}
