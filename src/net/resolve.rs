//! Looks up the host names of targets and peers in the background.
//!
//! A few threads look up whichever name is due next, and publish all its addresses in the
//! [`ResolvedName`], where the event loops read them. After a failed look-up the last addresses
//! remain. A look-up that hangs blocks one thread only.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;

use crate::logging::RateLimit;
use crate::util::clock::Clock;

/// Looks up a name; may block.
pub type Lookup = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// Called when the addresses of a name have changed, after they are published.
pub type OnChange = dyn Fn(&Change) + Send + Sync;

/// New addresses of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The name.
    pub host: String,
    /// The previous addresses; empty: it was not resolved.
    pub from: Vec<IpAddr>,
    /// The present addresses.
    pub to: Vec<IpAddr>,
}

/// Addresses of one name that are used; further ones are ignored.
const MAX_ADDRESSES: usize = 64;

/// The same for a name whose addresses are servers of their own, and the time between its look-ups.
const MAX_DISCOVERED: usize = 1_024;
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// Intervals and limits.
#[derive(Clone, Copy, Debug)]
pub struct ResolverSettings {
    /// Between look-ups of a resolved name.
    pub resolved: Duration,
    /// Between look-ups of a name that is not resolved.
    pub unresolved: Duration,
    /// Between look-ups of a name whose addresses seem outdated.
    pub suspect: Duration,
    /// Between warnings about one name.
    pub warning: Duration,
    /// Look-ups at the same time, at least 1.
    pub max_threads: usize,
}

impl Default for ResolverSettings {
    fn default() -> ResolverSettings {
        ResolverSettings {
            resolved: Duration::from_secs(30),
            unresolved: Duration::from_secs(5),
            suspect: Duration::from_secs(2),
            warning: Duration::from_secs(60),
            max_threads: 4,
        }
    }
}

/// A host name and its addresses.
#[derive(Debug)]
pub struct ResolvedName {
    /// The name as configured.
    pub host: String,
    /// The result of the last successful look-up, at least one address.
    pub found: ArcSwapOption<Vec<IpAddr>>,
}

impl ResolvedName {
    /// A name that is not resolved yet.
    pub fn new(host: String) -> ResolvedName {
        ResolvedName {
            host,
            found: ArcSwapOption::empty(),
        }
    }

    /// Its addresses, the preferred one first; empty until it is resolved.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let answer = self.found.load();
        answer.as_deref().cloned().unwrap_or_default()
    }

    /// The preferred address.
    pub fn first(&self) -> Option<IpAddr> {
        let answer = self.found.load();
        answer.as_deref().and_then(|ips| ips.first().copied())
    }
}

/// Looks up every host name in use, again and again.
pub struct Resolver {
    shared: Arc<Shared>,
}

impl Resolver {
    /// Uses the system's resolver (`getaddrinfo`). Threads start with the first name.
    pub fn new(on_change: Box<OnChange>) -> Resolver {
        Resolver::with(ResolverSettings::default(), Box::new(look_up), on_change)
    }

    /// The same with other settings and another way to look up names.
    pub fn with(
        settings: ResolverSettings,
        lookup: Box<Lookup>,
        on_change: Box<OnChange>,
    ) -> Resolver {
        Resolver {
            shared: Arc::new(Shared {
                settings,
                lookup,
                on_change,
                clock: Clock::start(),
                table: Mutex::default(),
                changed: Condvar::new(),
            }),
        }
    }

    /// The entry of a name, created if missing. Its first look-up begins at once.
    ///
    /// # Errors
    /// When no thread could be started.
    pub fn get(&self, host: &str) -> io::Result<Arc<ResolvedName>> {
        self.get_or_add(host, &[])
    }

    /// [`Resolver::get`] for a name whose addresses are `known` from another process. They apply until
    /// a look-up succeeds, and nobody waits for it.
    pub(crate) fn get_or_add(&self, host: &str, known: &[IpAddr]) -> io::Result<Arc<ResolvedName>> {
        let mut table = self.shared.table();
        if let Some(entry) = table.entries.get(host) {
            return Ok(Arc::clone(&entry.name));
        }
        self.add_thread(&mut table)?;
        let name = Arc::new(ResolvedName::new(host.to_owned()));
        if !known.is_empty() {
            name.found.store(Some(Arc::new(known.to_vec())));
        }
        let entry = Entry {
            name: Arc::clone(&name),
            due: Instant::now(),
            begun: None,
            busy: false,
            attempted: !known.is_empty(),
            suspect: false,
            is_discovered: table.discovered.contains(host),
            failed_before: false,
            warned: RateLimit::every(self.shared.settings.warning),
        };
        table.entries.insert(host.to_owned(), entry);
        self.shared.changed.notify_all();
        Ok(name)
    }

    /// Looks up these names of `discover` and of peers more often, and keeps more of their addresses.
    pub(crate) fn set_discovered(&self, hosts: BTreeSet<String>) {
        let mut table = self.shared.table();
        for (host, entry) in &mut table.entries {
            let was_discovered = std::mem::replace(&mut entry.is_discovered, hosts.contains(host));
            if entry.is_discovered && !was_discovered {
                entry.due = Instant::now();
            }
        }
        table.discovered = hosts;
        self.shared.changed.notify_all();
    }

    /// Looks up a name at once because a server at one of its addresses has failed: the name may
    /// have other addresses now. Its look-ups begin at least [`ResolverSettings::suspect`] apart.
    pub fn refresh(&self, host: &str) {
        let mut table = self.shared.table();
        let Some(entry) = table.entries.get_mut(host) else {
            return;
        };
        if entry.busy {
            entry.suspect = true;
            return;
        }
        let now = Instant::now();
        let soonest = entry
            .begun
            .map(|begun| begun + self.shared.settings.suspect);
        let soonest = soonest.map_or(now, |soonest| soonest.max(now));
        if soonest < entry.due {
            entry.due = soonest;
            self.shared.changed.notify_all();
        }
    }

    /// Waits until each name has been looked up once, for at most `timeout`. Returns the names that
    /// are not resolved.
    pub fn resolve_first(&self, timeout: Duration) -> Vec<String> {
        let clock = self.shared.clock;
        let deadline = clock.now() + timeout;
        let mut table = self.shared.table();
        while table.entries.values().any(|entry| !entry.attempted) {
            let left = deadline.since(clock.now());
            if left.is_zero() {
                break;
            }
            let waited = self.shared.changed.wait_timeout(table, left);
            table = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let unresolved = |entry: &&Entry| entry.name.found.load().is_none();
        let mut hosts: Vec<_> = table
            .entries
            .values()
            .filter(unresolved)
            .map(|entry| entry.name.host.clone())
            .collect();
        hosts.sort();
        hosts
    }

    /// Keeps only the names in `used`. Older generations of the configuration keep the last
    /// addresses of theirs.
    pub fn retain(&self, used: &BTreeSet<String>) {
        let mut table = self.shared.table();
        table.entries.retain(|host, _| used.contains(host));
    }

    /// Starts another thread if there are more names than threads, up to the limit.
    fn add_thread(&self, table: &mut Table) -> io::Result<()> {
        let max_threads = self.shared.settings.max_threads;
        if table.threads >= max_threads.min(table.entries.len() + 1) {
            return Ok(());
        }
        let shared = Arc::clone(&self.shared);
        let spawned = thread::Builder::new()
            .name("resolve".to_owned())
            .spawn(move || shared.work());
        match spawned {
            Ok(_) => table.threads += 1,
            // The running threads do its work too, only later.
            Err(error) if table.threads > 0 => log::debug!("no further thread: {error}"),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Drop for Resolver {
    /// The threads end by themselves, each after its look-up.
    fn drop(&mut self) {
        self.shared.table().ended = true;
        self.shared.changed.notify_all();
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let table = self.shared.table();
        f.debug_list().entries(table.entries.keys()).finish()
    }
}

/// The system's resolver, in its order of preference.
fn look_up(host: &str) -> io::Result<Vec<IpAddr>> {
    Ok((host, 0).to_socket_addrs()?.map(|at| at.ip()).collect())
}

struct Shared {
    settings: ResolverSettings,
    lookup: Box<Lookup>,
    on_change: Box<OnChange>,
    clock: Clock,
    table: Mutex<Table>,
    /// A name was added or looked up, or the resolver has ended.
    changed: Condvar,
}

#[derive(Default)]
struct Table {
    entries: HashMap<String, Entry>,
    discovered: BTreeSet<String>,
    threads: usize,
    ended: bool,
}

struct Entry {
    name: Arc<ResolvedName>,
    due: Instant,
    /// When its latest look-up began.
    begun: Option<Instant>,
    busy: bool,
    attempted: bool,
    /// Its addresses became suspect during the present look-up.
    suspect: bool,
    is_discovered: bool,
    /// Its latest look-up failed.
    failed_before: bool,
    warned: RateLimit,
}

impl Shared {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        while let Some(name) = self.next_due() {
            let found = (self.lookup)(&name.host);
            self.publish(&name, found);
        }
    }

    /// Waits for the next name that is due and marks it busy. `None`: the resolver has ended.
    fn next_due(&self) -> Option<Arc<ResolvedName>> {
        let mut table = self.table();
        loop {
            if table.ended {
                return None;
            }
            let idle = table.entries.values_mut().filter(|entry| !entry.busy);
            let now = Instant::now();
            let wait = match idle.min_by_key(|entry| entry.due) {
                Some(entry) if entry.due <= now => {
                    entry.busy = true;
                    entry.begun = Some(now);
                    return Some(Arc::clone(&entry.name));
                }
                next => next.map(|entry| entry.due - now),
            };
            table = match wait {
                Some(wait) => {
                    let waited = self.changed.wait_timeout(table, wait);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
                None => {
                    let waited = self.changed.wait(table);
                    waited.unwrap_or_else(PoisonError::into_inner)
                }
            };
        }
    }

    /// Publishes the result of a look-up and schedules the next one.
    fn publish(&self, name: &Arc<ResolvedName>, found: io::Result<Vec<IpAddr>>) {
        let before = name.addresses();
        let mut table = self.table();
        let entry = table.entries.get_mut(&name.host);
        // The name was removed meanwhile, or removed and added again.
        let Some(entry) = entry.filter(|entry| Arc::ptr_eq(&entry.name, name)) else {
            return;
        };
        let most = if entry.is_discovered {
            MAX_DISCOVERED
        } else {
            MAX_ADDRESSES
        };
        let found = found.and_then(|ips| in_stable_order(&before, &ips, most));
        let is_resolved = !before.is_empty() || found.is_ok();
        let mut pause = match is_resolved {
            true => self.settings.resolved,
            false => self.settings.unresolved,
        };
        if entry.is_discovered {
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
            // One failure is not reported: a packet was lost, or this process was paused.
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

/// The result of a look-up in a stable order, as name servers shuffle their answers: addresses that
/// the name had before come first, in their old order, then new ones.
fn in_stable_order(before: &[IpAddr], found: &[IpAddr], most: usize) -> io::Result<Vec<IpAddr>> {
    let kept = before.iter().filter(|ip| found.contains(ip));
    let mut ordered: Vec<IpAddr> = Vec::new();
    for &ip in kept.chain(found) {
        if ordered.len() < most && !ordered.contains(&ip) {
            ordered.push(ip);
        }
    }
    match ordered.is_empty() {
        true => Err(io::Error::other("the name has no address")),
        false => Ok(ordered),
    }
}

fn warn_unresolved(entry: &Entry, before: &[IpAddr], error: &io::Error, clock: Clock) {
    let host = &entry.name.host;
    if let Some(left_out) = entry.warned.admit(clock.now()) {
        match before {
            [] if entry.is_discovered => log::warn!("cannot resolve {host}: {error}{left_out}"),
            [] => log::warn!(
                "cannot resolve {host}: {error}; its targets are not used until it is resolved{left_out}"
            ),
            [ip] => log::warn!("cannot resolve {host}: {error}; still using {ip}{left_out}"),
            ips => {
                let ips = shown(ips);
                log::warn!("cannot resolve {host}: {error}; still using {ips}{left_out}");
            }
        }
    }
}

fn log_change(Change { host, from, to }: &Change) {
    match from.as_slice() {
        [] => log::info!("{host} is {}", shown(to)),
        from => log::info!("{host} has moved from {} to {}", shown(from), shown(to)),
    }
}

fn shown(ips: &[IpAddr]) -> String {
    let shown: Vec<String> = ips.iter().map(IpAddr::to_string).collect();
    shown.join(", ")
}

#[cfg(test)]
mod tests;
