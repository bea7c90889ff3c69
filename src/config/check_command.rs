//! The `command` setting of a health check: a program and its arguments.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::table::Entry;
use super::value::{Show, Value};

const MAX_WORDS: usize = 256;

/// The program that a health check runs, with its arguments. `Display` omits the arguments, because
/// they may contain a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckCommand {
    /// The absolute path of the program.
    pub(crate) program: String,
    pub(crate) arguments: Vec<String>,
}

impl fmt::Display for CheckCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.program.escape_debug().fmt(f)
    }
}

impl Value for CheckCommand {
    fn read(entry: &Entry<'_>) -> Option<CheckCommand> {
        let elements = entry.expect_array()?;
        if !(1..=MAX_WORDS).contains(&elements.len()) {
            entry.reject();
            return None;
        }
        let word =
            |it: &Entry<'_>| it.parsed(|text| (!text.contains('\0')).then(|| text.to_owned()));
        let mut arguments: Vec<String> = elements.iter().map(word).collect::<Option<_>>()?;
        let program = arguments.remove(0);
        if let Err(why) = check_program(&program) {
            elements[0].error(why);
        }
        Some(CheckCommand { program, arguments })
    }
}

fn check_program(program: &str) -> Result<(), String> {
    let path = Path::new(program);
    let found = path.metadata();
    // If a whole command line was given as the program, show only its first word, because the rest
    // may be a password.
    if let Some((first, _)) = program.split_once(' ').filter(|_| found.is_err()) {
        return Err(format!(
            "there is no program that begins with {first:?} and a space; no shell is used, so \
             write each argument as an element of its own"
        ));
    }
    if !path.is_absolute() {
        return Err(format!("{program:?} is not an absolute path"));
    }
    match found {
        Err(error) => Err(format!("{program:?} cannot be run: {error}")),
        Ok(file) if file.is_file() && file.permissions().mode() & 0o111 != 0 => {
            check_first_line(path).map_err(|why| format!("{program:?} cannot be run: {why}"))
        }
        Ok(_) => Err(format!(
            "{program:?} is not an executable file; see chmod +x"
        )),
    }
}

/// Checks a script's `#!` line for mistakes that keep the kernel from running it: a byte-order
/// mark, a Windows line end, or a missing interpreter.
fn check_first_line(path: &Path) -> Result<(), String> {
    let mut start = Vec::new();
    // Ignore read errors, because a binary can be executable without being readable.
    let _ = File::open(path).and_then(|file| file.take(256).read_to_end(&mut start));
    let start = String::from_utf8_lossy(&start);
    if start.starts_with("\u{feff}#!") {
        return Err("it begins with a byte-order mark; save it without".to_owned());
    }
    let line = start
        .strip_prefix("#!")
        .and_then(|it| it.split('\n').next());
    match line.and_then(|it| it.trim_start().split([' ', '\t']).next()) {
        Some(word) if word.ends_with('\r') => {
            Err("it has Windows line ends; save it with Unix line ends".to_owned())
        }
        Some(word) if word.starts_with('/') && !Path::new(word).exists() => {
            Err(format!("its interpreter {word:?} does not exist"))
        }
        _ => Ok(()),
    }
}

impl Show for CheckCommand {
    fn text(&self) -> Option<String> {
        Some(format!("{self:?}"))
    }

    fn excerpt(&self) -> Option<String> {
        Some(format!("{self} (arguments not shown)"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_can_never_start_is_refused_with_the_cause() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, cause) in [
            ("#! /bin/sh -e\ntrue\n", None),
            ("#!/bin/sh\r\ntrue\r\n", Some("Windows line ends")),
            ("\u{feff}#!/bin/sh\n", Some("byte-order mark")),
            ("#!/bin/none\n", Some("\"/bin/none\" does not exist")),
        ] {
            std::fs::write(&file, text).unwrap();
            match (check_first_line(file.path()), cause) {
                (Ok(()), None) => {}
                (Err(why), Some(cause)) if why.contains(cause) => {}
                other => panic!("{text:?}: {other:?}"),
            }
        }
    }
}
