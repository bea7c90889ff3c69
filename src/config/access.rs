//! Decides which addresses a service's `allow` and `deny` accept, together with their files. Also
//! checks these settings.

use std::net::IpAddr;
use std::sync::Arc;

use super::addresses::IpNetwork;
use super::list_files::ListFile;
use super::networks::{Listed, NetworkList};
use super::service_settings::ServiceSettings;
use super::table::Table;

/// The kind of host that an address belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Client,
    /// A load balancer that sends a PROXY protocol header. `deny_file` does not apply to its own
    /// address, because some published lists have the private networks.
    Balancer,
}

/// The reason why a service rejects an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    InDeny,
    InDenyFile,
    NotInAllow,
}

/// How much of a network a service rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    Whole,
    /// Some addresses. Several entries together may still cover all of them.
    Part,
}

/// The networks of one setting, with a part for each of its files. The parts are not merged, so that
/// services with different settings can share one file. No part is empty.
#[derive(Debug)]
struct Parts(Vec<Arc<Listed>>);

impl Parts {
    fn new(lists: impl IntoIterator<Item = Arc<Listed>>) -> Parts {
        let filled = lists.into_iter().filter(|it| !it.networks.is_empty());
        Parts(filled.collect())
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|it| it.sorted.contains(ip))
    }

    fn covers(&self, network: &IpNetwork) -> bool {
        self.0.iter().any(|it| it.sorted.covers(network))
    }

    fn overlaps(&self, network: &IpNetwork) -> bool {
        self.0.iter().any(|it| it.sorted.overlaps(network))
    }

    fn networks(&self) -> impl Iterator<Item = &IpNetwork> {
        self.0.iter().flat_map(|it| &it.networks)
    }

    /// Returns the networks of the parts that `other` does not share. Hundreds of services can name
    /// one long file, and comparing the file with itself for each of them would take seconds.
    fn networks_beyond<'a>(&'a self, other: &'a Parts) -> impl Iterator<Item = &'a IpNetwork> {
        let is_own = |part: &&Arc<Listed>| !other.0.iter().any(|it| Arc::ptr_eq(it, part));
        self.0.iter().filter(is_own).flat_map(|it| &it.networks)
    }
}

/// The lists that decide which addresses a service accepts.
#[derive(Debug)]
pub(crate) struct Access {
    allow: Parts,
    allow_file: Parts,
    deny: Parts,
    deny_file: Parts,
    deny_file_except: Parts,
}

impl Access {
    /// Takes the service's lists as they are now. Later reloads do not change the result.
    pub fn of(service: &ServiceSettings) -> Access {
        let of_files = |files: &[ListFile]| Parts::new(files.iter().map(|it| it.list().get()));
        Access {
            allow: Parts::new([service.allow.get()]),
            allow_file: of_files(&service.allow_file),
            deny: Parts::new([service.deny.get()]),
            deny_file: of_files(&service.deny_file),
            deny_file_except: Parts::new([service.deny_file_except.get()]),
        }
    }

    /// Returns why the address is rejected, or `None` if it is accepted.
    pub fn rejection(&self, ip: IpAddr, role: Role) -> Option<Rejection> {
        if self.deny.contains(ip) {
            Some(Rejection::InDeny)
        } else if role == Role::Client
            && self.deny_file.contains(ip)
            && !self.deny_file_except.contains(ip)
        {
            Some(Rejection::InDenyFile)
        } else if self.allows_all() || self.allow.contains(ip) || self.allow_file.contains(ip) {
            None
        } else {
            Some(Rejection::NotInAllow)
        }
    }

    /// Returns a sentence that says why a client with this address is rejected, or `None` if it is
    /// accepted.
    pub fn explain(&self, ip: IpAddr) -> Option<String> {
        let (key, parts) = match self.rejection(ip, Role::Client)? {
            Rejection::InDeny => ("deny", &self.deny),
            Rejection::InDenyFile => ("deny_file", &self.deny_file),
            Rejection::NotInAllow if self.allow_file.is_empty() => {
                return Some("no entry of allow has this address".to_owned());
            }
            Rejection::NotInAllow => {
                return Some("no entry of allow or allow_file has this address".to_owned());
            }
        };
        let entry = parts.0.iter().find_map(|it| it.sorted.widest_with(ip))?;
        Some(format!("{key} has {entry}"))
    }

    /// Returns how much of `network` is rejected, with a sentence that says why. Returns `None` if all
    /// its clients are accepted.
    pub fn explain_network(&self, network: &IpNetwork) -> Option<(Extent, String)> {
        let except = &self.deny_file_except;
        let denied = [("deny", &self.deny), ("deny_file", &self.deny_file)];
        let allowed = [("allow", &self.allow), ("allow_file", &self.allow_file)];
        if self.denies(network) {
            let (key, parts) = denied.into_iter().find(|it| it.1.covers(network))?;
            let entry = parts
                .0
                .iter()
                .filter_map(|it| it.sorted.widest_with(network.address));
            let entry = entry.min_by_key(|it| it.prefix)?;
            return Some((Extent::Whole, format!("{key} has {entry}")));
        }
        if !self.allows_all() && !allowed.iter().any(|it| it.1.covers(network)) {
            let part = allowed.into_iter().find_map(|(key, parts)| {
                let entry = parts.networks().find(|it| network.covers(it))?;
                Some((
                    Extent::Part,
                    format!("{key} has only parts of this network, such as {entry}"),
                ))
            });
            let none = "no entry of allow or allow_file has an address of this network";
            return part.or_else(|| Some((Extent::Whole, none.to_owned())));
        }
        let why = if let Some(entry) = self.deny.networks().find(|it| network.covers(it)) {
            format!("deny has parts of this network, such as {entry}")
        } else if !self.deny_file.overlaps(network) || except.covers(network) {
            return None;
        } else if self.deny_file.covers(network) {
            "deny_file has this network, and deny_file_except has only parts of it".to_owned()
        } else {
            let applies = |it: &&IpNetwork| network.covers(it) && !except.covers(it);
            let entry = self.deny_file.networks().find(applies)?;
            format!("deny_file has parts of this network, such as {entry}")
        };
        Some((Extent::Part, why))
    }

    fn allows_all(&self) -> bool {
        self.allow.is_empty() && self.allow_file.is_empty()
    }

    /// Returns whether `deny` has all of `network`.
    pub(super) fn is_in_deny(&self, network: &IpNetwork) -> bool {
        self.deny.covers(network)
    }

    /// Returns whether `deny` or `deny_file` rejects every client in `network`.
    pub(super) fn denies(&self, network: &IpNetwork) -> bool {
        self.deny.covers(network)
            || (self.deny_file.covers(network) && !self.deny_file_except.overlaps(network))
    }

    /// Returns whether `allow` or `allow_file` has entries, and all of them are denied.
    pub(super) fn denies_all_allowed(&self) -> bool {
        let mut allowed = self.allow.networks().chain(self.allow_file.networks());
        !self.allows_all() && allowed.all(|it| self.denies(it))
    }

    /// Returns whether some client in `network` may be accepted.
    fn admits_part_of(&self, network: &IpNetwork) -> bool {
        (self.allows_all() || self.allow.overlaps(network) || self.allow_file.overlaps(network))
            && !self.denies(network)
    }
}

impl ServiceSettings {
    /// Returns the lists of `allow`, `deny` and their files.
    pub fn access_lists(&self) -> impl Iterator<Item = NetworkList> {
        let files = self.allow_file.iter().chain(&self.deny_file);
        [self.allow.clone(), self.deny.clone()]
            .into_iter()
            .chain(files.map(ListFile::list))
    }
}

/// Returns whether a service inherits the top level's `allow_file`. It does not if its own `allow` has
/// entries, because the file would open the service to further clients.
pub(super) fn inherits_allow_file(table: &Table<'_>) -> bool {
    table.own("allow").is_none() || table.elements_of("allow").is_empty()
}

/// Reports each file without entries in a service's own `allow_file`.
pub(super) fn check_allow_files(table: &Table<'_>, config: &ServiceSettings) {
    let Some(entry) = table.own("allow_file") else {
        return;
    };
    for file in &config.allow_file {
        if let Err(why) = file.expect_entries() {
            entry.error(format!("{why}; to accept all clients, remove allow_file"));
        }
    }
}

/// Warns if a service's own lists admit clients that the top level's lists reject. A service's
/// setting replaces the top level's, but operators often expect it to be added. The reverse holds
/// for a service's own `allow_file`, which does not replace the top level's `allow`.
pub(super) fn warn_of_replaced_lists(
    table: &Table<'_>,
    config: &ServiceSettings,
    top: &ServiceSettings,
) {
    if config.name.is_none() {
        return;
    }
    let (own, top) = (Access::of(config), Access::of(top));
    let gets_in = |network: &&IpNetwork| own.admits_part_of(network);
    for (key, of_service, of_top) in [
        ("deny", &own.deny, &top.deny),
        ("deny_file", &own.deny_file, &top.deny_file),
    ] {
        if let Some(entry) = table.own(key)
            && let Some(network) = of_top.networks_beyond(of_service).find(gets_in)
        {
            entry.warn(format!("replaces the top level's {key}, so {network} may use this service; to keep it out, list it here too"));
        }
    }
    if let Some(entry) = table.own("allow_file")
        && !own.allow_file.is_empty()
        && table.own("allow").is_none()
        && let Some(network) = own.allow.networks().find(gets_in)
    {
        entry.warn(format!("adds to the top level's allow, so {network} may use this service too; to prevent that, set allow = [] here, or else repeat the top level's value"));
    }
    for (key, of_service, of_top) in [
        ("allow", &own.allow, &top.allow),
        ("allow_file", &own.allow_file, &top.allow_file),
    ] {
        let Some(entry) = table.own(key).filter(|_| !of_top.is_empty()) else {
            continue;
        };
        let mut admitted = of_service.networks_beyond(of_top).filter(gets_in);
        let added = admitted.find(|it| !top.allow.covers(it) && !top.allow_file.covers(it));
        if added.is_some() || own.allows_all() {
            let added = added.map_or("every address".to_owned(), ToString::to_string);
            entry.warn(format!("replaces the top level's {key}, so {added} may use this service; if that is meant, set {key} in each service instead"));
        }
    }
}
