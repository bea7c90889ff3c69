//! Reads a configuration file into [`ProcessSettings`], or into a list of all its problems.

use std::collections::BTreeMap;
use std::fs::{Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use toml::de::DeTable;

use super::environment::Environment;
use super::problems::{Fault, Problem, Problems, Report, Severity};
use super::settings::ProcessSettings;
use super::sockets::OutgoingPorts;
use super::table::Table;
use super::unknown_names::report_unknown_keys;
use super::{parser_memory, services, slips, text};
use crate::util::read_at_most;

/// The maximum size of a configuration file. It has room for the longest `allow` and `deny`
/// together, with 40 bytes for each network.
pub const MAX_FILE_BYTES: u64 = 16 << 20;

/// Files up to this size are searched for all their syntax errors. For larger files, only the first
/// error is reported.
const ALL_SYNTAX_ERRORS_BYTES: usize = 256 << 10;

/// A configuration that has passed validation, with its warnings.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub config: ProcessSettings,
    /// Warnings about the configuration file and the environment variables.
    pub warnings: Vec<Problem>,
}

/// Reads and checks a configuration file.
///
/// # Errors
/// Fails if the file cannot be read, is larger than [`MAX_FILE_BYTES`], or is neither UTF-8 nor
/// UTF-16 with a byte-order mark. Also fails for the same reasons as [`read_text`].
pub(crate) fn read_file(path: &Path, env: &Environment) -> Result<Loaded, Problems> {
    read_draft(&file_text(path)?, path, env)
}

/// Works like [`read_file`], but only warns if a health check's program cannot be run. The
/// program's file system may be mounted later, and clients can be served without the check.
pub(crate) fn read_at_start(path: &Path, env: &Environment) -> Result<Loaded, Problems> {
    let (text, outgoing) = (file_text(path)?, OutgoingPorts::of_this_host());
    load_with(&text, path, env, outgoing.as_ref(), Severity::Warning)
}

pub(crate) fn file_text(path: &Path) -> Result<String, Problems> {
    let bytes = read_bytes(path).map_err(|sentence| Problem::of_file(path, sentence))?;
    Ok(text::decode(bytes).map_err(|error| error.in_file(path))?)
}

/// Validates a configuration like [`read_file`], but takes the file's text instead of reading
/// `path`.
pub(crate) fn read_draft(text: &str, path: &Path, env: &Environment) -> Result<Loaded, Problems> {
    let outgoing = OutgoingPorts::of_this_host();
    load_with(text, path, env, outgoing.as_ref(), Severity::Error)
}

/// A file's inode, size and change time. The stamp changes whenever the file is written or
/// replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileStamp {
    inode: u64,
    size: u64,
    changed: (i64, i64),
}

impl FileStamp {
    pub fn of(path: &Path) -> Option<FileStamp> {
        Some(FileStamp::from(&path.metadata().ok()?))
    }
}

impl From<&Metadata> for FileStamp {
    fn from(file: &Metadata) -> FileStamp {
        FileStamp {
            inode: file.ino(),
            size: file.size(),
            changed: (file.ctime(), file.ctime_nsec()),
        }
    }
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => {
            "there is no such file; name another by --config or TCPFFEE_CONFIG_PATH".to_owned()
        }
        io::ErrorKind::IsADirectory => "is a directory, expected a TOML file".to_owned(),
        _ => format!("cannot be read: {error}"),
    };
    // Open with `O_NONBLOCK`, because opening a pipe without a writer would block.
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(rustix::fs::OFlags::NONBLOCK.bits().cast_signed())
        .open(path)
        .map_err(unreadable)?;
    let file_type = file.metadata().map_err(unreadable)?.file_type();
    if file_type.is_fifo() || file_type.is_socket() {
        return Err("is a pipe or a socket, expected a TOML file".to_owned());
    }
    let bytes = read_at_most(file, MAX_FILE_BYTES + 1).map_err(unreadable)?;
    match bytes.len() as u64 > MAX_FILE_BYTES {
        true => Err(too_large(MAX_FILE_BYTES)),
        false => Ok(bytes),
    }
}

/// Reads a text file that a setting names, and returns the text with the file's metadata. Bytes that are
/// not UTF-8 are replaced, because a comment may have any encoding. The error is a sentence that begins
/// with the path.
pub(super) fn read_named_file(path: &Path, max_bytes: u64) -> Result<(String, Metadata), String> {
    let unreadable = |error| format!("{path:?} cannot be read: {error}");
    let oversized = || format!("{path:?} {}", too_large(max_bytes));
    // Accept only regular files, because opening a pipe would block.
    if !path.metadata().map_err(unreadable)?.is_file() {
        return Err(format!("{path:?} is not a regular file"));
    }
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if metadata.len() > max_bytes {
        return Err(oversized());
    }
    // The file may grow while it is read.
    let bytes = read_at_most(file, max_bytes + 1).map_err(unreadable)?;
    if bytes.len() as u64 > max_bytes {
        return Err(oversized());
    }
    let text = text::decode_lossy(bytes).map_err(|why| format!("{path:?} {why}"))?;
    Ok((text, metadata))
}

pub(super) fn too_large(max_bytes: u64) -> String {
    let mib = max_bytes >> 20;
    format!("is larger than {mib} MiB, expected a smaller file")
}

/// Parses and validates the text of a configuration file. `file` is the name used in error
/// messages.
///
/// # Errors
/// Returns all errors and warnings if the text has at least one error.
pub(crate) fn read_text(text: &str, file: &Path, env: &Environment) -> Result<Loaded, Problems> {
    load_with(text, file, env, None, Severity::Error)
}

/// Works like [`read_text`], and also warns if the configuration listens on a port in `outgoing`,
/// the kernel's ephemeral ports.
pub(super) fn load_with(
    text: &str,
    file: &Path,
    env: &Environment,
    outgoing: Option<&OutgoingPorts>,
    unusable_program: Severity,
) -> Result<Loaded, Problems> {
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(Problem::of_file(file, too_large(MAX_FILE_BYTES)).into());
    }
    if text.trim_start_matches('\u{feff}').trim().is_empty() {
        let sentence = "is empty; at least ports, expiration and servers (or groups) are needed";
        return Err(Problem::of_file(file, sentence).into());
    }
    if parser_memory::is_exceeded_by(text) {
        let sentence = "has too many values, keys, tables or lines, expected a smaller file";
        return Err(Problem::of_file(file, sentence).into());
    }
    let mut report = Report::new(file, text);
    report.unusable_program = unusable_program;
    let config = parse(text, &report).and_then(|values| {
        let top = Table::top(&report, &values);
        report_unknown_keys(&top, "");
        let config = services::read(&top, env)?;
        if let Some(outgoing) = outgoing {
            outgoing.warn(&top, &config);
        }
        Some(config)
    });
    parser_memory::release_after(text.len());
    let mut warnings = env.warnings.clone();
    warnings.extend(report.finish()?);
    let config = config.expect("without errors there is a configuration");
    Ok(Loaded { config, warnings })
}

/// Parses a configuration for a test. Panics if the text has errors.
#[cfg(test)]
pub(crate) fn valid(text: &str) -> ProcessSettings {
    let loaded = read_text(text, Path::new("test.toml"), &Environment::default());
    loaded.expect("a valid configuration").config
}

/// Parses the text as TOML, or reports the syntax errors and returns `None`. Only the first error
/// of each line is reported, because later errors in the line are usually caused by it.
fn parse<'t>(text: &'t str, report: &Report<'_>) -> Option<DeTable<'t>> {
    let first = match DeTable::parse(text) {
        Ok(table) => return Some(table.into_inner()),
        Err(error) => error,
    };
    let errors = if text.len() <= ALL_SYNTAX_ERRORS_BYTES {
        DeTable::parse_recoverable(text).1
    } else {
        vec![first]
    };
    let start = |error: &toml::de::Error| error.span().map_or(text.len(), |span| span.start);
    let mut lines = BTreeMap::new();
    for error in &errors {
        let (line, _) = report.line_and_column(start(error));
        let first = lines.entry(line).or_insert(error);
        if start(error) < start(first) {
            *first = error;
        }
    }
    for (at, sentence) in text::characters_outside_quotes(text) {
        let (line, _) = report.line_and_column(at);
        lines.remove(&line);
        report.error(at..at, "", Fault::Other(sentence));
    }
    for (line, error) in lines {
        let at = start(error);
        let sentence = match report.line(line).trim_start().starts_with("```") {
            true => "the mark of a code block (```), not TOML; remove the line".to_owned(),
            false => slips::correction(text, at)
                .unwrap_or_else(|| format!("not TOML: {}", error.message())),
        };
        report.error(at..at, "", Fault::Other(sentence));
    }
    None
}
