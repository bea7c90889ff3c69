//! Combines `allow` with `allow_file`, and `deny` with `deny_file`, and checks these settings.

use std::net::IpAddr;
use std::sync::Arc;

use super::addresses::IpNetwork;
use super::list_files::ListFile;
use super::networks::{Listed, MAX_NETWORKS, NetworkList};
use super::service_settings::ServiceSettings;
use super::table::Table;

/// The networks of `allow` or `deny`, and those of its file. Each part has the key of its setting.
/// The parts are not merged, so that services with different lists can share one file.
#[derive(Debug)]
pub(crate) struct AccessList(Vec<(&'static str, Arc<Listed>)>);

impl AccessList {
    fn new(keys: [&'static str; 2], list: &NetworkList, file: Option<&ListFile>) -> AccessList {
        let parts = keys.into_iter().zip([Some(list), file.map(|it| &it.list)]);
        let parts = parts.filter_map(|(key, list)| Some((key, list?.get())));
        AccessList(parts.filter(|it| !it.1.networks.is_empty()).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the key of the setting that has a network with `ip`.
    pub fn key_with(&self, ip: IpAddr) -> Option<&'static str> {
        let found = self.0.iter().find(|it| it.1.sorted.contains(ip));
        found.map(|it| it.0)
    }

    /// Returns all networks, each with the key of its setting.
    pub fn networks(&self) -> impl Iterator<Item = (&'static str, &IpNetwork)> {
        let parts = self.0.iter();
        parts.flat_map(|(key, list)| list.networks.iter().map(|it| (*key, it)))
    }

    /// Returns whether one of the networks contains all of `network`.
    pub(super) fn covers(&self, network: &IpNetwork) -> bool {
        self.0.iter().any(|it| it.1.sorted.covers(network))
    }

    fn overlaps(&self, network: &IpNetwork) -> bool {
        self.0.iter().any(|it| it.1.sorted.overlaps(network))
    }

    /// Returns the networks of the setting `key`.
    fn of_key(&self, key: &str) -> &[IpNetwork] {
        let found = self.0.iter().find(|it| it.0 == key);
        found.map_or_default(|it| &it.1.networks[..])
    }
}

pub(super) const ALLOW_KEYS: [&str; 2] = ["allow", "allow_file"];
pub(super) const DENY_KEYS: [&str; 2] = ["deny", "deny_file"];

impl ServiceSettings {
    /// Returns the networks whose clients are accepted. If there are none, all clients are.
    pub fn allowed(&self) -> AccessList {
        AccessList::new(ALLOW_KEYS, &self.allow, self.allow_file.as_ref())
    }

    /// Returns the networks whose clients are rejected.
    pub fn denied(&self) -> AccessList {
        AccessList::new(DENY_KEYS, &self.deny, self.deny_file.as_ref())
    }

    /// Returns the lists of `allow`, `deny` and their files.
    pub fn access_lists(&self) -> impl Iterator<Item = &NetworkList> {
        let files = self.allow_file.iter().chain(&self.deny_file);
        [&self.allow, &self.deny]
            .into_iter()
            .chain(files.map(|it| &it.list))
    }
}

/// Reports an `allow_file` without entries, and lists that are too long together with their files.
pub(super) fn check_files(table: &Table<'_>, config: &ServiceSettings) {
    if let Some(file) = config.allow_file.as_ref().filter(|it| it.list.is_empty())
        && let Some(entry) = table.own("allow_file")
    {
        entry.error(format!(
            "{file} is empty, as after a failed download; to accept all clients, remove allow_file"
        ));
    }
    for (keys, list) in [(ALLOW_KEYS, config.allowed()), (DENY_KEYS, config.denied())] {
        let Some(entry) = keys.iter().find_map(|key| table.own(key)) else {
            continue;
        };
        let [listed, of_file] = keys.map(|key| list.of_key(key));
        let further = listed
            .iter()
            .filter(|it| of_file.binary_search(it).is_err());
        let count = of_file.len() + further.count();
        if count > MAX_NETWORKS {
            let [key, file_key] = keys;
            entry.error(format!(
                "{key} and {file_key} have {count} networks together, expected at most {MAX_NETWORKS}"
            ));
        }
    }
}

/// Warns if a service's own lists admit clients that the top level's lists reject. A service's
/// setting replaces the top level's, but operators often expect it to be added. The reverse holds
/// for a service's own `allow`, which does not replace the top level's `allow_file`.
pub(super) fn warn_of_replaced_lists(
    table: &Table<'_>,
    config: &ServiceSettings,
    top: &ServiceSettings,
) {
    if config.name.is_none() {
        return;
    }
    let (allow, deny) = (config.allowed(), config.denied());
    let (top_allow, top_deny) = (top.allowed(), top.denied());
    let gets_in = |network: &&IpNetwork| {
        !deny.covers(network) && (allow.is_empty() || allow.overlaps(network))
    };
    for key in DENY_KEYS {
        if let Some(entry) = table.own(key)
            && let Some(network) = top_deny.of_key(key).iter().find(gets_in)
        {
            entry.warn(format!("replaces the top level's {key}, so {network} may use this service; to keep it out, list it here too"));
        }
    }
    let [list, file] = ALLOW_KEYS;
    for (own, inherited, none) in [(list, file, r#""""#), (file, list, "[]")] {
        if let Some(entry) = table.own(own).filter(|_| !allow.of_key(own).is_empty())
            && table.own(inherited).is_none()
            && let Some(network) = allow.of_key(inherited).iter().find(gets_in)
        {
            entry.warn(format!("adds to the top level's {inherited}, so {network} may use this service too; to prevent that, set {inherited} = {none} here, or else repeat the top level's value"));
        }
    }
    for key in ALLOW_KEYS {
        let Some(entry) = table.own(key).filter(|_| !top_allow.of_key(key).is_empty()) else {
            continue;
        };
        let mut admitted = allow.of_key(key).iter().filter(gets_in);
        let added = admitted.find(|it| !top_allow.covers(it));
        if added.is_some() || allow.is_empty() {
            let added = added.map_or("every address".to_owned(), ToString::to_string);
            entry.warn(format!("replaces the top level's {key}, so {added} may use this service; if that is meant, set {key} in each service instead"));
        }
    }
}
