//! `tcpffee sticks import`. `control::import` describes the requests that it sends to the running
//! process.

mod haproxy; // reads a table from HAProxy's admin socket

use std::cmp::Reverse;
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::ValueHint;
use serde::de::DeserializeOwned;

use super::client::{Failure, RunningProcess};
use super::output::Progress;
use crate::config::{StateDir, decode_text};
use crate::control::action::Action;
use crate::control::import::{CheckedLine, ImportStep, Tally};
use crate::control::stick_line::StickLine;

/// The maximum size of the input, which is enough for ten million sticks.
const MAX_INPUT_BYTES: u64 = 1 << 30;
/// The maximum number of lines in one request. The supervisor does nothing else while it handles a
/// request.
const REQUEST_LINES: usize = 8_192;
/// The approximate limit for the bytes of keys and group names in one request. JSON escaping can
/// make the request up to six times as large.
const REQUEST_BYTES: usize = 1 << 20;
/// The maximum number of invalid lines that the error message lists.
const MAX_BAD_LINES: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct Import {
    /// File with lines of `KEY GROUP [SECONDS]`; `-` reads standard input
    #[arg(required_unless_present = "haproxy", conflicts_with_all = ["haproxy", "table", "service"], value_hint = ValueHint::FilePath)]
    file: Option<PathBuf>,
    /// Instead of FILE: HAProxy's admin socket, as a path or HOST:PORT
    #[arg(long, value_name = "SOCKET", value_hint = ValueHint::FilePath)]
    haproxy: Option<String>,
    /// Name of the HAProxy stick table to import, if HAProxy has several
    #[arg(long, value_name = "NAME", value_hint = ValueHint::Other)]
    table: Option<String>,
    /// The service to import into, if HAProxy's servers appear in several services
    #[arg(long, value_name = "NAME", value_hint = ValueHint::Other)]
    service: Option<String>,
}

/// The sticks to import.
#[derive(Default)]
struct Input {
    /// The name of the input in messages, such as the file's path.
    name: String,
    /// The parsed lines, each with its line number.
    lines: Vec<(usize, StickLine)>,
    bad_lines: Vec<(usize, String)>,
    tally: Tally,
}

pub(crate) fn import(state: &StateDir, import: &Import) -> ExitCode {
    let process = RunningProcess::new(state);
    let mut progress = Progress::new();
    let input = match (&import.haproxy, &import.file) {
        (Some(socket), _) => haproxy::read(socket, import, &process),
        (None, file) => read_file(file.as_deref().unwrap_or(Path::new("-"))),
    };
    let result = input.and_then(|mut input| {
        input.check(&process, &mut progress)?;
        input.keep_latest();
        input.apply(&process, &mut progress)?;
        process.run(Action::SticksImport(ImportStep::Finish(input.tally)).into())
    });
    result.unwrap_or_else(|failure| failure.print())
}

fn read_file(path: &Path) -> Result<Input, Failure> {
    let (name, bytes) = if path == Path::new("-") {
        ("standard input".to_owned(), read_all(io::stdin()))
    } else {
        let read = |file: File| check_size(file.metadata()?.len()).and_then(|()| read_all(file));
        (path.display().to_string(), File::open(path).and_then(read))
    };
    let bytes =
        bytes.map_err(|error| Failure::refused([format!("cannot read {name}: {error}")]))?;
    let text =
        decode_text(bytes).map_err(|error| Failure::refused([format!("{name}: {error}")]))?;
    let mut input = Input {
        name,
        ..Input::default()
    };
    for (number, line) in (1..).zip(text.lines()) {
        match StickLine::parse(line) {
            Ok(line) => input.lines.extend(line.map(|it| (number, it))),
            Err(why) => input.bad_lines.push((number, why)),
        }
        if input.bad_lines.len() > MAX_BAD_LINES {
            break;
        }
    }
    if input.lines.is_empty() {
        input.tally.warnings.insert(format!(
            "warning: {} is empty or has only comments; check that the export succeeded",
            input.name
        ));
    }
    // Reject the last line if it looks truncated, because a truncated group name could be the name
    // of another group. The line looks truncated if it lacks both a line end and the SECONDS field,
    // while the line before has that field.
    if let [.., (_, before), (number, last)] = &input.lines[..]
        && before.seconds.is_some()
        && last.seconds.is_none()
        && text.ends_with(&last.group)
    {
        input.bad_lines.push((
            *number,
            "the file seems to be cut off; if not, add a line end".to_owned(),
        ));
    }
    Ok(input)
}

fn read_all(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(MAX_INPUT_BYTES + 1).read_to_end(&mut bytes)?;
    check_size(bytes.len() as u64).map(|()| bytes)
}

fn check_size(bytes: u64) -> io::Result<()> {
    if bytes > MAX_INPUT_BYTES {
        return Err(io::Error::other(format!(
            "it is larger than the limit of {} GiB",
            MAX_INPUT_BYTES >> 30
        )));
    }
    Ok(())
}

fn ask<T: DeserializeOwned>(process: &RunningProcess, step: ImportStep) -> Result<T, Failure> {
    process.ask(Action::SticksImport(step))
}

impl Input {
    /// Has the running process validate all lines, and fails if any line is invalid. Replaces each
    /// key by the spelling that the stick table uses.
    fn check(&mut self, process: &RunningProcess, progress: &mut Progress) -> Result<(), Failure> {
        let mut done = 0;
        while done < self.lines.len() && self.bad_lines.len() <= MAX_BAD_LINES {
            let request = self.request_from(done);
            let lines = &mut self.lines[done..done + request.len()];
            let answers: Vec<CheckedLine> = ask(process, ImportStep::Check(request))?;
            for ((number, line), answer) in lines.iter_mut().zip(answers) {
                match answer {
                    Ok(key) => line.key = key,
                    Err(why) => self.bad_lines.push((*number, why)),
                }
            }
            done += lines.len();
            progress.show(format_args!(
                "checked {done} of {} sticks",
                self.lines.len()
            ));
        }
        if self.bad_lines.is_empty() {
            return Ok(());
        }
        self.bad_lines.sort();
        let named = self.bad_lines.iter().take(MAX_BAD_LINES);
        let named = named.map(|(number, why)| format!("{}, line {number}: {why}", self.name));
        let more =
            (self.bad_lines.len() > MAX_BAD_LINES).then(|| "there are more bad lines".to_owned());
        Err(Failure::refused(
            named.chain(more).chain(["nothing was imported".to_owned()]),
        ))
    }

    /// Sorts the lines by time left, longest first, and keeps only the first line for each client.
    ///
    /// The order has two benefits. If the stick table is too small, it gets the most recently
    /// active clients. And a standalone table, which keeps its sticks sorted by expiry, can insert
    /// each stick without searching.
    fn keep_latest(&mut self) {
        self.lines.sort_unstable_by_key(|(number, line)| {
            Reverse((line.seconds.unwrap_or(u64::MAX), *number))
        });
        let mut seen = HashSet::with_capacity(self.lines.len());
        self.lines.retain(|(_, line)| {
            let is_first = seen.insert(line.key.clone());
            if !is_first {
                self.tally.skip(
                    &line.key,
                    "the client is listed again, with more time left or further down",
                );
            }
            is_first
        });
    }

    fn apply(&mut self, process: &RunningProcess, progress: &mut Progress) -> Result<(), Failure> {
        let (mut done, all) = (0, self.lines.len());
        while done < all {
            let request = self.request_from(done);
            let count = request.len();
            self.tally.add(
                ask(process, ImportStep::Apply(request)).map_err(|mut failure| {
                    failure.lines.push(format!(
                        "the import stopped after {done} of {all} sticks; it is safe to repeat it"
                    ));
                    failure
                })?,
            );
            done += count;
            progress.show(format_args!("applied {done} of {all} sticks"));
        }
        Ok(())
    }

    /// Returns the lines from index `start` that fit into one request. At least one line is
    /// returned.
    fn request_from(&self, start: usize) -> Vec<StickLine> {
        let mut bytes = 0;
        let lines = self.lines[start..].iter().take(REQUEST_LINES);
        let fitting = lines.take_while(|(_, line)| {
            let has_room = bytes < REQUEST_BYTES;
            bytes += line.key.len() + line.group.len();
            has_room
        });
        fitting.map(|(_, line)| line.clone()).collect()
    }
}
