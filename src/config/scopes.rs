//! Lists the keys that a service can set or inherit. The lists are generated from the declarations
//! of the settings.

use super::group_settings::GroupSettings;
use super::key::Scope;
use super::service_settings::ServiceSettings;

/// The configuration keys that each service sets for itself, and never inherits from the top level.
pub const OWN_KEYS: &[&str] = OWN.names.split_at(OWN.count).0;

/// The configuration keys that a named service inherits from the top level, unless it sets them.
pub const INHERITED_KEYS: &[&str] = INHERITED.names.split_at(INHERITED.count).0;

const OWN: Names = Names::with(Scope::Own);
const INHERITED: Names = Names::with(Scope::Inherited);

/// The nested tables of a service, with their scopes. They have no `settings!` declaration of their
/// own.
const TABLES: &[(&str, Option<Scope>)] = &[
    ("groups", Some(Scope::Own)),
    ("healthchecks", Some(Scope::Own)),
];

/// A list of key names that is built at compile time. Only the first `count` names are used.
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

/// Returns whether a named service can set the group setting `key` as a default for all its groups.
pub(super) fn is_for_all_groups(key: &str) -> bool {
    let mut scopes = GroupSettings::SCOPES.iter();
    scopes.any(|(name, scope)| *name == key && scope.is_some())
}

/// Returns whether the top level can set the group setting `key` as a default for all its groups.
/// `max_connections` is excluded, because at the top level it limits the whole process.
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
