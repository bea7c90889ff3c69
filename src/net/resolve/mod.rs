//! Looks up the host names of targets and peers in the background.
//!
//! Threads look up whichever name is due next, and publish all its addresses in the
//! [`ResolvedName`], where the event loops read them. After a failed look-up the last addresses
//! remain. A look-up that hangs blocks one thread. The targets of a service share a few threads; a
//! name of `discover` or of a peer waits for no other.

mod lookups; // the threads, and what they publish
mod pool; // names that list only some of their addresses
mod system; // getaddrinfo

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;

use self::pool::Pool;
use crate::config::ServiceId;
use crate::logging::RateLimit;
use crate::util::clock::Clock;

/// Looks up a name; may block.
pub type Lookup = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// The same for a name that has had these addresses.
type LookupAgain = dyn Fn(&str, &[IpAddr]) -> io::Result<Vec<IpAddr>> + Send + Sync;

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
pub(crate) const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// What a name is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Use {
    /// Targets of this service.
    Target(ServiceId),
    /// `discover` or a peer. In containers they get new addresses at each start, so it is looked up often.
    Changing,
}

impl Use {
    fn max_addresses(self) -> usize {
        match self {
            Use::Target(_) => MAX_ADDRESSES,
            Use::Changing => MAX_DISCOVERED,
        }
    }
}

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
    /// Look-ups at the same time for the targets of one service, at least 1.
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
        Resolver::build(
            ResolverSettings::default(),
            Box::new(system::look_up),
            on_change,
        )
    }

    /// The same with other settings and another way to look up names.
    pub fn with(
        settings: ResolverSettings,
        lookup: Box<Lookup>,
        on_change: Box<OnChange>,
    ) -> Resolver {
        Resolver::build(
            settings,
            Box::new(move |host, _| system::not_empty(lookup(host)?)),
            on_change,
        )
    }

    fn build(
        settings: ResolverSettings,
        lookup: Box<LookupAgain>,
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
        self.shared.keep_a_thread_free(&mut table)?;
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
            used: table
                .uses
                .get(host)
                .copied()
                .unwrap_or(Use::Target(ServiceId::UNNAMED)),
            pool: Pool::of(&table.expected.remove(host).unwrap_or_default()),
            listing: None,
            has_too_many: false,
            failed_before: false,
            warned: RateLimit::every(self.shared.settings.warning),
        };
        table.entries.insert(host.to_owned(), entry);
        self.shared.changed.notify_all();
        Ok(name)
    }

    /// Says what each name is used for. Call it before the names are added.
    pub(crate) fn set_uses(&self, uses: BTreeMap<String, Use>) {
        let mut table = self.shared.table();
        for (host, entry) in &mut table.entries {
            // Other names are about to be removed, unless the reload fails.
            if let Some(&used) = uses.get(host)
                && std::mem::replace(&mut entry.used, used) != used
            {
                (entry.pool, entry.listing) = Default::default();
                if used == Use::Changing {
                    (entry.due, entry.attempted) = (Instant::now(), false);
                }
            }
        }
        table.uses = uses;
        self.shared.changed.notify_all();
    }

    /// The last process has found this address for a name that is not added yet. Half an answer does not
    /// remove it.
    pub(crate) fn expect(&self, host: String, ip: IpAddr) {
        self.shared
            .table()
            .expected
            .entry(host)
            .or_default()
            .push(ip);
    }

    /// What a name with [`Use::Changing`] lists, by the last answer. `None` while there are no answers.
    pub(crate) fn listing(&self, host: &str) -> Option<Vec<IpAddr>> {
        self.shared.table().entries.get(host)?.listing.clone()
    }

    /// A line for each name that has more addresses than are used.
    pub(crate) fn warnings(&self) -> BTreeSet<String> {
        let table = self.shared.table();
        let over = table.entries.iter().filter(|(_, entry)| entry.has_too_many);
        let line = |(host, entry): (_, &Entry)| {
            format!(
                "{host} has more than {} addresses; the others are not used",
                entry.used.max_addresses()
            )
        };
        over.map(line).collect()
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

struct Shared {
    settings: ResolverSettings,
    lookup: Box<LookupAgain>,
    on_change: Box<OnChange>,
    clock: Clock,
    table: Mutex<Table>,
    /// A name was added or looked up, or the resolver has ended.
    changed: Condvar,
}

#[derive(Default)]
struct Table {
    entries: HashMap<String, Entry>,
    uses: BTreeMap<String, Use>,
    expected: HashMap<String, Vec<IpAddr>>,
    /// The threads that are looking up a name.
    busy_threads: HashMap<Use, usize>,
    free_threads: usize,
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
    used: Use,
    /// These two are only for [`Use::Changing`].
    pool: Pool,
    listing: Option<Vec<IpAddr>>,
    has_too_many: bool,
    /// Its latest look-up failed.
    failed_before: bool,
    warned: RateLimit,
}

impl Shared {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
