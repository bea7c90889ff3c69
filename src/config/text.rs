//! Decodes the bytes of a file into text, and finds characters that are there by mistake.
//!
//! Files may be UTF-8, or UTF-16 with a byte-order mark, as Windows editors write it. Any other
//! encoding is rejected with an error that names it. Text copied from web pages and word processors
//! often contains invisible or look-alike characters, and error messages name those too.

use std::fmt;
use std::path::Path;

use super::problems::{Fault, Place, Problem, Severity};

/// The character that some editors put at the start of a file to mark its encoding.
pub(super) const BYTE_ORDER_MARK: char = '\u{feff}';

/// The reason why a file's bytes cannot be decoded as text. `Display` includes the line and column,
/// if known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodingError {
    /// The line and column of the error, counted from 1, or `None` if it concerns the whole file.
    place: Option<(usize, usize)>,
    sentence: String,
}

impl EncodingError {
    fn of_file(sentence: impl Into<String>) -> EncodingError {
        EncodingError {
            place: None,
            sentence: sentence.into(),
        }
    }

    /// Converts this error into a configuration `Problem` in `file`.
    pub fn in_file(self, file: &Path) -> Problem {
        let file = file.to_path_buf();
        Problem {
            severity: Severity::Error,
            place: match self.place {
                None => Place::File(file),
                Some((line, column)) => Place::Position { file, line, column },
            },
            key: None,
            fault: Fault::Other(self.sentence),
        }
    }
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence)?;
        match self.place {
            Some((line, column)) => write!(f, " (line {line}, column {column})"),
            None => Ok(()),
        }
    }
}

/// Decodes a file's bytes into text, and removes the byte-order mark.
///
/// # Errors
/// Fails if the file is neither UTF-8 nor UTF-16 with a byte-order mark.
pub(crate) fn decode(bytes: Vec<u8>) -> Result<String, EncodingError> {
    let text = match bytes.as_slice() {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(not_utf8(&bytes)),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // Reject a zero in the first two bytes. It indicates UTF-16 without a byte-order mark,
        // which could otherwise pass as valid UTF-8.
        [0, ..] | [_, 0, ..] => return Err(not_utf8(&bytes)),
        _ => String::from_utf8(bytes).map_err(|error| not_utf8(error.as_bytes()))?,
    };
    let text = match text.strip_prefix(BYTE_ORDER_MARK) {
        Some(text) => text.to_owned(),
        None => text,
    };
    // Convert the line ends of classic Mac OS, which are a lone carriage return.
    match text.contains('\r') && !text.contains('\n') {
        true => Ok(text.replace('\r', "\n")),
        false => Ok(text),
    }
}

/// Works like [`decode`], but replaces the bytes that are not UTF-8, unless the file is in UTF-16 or
/// UTF-32.
pub(super) fn decode_lossy(bytes: Vec<u8>) -> Result<String, EncodingError> {
    match bytes.as_slice() {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => decode(bytes),
        // Testing the bytes is much faster than searching them for characters to replace.
        _ if str::from_utf8(&bytes).is_ok() => decode(bytes),
        _ => decode(String::from_utf8_lossy_owned(bytes).into_bytes()),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (pairs, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(bytes.len());
    for decoded in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        match decoded {
            Ok(c) => text.push(c),
            Err(_) => {
                return Err(EncodingError {
                    place: Some(end_of(&text)),
                    sentence: "half a character: the file is saved as UTF-16 and damaged here; \
                               save it as UTF-8"
                        .to_owned(),
                });
            }
        }
    }
    match rest {
        [] => Ok(text),
        _ => Err(EncodingError::of_file(
            "is saved as UTF-16 and ends within a character; save it as UTF-8",
        )),
    }
}

/// Builds the error for bytes that are not UTF-8 or contain a zero. The message names the likely
/// encoding.
pub(super) fn not_utf8(bytes: &[u8]) -> EncodingError {
    let saved_as = |name| EncodingError::of_file(format!("is saved as {name}; save it as UTF-8"));
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return saved_as("UTF-32"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => return saved_as("UTF-16"),
        [0, 1..=0x7f, ..] | [1..=0x7f, 0, ..] => {
            return saved_as("UTF-16 without a byte-order mark");
        }
        _ => {}
    }
    let valid = match std::str::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => std::str::from_utf8(&bytes[..error.valid_up_to()]).unwrap_or_default(),
    };
    let Some(&byte) = bytes.get(valid.len()) else {
        return EncodingError::of_file("contains a zero byte, so it is not a text file");
    };
    let guess = match windows_1252(byte) {
        Some(c) => format!(", such as Windows-1252, where it is \"{c}\""),
        None => String::new(),
    };
    EncodingError {
        place: Some(end_of(valid)),
        sentence: format!(
            "the byte 0x{byte:02X} is not UTF-8: the file is saved in another encoding{guess}; save \
             it as UTF-8"
        ),
    }
}

/// Returns the line and column just past the end of `text`, both counted from 1.
fn end_of(text: &str) -> (usize, usize) {
    let text = text.trim_prefix(BYTE_ORDER_MARK);
    let line_start = text.rfind('\n').map_or(0, |at| at + 1);
    let line = 1 + text.matches('\n').count();
    (line, 1 + text[line_start..].chars().count())
}

/// Returns the Windows-1252 character for a byte above 0x7F. Returns `None` for ASCII and for
/// unassigned bytes.
fn windows_1252(byte: u8) -> Option<char> {
    // The characters for the bytes 0x80 to 0x9F. A space marks an unassigned byte.
    const HIGH: &str = "€ ‚ƒ„…†‡ˆ‰Š‹Œ Ž  ‘’“”•–—˜™š›œ žŸ";
    match byte {
        0x80..=0x9f => {
            let found = HIGH.chars().nth(usize::from(byte - 0x80));
            found.filter(|c| *c != ' ')
        }
        0xa0.. => Some(char::from(byte)),
        _ => None,
    }
}

/// A character that is invisible or looks like an ASCII character, and is probably there by
/// mistake. Displays as `a non-breaking space (U+00A0)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OddCharacter {
    character: char,
    looks_like: Lookalike,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookalike {
    NonBreakingSpace,
    WideSpace,
    Invisible,
    DoubleQuote,
    SingleQuote,
    Dash,
    /// A full-width form of the given ASCII character.
    FullWidth(char),
}

impl OddCharacter {
    pub fn of(character: char) -> Option<OddCharacter> {
        let looks_like = match character {
            '\u{a0}' | '\u{202f}' => Lookalike::NonBreakingSpace,
            '\u{2000}'..='\u{200a}' | '\u{205f}' | '\u{3000}' => Lookalike::WideSpace,
            '\u{ad}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{2064}'
            | '\u{feff}' => Lookalike::Invisible,
            '\u{201c}'..='\u{201f}' | '«' | '»' | '″' => Lookalike::DoubleQuote,
            '\u{2018}'..='\u{201b}' | '′' | '´' => Lookalike::SingleQuote,
            '\u{2010}'..='\u{2015}' | '−' => Lookalike::Dash,
            '\u{ff01}'..='\u{ff5e}' => {
                let plain = u32::from(character) - 0xff01 + u32::from('!');
                Lookalike::FullWidth(char::from_u32(plain)?)
            }
            _ => return None,
        };
        Some(OddCharacter {
            character,
            looks_like,
        })
    }

    /// Returns advice on how to fix this character, such as `type a plain space instead`.
    pub fn remedy(self) -> String {
        let plain = match self.looks_like {
            Lookalike::Invisible => return "remove it".to_owned(),
            Lookalike::NonBreakingSpace | Lookalike::WideSpace => {
                return "type a plain space instead".to_owned();
            }
            Lookalike::DoubleQuote => '"',
            Lookalike::SingleQuote => '\'',
            Lookalike::Dash => '-',
            Lookalike::FullWidth(plain) => plain,
        };
        format!("type a plain {plain} instead")
    }
}

impl fmt::Display for OddCharacter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (character, number) = (self.character, u32::from(self.character));
        match self.looks_like {
            Lookalike::NonBreakingSpace => f.write_str("a non-breaking space")?,
            Lookalike::WideSpace => f.write_str("a typographic space")?,
            Lookalike::Invisible => f.write_str("an invisible character")?,
            Lookalike::DoubleQuote | Lookalike::SingleQuote => {
                write!(f, "the typographic quote {character}")?
            }
            Lookalike::Dash => write!(f, "the typographic dash {character}")?,
            Lookalike::FullWidth(_) => write!(f, "the full-width character {character}")?,
        }
        write!(f, " (U+{number:04X})")
    }
}

/// Finds non-ASCII characters outside quotes and comments, where TOML does not allow them. Returns
/// the byte offset of the first such character in each line, with an error message.
pub(super) fn characters_outside_quotes(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut part = Part::Plain;
    let mut is_line_done = false;
    let mut at = 0;
    while let Some(c) = text[at..].chars().next() {
        let rest = &text[at..];
        let mut length = c.len_utf8();
        part = match (part, c) {
            (Part::Plain | Part::Comment | Part::Quoted(_), '\n') => Part::Plain,
            (Part::Plain, '#') => Part::Comment,
            (Part::Plain, '"' | '\'') if is_triple(rest, c) => {
                length = 3;
                Part::TripleQuoted(c)
            }
            (Part::Plain, '"' | '\'') => Part::Quoted(c),
            (Part::Plain, _) if !c.is_ascii() && !is_line_done => {
                is_line_done = true;
                found.push((at, outside_quotes(c)));
                Part::Plain
            }
            (Part::TripleQuoted(quote), _) if c == quote && is_triple(rest, c) => {
                length = 3;
                Part::Plain
            }
            (Part::Quoted(quote), _) if c == quote => Part::Plain,
            (Part::Quoted('"') | Part::TripleQuoted('"'), '\\') => {
                length += rest[1..].chars().next().map_or(0, char::len_utf8);
                part
            }
            _ => part,
        };
        if c == '\n' {
            is_line_done = false;
        }
        at += length;
    }
    found
}

/// The lexical context of a character in a TOML file.
#[derive(Clone, Copy)]
enum Part {
    /// The character is outside any string or comment.
    Plain,
    Comment,
    /// Inside a one-line string that was opened with this quote character. The string ends with the
    /// line at the latest.
    Quoted(char),
    /// Inside a multi-line string that was opened with three of this quote character.
    TripleQuoted(char),
}

fn is_triple(text: &str, quote: char) -> bool {
    text.chars().take(3).filter(|&c| c == quote).count() == 3
}

fn outside_quotes(c: char) -> String {
    match OddCharacter::of(c) {
        Some(odd) => format!("{odd} outside quotes; {}", odd.remedy()),
        None => format!(
            "{c:?} (U+{:04X}) outside quotes; a key has plain letters, digits, _ and -, any other \
             text needs quotes",
            u32::from(c)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_windows_1252_are_named() {
        for (byte, expected) in [
            (0x80, Some('€')),
            (0x81, None),
            (0x8e, Some('Ž')),
            (0x91, Some('‘')),
            (0x9c, Some('œ')),
            (0x9f, Some('Ÿ')),
            (0xe4, Some('ä')),
            (0x41, None),
        ] {
            assert_eq!(windows_1252(byte), expected, "{byte:#x}");
        }
    }

    #[test]
    fn any_bytes_are_text_or_refused_in_one_line() {
        let marks: [&[u8]; 6] = [
            b"",
            b"\xff\xfe",
            b"\xfe\xff",
            b"\xef\xbb\xbf",
            b"\xff\xfe\0\0",
            b"a",
        ];
        for mark in marks {
            for first in 0..=255_u8 {
                for second in [0, b'a', 0x80, 0xd8, 0xdc, 0xff] {
                    let bytes = [mark, &[first, second]].concat();
                    if let Err(error) = decode(bytes) {
                        assert!(!error.to_string().contains('\n'), "{error}");
                    }
                }
            }
        }
    }

    fn places(text: &str) -> Vec<usize> {
        let found = characters_outside_quotes(text);
        found.iter().map(|(at, _)| *at).collect()
    }

    #[test]
    fn quotes_and_comments_may_contain_any_character() {
        for text in [
            "a = \"\u{a0}\" # \u{a0}\n",
            "a = '\u{a0}'\n",
            "a = \"\\\"\u{a0}\"\n",
            "a = '\\' # \u{a0}\n",
            "a = \"\"\"\n\u{a0}\" \\\"\"\"\u{a0}\n\"\"\"\n",
            "a = '''\n\u{a0}' \\'''\n",
            "\u{9}a\u{9}=\u{9}1\r\n",
        ] {
            assert_eq!(places(text), [0; 0], "{text:?}");
        }
    }

    #[test]
    fn outside_them_the_first_of_each_line_is_found() {
        assert_eq!(places("a\u{a0}=\u{a0}1\nb = 1\nc =\u{a0}1"), [1, 17]);
        // An unclosed string ends with its line, so the non-breaking space in the next line is
        // outside quotes and is reported.
        assert_eq!(places("a = \"x\n\u{a0}"), [7]);
        assert_eq!(places("a = \"\"\"x\"\"\"\u{a0}"), [11]);
    }

    #[test]
    fn each_is_named_with_what_to_type() {
        for (c, expected) in [
            (
                '\u{a0}',
                "a non-breaking space (U+00A0) outside quotes; type a plain space instead",
            ),
            (
                '\u{200b}',
                "an invisible character (U+200B) outside quotes; remove it",
            ),
            (
                '“',
                "the typographic quote “ (U+201C) outside quotes; type a plain \" instead",
            ),
            (
                '–',
                "the typographic dash – (U+2013) outside quotes; type a plain - instead",
            ),
            (
                '＝',
                "the full-width character ＝ (U+FF1D) outside quotes; type a plain = instead",
            ),
        ] {
            assert_eq!(outside_quotes(c), expected);
        }
        let other = outside_quotes('ö');
        assert!(other.starts_with("'ö' (U+00F6) outside quotes; a key has plain letters"));
    }
}
