//! The resolver's threads, which look up host names and publish the results.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use super::pool::Pool;
use super::{Change, DISCOVERY_INTERVAL, Entry, ResolvedName, Shared, Table, Use};
use crate::util::clock::Clock;
use crate::util::locks::{self, Lock};
use crate::util::{joined, threads};

/// Maximum number of idle resolver threads. Further idle threads exit.
const MAX_FREE_THREADS: usize = 4;

/// The data that a resolver thread needs for one look-up of a host name.
struct Job {
    name: Arc<ResolvedName>,
    used: Use,
    pool: Pool,
}

impl Shared {
    /// Starts a resolver thread if none is idle. Returns an error only if the thread cannot be
    /// started and no other resolver thread is running.
    pub(super) fn keep_a_thread_free(self: &Arc<Self>, table: &mut Table) -> io::Result<()> {
        if table.free_threads > 0 {
            return Ok(());
        }
        let shared = Arc::clone(self);
        match threads::spawn_new("resolve", move || shared.work()) {
            Ok(_) => table.free_threads += 1,
            // Ignore the failure: the running threads will do the pending look-ups, only later.
            Err(error) if !table.busy_threads.is_empty() => {
                log::debug!("no further thread: {error}")
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn work(self: &Arc<Self>) {
        while let Some(mut job) = self.next_due() {
            let ask = |before: &[IpAddr]| (self.lookup)(&job.name, before);
            let found = match job.used {
                Use::Target(_) => ask(&job.name.addresses()),
                Use::Changing => job.pool.refresh(ask),
            };
            self.publish(job, found);
        }
    }

    /// Waits until a host name is due for a look-up, and marks the name as busy. Returns `None` if
    /// the calling thread should exit.
    fn next_due(self: &Arc<Self>) -> Option<Job> {
        let mut table = self.table.locked();
        loop {
            if table.ended || table.free_threads > MAX_FREE_THREADS {
                table.free_threads -= 1;
                return None;
            }
            let Table {
                entries,
                busy_threads,
                ..
            } = &mut *table;
            let has_room = |used| {
                used == Use::Changing || busy_threads.get(&used) < Some(&self.settings.max_threads)
            };
            let idle = entries
                .values_mut()
                .filter(|entry| !entry.busy && has_room(entry.used));
            let now = Instant::now();
            let wait = match idle.min_by_key(|entry| entry.due) {
                Some(entry) if entry.due <= now => {
                    (entry.busy, entry.begun) = (true, Some(now));
                    let job = Job {
                        name: Arc::clone(&entry.name),
                        used: entry.used,
                        pool: entry.pool.clone(),
                    };
                    *busy_threads.entry(job.used).or_default() += 1;
                    table.free_threads -= 1;
                    if table.entries.values().any(|it| !it.busy) {
                        // Ignore the result: the call only fails if no thread is busy, and this
                        // thread is.
                        let _ = self.keep_a_thread_free(&mut table);
                    }
                    return Some(job);
                }
                next => next.map(|entry| entry.due - now),
            };
            table = locks::wait(&self.changed, table, wait);
        }
    }

    /// Publishes the result of a look-up and schedules the next one.
    fn publish(
        &self,
        Job {
            name,
            used,
            mut pool,
        }: Job,
        found: io::Result<Vec<IpAddr>>,
    ) {
        let before = name.addresses();
        let mut table = self.table.locked();
        table.free_threads += 1;
        table.busy_threads.retain(|&of, count| {
            *count -= usize::from(of == used);
            *count > 0
        });
        let entry = table.entries.get_mut(&name.host);
        // Discard the result if the name was removed during the look-up, even if it has been added
        // again since.
        let Some(entry) = entry.filter(|entry| Arc::ptr_eq(&entry.name, &name)) else {
            return;
        };
        let found = found.map(|ips| {
            let mut ips = in_stable_order(&before, &ips);
            entry.has_too_many = ips.len() > entry.used.max_addresses();
            ips.truncate(entry.used.max_addresses());
            pool.keep_only(&ips);
            ips
        });
        if entry.used == Use::Changing {
            entry.pool = pool;
            match &found {
                Ok(ips) => entry.listing = Some(ips.clone()),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    entry.listing = Some(Vec::new())
                }
                Err(_) if entry.failed_before => entry.listing = None,
                Err(_) => {}
            }
        }
        let is_resolved = !before.is_empty() || found.is_ok();
        let mut pause = match is_resolved {
            true => self.settings.resolved,
            false => self.settings.unresolved,
        };
        if entry.used == Use::Changing {
            pause = pause.min(DISCOVERY_INTERVAL);
        }
        let has_failed_again = std::mem::replace(&mut entry.failed_before, found.is_err());
        let change = match found {
            Ok(to) if before == to => None,
            Ok(to) => {
                name.found.store(Some(Arc::new(to.clone())));
                let (host, from) = (name.host.clone(), before);
                Some(Change { host, from, to })
            }
            // Retry soon, without a warning, after a single failure. The cause may be just a lost
            // packet or a pause of this process.
            Err(_) if !before.is_empty() && !has_failed_again => {
                pause = pause.min(self.settings.suspect);
                None
            }
            Err(error) => {
                warn_unresolved(entry, &before, &error, self.clock);
                None
            }
        };
        if std::mem::take(&mut entry.suspect) {
            pause = pause.min(self.settings.suspect);
        }
        entry.due = Instant::now() + pause;
        entry.busy = false;
        entry.attempted = true;
        self.changed.notify_all();
        drop(table);
        if let Some(change) = change {
            log_change(&change);
            (self.on_change)(&change);
        }
    }
}

/// Returns the addresses in `found` in a stable order, because name servers shuffle their answers.
/// Addresses that are also in `before` come first, in their old order. New addresses follow.
fn in_stable_order(before: &[IpAddr], found: &[IpAddr]) -> Vec<IpAddr> {
    let mut left: HashSet<_> = found.iter().collect();
    before
        .iter()
        .chain(found)
        .filter(|ip| left.remove(ip))
        .copied()
        .collect()
}

fn warn_unresolved(entry: &Entry, before: &[IpAddr], error: &io::Error, clock: Clock) {
    let host = &entry.name.host;
    if let Some(left_out) = entry.warned.admit(clock.now()) {
        match before {
            [] if entry.used == Use::Changing => {
                log::warn!("cannot resolve {host}: {error}{left_out}")
            }
            [] => log::warn!(
                "cannot resolve {host}: {error}; its targets are not used until it is resolved{left_out}"
            ),
            ips => {
                let ips = joined(ips);
                log::warn!("cannot resolve {host}: {error}; still using {ips}{left_out}");
            }
        }
    }
}

fn log_change(Change { host, from, to }: &Change) {
    match from.as_slice() {
        [] => log::info!("{host} is {}", joined(to)),
        from => log::info!("{host} has moved from {} to {}", joined(from), joined(to)),
    }
}
