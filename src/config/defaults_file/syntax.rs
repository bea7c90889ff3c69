//! Splits a file of variables as systemd.exec(5) describes for `EnvironmentFile`, and reads each
//! value twice: as systemd does, and as a shell does. Neither reading expands variables.

use std::str::Chars;

pub(super) const BLANK: [char; 2] = [' ', '\t'];
pub(super) const COMMENT: [char; 2] = ['#', ';'];
const LINE_END: [char; 2] = ['\n', '\r'];

/// A line that is neither empty nor a comment, with the lines that its value continues on.
pub(super) struct Statement<'t> {
    pub line: usize,
    /// The text before `=`, without surrounding blanks.
    pub name: &'t str,
    /// The value, or `None` if the line has no `=`.
    pub value: Option<Value>,
    /// Whether the previous line is a comment that ends with a backslash.
    pub continues_comment: bool,
}

/// The two readings of the text after `=`.
pub(super) struct Value {
    pub by_systemd: String,
    /// The value as one shell word, or the remedy if the text is no such word.
    by_shell: Result<String, &'static str>,
    /// The remedy if both readings succeed but differ.
    remedy: &'static str,
}

pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

pub(super) fn statements(mut rest: &str) -> Vec<Statement<'_>> {
    let (mut statements, mut line, mut continues_comment) = (Vec::new(), 1, false);
    while !rest.is_empty() {
        let start = rest.trim_start_matches(BLANK);
        let content;
        (content, rest) = start.split_at(start.find(LINE_END).unwrap_or(start.len()));
        let is_comment = content.starts_with(COMMENT);
        if !is_comment && !content.is_empty() {
            let equals = content.find('=');
            let value = equals.map(|at| {
                rest = &start[at + 1..];
                Value::read(&mut rest)
            });
            let name = content[..equals.unwrap_or(content.len())].trim_end_matches(BLANK);
            statements.push(Statement {
                line,
                name,
                value,
                continues_comment,
            });
        }
        let backslashes = content.len() - content.trim_end_matches('\\').len();
        continues_comment = is_comment && backslashes % 2 == 1 && !rest.starts_with("\r\n");
        line += 1 + start[..start.len() - rest.len()].matches('\n').count();
        rest = rest
            .strip_prefix("\r\n")
            .or(rest.get(1..))
            .unwrap_or_default();
    }
    statements
}

impl Value {
    /// Reads the value at the start of `rest`, and advances `rest` to the end of the value's last line.
    fn read(rest: &mut &str) -> Value {
        let mut chars = rest.chars();
        let by_systemd = systemd_value(&mut chars);
        let text;
        (text, *rest) = rest.split_at(rest.len() - chars.as_str().len());
        // A comment or an assignment on a later line was not meant as a part of this value.
        let swallowed = text.match_indices('\n').map(|(at, _)| at).find(|at| {
            let next = text[at + 1..].trim_start_matches(BLANK);
            let after_name = next.trim_start_matches(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
            next.starts_with(COMMENT) || after_name.starts_with('=')
        });
        let remedy = if swallowed.is_some() {
            "remove the backslash at the end of the line"
        } else if text.contains(" #") || text.contains("\t#") {
            "put the comment on a line of its own"
        } else {
            "put one pair of quotes around the whole value, and nothing after it"
        };
        let by_shell = shell_word(text[..swallowed.unwrap_or(text.len())].trim_end());
        Value {
            by_systemd,
            by_shell,
            remedy,
        }
    }

    /// Returns the value that the file's author probably meant.
    pub fn meant(&self) -> &str {
        let first_line = self.by_systemd.lines().next().unwrap_or_default();
        self.by_shell.as_deref().unwrap_or(first_line)
    }

    /// Returns a warning if systemd reads another value than a shell does. A value that `may_be_secret`
    /// is not quoted.
    pub fn difference(&self, may_be_secret: bool) -> Option<String> {
        let remedy = match &self.by_shell {
            Ok(word) if *word == self.by_systemd => return None,
            Ok(_) => self.remedy,
            Err(remedy) => remedy,
        };
        if may_be_secret {
            return Some(format!(
                "systemd reads another value than a shell; {remedy}"
            ));
        }
        let (first_line, more) = match self.by_systemd.split_once('\n') {
            Some((first, _)) => (first, " and the lines after it"),
            None => (&*self.by_systemd, ""),
        };
        Some(format!(
            "systemd reads the value as {first_line:?}{more}; {remedy}"
        ))
    }
}

/// Reads a value as systemd does: quoted parts first, then plain text up to the end of the line.
/// Quotes and `#` have no meaning in the plain text.
fn systemd_value(chars: &mut Chars<'_>) -> String {
    let (mut value, mut is_plain) = (String::new(), false);
    let mut without_trailing_blanks = 0;
    while !chars.as_str().starts_with(LINE_END)
        && let Some(c) = chars.next()
    {
        match c {
            ' ' | '\t' => {
                value.extend(is_plain.then_some(c));
                continue;
            }
            '\'' | '"' if !is_plain => _ = read_quoted(c, chars, &mut value),
            _ => {
                is_plain = true;
                value.extend(unescaped(c, chars));
            }
        }
        without_trailing_blanks = value.len();
    }
    value.truncate(without_trailing_blanks);
    value
}

/// Reads one shell word, which blanks may precede. Fails if anything but a comment follows the word.
fn shell_word(text: &str) -> Result<String, &'static str> {
    let (mut value, mut chars) = (String::new(), text.chars());
    while let Some(c) = chars.next() {
        match c {
            ' ' | '\t' => {
                chars = chars.as_str().trim_start().chars();
                if chars.as_str().is_empty() || chars.as_str().starts_with(COMMENT) {
                    break;
                }
                if !value.is_empty() {
                    return Err("put quotes around a value of several words");
                }
            }
            '\'' | '"' => {
                read_quoted(c, &mut chars, &mut value).ok_or("the closing quote is missing")?
            }
            _ => value.extend(unescaped(c, &mut chars)),
        }
    }
    Ok(value)
}

/// Returns the character that `c` stands for outside of quotes. A backslash escapes the next
/// character, or joins two lines.
fn unescaped(c: char, chars: &mut Chars<'_>) -> Option<char> {
    match c {
        '\\' => chars.next().filter(|it| !LINE_END.contains(it)),
        _ => Some(c),
    }
}

/// Appends the text up to the closing `quote` to `value`. Returns `None` if that quote is missing.
fn read_quoted(quote: char, chars: &mut Chars<'_>, value: &mut String) -> Option<()> {
    loop {
        match chars.next()? {
            c if c == quote => return Some(()),
            '\\' if quote == '"' => match chars.next()? {
                '\n' => {}
                escaped @ ('"' | '\\' | '$' | '`') => value.push(escaped),
                other => value.extend(['\\', other]),
            },
            c => value.push(c),
        }
    }
}
