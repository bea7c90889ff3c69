//! The groups that an operator has chosen for a command: one group, or all groups of a `--host`.

use std::net::{IpAddr, ToSocketAddrs};

use serde::{Deserialize, Serialize};

use crate::groups::{Group, Groups, Machine};

/// The operator's choice of groups. The running process looks the groups up when it carries out the
/// command, so a reload that is earlier in its queue cannot mix them up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum ChosenGroups {
    /// The group with this id or name.
    Group(String),
    /// All groups with a target that has the name `host`, or one of the `addresses`.
    Host {
        host: String,
        addresses: Vec<IpAddr>,
    },
}

impl ChosenGroups {
    /// Chooses all groups of `host` if a host is given, and otherwise `group`. Looks up the host's
    /// name, which may block.
    pub fn new((group, host): (&str, Option<&str>)) -> ChosenGroups {
        let Some(host) = host else {
            return ChosenGroups::Group(group.to_owned());
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        // Ignore lookup errors: a name that does not resolve here may still match a target's host name.
        let addresses = (&*host, 0)
            .to_socket_addrs()
            .into_iter()
            .flatten()
            .map(|it| it.ip().to_canonical())
            .collect();
        ChosenGroups::Host { host, addresses }
    }

    /// Returns the machine, if the choice is a `--host`.
    pub fn machine(&self) -> Option<Machine> {
        match self {
            ChosenGroups::Group(_) => None,
            ChosenGroups::Host { host, addresses } => Some(Machine::new(host, addresses)),
        }
    }

    /// Returns the chosen groups.
    ///
    /// # Errors
    /// No group matches, or several groups have the given name.
    pub fn find<'g>(&self, groups: &'g Groups) -> Result<Vec<&'g Group>, String> {
        match self {
            ChosenGroups::Group(wanted) => Ok(vec![groups.find(wanted)?]),
            ChosenGroups::Host { host, addresses } => groups.find_at(host, addresses),
        }
    }
}

/// Formats the choice as it is typed after `tcpffee drain`.
impl std::fmt::Display for ChosenGroups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ChosenGroups::Group(wanted) => f.write_str(wanted),
            ChosenGroups::Host { host, .. } => write!(f, "--host {host}"),
        }
    }
}
