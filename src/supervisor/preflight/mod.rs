//! Finds the problems that a start on this host would run into, for `tcpffee check`.
//!
//! Each step of the start is tried as far as possible without side effects: ports are bound but
//! never listened on, and files are read but never created. The tcpffee service may be running
//! meanwhile, and may have other permissions than the user who runs the check. Neither fact causes
//! a warning.

mod ports; // finds the listeners that a start could not open
mod service; // finds out whether tcpffee runs, and as which user

use std::collections::BTreeSet;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, iter};

use rustix::fs::{major, minor, statvfs};
use rustix::io::Errno;

use super::files::{self, Folder};
use super::start::workers;
use crate::config::{self, Environment, HealthCheck, ProcessSettings, StateDir};
use crate::control::ControlSocket;
use crate::control::pid_file::PidFile;
use crate::groups::saved_groups::SavedGroups;
use crate::net::bind_source::SourceAddresses;
use crate::proxy::sockets::transparent::{self, TransparentError};
use crate::stick_table::save::{self, KeyShape};
use crate::util::state_file::{self, LockError, lock_file_path};
use crate::{cluster, evacuation, health, proxy, stats};
use service::Service;

/// Returns one line for each problem that would affect a start with this configuration.
pub(crate) fn problems(
    config: &ProcessSettings,
    config_path: &Path,
    environment: &Environment,
    state: &StateDir,
) -> Vec<String> {
    let service = Service::find(environment, state);
    let environment = &service.complete(environment.clone());
    let mut lines = ports::problems(config, &service);
    let sources = config
        .services
        .iter()
        .map(|it| SourceAddresses::new(config, it).probe(it.freebind));
    lines.extend(sources.filter_map(line).collect::<BTreeSet<_>>());
    match transparent::check(config) {
        Err(TransparentError::Forbidden { .. }) if !service.has_no_extra_capabilities() => {}
        result => lines.extend(line(result)),
    }
    if !config.movable_addresses.is_empty() {
        lines.extend(line(match service.has_net_admin() {
            Some(false) => Err(evacuation::missing_capability()),
            Some(true) => Ok(()),
            None if service.is_started_from_here() => evacuation::check_rights(),
            None => Ok(()),
        }));
    }
    if let Some(limit) = service.descriptor_limit() {
        let checks = health::descriptors(&health::Plan::from(config), limit);
        let statistics = stats::descriptors(limit);
        lines.extend(line(proxy::check_descriptors(
            config,
            workers(config),
            limit,
            statistics,
            checks,
        )));
    }
    if service.is_started_from_here() {
        lines.extend(line(files::check_owner(environment)));
    }
    if !service.is_running() {
        lines.extend(line(check_unlocked(&environment.stick_table_save_path)));
        lines.extend(line(check_unlocked(&environment.healthcheck_save_path)));
    }
    lines.extend(world_readable_secrets(config));
    lines.extend(full_disks(config, environment));
    lines.extend(service.as_its_user(|has_its_rights| {
        let mut lines = unusable_files(config, environment, has_its_rights);
        lines.extend(unusable_programs(config, has_its_rights));
        if has_its_rights {
            let pid_folder = pid_folder(environment, state, &service);
            lines.extend(files::unwritable(
                environment,
                !config.peers.is_empty(),
                pid_folder,
            ));
            // Check read access only if this is the configuration file that the service uses. A
            // draft at another path will get other permissions when it is installed.
            if config_path == environment.config_path && config_path.is_file() {
                lines.extend(line(config::read_file(config_path, environment)));
            }
        }
        lines
    }));
    lines
}

fn line<T>(result: Result<T, impl ToString>) -> Option<String> {
    result.err().map(|error| error.to_string())
}

/// Returns one line for each file that the start could not read, or whose content it would reject.
/// Permission errors are reported only if this thread has the service's access rights
/// (`has_its_rights`).
fn unusable_files(
    config: &ProcessSettings,
    environment: &Environment,
    has_its_rights: bool,
) -> Vec<String> {
    let (pid, table) = (environment.pid_path(), &environment.stick_table_save_path);
    let mut errors: Vec<Box<dyn Error>> = Vec::new();
    errors.extend(PidFile::check_content(pid).err().map(Box::from));
    errors.extend(ControlSocket::check_path(pid).err().map(Box::from));
    errors.extend(SavedGroups::check_readable(table).err().map(Box::from));
    match save::inspect(table, KeyShape::of(config, environment.key_type)) {
        Ok(set_aside) => errors.extend(set_aside.into_iter().map(Box::from)),
        Err(error) => errors.push(error.into()),
    }
    if !config.peers.is_empty() {
        errors.extend(
            cluster::start_errors(config, environment)
                .into_iter()
                .map(Box::from),
        );
    }
    errors.retain(|error| has_its_rights || !is_denied(&**error));
    errors.iter().map(ToString::to_string).collect()
}

fn health_checks(config: &ProcessSettings) -> impl Iterator<Item = &HealthCheck> {
    let groups = config.groups.iter().map(|it| &**it);
    groups
        .chain(&config.group_models)
        .flat_map(|it| &it.healthchecks)
}

/// Returns a warning for each health check's program that cannot be started. Permissions count only
/// if this thread has the service's access rights (`has_its_rights`).
fn unusable_programs(config: &ProcessSettings, has_its_rights: bool) -> BTreeSet<String> {
    health_checks(config)
        .filter_map(|it| it.command()?.check_startable().err())
        .filter(|why| has_its_rights || !why.ends_with(&Errno::ACCESS.to_string()))
        .map(|why| format!("a health check cannot start: {why}"))
        .collect()
}

/// Returns a warning for each TLS key file or `peer_secret_file` that all users of this host can
/// read.
fn world_readable_secrets(config: &ProcessSettings) -> BTreeSet<String> {
    let checks = health_checks(config);
    let keys = checks.filter_map(|it| it.tls.key_file.as_ref().or(it.tls.cert_file.as_ref()));
    let is_open =
        |path: &&PathBuf| fs::metadata(path).is_ok_and(|it| it.mode() & libc::S_IROTH != 0);
    let line = |path: &PathBuf| {
        format!(
            "everybody can read the secret in {}; give the file the group of tcpffee's user, and mode 640",
            path.display()
        )
    };
    keys.chain(&config.peer_secret_file)
        .filter(is_open)
        .map(line)
        .collect()
}

/// Returns a warning if the disk of the PID file or of the state has no free block or inode. For a
/// path that does not exist yet, the nearest existing parent folder is checked.
fn full_disks(config: &ProcessSettings, environment: &Environment) -> Vec<String> {
    let state = if config.peers.is_empty() {
        &environment.stick_table_save_path
    } else {
        &environment.raft_path
    };
    let line = |path: &Path| {
        let absolute = std::path::absolute(path).ok()?;
        let disk = absolute.ancestors().find_map(|it| statvfs(it).ok())?;
        // Ignore a total of zero, which is what a file system without a limit reports.
        let is_full =
            (disk.f_blocks > 0 && disk.f_bavail == 0) || (disk.f_files > 0 && disk.f_favail == 0);
        is_full.then(|| format!("the disk of {} is full", path.display()))
    };
    let paths = [environment.pid_path(), state];
    paths.into_iter().filter_map(line).collect()
}

fn is_denied(error: &(dyn Error + 'static)) -> bool {
    iter::successors(Some(error), |&error| error.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == ErrorKind::PermissionDenied)
}

/// Returns how the start would handle a missing folder for the PID file. Returns `None` if the
/// service manager provides that folder.
fn pid_folder(environment: &Environment, state: &StateDir, service: &Service) -> Option<Folder> {
    let folder = state_file::directory(environment.pid_path());
    if !service.is_started_from_here() {
        None
    } else if state.folders().any(|created| created.starts_with(folder)) {
        Some(Folder::IsCreated)
    } else {
        Some(Folder::MustExist)
    }
}

/// Checks that no process has locked the state file at `path`. Reads proc_locks(5) instead of
/// trying the lock, which could make a simultaneous start fail.
fn check_unlocked(path: &Path) -> Result<(), LockError> {
    let lock = lock_file_path(path);
    let (Ok(file), Ok(locks)) = (fs::metadata(&lock), fs::read_to_string("/proc/locks")) else {
        return Ok(());
    };
    let id = format!(
        " {:02x}:{:02x}:{} ",
        major(file.dev()),
        minor(file.dev()),
        file.ino()
    );
    let holder = locks
        .split_once(&id)
        .and_then(|(before, _)| before.rsplit(' ').next());
    match holder {
        None => Ok(()),
        Some(pid) => Err(LockError::InUse {
            path: path.to_owned(),
            lock,
            holder: format!("process {pid}"),
        }),
    }
}
