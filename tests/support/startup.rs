//! Replaces the settings that a test program inherits from its parent, so that the tests and the programs
//! that they start behave alike on every machine.

use std::env;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, StatVfsMountFlags, statvfs};
use rustix::process::{Resource, getrlimit, setrlimit, umask};

/// Enough for many tests at once. Some programs are slow with a much higher limit.
const DESCRIPTORS: u64 = 65_536;

/// The path of a Unix socket has at most 107 bytes, of which the tests need about 50.
const LONGEST_TEMPORARY_PATH: usize = 40;

/// The beginnings of the variables that change what tcpffee does or prints.
const VARIABLES: [&str; 6] = [
    "TCPFFEE_",
    "RUST_LOG",
    "NOTIFY_SOCKET",
    "WATCHDOG_",
    "JOURNAL_STREAM",
    "CLICOLOR",
];

/// Runs [`prepare`] before `main`. Put it into each test program that uses sockets, files or other programs.
#[macro_export]
macro_rules! prepare_at_startup {
    () => {
        #[used]
        #[unsafe(link_section = ".init_array")]
        static PREPARE_AT_STARTUP: unsafe extern "C" fn() = $crate::startup::prepare;
    };
}

/// Sets this process's signals, limit of descriptors, file mode mask and environment.
///
/// # Safety
///
/// The process must have no other thread, because this function changes the environment.
pub unsafe extern "C" fn prepare() {
    super::signals::reset();
    raise_limit_to(DESCRIPTORS);
    umask(Mode::WGRP | Mode::WOTH);
    for (name, _) in env::vars_os() {
        let begins_with = |start: &&str| name.as_bytes().starts_with(start.as_bytes());
        if VARIABLES.iter().any(begins_with) {
            // SAFETY: there is no other thread.
            unsafe { env::remove_var(name) };
        }
    }
    let folders = [env::temp_dir(), "/tmp".into(), PathBuf::from("/var/tmp")];
    if let Some(folder) = folders.iter().find(|it| suits_all_tests(it)) {
        // SAFETY: there is no other thread.
        unsafe { env::set_var("TMPDIR", folder) };
    }
}

/// Raises this process's limit of descriptors as far as possible, for tests with very many connections.
pub fn raise_limit() {
    raise_limit_to(u64::MAX);
}

fn raise_limit_to(descriptors: u64) {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(descriptors);
    limit.current = limit.current.map(|it| it.max(wanted));
    setrlimit(Resource::Nofile, limit).expect("a soft limit may rise to the hard one");
}

/// Whether tests can keep their files in `folder`. They create sockets there, write the paths into scripts,
/// run programs from there, and run some as another user.
fn suits_all_tests(folder: &Path) -> bool {
    let path = folder.as_os_str().as_bytes();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-".contains(byte);
    let is_open = |it: &Path| {
        it.metadata()
            .is_ok_and(|it| it.permissions().mode() & 1 != 0)
    };
    let forbidden = StatVfsMountFlags::NOEXEC | StatVfsMountFlags::RDONLY;
    path.len() <= LONGEST_TEMPORARY_PATH
        && path.iter().all(is_plain)
        && folder.is_absolute()
        && folder.ancestors().all(is_open)
        && statvfs(folder).is_ok_and(|it| !it.f_flag.intersects(forbidden))
}
