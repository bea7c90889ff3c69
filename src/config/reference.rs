//! Every key of the configuration file, in the order of the documentation.

use std::sync::LazyLock;

use super::group_settings::GroupSettings;
use super::healthchecks::{CommandKeys, HealthCheck, HttpCheck, HttpTlsKeys, TlsCheck};
use super::peer_settings::{PeerPorts, PeerSettings, RaftSockets};
use super::scopes::is_for_all_groups_at_top;
use super::service_settings::ServiceSettings;
use super::settings::ProcessSettings;

pub use super::key::{Absent, Key, TakesEffect};
pub use super::scopes::{INHERITED_KEYS, OWN_KEYS};

/// The order of topics in the documentation, where process and service settings are mixed. Each
/// entry is the first key of a topic. The topic continues with the keys declared after that key,
/// until the next key that is in this list.
const ORDER: &[&str] = &[
    "bind_addr",
    "listen_backlog",
    "expiration",
    "key_ipv6_prefix",
    "first_message_timeout",
    "stick_table_max_entries",
    "connect_timeout",
    "shutdown_grace",
    "allow",
    "send_proxy_ports",
    "transparent_listen",
    "bind_source",
    "stats_bind_socket",
    "raft_healthchecks_logs_bind_socket",
    "raft_heartbeat",
    "peers[].host",
    "peer_secret_file",
];

/// All keys of the configuration file, in the order of the documentation. The keys of nested tables
/// appear between the top-level keys.
pub static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let declared = [
        ServiceSettings::KEYS,
        GroupSettings::KEYS,
        HealthCheck::KEYS,
        CommandKeys::KEYS,
        TlsCheck::KEYS,
        HttpCheck::KEYS,
        HttpTlsKeys::KEYS,
        ProcessSettings::KEYS,
        RaftSockets::KEYS,
        PeerSettings::KEYS,
        PeerPorts::KEYS,
    ]
    .concat();
    let place = |key: &Key| ORDER.iter().position(|&first| first == key.pattern);
    let mut runs: Vec<&[Key]> = declared.chunk_by(|_, next| place(next).is_none()).collect();
    runs.sort_by_key(|run| place(&run[0]));
    runs.concat()
});

/// Returns the index of `key` in [`KEYS`].
pub(super) fn position(key: &Key) -> Option<usize> {
    KEYS.iter().position(|it| it.pattern == key.pattern)
}

/// Returns the key names that are valid directly in the table `pattern`, in the order of the
/// documentation. `pattern` is `""` for the top of the file, or a path such as `groups.N` or
/// `peers[]`.
pub(super) fn names_below(pattern: &str) -> Vec<&'static str> {
    let mut names = Vec::new();
    match pattern {
        "services" => return vec!["N"],
        "services.N" => return [OWN_KEYS, INHERITED_KEYS].concat(),
        _ => {}
    }
    for key in KEYS.iter() {
        let below = match pattern {
            "" => Some(key.pattern),
            _ => key
                .pattern
                .strip_prefix(pattern)
                .and_then(|rest| rest.strip_prefix('.')),
        };
        let name = below.and_then(|below| below.split(['.', '[']).next());
        names.extend(name.filter(|name| !names.contains(name)));
    }
    if pattern.is_empty() {
        let of_groups = GroupSettings::KEYS.iter().map(Key::name);
        names.extend(of_groups.filter(|name| is_for_all_groups_at_top(name)));
        names.extend(["healthchecks", "services"]);
    }
    names
}

/// Returns the generic path, such as `groups.N.weight`, under which `KEYS` lists the key `name` of
/// the table `pattern`. A named service's keys are listed under the same paths as the top level's.
/// A service's `healthchecks` are listed under `groups.N.healthchecks`.
pub(super) fn pattern_below(pattern: &str, name: &str) -> String {
    match (pattern, name) {
        ("" | "services.N", "healthchecks") => "groups.N.healthchecks".to_owned(),
        ("" | "services.N", _) => name.to_owned(),
        _ => format!("{pattern}.{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_declared_once() {
        for (at, key) in KEYS.iter().enumerate() {
            let later = &KEYS[at + 1..];
            assert!(later.iter().all(|other| other.pattern != key.pattern));
        }
    }

    #[test]
    fn names_are_known_only_below_their_table() {
        assert!(names_below("").contains(&"groups"));
        assert!(names_below("").contains(&"peers"));
        assert!(!names_below("").contains(&"backup"));
        assert!(names_below("groups.N").contains(&"healthchecks"));
        assert!(names_below("groups.N.healthchecks[]").contains(&"http_status"));
        assert_eq!(
            names_below("peers[]"),
            ["host", "mac_address", "witness", "ports"]
        );
        assert_eq!(names_below("peers[].ports").len(), 4);
    }
}
