//! The tcpffee service that `tcpffee check` examines: whether the service is running, and which
//! user and capabilities it has.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, thread};

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{CapabilitySet, set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::config::{Environment, KeyType, StateDir};
use crate::control::pid_file::{self, Holder};
use crate::proxy;
use crate::util::state_file;

pub(super) enum Service {
    /// The service is running as `user`. `pid` is `None` if it is unknown, as when this user may
    /// not read the PID file.
    Running { user: u32, pid: Option<u32> },
    /// The service is not running, and a service manager would start it. `user` is the owner of the
    /// state directory, if that exists.
    Managed { user: Option<u32> },
    /// The service is not running, and this `tcpffee check` was given its own file paths.
    /// `tcpffee run` would presumably be started by the same user and in the same way.
    FromHere,
}

impl Service {
    pub fn find(environment: &Environment, state: &StateDir) -> Service {
        let owner = |path: &Path| Some(fs::metadata(path).ok()?.uid());
        for path in state.running_pid_paths() {
            let pid = match pid_file::look(&path) {
                Ok(Holder::Running { pid }) => pid,
                Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
                Ok(Holder::Absent | Holder::Gone { .. }) | Err(_) => continue,
            };
            if let Some(user) = path.ancestors().find_map(owner) {
                return Service::Running { user, pid };
            }
        }
        let has_own_files = state.environment().is_ok_and(|it| it.pid_path.is_some());
        if has_own_files && state.instance().is_none() {
            return Service::FromHere;
        }
        let user = owner(state_file::directory(&environment.stick_table_save_path));
        Service::Managed { user }
    }

    pub fn is_running(&self) -> bool {
        matches!(self, Service::Running { .. })
    }

    pub fn is_started_from_here(&self) -> bool {
        matches!(self, Service::FromHere)
    }

    /// Fills in `TCPFFEE_MAC_ADDRESS` and the key type from the running service's environment,
    /// unless `environment` sets them. They may be set only for the service, such as in a drop-in
    /// of its unit.
    pub fn complete(&self, mut environment: Environment) -> Environment {
        let text = self
            .in_proc("environ")
            .and_then(|path| fs::read_to_string(path).ok());
        let variable = |name: &str| {
            let mut all = text.as_ref()?.split('\0');
            all.find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.into()))
        };
        if let Ok(running) = Environment::from_vars(variable) {
            environment.mac_address = environment.mac_address.or(running.mac_address);
            if environment.key_type == KeyType::Ip {
                environment.key_type = running.key_type;
            }
        }
        environment
    }

    /// Returns whether the service certainly has no capability that this process lacks. A
    /// permission error of this process would then affect the service too.
    pub fn has_no_extra_capabilities(&self) -> bool {
        let has_none = |set: String| u64::from_str_radix(set.trim(), 16) == Ok(0);
        self.is_started_from_here() || self.value("status", "CapEff:").is_some_and(has_none)
    }

    /// Returns whether the running service has CAP_NET_ADMIN, or `None` if that cannot be
    /// determined.
    pub fn has_net_admin(&self) -> Option<bool> {
        let set = u64::from_str_radix(self.value("status", "CapEff:")?.trim(), 16).ok()?;
        Some(CapabilitySet::from_bits_retain(set).contains(CapabilitySet::NET_ADMIN))
    }

    /// Returns how many file descriptors the service may open, or `None` if the limit is unknown.
    pub fn descriptor_limit(&self) -> Option<usize> {
        if self.is_started_from_here() {
            return Some(proxy::raise_limit());
        }
        let limits = self.value("limits", "Max open files")?;
        limits.split_whitespace().nth(1)?.parse().ok()
    }

    /// Returns a function that tells from a socket's owner and inode whether the socket belongs to
    /// the running service. If this process may not read the service's descriptors, every socket of
    /// the service's user matches.
    pub fn socket_test(&self) -> impl Fn(u32, &str) -> bool {
        let descriptors = self.descriptors();
        move |owner, inode| match &descriptors {
            Some(open) => open.contains(Path::new(&format!("socket:[{inode}]"))),
            None => matches!(self, Service::Running { user, .. } if *user == owner),
        }
    }

    fn descriptors(&self) -> Option<HashSet<PathBuf>> {
        let entries = fs::read_dir(self.in_proc("fd")?).ok()?.flatten();
        let open: HashSet<_> = entries.flat_map(|it| fs::read_link(it.path())).collect();
        (!open.is_empty()).then_some(open)
    }

    /// Calls `find` with the service's file access rights if possible. The argument tells `find`
    /// whether it has those rights. If this process is root, `find` runs in a thread that switches
    /// to the service's user.
    pub fn as_its_user(&self, find: impl Fn(bool) -> Vec<String> + Sync) -> Vec<String> {
        let own = geteuid();
        let user = match *self {
            Service::FromHere => return find(true),
            Service::Managed { user: None } => return find(own.is_root()),
            Service::Running { user, .. } | Service::Managed { user: Some(user) } => user,
        };
        if !own.is_root() || user == own.as_raw() {
            return find(user == own.as_raw());
        }
        let groups = self.groups(user);
        let found = thread::scope(|scope| {
            let as_user = || become_user(user, &groups).map(|()| find(true));
            let thread = thread::Builder::new().spawn_scoped(scope, as_user).ok()?;
            thread.join().ok()?.ok()
        });
        let name_user = |line| format!("as the unit's user (id {user}): {line}");
        found.map_or_else(
            || find(false),
            |lines| lines.into_iter().map(name_user).collect(),
        )
    }

    /// Returns the Unix groups that the running service has, plus those that `user` would get at
    /// the next start.
    fn groups(&self, user: u32) -> Vec<Gid> {
        let listed = Command::new("id").args(["-G", &user.to_string()]).output();
        let listed = listed.ok().and_then(|it| String::from_utf8(it.stdout).ok());
        let lists = [
            self.value("status", "Gid:"),
            self.value("status", "Groups:"),
            listed,
        ];
        let ids = lists.iter().flatten().flat_map(|it| it.split_whitespace());
        ids.flat_map(str::parse).map(Gid::from_raw).collect()
    }

    fn in_proc(&self, name: &str) -> Option<String> {
        match self {
            Service::Running { pid: Some(pid), .. } => Some(format!("/proc/{pid}/{name}")),
            _ => None,
        }
    }

    fn value(&self, file: &str, key: &str) -> Option<String> {
        let text = fs::read_to_string(self.in_proc(file)?).ok()?;
        let value = text.lines().find_map(|line| line.strip_prefix(key));
        value.map(str::to_owned)
    }
}

/// Switches the calling thread, but no other thread, to this user and these Unix groups.
fn become_user(user: u32, groups: &[Gid]) -> io::Result<()> {
    let user = Uid::from_raw(user);
    let &group = groups.first().ok_or(ErrorKind::NotFound)?;
    set_thread_groups(groups)?;
    set_thread_res_gid(group, group, group)?;
    Ok(set_thread_res_uid(user, user, user)?)
}
