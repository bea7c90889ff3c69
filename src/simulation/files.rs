//! The files of a simulated node: its configuration, and its state on a disk in memory.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::odds::Odds;
use crate::config::{NoQuorum, ProcessSettings, valid};
use crate::groups::{Group, Status};
use crate::util::kept_file::{Disk, DiskJob};

/// A simulated backend server. A client must stay with its server, even if the server's group is
/// renamed or renumbered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Server(pub u8);

impl Server {
    pub const IN_FILES: [Server; 3] = [Server(0), Server(1), Server(2)];
    pub const DISCOVERED: [Server; 2] = [Server(3), Server(4)];

    pub fn all() -> impl Iterator<Item = Server> {
        Server::IN_FILES.into_iter().chain(Server::DISCOVERED)
    }

    pub fn ip(self) -> IpAddr {
        Ipv4Addr::new(192, 0, 2, self.0 + 1).into()
    }

    pub fn of(group: &Group) -> Server {
        let (_, target) = group.targets.firsts().next().expect("it has a target");
        let ip = target.addresses()[0].ip();
        Server::all().find(|it| it.ip() == ip).expect("it is known")
    }
}

/// One group as listed in a simulated configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub server: Server,
    pub status: Status,
    pub is_renamed: bool,
    /// Whether the group is currently left out of the configuration file.
    pub is_removed: bool,
}

impl Listed {
    pub fn name(self) -> String {
        format!(
            "{}{}",
            if self.is_renamed { "new" } else { "old" },
            self.server.0
        )
    }
}

/// A simulated configuration file: its three groups, in the order of their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct File(pub [Listed; 3]);

impl Default for File {
    fn default() -> File {
        File(Server::IN_FILES.map(|server| Listed {
            server,
            status: Status::Up,
            is_renamed: false,
            is_removed: false,
        }))
    }
}

impl File {
    pub fn group(&mut self, server: Server) -> &mut Listed {
        let found = self.0.iter_mut().find(|it| it.server == server);
        found.expect("files have this server")
    }

    /// Returns this configuration file with `change` applied to the group of `server`.
    pub fn with(mut self, server: Server, change: impl FnOnce(&mut Listed)) -> File {
        change(self.group(server));
        self
    }

    pub fn settings(self, odds: &Odds) -> ProcessSettings {
        thread_local! {
            static PARSED: RefCell<HashMap<String, ProcessSettings>> = RefCell::default();
        }
        let parse = |text: &String| valid(text);
        PARSED.with_borrow_mut(|all| all.entry(self.text(odds)).or_insert_with_key(parse).clone())
    }

    fn text(self, odds: &Odds) -> String {
        let no_quorum = match odds.no_quorum {
            NoQuorum::Assign => "assign",
            NoQuorum::Refuse => "refuse",
        };
        let mut text = format!(
            "bind_addr = '198.51.100.1'\nports = 5280\nudp_ports = 5280\nexpiration = {}\n\
             no_quorum = '{no_quorum}'\nno_quorum_after = {}\npeers = [{{ host = '127.0.0.1' }}]\n",
            odds.expiration, odds.no_quorum_after
        );
        text += &match odds.room {
            0 => "stick_table_full = 'refuse'\n".to_owned(),
            room => format!("stick_table_full = 'evict'\nstick_table_max_entries = {room}\n"),
        };
        if odds.discover > 0 {
            text += "discover = 'pool.test'\n";
        }
        if odds.is_for_everybody {
            text += "key = 'everybody'\n";
        }
        let rise = if odds.holds { "'manual'" } else { "2" };
        let action = if odds.disables {
            "Disabled"
        } else {
            "Draining"
        };
        let timing = "interval = 0.2, timeout = 0.2, fall = 2";
        text +=
            &format!("healthchecks = [{{ {timing}, rise = {rise}, fall_action = '{action}' }}]\n");
        for (number, group) in self.0.iter().filter(|it| !it.is_removed).enumerate() {
            let (name, ip) = (group.name(), group.server.ip());
            let [drain, disabled] =
                [Status::Draining, Status::Disabled].map(|it| group.status == it);
            text += &format!(
                "[groups.{number}]\nname = '{name}'\nportmap = '{ip}'\ndrain = {drain}\ndisabled = {disabled}\n"
            );
            if odds.has_backups && group.server != Server(0) {
                text += "backup = true\n";
            }
        }
        text
    }
}

/// A disk in memory. While the disk is marked as full, files can be read and removed, but not
/// written.
#[derive(Default)]
pub struct MemoryDisk {
    files: Mutex<HashMap<PathBuf, Vec<u8>>>,
    is_full: AtomicBool,
    /// The last period in which the disk was slow, and the ms that each sync took in that period.
    slow: Mutex<(Range<u64>, u64)>,
    now: AtomicU64,
    /// The background writes that wait for the slow disk, each with the time at which it began.
    jobs: Mutex<Vec<(u64, DiskJob)>>,
}

impl std::fmt::Debug for MemoryDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MemoryDisk")
    }
}

impl MemoryDisk {
    /// Makes each sync that begins in `period` take `sync_ms`, but at most until the period ends.
    pub fn set_slow(&self, period: Range<u64>, sync_ms: u64) {
        *self.slow.lock().unwrap() = (period, sync_ms);
    }

    /// Returns whether a write at the time `began` is synced by the time `now`. The write first
    /// waits for the running sync, and shares the next one with other writes.
    pub fn has_synced(&self, began: u64, now: u64) -> bool {
        let (period, sync_ms) = &*self.slow.lock().unwrap();
        !period.contains(&began)
            || now >= period.end.min(began.next_multiple_of(*sync_ms) + sync_ms)
    }

    pub fn is_slow(&self, now: u64) -> bool {
        !self.has_synced(now, now)
    }

    /// Finishes the background writes that are synced by the time `now`.
    pub fn advance(&self, now: u64) {
        self.now.store(now, Ordering::Relaxed);
        let due = Vec::from_iter(
            self.jobs
                .lock()
                .unwrap()
                .extract_if(.., |it| self.has_synced(it.0, now)),
        );
        due.into_iter().for_each(|(_, job)| job());
    }

    /// Drops the unfinished background writes, as a crash does.
    pub fn lose_writes(&self) {
        self.jobs.lock().unwrap().clear();
    }

    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    pub fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }
}

impl Disk for MemoryDisk {
    fn spawn(&self, job: DiskJob) -> io::Result<()> {
        let now = self.now.load(Ordering::Relaxed);
        self.jobs.lock().unwrap().push((now, job));
        self.advance(now);
        Ok(())
    }

    fn wait(&self, _: Duration, is_done: &dyn Fn() -> bool) -> bool {
        is_done()
    }

    fn read(&self, path: &Path, _: u64) -> io::Result<Vec<u8>> {
        let bytes = self.files.lock().unwrap().get(path).cloned();
        bytes.ok_or(io::ErrorKind::NotFound.into())
    }

    fn write(&self, path: &Path, bytes: Option<&[u8]>) -> io::Result<()> {
        let mut files = self.files.lock().unwrap();
        match bytes {
            Some(_) if self.is_full() => return Err(io::ErrorKind::StorageFull.into()),
            Some(bytes) => files.insert(path.to_owned(), bytes.to_vec()),
            None => files.remove(path),
        };
        Ok(())
    }
}
