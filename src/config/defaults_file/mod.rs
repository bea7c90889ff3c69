//! Reads `/etc/default/tcpffee`, which has lines of `NAME=value`.
//!
//! People write such files in shell syntax, but systemd has other rules. Commands use the value
//! that the author meant, and a line that systemd reads differently causes a warning. The syntax
//! never causes an error, because an error would keep a package update from restarting the service.

mod syntax; // systemd's rules, and the shell's
#[cfg(test)]
mod tests;
mod watch; // notices edits that need a restart

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::problems::{Fault, Place, Problem, Severity};
use super::text::{self, BYTE_ORDER_MARK};
use super::unknown_names::unknown_variable;
use super::variables::PREFIX;
use crate::util::read_at_most;
use syntax::Statement;
pub(crate) use watch::DefaultsWatch;

/// The maximum size of a defaults file such as `/etc/default/tcpffee`.
const MAX_BYTES: u64 = 64 << 10;

/// The environment variables that a file such as `/etc/default/tcpffee` sets. If a name is set
/// twice, the last assignment wins.
pub(super) struct DefaultsFile {
    path: PathBuf,
    /// The assignments as the file's author meant them.
    assignments: Vec<Assignment>,
    /// The assignments that systemd passes to the service.
    by_systemd: Vec<Assignment>,
    /// Warnings about the file's lines, or a warning that the file cannot be read.
    pub problems: Vec<Problem>,
}

#[derive(Clone)]
struct Assignment {
    name: String,
    value: String,
    line: usize,
}

impl DefaultsFile {
    /// Reads the file at `path`. A missing file sets no variables. An unreadable file sets none
    /// either, and adds a warning to `problems`.
    pub fn read(path: &Path) -> DefaultsFile {
        DefaultsFile::try_read(path).unwrap_or_else(|error| DefaultsFile {
            problems: vec![Problem {
                severity: Severity::Warning,
                place: Place::File(path.to_path_buf()),
                key: None,
                fault: Fault::Other(format!(
                    "cannot be read, so its variables are ignored: {error}"
                )),
            }],
            ..DefaultsFile::parse(path, "")
        })
    }

    fn try_read(path: &Path) -> io::Result<DefaultsFile> {
        let text = match read_text(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            result => result?,
        };
        Ok(DefaultsFile::parse(path, &text))
    }

    fn parse(path: &Path, text: &str) -> DefaultsFile {
        let mut file = DefaultsFile {
            path: path.to_path_buf(),
            assignments: Vec::new(),
            by_systemd: Vec::new(),
            problems: Vec::new(),
        };
        syntax::statements(text).iter().for_each(|it| file.add(it));
        file
    }

    /// Returns the variables that systemd takes from this file, without warnings.
    pub fn as_systemd_reads_it(&self) -> DefaultsFile {
        DefaultsFile {
            path: self.path.clone(),
            assignments: self.by_systemd.clone(),
            by_systemd: self.by_systemd.clone(),
            problems: Vec::new(),
        }
    }

    fn add(&mut self, statement: &Statement<'_>) {
        let line = statement.line;
        let unmarked = statement.name.trim_start_matches(BYTE_ORDER_MARK).trim();
        if unmarked.starts_with(syntax::COMMENT)
            || (unmarked.is_empty() && statement.value.is_none())
        {
            return;
        }
        let exported = unmarked
            .strip_prefix("export")
            .filter(|it| it.starts_with(syntax::BLANK));
        let name = exported.map_or(unmarked, str::trim_start);
        let Some(value) = statement.value.as_ref().filter(|_| syntax::is_name(name)) else {
            let sentence = "systemd ignores this line; expected NAME=value, with a name of letters, \
                            digits and underscores";
            return self.warn(line, None, sentence);
        };
        if statement.name.starts_with(BYTE_ORDER_MARK) {
            let sentence = "without effect: the file begins with a byte-order mark, so systemd does not \
                            recognise the variable; save the file without the mark";
            return self.warn(line, Some(name), sentence);
        }
        let assignment = |value: &str| Assignment {
            name: name.to_owned(),
            value: value.to_owned(),
            line,
        };
        self.assignments.push(assignment(value.meant()));
        let difference = if exported.is_some() {
            Some("systemd ignores a line that begins with `export`; remove that word".to_owned())
        } else if name != statement.name {
            Some(format!(
                "systemd ignores this line, because it reads the name as {:?}; remove the invisible character",
                statement.name
            ))
        } else {
            self.by_systemd.push(assignment(&value.by_systemd));
            value.difference(unknown_variable(name).is_some())
        };
        if let Some(sentence) = difference {
            self.warn(line, Some(name), &sentence);
        }
        if statement.continues_comment {
            let sentence = "systemd before version 254 ignores this line, because the comment above it ends \
                            with a backslash; remove the backslash";
            self.warn(line, Some(name), sentence);
        }
    }

    fn warn(&mut self, line: usize, name: Option<&str>, sentence: &str) {
        self.problems.push(Problem {
            severity: Severity::Warning,
            place: self.place(line),
            key: name.map(str::to_owned),
            fault: Fault::Other(sentence.to_owned()),
        });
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
            matches!(line.trim_ascii_start(), [b'#' | b';', ..])
                || std::str::from_utf8(line).is_ok()
        })
}

fn not_utf8(bytes: &[u8]) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text::not_utf8(bytes).to_string())
}
