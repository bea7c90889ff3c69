//! Reads `/etc/default/tcpffee`, which has lines of `NAME=value` in shell syntax.
//!
//! The parser supports comments, `export`, single quotes, double quotes and backslash escapes. It
//! does not expand variables.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::problems::{Fault, Place, Problem, Severity};
use super::text::{self, BYTE_ORDER_MARK};
use super::unknown_names::unknown_variable;
use super::variables::PREFIX;
use crate::util::read_at_most;

/// The maximum size of a defaults file such as `/etc/default/tcpffee`.
const MAX_BYTES: u64 = 64 << 10;

/// The environment variables that a file such as `/etc/default/tcpffee` sets. If a name is set
/// twice, the last assignment wins.
pub(super) struct DefaultsFile {
    path: PathBuf,
    assignments: Vec<Assignment>,
    /// Errors and warnings about the file's lines, or a warning that the file cannot be read.
    pub problems: Vec<Problem>,
}

struct Assignment {
    name: String,
    value: String,
    line: usize,
}

impl DefaultsFile {
    /// Reads the file at `path`. A missing file sets no variables. An unreadable file sets none
    /// either, and adds a warning to `problems`.
    pub fn read(path: &Path) -> DefaultsFile {
        let mut file = DefaultsFile {
            path: path.to_path_buf(),
            assignments: Vec::new(),
            problems: Vec::new(),
        };
        match read_text(path) {
            Ok(text) => {
                let without_mark = text.strip_prefix(BYTE_ORDER_MARK);
                file.parse(without_mark.unwrap_or(&text));
                if without_mark.is_some() {
                    file.ignore_first_line();
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => file.problems.push(Problem {
                severity: Severity::Warning,
                place: Place::File(file.path.clone()),
                key: None,
                fault: Fault::Other(format!(
                    "cannot be read, so its variables are ignored: {error}"
                )),
            }),
        }
        file
    }

    fn parse(&mut self, text: &str) {
        for (line, content) in (1..).zip(text.lines()) {
            match assignment(content) {
                Ok(None) => {}
                Ok(Some((name, value))) => {
                    self.assignments.push(Assignment { name, value, line });
                }
                Err(sentence) => self.problems.push(Problem {
                    severity: Severity::Error,
                    place: self.place(line),
                    key: None,
                    fault: Fault::Other(sentence.to_owned()),
                }),
            }
        }
    }

    /// Drops an assignment in the first line, with a warning. Call this if the file starts with a
    /// byte-order mark: systemd and the shell then miss that assignment, so the service runs
    /// without the variable.
    fn ignore_first_line(&mut self) {
        let mut assignments = self.assignments.iter();
        if assignments.next().is_some_and(|first| first.line == 1) {
            let first = self.assignments.remove(0);
            self.problems.push(Problem {
                severity: Severity::Warning,
                place: self.place(1),
                key: Some(first.name),
                fault: Fault::Other(
                    "without effect: the file begins with a byte-order mark, so systemd does not \
                     recognise the variable; save the file without the mark"
                        .to_owned(),
                ),
            });
        }
    }

    /// Returns the value of a variable and the position of its last assignment, or `None` if the
    /// file does not set it.
    pub fn get(&self, name: &str) -> Option<(OsString, Place)> {
        let mut assignments = self.assignments.iter();
        let found = assignments.rfind(|assignment| assignment.name == name)?;
        Some((found.value.clone().into(), self.place(found.line)))
    }

    /// Returns a warning for each unknown variable whose name begins with `TCPFFEE_`.
    pub fn unknown_variables(&self) -> impl Iterator<Item = Problem> {
        let assignments = self.assignments.iter();
        let own = assignments.filter(|assignment| assignment.name.starts_with(PREFIX));
        own.filter_map(|assignment| {
            Some(Problem {
                severity: Severity::Warning,
                place: self.place(assignment.line),
                key: Some(assignment.name.clone()),
                fault: unknown_variable(&assignment.name)?,
            })
        })
    }

    fn place(&self, line: usize) -> Place {
        Place::Position {
            file: self.path.clone(),
            line,
            column: 1,
        }
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    let bytes = read_at_most(File::open(path)?, MAX_BYTES + 1)?;
    if bytes.len() as u64 > MAX_BYTES {
        let sentence = format!("larger than {} KiB", MAX_BYTES >> 10);
        return Err(io::Error::new(ErrorKind::FileTooLarge, sentence));
    }
    // Do not decode UTF-16. systemd cannot read such a file either, so the service runs without its
    // variables.
    match String::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text),
        Ok(text) => Err(not_utf8(text.as_bytes())),
        Err(error) if is_text_except_comments(error.as_bytes()) => {
            Ok(String::from_utf8_lossy(error.as_bytes()).into_owned())
        }
        Err(error) => Err(not_utf8(error.as_bytes())),
    }
}

/// Returns whether all lines except comments are valid UTF-8, and there is no zero byte. Comments
/// in another encoding are harmless.
fn is_text_except_comments(bytes: &[u8]) -> bool {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    !bytes.contains(&0)
        && lines.all(|line| {
            line.trim_ascii_start().starts_with(b"#") || std::str::from_utf8(line).is_ok()
        })
}

fn not_utf8(bytes: &[u8]) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text::not_utf8(bytes).to_string())
}

/// Parses a line into a variable's name and value. Returns `None` for an empty line or a comment.
fn assignment(line: &str) -> Result<Option<(String, String)>, &'static str> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let line = line.strip_prefix("export ").map_or(line, str::trim_start);
    let (name, rest) = line.split_once('=').ok_or("expected NAME=value")?;
    let good_start = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !good_start
        || !name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    {
        return Err("expected NAME=value with a name of letters, digits and underscores");
    }
    Ok(Some((name.to_owned(), word(rest)?)))
}

/// Parses one shell word and removes its quotes and escapes. Fails if anything but a comment
/// follows the word.
fn word(text: &str) -> Result<String, &'static str> {
    let mut value = String::new();
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None, ' ' | '\t') => {
                let rest = chars.as_str().trim_start();
                if rest.is_empty() || rest.starts_with('#') {
                    return Ok(value);
                }
                return Err("more than one word; put quotes around the value");
            }
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), _) if c == open => quote = None,
            (None, '\\') => value.extend(chars.next()),
            (Some('"'), '\\') => match chars.next() {
                Some(escaped @ ('"' | '\\' | '$' | '`')) => value.push(escaped),
                Some(other) => value.extend(['\\', other]),
                None => value.push('\\'),
            },
            _ => value.push(c),
        }
    }
    match quote {
        None => Ok(value),
        Some(_) => Err("the closing quote is missing"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(line: &str) -> String {
        assignment(line).unwrap().unwrap().1
    }

    #[test]
    fn assignments_are_read_as_a_shell_reads_them() {
        assert_eq!(assignment("  # a comment"), Ok(None));
        assert_eq!(assignment(""), Ok(None));
        assert_eq!(value("A=b"), "b");
        assert_eq!(value("export A=b # why"), "b");
        assert_eq!(value("A='two words' # why"), "two words");
        assert_eq!(value("A=\"say \\\"hi\\\" \\n\""), "say \"hi\" \\n");
        assert_eq!(value("A=two\\ words"), "two words");
        assert_eq!(value("A=a'b c'd"), "ab cd");
        assert_eq!(value("A=a#b"), "a#b");
        assert_eq!(value("A="), "");
    }

    #[test]
    fn other_lines_are_refused() {
        for bad in ["A", "A b=c", "1A=b", "=b", "A='open", "A=two words"] {
            assert!(assignment(bad).is_err(), "{bad:?}");
        }
    }
}
