//! The hosts of nodes without `mac_address`. Their ids are made up, and mean nothing to people. Raft knows only
//! ids, so they are replaced in a message before it is shown.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use arc_swap::ArcSwap;

/// By id. An id follows from its host, so an entry never changes. Removed peers stay: Raft still names them.
static HOSTS: LazyLock<ArcSwap<BTreeMap<String, String>>> = LazyLock::new(ArcSwap::default);

pub(crate) fn add(id: &str, host: &str) {
    HOSTS.rcu(|known| {
        let mut hosts = BTreeMap::clone(known);
        hosts.insert(id.to_owned(), host.to_owned());
        hosts
    });
}

pub(crate) fn with_hosts(mut text: String) -> String {
    for (id, host) in HOSTS.load().iter() {
        if text.contains(id) {
            text = text
                .replace(&format!("{id} ({host})"), host)
                .replace(id, host);
        }
    }
    text
}
