//! Keeps the states of the health checks across restarts, in a text file.
//!
//! The file is small, so it is rewritten completely at every change:
//!
//! ```text
//! tcpffee health checks 1
//! {"group":1,"check":"53a1b2c3d4e5f607","target":"192.0.2.1:80","state":"failing","run":2}
//! crc32 7f3a09c1
//! ```
//!
//! The number in the first line is the version of the format. The last line is the checksum of all
//! bytes before it. `group` is the group's id in the stick table, which stays the same when the
//! configuration renumbers the group. `run` is the number of results in a row that contradict the
//! state. The file contains no times.
//!
//! A check with `rise = "manual"` has `passing` lines only if it has passed since its group's last
//! hold. A failing target of such a check then has two lines, and the later line sets its state.

mod saver; // the thread that writes the file
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::str;

use serde::{Deserialize, Serialize};

use crate::config::{TargetAddr, UnixPath};
use crate::groups::StickId;
use crate::util::read_at_most;
use crate::util::state_file::set_aside_now;

use super::check_id::CheckId;
use super::streak::CheckState;

pub use saver::SaveError;
pub(super) use saver::Saver;

const TITLE: &str = "tcpffee health checks ";
const VERSION: u32 = 1;
const CHECKSUM: &str = "crc32 ";
/// The maximum size of a state file that is read. It is far more than any configuration needs.
const MAX_FILE_BYTES: u64 = 64 * 1024 * 1024;

/// The saved state of one target of one health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedState {
    /// The group's id in the stick table.
    pub group: StickId,
    pub check: CheckId,
    /// The address that is checked, as configured.
    pub target: TargetAddr,
    pub state: CheckState,
    /// The number of latest results in a row that contradict `state`.
    pub run: u32,
}

/// One JSON line of the state file, which describes one target of one check.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Line {
    group: u32,
    check: String,
    target: String,
    state: String,
    run: u32,
}

/// Why the health checks' state file cannot be used.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error("it is not a regular file")]
    NotAFile,
    #[error("it is larger than {} MiB", MAX_FILE_BYTES / 1024 / 1024)]
    TooLarge,
    #[error("it is not a state file of tcpffee's health checks")]
    Foreign,
    #[error("it has version {0} of the format, and this build reads version {VERSION}")]
    OtherVersion(u32),
    #[error("it is damaged: the checksum in the last line is wrong")]
    Checksum,
    #[error("line {line} is invalid: {why}")]
    Line { line: usize, why: String },
}

/// Reads the states that an earlier process saved. An unusable file is renamed, and an empty list
/// is returned, so that all checks start as passing. A damaged file never prevents the start.
pub(super) fn load(path: &Path) -> Vec<SavedState> {
    let why = match read(path) {
        Ok(states) => return states,
        Err(Unusable::Unreadable(error)) if error.kind() == io::ErrorKind::NotFound => {
            log::debug!("no states of health checks at {}", path.display());
            return Vec::new();
        }
        Err(why) => why,
    };
    let file = path.display();
    match set_aside_now(path) {
        Ok(aside) => log::error!(
            "cannot use the health checks' state file {file}: {why}; set aside as {}; all checks \
             start as passing",
            aside.display()
        ),
        Err(error) => log::error!(
            "cannot use the health checks' state file {file}: {why}; it cannot be renamed either \
             ({error}); all checks start as passing"
        ),
    }
    Vec::new()
}

fn read(path: &Path) -> Result<Vec<SavedState>, Unusable> {
    // Check the file type before opening, because opening a FIFO would block until it has a writer.
    if !fs::metadata(path)?.is_file() {
        return Err(Unusable::NotAFile);
    }
    let bytes = read_at_most(File::open(path)?, MAX_FILE_BYTES + 1)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(Unusable::TooLarge);
    }
    decode(&bytes)
}

/// Returns the content of a state file with these states, including the title line and the
/// checksum.
fn encode(states: &[SavedState]) -> Vec<u8> {
    let mut text = format!("{TITLE}{VERSION}\n");
    for state in states {
        let line = Line {
            group: state.group.0,
            check: state.check.to_string(),
            target: state.target.to_string(),
            state: state.state.as_str().to_owned(),
            run: state.run,
        };
        text += &serde_json::to_string(&line).expect("numbers and strings have a JSON form");
        text.push('\n');
    }
    let checksum = crc32fast::hash(text.as_bytes());
    text += &format!("{CHECKSUM}{checksum:08x}\n");
    text.into_bytes()
}

fn decode(bytes: &[u8]) -> Result<Vec<SavedState>, Unusable> {
    let version = version(bytes).ok_or(Unusable::Foreign)?;
    if version != VERSION {
        return Err(Unusable::OtherVersion(version));
    }
    let text = without_checksum(bytes).ok_or(Unusable::Checksum)?;
    let lines = text.lines().enumerate().skip(1);
    lines
        .map(|(at, line)| parse(line).map_err(|why| Unusable::Line { line: at + 1, why }))
        .collect()
}

/// Returns the format version from the file's first line, or `None` if that line is not the
/// expected title.
fn version(bytes: &[u8]) -> Option<u32> {
    let rest = bytes.strip_prefix(TITLE.as_bytes())?;
    let line = rest.split(|&byte| byte == b'\n').next()?;
    str::from_utf8(line).ok()?.parse().ok()
}

/// Returns the file's text without its last line, or `None` if the checksum in that line is missing
/// or wrong.
fn without_checksum(bytes: &[u8]) -> Option<&str> {
    let whole = bytes.strip_suffix(b"\n")?;
    let end = whole.iter().rposition(|&byte| byte == b'\n')? + 1;
    let (text, last) = whole.split_at(end);
    let digits = str::from_utf8(last).ok()?.strip_prefix(CHECKSUM)?;
    let checksum = format!("{:08x}", crc32fast::hash(text));
    (digits == checksum).then(|| str::from_utf8(text).ok())?
}

fn parse(line: &str) -> Result<SavedState, String> {
    let line: Line = serde_json::from_str(line).map_err(|error| error.to_string())?;
    let check = u64::from_str_radix(&line.check, 16);
    let states = [CheckState::Passing, CheckState::Failing];
    let state = states.into_iter().find(|it| it.as_str() == line.state);
    Ok(SavedState {
        group: StickId(line.group),
        check: CheckId(check.map_err(|_| format!("check {:?}", line.check))?),
        target: parse_target(&line.target).ok_or_else(|| format!("target {:?}", line.target))?,
        state: state.ok_or_else(|| format!("state {:?}", line.state))?,
        run: line.run,
    })
}

/// Parses a target in the form in which [`TargetAddr`] displays it.
fn parse_target(text: &str) -> Option<TargetAddr> {
    if let Ok(address) = text.parse() {
        return Some(TargetAddr::Socket(address));
    }
    if let Some(path) = UnixPath::parse(text) {
        return Some(TargetAddr::Unix(path));
    }
    let (host, port) = text.rsplit_once(':')?;
    Some(TargetAddr::Name {
        host: host.to_owned(),
        port: port.parse().ok()?,
    })
}
