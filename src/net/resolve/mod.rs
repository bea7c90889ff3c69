//! Looks up the host names of targets and peers in the background.
//!
//! Each thread looks up the name that is due next, and stores its addresses in the
//! [`ResolvedName`], from which the event loops read them. If a look-up fails, the previous
//! addresses stay in use.
//!
//! A look-up that hangs blocks one thread. The targets of one service share a few threads. The
//! names of `discover` and of peers never wait for another name's look-up.

mod address_info; // calls getaddrinfo
mod lookups; // the threads that look names up and store the results
mod name_server; // tells a DNS outage from a name without addresses
mod pool; // collects all addresses of a name whose DNS answers list only some
mod system; // looks a name up, and asks DNS itself about missing addresses

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;

pub(crate) use self::address_info::AddressInfo;
use self::pool::Pool;
use crate::config::ServiceId;
use crate::logging::RateLimit;
use crate::util::clock::Clock;
use crate::util::locks::{Lock, ignore_poison};

/// A function that resolves a host name to its addresses. It may block.
#[cfg(test)]
pub type Lookup = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// A function that resolves a host name, given the addresses that the name had so far.
type LookupAgain = dyn Fn(&ResolvedName, &[IpAddr]) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// A callback that runs when the addresses of a host name have changed. The new addresses are
/// already visible in the [`ResolvedName`].
pub type OnChange = dyn Fn(&Change) + Send + Sync;

/// A change of the addresses to which a host name resolves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The host name whose addresses have changed.
    pub host: String,
    /// The previous addresses. Empty if the name had not been resolved before.
    pub from: Vec<IpAddr>,
    /// The addresses to which the name resolves now.
    pub to: Vec<IpAddr>,
}

/// Maximum number of addresses used for a target's host name. Further addresses are ignored.
const MAX_ADDRESSES: usize = 64;

/// Maximum number of addresses used for the host name of `discover` or of a peer.
const MAX_DISCOVERED: usize = 1_024;
/// Longest interval between look-ups of the host name of `discover` or of a peer.
pub(crate) const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// The purpose of a host name, which determines how it is looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Use {
    /// The host name belongs to a target of this service.
    Target(ServiceId),
    /// The host name belongs to `discover` or to a peer. Such names are looked up often, because
    /// containers get new addresses at each start.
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

/// The intervals between DNS look-ups, and the limit on concurrent look-ups.
#[derive(Clone, Copy, Debug)]
pub struct ResolverSettings {
    /// Interval between look-ups of a name that has been resolved.
    pub resolved: Duration,
    /// Interval between look-ups of a name that has not been resolved yet.
    pub unresolved: Duration,
    /// Shortened interval between look-ups of a name whose addresses may be outdated. It applies
    /// after a server with this name has failed, and after a first failed look-up.
    pub suspect: Duration,
    /// Minimum interval between warnings that the same name cannot be resolved.
    pub warning: Duration,
    /// Maximum number of concurrent look-ups for the targets of one service. Must be at least 1.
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
    /// The host name as it is written in the configuration.
    pub host: String,
    /// The addresses from the last successful look-up; never an empty list. `None` until the name
    /// is resolved.
    pub found: ArcSwapOption<Vec<IpAddr>>,
    /// The name under which the host was last found: with its search domain, or an alias's target.
    full_name: ArcSwapOption<String>,
}

impl ResolvedName {
    /// Creates a host name that has no addresses yet.
    pub fn new(host: String) -> ResolvedName {
        ResolvedName {
            host,
            found: ArcSwapOption::empty(),
            full_name: ArcSwapOption::empty(),
        }
    }

    /// Returns the name's addresses, with the preferred address first. The list is empty until the
    /// name is resolved.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let answer = self.found.load();
        answer.as_deref().cloned().unwrap_or_default()
    }

    /// Returns the name's preferred address, or `None` until the name is resolved.
    #[cfg(test)]
    pub fn first(&self) -> Option<IpAddr> {
        let answer = self.found.load();
        answer.as_deref().and_then(|ips| ips.first().copied())
    }
}

/// Periodically looks up every host name in use, in background threads.
pub struct Resolver {
    shared: Arc<Shared>,
}

impl Resolver {
    /// Creates a resolver that uses `getaddrinfo`. No thread starts until the first name is added.
    pub fn new(on_change: Box<OnChange>) -> Resolver {
        Resolver::build(
            ResolverSettings::default(),
            Box::new(system::look_up),
            on_change,
        )
    }

    /// Creates a resolver with custom settings and a custom look-up function.
    #[cfg(test)]
    pub fn with(
        settings: ResolverSettings,
        lookup: Box<Lookup>,
        on_change: Box<OnChange>,
    ) -> Resolver {
        Resolver::build(
            settings,
            Box::new(move |name, _| system::not_empty(lookup(&name.host)?)),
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

    /// Returns the shared entry for a host name. A new name is added, and is due for its first
    /// look-up at once.
    ///
    /// # Errors
    /// When no thread could be started.
    pub fn get(&self, host: &str) -> io::Result<Arc<ResolvedName>> {
        self.get_or_add(host, &[])
    }

    /// Returns the addresses that are known for `host` now, without waiting for a look-up.
    pub(crate) fn addresses_of(&self, host: &str) -> Vec<IpAddr> {
        self.get(host).map_or_default(|it| it.addresses())
    }

    /// Works like [`Resolver::get`], but a new name starts with the addresses `known` from another
    /// process. Those addresses apply until a look-up succeeds, and `resolve_first` does not wait
    /// for the name.
    pub(crate) fn get_or_add(&self, host: &str, known: &[IpAddr]) -> io::Result<Arc<ResolvedName>> {
        let mut table = self.shared.table.locked();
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

    /// Records the purpose of each host name. Call this before adding the names.
    pub(crate) fn set_uses(&self, uses: BTreeMap<String, Use>) {
        let mut table = self.shared.table.locked();
        for (host, entry) in &mut table.entries {
            // Leave names that are not in `uses` unchanged. The reloaded configuration lacks them,
            // but they are still needed if the reload fails.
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

    /// Records that the previous process had found `ip` for `host`. Call this before adding the
    /// host name. The name then keeps `ip` even if the first DNS answer lists only some of its
    /// addresses.
    pub(crate) fn expect(&self, host: String, ip: IpAddr) {
        self.shared
            .table
            .locked()
            .expected
            .entry(host)
            .or_default()
            .push(ip);
    }

    /// Returns the current addresses of a [`Use::Changing`] name, or an empty list if DNS reports
    /// that the name has none. Returns `None` before the first answer, and while look-ups fail
    /// repeatedly.
    pub(crate) fn listing(&self, host: &str) -> Option<Vec<IpAddr>> {
        self.shared
            .table
            .locked()
            .entries
            .get(host)?
            .listing
            .clone()
    }

    /// Returns a warning for each host name that has more addresses than the limit allows.
    pub(crate) fn warnings(&self) -> BTreeSet<String> {
        let table = self.shared.table.locked();
        let over = table.entries.iter().filter(|(_, entry)| entry.has_too_many);
        let line = |(host, entry): (_, &Entry)| {
            format!(
                "{host} has more than {} addresses; the others are not used",
                entry.used.max_addresses()
            )
        };
        over.map(line).collect()
    }

    /// Schedules an early look-up of `host`, because one of its servers has failed and may have a
    /// new address. Look-ups of one name still begin at least [`ResolverSettings::suspect`] apart.
    pub fn refresh(&self, host: &str) {
        let mut table = self.shared.table.locked();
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
        let mut table = self.shared.table.locked();
        while table.entries.values().any(|entry| !entry.attempted) {
            let left = deadline.since(clock.now());
            if left.is_zero() {
                break;
            }
            let waited = self.shared.changed.wait_timeout(table, left);
            table = ignore_poison(waited).0;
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

    /// Stops looking up the host names that are not in `used`. A `ResolvedName` that is still held
    /// elsewhere keeps its last addresses.
    pub fn retain(&self, used: &BTreeSet<String>) {
        let mut table = self.shared.table.locked();
        table.entries.retain(|host, _| used.contains(host));
    }
}

impl Drop for Resolver {
    /// Signals the resolver's threads to exit after their current look-ups, without waiting for
    /// them.
    fn drop(&mut self) {
        self.shared.table.locked().ended = true;
        self.shared.changed.notify_all();
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let table = self.shared.table.locked();
        f.debug_list().entries(table.entries.keys()).finish()
    }
}

struct Shared {
    settings: ResolverSettings,
    lookup: Box<LookupAgain>,
    on_change: Box<OnChange>,
    clock: Clock,
    table: Mutex<Table>,
    /// Notified when a name is added, rescheduled or looked up, and when the resolver is dropped.
    changed: Condvar,
}

#[derive(Default)]
struct Table {
    entries: HashMap<String, Entry>,
    uses: BTreeMap<String, Use>,
    expected: HashMap<String, Vec<IpAddr>>,
    /// Number of threads that are currently looking up a host name, by the name's [`Use`].
    busy_threads: HashMap<Use, usize>,
    free_threads: usize,
    ended: bool,
}

struct Entry {
    name: Arc<ResolvedName>,
    due: Instant,
    /// When the latest look-up of this name began.
    begun: Option<Instant>,
    busy: bool,
    attempted: bool,
    /// Whether `Resolver::refresh` was called during the running look-up. If so, the next look-up
    /// is scheduled early.
    suspect: bool,
    used: Use,
    /// The addresses collected from partial DNS answers. Only used for [`Use::Changing`].
    pool: Pool,
    /// The name's current addresses for `Resolver::listing`. Empty if DNS reports that there are
    /// none; `None` before the first answer and while look-ups fail repeatedly. Only used for
    /// [`Use::Changing`].
    listing: Option<Vec<IpAddr>>,
    has_too_many: bool,
    /// Whether the latest look-up of this name failed.
    failed_before: bool,
    warned: RateLimit,
}

#[cfg(test)]
mod tests;
