//! The line format of `tcpffee sticks export` and `sticks import`: `KEY GROUP [SECONDS]`.

use std::fmt::{self, Write};

use serde::{Deserialize, Serialize};

use crate::config::OddCharacter;
use crate::stick_table::Key;

/// The maximum length of a line's GROUP field. It exceeds any valid service and group name, even
/// with escapes.
const MAX_GROUP_BYTES: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StickLine {
    /// The client's key, as `tcpffee sticks` shows it.
    pub key: String,
    /// The group's number or name, in the form that commands accept.
    pub group: String,
    /// The time until the stick expires, or `None` for the service's full `expiration`.
    pub seconds: Option<u64>,
}

/// One page of the output of `tcpffee sticks export`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExportPage {
    pub text: String,
    /// The number of sticks in the whole table, for showing progress.
    pub total: u64,
    pub next: Option<ExportPosition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExportPosition {
    pub cursor: String,
    /// Identifies the stick table that `cursor` belongs to. The fields are the PID of the process,
    /// and whether the node uses its local fallback table because it has no leader. If either
    /// changes, the cursor is invalid.
    pub table_id: (u32, bool),
}

impl StickLine {
    /// Parses one line of an import. Returns `Ok(None)` for an empty line or a comment.
    pub fn parse(line: &str) -> Result<Option<StickLine>, String> {
        // Also trim byte-order marks and Ctrl-Z. Concatenated files have byte-order marks in the
        // middle, and the Windows `copy` command appends Ctrl-Z.
        let line =
            line.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{1a}'));
        let fields = fields(line);
        if matches!(fields[..], [] | [""]) {
            return Ok(None);
        }
        StickLine::of_fields(&fields).map(Some).map_err(|why| {
            let odd = line.chars().find_map(OddCharacter::of);
            odd.map_or(why, |odd| format!("found {odd}; {}", odd.remedy()))
        })
    }

    fn of_fields(fields: &[&str]) -> Result<StickLine, String> {
        let (key, group, seconds) = match *fields {
            [_, "", ..] => return Err("the second column is empty; expected the group".to_owned()),
            [key, group] | [key, group, ""] => (key, group, None),
            [key, group, seconds] => (key, group, Some(seconds)),
            [_] => return Err("expected `KEY GROUP [SECONDS]`, found one word".to_owned()),
            _ => {
                return Err(
                    "expected `KEY GROUP [SECONDS]`, found more; write a space in a name as \\x20"
                        .to_owned(),
                );
            }
        };
        Key::parse(key).map_err(|error| error.to_string())?;
        if group.len() > MAX_GROUP_BYTES {
            return Err(format!("the group has more than {MAX_GROUP_BYTES} bytes"));
        }
        let number = |text: &str| {
            text.parse().map_err(|_| {
                format!(
                    "expected the time left in whole seconds, found {:?}",
                    format!("{text:.32}")
                )
            })
        };
        Ok(StickLine {
            key: key.to_owned(),
            group: unescaped(group),
            seconds: seconds.map(number).transpose()?,
        })
    }
}

/// Splits a line into at most four fields, separated by spaces or tabs. Also accepts the commas,
/// semicolons and quotes that spreadsheets write.
fn fields(line: &str) -> Vec<&str> {
    let separators: &[char] = if line.contains(' ') {
        &[' ', '\t']
    } else if line.contains('\t') {
        &['\t']
    } else {
        &[',', ';']
    };
    // Skip empty fields only in space-separated lines. In other lines, skipping an empty GROUP
    // field would make the SECONDS field look like the group.
    let fields = line
        .trim_end_matches(separators)
        .split(separators)
        .filter(|it| !it.is_empty() || separators[0] != ' ');
    let unquoted = fields.map(|it| it.strip_circumfix('"', '"').unwrap_or(it));
    // Stop at a comment, or after four fields, which is enough to detect a line with too many.
    unquoted
        .take_while(|it| !it.starts_with('#'))
        .take(4)
        .collect()
}

/// The characters that are escaped in a group's name, each with its escape. The backslash must be
/// last, so that unescaping does not create new escapes.
const ESCAPES: [(&str, &str); 4] = [
    ("#", "\\x23"),
    (" ", "\\x20"),
    ("\"", "\\x22"),
    ("\\", "\\x5c"),
];

fn unescaped(group: &str) -> String {
    if !group.contains('\\') {
        return group.to_owned();
    }
    ESCAPES
        .iter()
        .fold(group.to_owned(), |text, (plain, escape)| {
            text.replace(escape, plain)
        })
}

impl fmt::Display for StickLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.key)?;
        for character in self.group.chars() {
            match ESCAPES
                .iter()
                .find(|(plain, _)| plain.starts_with(character))
            {
                Some((_, escape)) => f.write_str(escape)?,
                None => f.write_char(character)?,
            }
        }
        self.seconds.iter().try_for_each(|it| write!(f, " {it}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn every_exported_line_is_read_back(slice: Vec<u8>, group in r#"([ "\\,;#ä\u{a0}]|x20|x5c){1,9}"#, seconds: u64) {
            let key = crate::stick_table::KeyRef::without_address(Some(&slice)).to_string();
            let line = StickLine { key, group, seconds: Some(seconds) };
            assert_eq!(StickLine::parse(&line.to_string()), Ok(Some(line)));
        }
    }

    #[test]
    fn lines_of_other_tools_are_read() {
        for text in [
            "::1\ta\t5\r",
            "\u{feff} ::1   a 5 ",
            "::1;a;5",
            "::1 a 5 # why",
            r#""::1","a","5""#,
            "::1 a 5\u{1a}",
        ] {
            assert_eq!(
                StickLine::parse(text).unwrap().unwrap().to_string(),
                "::1 a 5"
            );
        }
        for text in ["", " # a b c d e", ";;", "\u{1a}"] {
            assert_eq!(StickLine::parse(text), Ok(None));
        }
    }

    #[test]
    fn a_bad_line_names_its_cause() {
        for (text, cause) in [
            ("::1", "one word"),
            ("::1,,3", "is empty"),
            ("::1 a 5 6", "found more"),
            ("::1 a -5", "whole seconds"),
            ("host a", "not an IP address"),
            ("::1\u{a0}a", "non-breaking space"),
        ] {
            assert!(
                StickLine::parse(text).unwrap_err().contains(cause),
                "{text}"
            );
        }
    }
}
