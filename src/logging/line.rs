//! Formats a record as one line: `2026-03-01T12:00:00.123Z [INFO ] tcpffee::supervisor: text`.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use log::{Level, LevelFilter, Log, Record};
use simplelog::{Config, ConfigBuilder, LevelPadding, WriteLogger};
use time::macros::format_description;

use crate::util::locks::Lock;
use crate::util::node_hosts::with_hosts;

/// Maximum length of a log line; longer lines are cut. Together with the length of the log's queue,
/// this limits the log's memory.
pub(super) const MAX_LINE_BYTES: usize = 8_192;

/// Initial capacity of the buffer for one log line. Most lines fit without a reallocation.
const USUAL_LINE_BYTES: usize = 256;

/// The marker that is appended to a log line that was cut for being too long.
const CUT: &[u8] = b"... (cut)";

/// Options for formatting log lines.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    /// Colour the level with escape codes.
    pub colours: bool,
    /// Format lines for systemd's journal: put a priority in front, and omit the time, which the
    /// journal adds itself.
    pub journal: bool,
}

impl Shape {
    /// Formats a record, with its line end. Control characters are escaped, so that text from
    /// clients cannot forge lines or escape codes.
    pub fn line(self, record: &Record<'_>) -> Vec<u8> {
        let text = Text(Arc::new(Mutex::new(Vec::with_capacity(USUAL_LINE_BYTES))));
        // Create a logger for each record. This costs an allocation, but avoids a lock that all
        // threads would share.
        let logger = WriteLogger::new(LevelFilter::Trace, layout(self), text.clone());
        logger.log(record);
        let raw = String::from_utf8(text.take())
            .map_or_else(|cut| cut.into_bytes(), |it| with_hosts(it).into());
        let mut line = printable(&raw);
        if self.journal {
            line = with_priority(&line, record.level());
        }
        if self.colours {
            colour_level(&mut line, record.level());
        }
        line
    }
}

/// Formats the warning that `count` log lines were lost.
pub(super) fn loss_report(shape: Shape, count: u64) -> Vec<u8> {
    shape.line(
        &Record::builder()
            .level(Level::Warn)
            .target("tcpffee::logging")
            .args(format_args!(
                "{count} log lines were lost: standard error could not be written, or was not read fast enough"
            ))
            .build(),
    )
}

/// Puts a priority in front of each line, see sd-daemon(3).
fn with_priority(text: &[u8], level: Level) -> Vec<u8> {
    let priority: &[u8] = match level {
        Level::Error => b"<3>",
        Level::Warn => b"<4>",
        Level::Info => b"<6>",
        Level::Debug | Level::Trace => b"<7>",
    };
    let lines = text.split_inclusive(|&byte| byte == b'\n');
    lines.flat_map(|line| [priority, line].concat()).collect()
}

fn layout(shape: Shape) -> Config {
    let time_level = match shape.journal {
        true => LevelFilter::Off,
        false => LevelFilter::Error,
    };
    ConfigBuilder::new()
        .set_time_level(time_level)
        .set_time_format_custom(format_description!(
            "[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z"
        ))
        .set_level_padding(LevelPadding::Right)
        .set_target_level(LevelFilter::Error)
        .set_thread_level(LevelFilter::Off)
        .set_location_level(LevelFilter::Off)
        .build()
}

/// Collects the text that the logger writes for one record.
#[derive(Clone)]
struct Text(Arc<Mutex<Vec<u8>>>);

impl Text {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.locked())
    }
}

impl Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut text = self.0.locked();
        // Keep one byte more than the limit, so that `printable` can detect an overlong line.
        let room = (MAX_LINE_BYTES + 1).saturating_sub(text.len());
        text.extend_from_slice(&bytes[..bytes.len().min(room)]);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes a log message safe to print: escapes control characters as `\xNN`, indents continuation
/// lines, and cuts the text at `MAX_LINE_BYTES`. The result ends with one newline.
fn printable(raw: &[u8]) -> Vec<u8> {
    let cut = raw.len() > MAX_LINE_BYTES;
    let raw = &raw[..raw.len().min(MAX_LINE_BYTES)];
    let raw = raw.trim_suffix(b"\n");
    let mut line = Vec::with_capacity(raw.len() + 1);
    for &byte in raw {
        match byte {
            b'\n' => line.extend_from_slice(b"\n    "),
            b'\t' => line.push(byte),
            0..0x20 | 0x7f => line.extend_from_slice(format!("\\x{byte:02x}").as_bytes()),
            _ => line.push(byte),
        }
    }
    if cut {
        line.extend_from_slice(CUT);
    }
    line.push(b'\n');
    line
}

/// Colours the level of a formatted log line. The level is in the line's first square brackets.
fn colour_level(line: &mut Vec<u8>, level: Level) {
    let colour: &[u8] = match level {
        Level::Error => b"\x1b[31m",
        Level::Warn => b"\x1b[33m",
        Level::Info => b"\x1b[32m",
        Level::Debug => b"\x1b[36m",
        Level::Trace => b"\x1b[90m",
    };
    let open = line.iter().position(|&byte| byte == b'[');
    let close = line.iter().position(|&byte| byte == b']');
    if let (Some(open), Some(close)) = (open, close) {
        line.splice(close + 1..close + 1, b"\x1b[0m".iter().copied());
        line.splice(open..open, colour.iter().copied());
    }
}
