//! Replaces node ids with host names in messages, for peers without `mac_address`. The ids of such
//! peers are generated and mean nothing to an operator, but Raft's messages contain only ids.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use arc_swap::ArcSwap;

/// The `host` of each peer that has no `mac_address`, by its node id. Such an id is derived from
/// the host, so an entry never changes. Removed peers keep their entries, because Raft's messages
/// may still mention them.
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
