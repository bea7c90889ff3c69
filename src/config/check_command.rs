//! The `command` setting of a health check: a program and its arguments.

use std::ffi::CStr;
use std::fmt;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

use super::problems::Severity;
use super::secrets::{masked, masked_name};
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

impl CheckCommand {
    /// The `PATH` in the program's environment.
    pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

    /// Checks that this thread's user could start the command, without running it. Unlike the
    /// validation of the configuration, this covers the program behind `env`, a binary's loader,
    /// and an interpreter's script.
    pub(crate) fn check_startable(&self) -> Result<(), String> {
        let program = find_program(self.without_env().0)?;
        check_program(&program)?;
        check_access(&program, Access::EXEC_OK)
            .map_err(|error| format!("{program:?} cannot be run: {error}"))?;
        match loader_of(&program) {
            Some(loader) if !loader.exists() => Err(format!(
                "{program:?} cannot be run: its loader {loader:?} does not exist"
            )),
            _ => self.check_script(),
        }
    }

    /// Checks that the script can be read, if the command is an interpreter and a script's path.
    pub(crate) fn check_script(&self) -> Result<(), String> {
        let (program, arguments) = self.without_env();
        let name = program.rsplit('/').next().unwrap_or_default();
        let name = name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '.');
        match (name, arguments) {
            ("sh" | "dash" | "bash" | "python" | "perl", [script, ..])
                if script.starts_with('/') && !script.contains("${") =>
            {
                check_access(Path::new(script), Access::READ_OK).map_err(|error| {
                    format!(
                        "the script {:?} cannot be read: {error}",
                        masked_name(script)
                    )
                })
            }
            _ => Ok(()),
        }
    }

    /// Returns the program that `env` would start, and its arguments. Returns the whole command if
    /// it does not use `env`, or if an option or a variable may change which program is started.
    fn without_env(&self) -> (&str, &[String]) {
        let is_skipped =
            |it: &&String| it.contains('=') && !it.starts_with('-') && !it.starts_with("PATH=");
        let variables = self.arguments.iter().take_while(is_skipped).count();
        match &self.arguments[variables..] {
            [program, arguments @ ..]
                if self.program.ends_with("/env")
                    && !program.starts_with('-')
                    && !program.contains(['=', '$', ' ']) =>
            {
                (program, arguments)
            }
            _ => (&self.program, &self.arguments),
        }
    }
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
        if let Err(why) = check_path(&program) {
            elements[0].error(why);
        } else if let Err(why) = check_program(Path::new(&program)) {
            match entry.report.unusable_program {
                Severity::Error => elements[0].error(why),
                Severity::Warning => elements[0].warn(why),
            }
        }
        Some(CheckCommand { program, arguments })
    }
}

fn check_path(program: &str) -> Result<(), String> {
    let path = Path::new(program);
    // If a whole command line was given as the program, show only its first word, because the rest
    // may be a password.
    if let Some((first, _)) = program.split_once(' ').filter(|_| !path.exists()) {
        let first = masked(first);
        return Err(format!(
            "there is no program that begins with {first:?} and a space; no shell is used, so \
             write each argument as an element of its own"
        ));
    }
    if !path.is_absolute() {
        return Err(format!("{:?} is not an absolute path", masked(program)));
    }
    Ok(())
}

fn check_program(program: &Path) -> Result<(), String> {
    match program.metadata() {
        Err(error) => Err(format!("{program:?} cannot be run: {error}")),
        Ok(file) if file.is_file() && file.permissions().mode() & 0o111 != 0 => {
            check_first_line(program).map_err(|why| format!("{program:?} cannot be run: {why}"))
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

fn find_program(name: &str) -> Result<PathBuf, String> {
    if name.contains('/') {
        return Ok(Path::new("/").join(name));
    }
    let folders = CheckCommand::PATH;
    let mut paths = folders.split(':').map(|it| Path::new(it).join(name));
    let found = paths.find(|it| it.is_file());
    found.ok_or_else(|| format!("there is no program {name:?} in {folders}"))
}

/// Returns the dynamic loader that a little-endian ELF binary needs; see elf(5).
fn loader_of(program: &Path) -> Option<PathBuf> {
    let file = File::open(program).ok()?;
    let number = |at: u64, size: usize| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes[..size], at).ok()?;
        Some(u64::from_le_bytes(bytes))
    };
    // The size of an offset, and the positions of the fields that have these names in elf(5).
    let (size, e_phoff, e_phentsize, e_phnum, p_offset) = match &number(0, 6)?.to_le_bytes()[..6] {
        b"\x7fELF\x01\x01" => (4, 28, 42, 44, 4),
        b"\x7fELF\x02\x01" => (8, 32, 54, 56, 8),
        _ => return None,
    };
    let (first, step) = (number(e_phoff, size)?, number(e_phentsize, 2)?);
    let mut headers = (0..number(e_phnum, 2)?).map(|it| first.saturating_add(it * step));
    let header = headers.find(|&at| number(at, 4) == Some(libc::PT_INTERP.into()))?;
    let (mut path, at) = ([0; 256], number(header + p_offset, size)?);
    file.read_at(&mut path, at).ok()?;
    Some(
        CStr::from_bytes_until_nul(&path)
            .ok()?
            .to_str()
            .ok()?
            .into(),
    )
}

impl Show for CheckCommand {
    fn text(&self) -> Option<String> {
        Some(format!("{self:?}"))
    }

    fn excerpt(&self) -> Option<String> {
        Some(format!("{self} (arguments not shown)"))
    }
}

/// Checks this thread's access to a file. Passes if the test itself is unavailable: the system call
/// filter of an old systemd, as in RHEL 8, does not know faccessat2(2).
fn check_access(path: &Path, access: Access) -> Result<(), Errno> {
    match accessat(CWD, path, access, AtFlags::EACCESS) {
        Err(Errno::PERM | Errno::NOSYS) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes faccessat2(2) fail with EPERM in this thread.
    fn forbid_faccessat2() {
        let rule = |code: u32, jf, k| libc::sock_filter {
            code: code as u16,
            jt: 0,
            jf,
            k,
        };
        let mut rules = [
            rule(libc::BPF_LD | libc::BPF_ABS, 0, 0),
            rule(
                libc::BPF_JMP | libc::BPF_JEQ,
                1,
                libc::SYS_faccessat2 as u32,
            ),
            rule(
                libc::BPF_RET,
                0,
                libc::SECCOMP_RET_ERRNO | libc::EPERM as u32,
            ),
            rule(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let filter = libc::sock_fprog {
            len: 4,
            filter: rules.as_mut_ptr(),
        };
        rustix::thread::set_no_new_privs(true).unwrap();
        let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
        // SAFETY: `filter` points to as many rules as it states, and the kernel copies them.
        let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const filter) };
        assert_eq!(result, 0);
    }

    #[test]
    fn a_script_counts_as_startable_if_a_filter_forbids_the_test_of_access() {
        let script = tempfile::NamedTempFile::new().unwrap();
        let command = CheckCommand {
            program: "/bin/sh".to_owned(),
            arguments: vec![script.path().display().to_string()],
        };
        let filtered = std::thread::spawn(move || {
            forbid_faccessat2();
            command.check_startable()
        });
        assert_eq!(filtered.join().unwrap(), Ok(()));
    }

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
