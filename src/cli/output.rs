//! Formats and prints the output of commands: lines, tables, sizes and times.

use std::io::Write;
use std::time::{Duration, Instant};

/// Prints a line to standard output. Write errors are ignored, because they mean that the reader
/// has gone, as with `| head`.
pub fn print(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// Prints a line to standard error.
pub fn print_error(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Writes `text` to standard output at once. Fails if the reader has gone.
pub(super) fn try_print(text: &str) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// Prints the progress of a long command to standard error, at most once a second. A command that
/// ends within a second prints nothing.
pub(super) struct Progress {
    shown_at: Instant,
}

impl Progress {
    const INTERVAL: Duration = Duration::from_secs(1);

    pub fn new() -> Progress {
        Progress {
            shown_at: Instant::now(),
        }
    }

    pub fn show(&mut self, text: std::fmt::Arguments<'_>) {
        if self.shown_at.elapsed() >= Progress::INTERVAL {
            self.shown_at = Instant::now();
            print_error(&text.to_string());
        }
    }
}

/// Formats a number of bytes with a decimal unit: `512 B`, `1.2 kB`, `34.5 MB`.
pub(super) fn bytes(count: f64) -> String {
    let mut value = count;
    for unit in ["B", "kB", "MB", "GB", "TB"] {
        // Use this unit if the value, rounded to one decimal place, is still below 1,000.
        if value < 999.95 {
            return match unit {
                "B" => format!("{value:.0} B"),
                unit => format!("{value:.1} {unit}"),
            };
        }
        value /= 1_000.0;
    }
    format!("{value:.1} PB")
}

/// Formats a duration with at most its two largest units: `3 d 4 h`, `42 s`.
pub(super) fn duration(seconds: f64) -> String {
    let whole = seconds.max(0.0) as u64;
    let units = [
        ("d", whole / 86_400),
        ("h", whole / 3_600 % 24),
        ("min", whole / 60 % 60),
    ];
    match units.iter().position(|(_, count)| *count > 0) {
        None => format!("{whole} s"),
        Some(at) => {
            let rest = units.get(at + 1).copied().unwrap_or(("s", whole % 60));
            format!("{} {} {} {}", units[at].1, units[at].0, rest.1, rest.0)
        }
    }
}

/// Escapes the control characters in an untrusted text, so that the text cannot control the
/// terminal.
pub(super) fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character.is_control() {
            true => escaped.extend(character.escape_unicode()),
            false => escaped.push(character),
        }
    }
    escaped
}

/// Shortens a text to at most `width` characters by replacing its middle with `…`. The end is kept,
/// because error messages end with their cause.
pub(super) fn cut(text: &str, width: usize) -> String {
    let characters = Vec::from_iter(text.chars());
    if characters.len() <= width {
        return text.to_owned();
    }
    let start = &characters[..width - width / 3 - 1];
    let end = &characters[characters.len() - width / 3..];
    start.iter().chain(&['…']).chain(end).collect()
}

/// One column of a [`Table`].
pub(super) struct Column {
    pub name: &'static str,
    pub is_right_aligned: bool,
    /// The width in characters. It grows to fit the widest cell printed so far.
    pub width: usize,
}

/// Creates a left-aligned column, for text.
pub(super) fn left(name: &'static str) -> Column {
    Column {
        name,
        is_right_aligned: false,
        width: name.len(),
    }
}

/// Creates a right-aligned column, for numbers.
pub(super) fn right(name: &'static str) -> Column {
    Column {
        is_right_aligned: true,
        ..left(name)
    }
}

/// A table whose rows can be printed in several batches. Only the first batch is preceded by the
/// header.
pub(super) struct Table {
    columns: Vec<Column>,
    is_header_printed: bool,
}

impl Table {
    pub fn new(columns: Vec<Column>) -> Table {
        Table {
            columns,
            is_header_printed: false,
        }
    }

    /// Formats the next batch of rows, widening the columns as needed. The first call also returns
    /// the header line.
    pub fn lines(&mut self, rows: &[Vec<String>]) -> Vec<String> {
        for (at, column) in self.columns.iter_mut().enumerate() {
            let cells = rows.iter().map(|row| row[at].chars().count());
            column.width = cells.chain([column.width]).max().unwrap_or(0);
        }
        let names = self.columns.iter().map(|column| column.name.to_owned());
        let header: Vec<String> = names.collect();
        let header = (!self.is_header_printed).then_some(&header);
        self.is_header_printed = true;
        let lines = header.into_iter().chain(rows);
        lines.map(|row| self.line(row)).collect()
    }

    fn line(&self, row: &[String]) -> String {
        let cells = row.iter().zip(&self.columns).map(|(cell, column)| {
            let width = column.width;
            match column.is_right_aligned {
                true => format!("{cell:>width$}"),
                false => format!("{cell:<width$}"),
            }
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_a_readable_unit() {
        for (count, text) in [
            (0.0, "0 B"),
            (999.0, "999 B"),
            (1_000.0, "1.0 kB"),
            (999_949.0, "999.9 kB"),
            (999_960.0, "1.0 MB"),
            (1.5e15, "1.5 PB"),
        ] {
            assert_eq!(bytes(count), text);
        }
    }

    #[test]
    fn durations_have_at_most_two_units() {
        for (seconds, text) in [
            (0.9, "0 s"),
            (59.0, "59 s"),
            (60.0, "1 min 0 s"),
            (3_725.0, "1 h 2 min"),
            (90_000.0, "1 d 1 h"),
        ] {
            assert_eq!(duration(seconds), text);
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escaped("a\u{1b}[2Jb\n"), "a\\u{1b}[2Jb\\u{a}");
    }

    #[test]
    fn columns_are_as_wide_as_their_cells() {
        let rows = [["1", "alder"], ["12", "b"]].map(|row| row.map(str::to_owned).to_vec());
        let mut table = Table::new(vec![right("N"), left("NAME")]);
        assert_eq!(table.lines(&rows), [" N  NAME", " 1  alder", "12  b"]);
        assert_eq!(table.lines(&rows[..1]), [" 1  alder"]);
    }
}
