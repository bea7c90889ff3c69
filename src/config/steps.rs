//! The `steps` setting of a health check: the data that the check sends and expects.

use std::fmt;

use regex_lite::{Regex, RegexBuilder};

use super::table::Entry;
use super::value::{Show, Value};
use crate::util::bytes::hex_digit;
use crate::util::{counted, joined};

/// The maximum number of steps in one health check.
const MAX_STEPS: usize = 32;
/// The maximum number of bytes that one step of a health check sends or expects.
pub(super) const MAX_STEP_BYTES: usize = 4096;
/// The memory limit for a health check's compiled regular expression. It also bounds the time that
/// a search takes.
const MAX_REGEX_BYTES: usize = 64 * 1024;
/// The maximum number of bytes that [`quoted_bytes`] shows.
pub const MAX_SHOWN_BYTES: usize = 160;

const EXPECTED_STEP: &str = "a table with exactly one of the keys send, expect and expect_regex";

/// One step of a health check. `Display` omits the bytes that are sent, because they may contain a
/// password.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Sends these bytes. Over UDP, they are sent as one datagram.
    Send(Vec<u8>),
    /// Reads from the server until this pattern matches.
    Expect(Pattern),
}

/// A pattern that a health check looks for in the server's response. It never matches an empty
/// response.
#[derive(Clone, Debug)]
pub enum Pattern {
    /// Literal bytes, from the key `expect` or `http_expect`.
    Bytes(Vec<u8>),
    /// A regular expression from the key `expect_regex` or `http_expect_regex`: its source text,
    /// and its compiled form. The compiled form matches Latin-1 text, in which each byte is one
    /// character.
    Regex(String, Regex),
}

impl Pattern {
    /// Returns the pattern's key in the file (`expect` or `expect_regex`), and its value as bytes.
    pub(crate) fn key_and_bytes(&self) -> (&'static str, &[u8]) {
        match self {
            Pattern::Bytes(bytes) => ("expect", bytes),
            Pattern::Regex(written, _) => ("expect_regex", written.as_bytes()),
        }
    }

    /// Returns the byte offset just past the first match in `answer`, or `None` if there is no
    /// match.
    pub fn end_in(&self, answer: &[u8]) -> Option<usize> {
        match self {
            Pattern::Bytes(bytes) => {
                let start = answer.windows(bytes.len()).position(|part| part == bytes)?;
                Some(start + bytes.len())
            }
            Pattern::Regex(_, regex) => {
                let text = latin1(answer);
                Some(text[..regex.find(&text)?.end()].chars().count())
            }
        }
    }
}

/// Converts each byte to one character, because `regex_lite` can search only strings.
fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.key_and_bytes() == other.key_and_bytes()
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Pattern::Bytes(bytes) => f.write_str(&quoted_bytes(bytes)),
            Pattern::Regex(written, _) => {
                let shown = written.chars().map(|c| match c.is_control() {
                    true => c.escape_default().to_string(),
                    false => c.to_string(),
                });
                write!(f, "/{}/", shown.collect::<String>())
            }
        }
    }
}

impl Step {
    /// Returns the step's key in the file (`send`, `expect` or `expect_regex`), and its value as
    /// bytes.
    pub fn key_and_bytes(&self) -> (&'static str, &[u8]) {
        match self {
            Step::Send(bytes) => ("send", bytes),
            Step::Expect(pattern) => pattern.key_and_bytes(),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Send(bytes) => write!(f, "send {}", counted(bytes.len() as u64, "byte")),
            Step::Expect(pattern) => write!(f, "expect {pattern}"),
        }
    }
}

/// Formats bytes as one quoted line of ASCII, with the escapes that health check steps accept. Long
/// input is truncated.
pub fn quoted_bytes(bytes: &[u8]) -> String {
    let (shown, rest) = bytes.split_at(bytes.len().min(MAX_SHOWN_BYTES));
    match rest.is_empty() {
        true => format!("\"{}\"", shown.escape_ascii()),
        false => format!("\"{}\"... ({} bytes)", shown.escape_ascii(), bytes.len()),
    }
}

impl Value for Vec<Step> {
    fn read(entry: &Entry<'_>) -> Option<Vec<Step>> {
        let elements = entry.expect_array()?;
        if elements.len() > MAX_STEPS {
            entry.error(format!(
                "{} steps, expected at most {MAX_STEPS}",
                elements.len()
            ));
            return None;
        }
        // Read all steps before failing, so that every error is reported.
        let steps: Vec<Option<Step>> = elements.iter().map(read_step).collect();
        steps.into_iter().collect()
    }
}

fn read_step(element: &Entry<'_>) -> Option<Step> {
    element.expect_table(EXPECTED_STEP)?;
    let members = element.members(EXPECTED_STEP);
    let [(key, value)] = &members[..] else {
        element.error(format!("{} keys, expected {EXPECTED_STEP}", members.len()));
        return None;
    };
    let text = value.text_for(|| "a string")?;
    // Detect `\x80` to `\xff` in a double-quoted string. TOML has already turned such an escape
    // into a two-byte character, instead of the single byte that was meant.
    let source = value.report.source(value.span());
    let was_escaped = |c| ('\u{80}'..='\u{ff}').contains(&c) && !source.contains(c);
    let step = match *key {
        _ if text.len() > MAX_STEP_BYTES * r"\x00".len() => Err(too_long()),
        _ if source.contains(r"\x") && text.chars().any(was_escaped) => Err(
            r"within double quotes, \x80 to \xff are characters, not bytes; use single quotes"
                .to_owned(),
        ),
        "send" => unescaped(text).map(Step::Send),
        "expect" if text.is_empty() => {
            Err("is empty, so it would pass without an answer".to_owned())
        }
        "expect" => unescaped(text).map(|bytes| Step::Expect(Pattern::Bytes(bytes))),
        "expect_regex" => regex(text).map(Step::Expect),
        _ => {
            value.reject_name(key, "send, expect or expect_regex");
            return None;
        }
    };
    let step = step.and_then(|step| match step.key_and_bytes().1.len() {
        ..=MAX_STEP_BYTES => Ok(step),
        _ => Err(too_long()),
    });
    step.map_err(|sentence| value.error(sentence)).ok()
}

fn too_long() -> String {
    format!("is too long, expected at most {MAX_STEP_BYTES} bytes")
}

pub(super) fn regex(text: &str) -> Result<Pattern, String> {
    let regex = RegexBuilder::new(&latin1(text.as_bytes()))
        .size_limit(MAX_REGEX_BYTES)
        .build();
    let regex = regex.map_err(|error| format!("not a usable regular expression: {error}"))?;
    match regex.is_match("") {
        true => Err("matches an empty text, so it would pass without an answer".to_owned()),
        false => Ok(Pattern::Regex(text.to_owned(), regex)),
    }
}

fn unescaped(text: &str) -> Result<Vec<u8>, String> {
    let mut rest = text.bytes();
    let mut bytes = Vec::new();
    while let Some(byte) = rest.next() {
        let position = text.len() - rest.len();
        bytes.push(match byte {
            b'\\' => escaped_byte(&mut rest).ok_or_else(|| {
                format!(
                    "unknown escape at byte {position}, expected \\r, \\n, \\t, \\0, \\\\, or \\x with \
                     two hexadecimal digits"
                )
            })?,
            byte => byte,
        });
    }
    Ok(bytes)
}

/// Decodes the escape sequence after a backslash. Returns `None` for an unknown or incomplete
/// escape.
fn escaped_byte(rest: &mut impl Iterator<Item = u8>) -> Option<u8> {
    match rest.next()? {
        b'r' => Some(b'\r'),
        b'n' => Some(b'\n'),
        b't' => Some(b'\t'),
        b'0' => Some(0),
        itself @ (b'\\' | b'"' | b'\'') => Some(itself),
        b'x' => Some(hex_digit(rest.next()?)? << 4 | hex_digit(rest.next()?)?),
        _ => None,
    }
}

impl Show for Vec<Step> {
    fn text(&self) -> Option<String> {
        let steps: Vec<_> = self.iter().map(Step::key_and_bytes).collect();
        (!steps.is_empty()).then(|| format!("{steps:?}"))
    }

    fn excerpt(&self) -> Option<String> {
        Some(format!("[{}]", joined(self)))
    }
}
