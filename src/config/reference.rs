//! Every key of the configuration file, in the order of the documentation.

use std::sync::LazyLock;

use super::group_settings::{GroupClients, GroupConfig, GroupUdp};
use super::groups::SHARED_KEYS;
use super::healthchecks::{HealthCheck, HttpCheck, TlsCheck};
use super::peer_settings::{Peer, PeerPorts, PeerRole, RaftSockets};
use super::settings::Config;

pub use super::key::{Absent, Key, TakesEffect};
pub use super::services::{INHERITED_KEYS, OWN_KEYS};

/// Every key. The tables of the file stand between the keys at its top.
pub static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let mut keys = Config::KEYS.to_vec();
    for (next, tables) in [
        (
            "stats_bind_socket",
            [
                GroupConfig::KEYS,
                GroupUdp::KEYS,
                GroupClients::KEYS,
                HealthCheck::KEYS,
                TlsCheck::KEYS,
                HttpCheck::KEYS,
            ]
            .concat(),
        ),
        ("raft_heartbeat", RaftSockets::KEYS.to_vec()),
        (
            "peer_secret_file",
            [Peer::KEYS, PeerRole::KEYS, PeerPorts::KEYS].concat(),
        ),
    ] {
        let at = keys.iter().position(|key| key.pattern == next);
        let at = at.expect("the key is declared");
        keys.splice(at..at, tables);
    }
    keys
});

/// The names known directly below a pattern (`""` for the top of the file, `groups.N`,
/// `peers[]`), in the order of the documentation.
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
        names.extend(SHARED_KEYS.iter().chain(&["healthchecks", "services"]));
    }
    names
}

/// The pattern of a key in the table with this pattern. A service has the tables of the top level, and
/// both have the health checks of a group.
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
