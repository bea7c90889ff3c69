//! `command` of a health check: a program and its arguments.

use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::table::Entry;
use super::value::{Show, Value};

const MAX_WORDS: usize = 256;

/// Displays without the arguments, which may contain a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckCommand {
    /// An absolute path.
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
    // The rest may be a password.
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
        Ok(file) if file.is_file() && file.permissions().mode() & 0o111 != 0 => Ok(()),
        Ok(_) => Err(format!(
            "{program:?} is not an executable file; see chmod +x"
        )),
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
