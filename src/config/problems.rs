//! What is wrong with a configuration, and where: error messages and warnings for operators.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use toml::de::DeValue;

use super::text::OddCharacter;

/// Whether a configuration can be used in spite of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// It cannot.
    Error,
    /// It can.
    Warning,
}

/// Where a problem was found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// A file as a whole.
    File(PathBuf),
    /// A character of a file.
    Position {
        /// The file.
        file: PathBuf,
        /// From 1.
        line: usize,
        /// From 1, in characters.
        column: usize,
    },
    /// The environment of the process.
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

/// Known names that a problem lists if none looks like the unknown one.
const MAX_SHOWN_NAMES: usize = 10;

/// What is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A value has the wrong type, is out of range or cannot be read.
    Value {
        /// The value, and its type if that is wrong.
        found: String,
        /// What is accepted instead.
        expected: String,
    },
    /// A name is not known.
    Unknown {
        /// What it names: `key`, `variable`.
        what: &'static str,
        /// What was probably meant: `"a"`, `"a" or "b"`.
        suggestion: Option<String>,
        /// All names known at that place.
        known: Vec<&'static str>,
    },
    /// Something required is missing.
    Missing {
        /// What to add.
        expected: String,
    },
    /// Anything else, as a sentence.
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
/// 1000000`. Warnings have `warning: ` after the place, and errors `error: ` in the alternate form
/// (`{:#}`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Error or warning.
    pub severity: Severity,
    /// File, line and column.
    pub place: Place,
    /// Path of the key, such as `groups.1.healthchecks[0].interval`, or name of the variable;
    /// `None` if the problem is not about a single key.
    pub key: Option<String>,
    /// What is wrong with it.
    pub fault: Fault,
}

impl Problem {
    /// An error about a file as a whole.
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

/// All problems of a configuration that cannot be used, in the order of the file. Displays as one
/// line for each, with its severity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problems(pub Vec<Problem>);

impl Problems {
    /// How many of the problems are errors.
    pub fn error_count(&self) -> usize {
        self.iter()
            .filter(|problem| problem.severity == Severity::Error)
            .count()
    }

    /// Errors and warnings, in the order of the file.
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
        for (at, problem) in self.iter().enumerate() {
            let separator = if at == 0 { "" } else { "\n" };
            write!(f, "{separator}{problem:#}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Problems {}

/// Problems kept of one file; further ones are only counted.
const MAX_PROBLEMS: usize = 200;

/// A part of the text, in bytes.
pub(super) type Span = Range<usize>;

/// Collects the problems of one file while it is read.
pub(super) struct Report<'a> {
    file: &'a Path,
    text: &'a str,
    line_starts: Vec<usize>,
    problems: RefCell<Vec<(usize, Problem)>>,
    not_shown: Cell<usize>,
    errors: Cell<usize>,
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

    /// Whether further problems are only counted, so that they need no explanation.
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
        // A value that several services or groups inherit is read once for each.
        let (mut problems, found) = (self.problems.borrow_mut(), (span.start, problem));
        if !problems.contains(&found) {
            problems.push(found);
        }
    }

    /// Line and column of a place in the text, both from 1.
    pub fn line_and_column(&self, offset: usize) -> (usize, usize) {
        let offset = offset.min(self.text.len());
        let line = self.line_starts.partition_point(|start| *start <= offset);
        let line_start = self.line_starts[line - 1];
        let before = self.text.get(line_start..offset).unwrap_or_default();
        (line, before.chars().count() + 1)
    }

    /// A part of the text, as written.
    pub fn source(&self, span: Span) -> &'a str {
        self.text.get(span).unwrap_or_default()
    }

    /// The text of a line, from 1.
    pub fn line(&self, line: usize) -> &'a str {
        let start = self.line_starts[line - 1];
        let end = self.line_starts.get(line).copied();
        &self.text[start..end.unwrap_or(self.text.len())]
    }

    /// The first character in a part of the text that looks like another one, or like none.
    pub fn odd_character(&self, span: Span) -> Option<(usize, OddCharacter)> {
        let mut characters = self.text.get(span.clone())?.char_indices();
        characters.find_map(|(at, c)| Some((span.start + at, OddCharacter::of(c)?)))
    }

    /// The warnings, or all problems if there is an error; in the order of the file.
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

/// Characters of a value or key that a problem repeats.
const MAX_SHOWN_CHARS: usize = 60;

fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_SHOWN_CHARS) {
        None => text.to_owned(),
        Some((at, _)) => format!("{}…", &text[..at]),
    }
}

/// A key as TOML writes it.
pub(super) fn shown_key(name: &str) -> String {
    let is_bare = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    if !name.is_empty() && name.bytes().all(is_bare) {
        shortened(name)
    } else {
        format!("{:?}", shortened(name))
    }
}

/// A value, short and on one line.
pub(super) fn shown(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => format!("{:?}", shortened(text)),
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

/// A value with its type.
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
