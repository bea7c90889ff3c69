//! Which keys a service can have. The lists follow from the declarations of the settings.

use super::group_settings::GroupSettings;
use super::key::Scope;
use super::service_settings::ServiceSettings;

/// The keys that each service has for itself.
pub const OWN_KEYS: &[&str] = OWN.names.split_at(OWN.count).0;

/// The keys that a named service takes from the top level, unless it sets them.
pub const INHERITED_KEYS: &[&str] = INHERITED.names.split_at(INHERITED.count).0;

const OWN: Names = Names::with(Scope::Own);
const INHERITED: Names = Names::with(Scope::Inherited);

/// The tables in a service.
const TABLES: &[(&str, Option<Scope>)] = &[
    ("groups", Some(Scope::Own)),
    ("healthchecks", Some(Scope::Own)),
];

/// A list of keys that is made at compile time.
struct Names {
    names: [&'static str; ServiceSettings::KEYS.len() + TABLES.len() + GroupSettings::KEYS.len()],
    count: usize,
}

impl Names {
    const fn with(scope: Scope) -> Names {
        let mut names = Names {
            names: [""; _],
            count: 0,
        };
        names.add(scope, ServiceSettings::SCOPES, Some(Scope::Inherited));
        names.add(scope, TABLES, None);
        names.add(scope, GroupSettings::SCOPES, None);
        names
    }

    const fn add(
        &mut self,
        wanted: Scope,
        mut keys: &[(&'static str, Option<Scope>)],
        default: Option<Scope>,
    ) {
        while let [(name, scope), rest @ ..] = keys {
            if let (Some(scope), _) | (None, Some(scope)) = (*scope, default)
                && scope as u8 == wanted as u8
            {
                self.names[self.count] = name;
                self.count += 1;
            }
            keys = rest;
        }
    }
}

/// Whether a named service can set this key of a group for all its groups.
pub(super) fn is_for_all_groups(key: &str) -> bool {
    let mut scopes = GroupSettings::SCOPES.iter();
    scopes.any(|(name, scope)| *name == key && scope.is_some())
}

/// The same for the top level, where `max_connections` limits the process.
pub(super) fn is_for_all_groups_at_top(key: &str) -> bool {
    is_for_all_groups(key) && key != "max_connections"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_follow_from_the_declarations() {
        for key in ServiceSettings::KEYS {
            assert_ne!(
                OWN_KEYS.contains(&key.name()),
                INHERITED_KEYS.contains(&key.name()),
                "{}",
                key.name()
            );
        }
        assert!(OWN_KEYS.contains(&"ports") && OWN_KEYS.contains(&"weight"));
        assert!(
            INHERITED_KEYS.contains(&"bind_addr") && INHERITED_KEYS.contains(&"send_proxy_udp")
        );
        for key in ["workers", "backup"] {
            assert!(
                !OWN_KEYS.contains(&key) && !INHERITED_KEYS.contains(&key),
                "{key}"
            );
        }
    }
}
