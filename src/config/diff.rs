//! The settings of a configuration written out, and what a reload changes in them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::addresses::show_ports;
use super::choices::Protocol;
use super::group_settings::{GroupConfig, GroupId};
use super::groups::{Origin, WholeGroup};
use super::healthchecks::{HealthCheck, HttpCheck};
use super::key::TakesEffect;
use super::peer_settings::{Peer, PeerRole};
use super::portmap::show_targets;
use super::services::{INHERITED_KEYS, OWN_KEYS};
use super::settings::Config;
use super::value::Setting;

/// Every setting that applies except `ports`, as logs and pages may show it.
pub fn shown_settings(config: &Config) -> Vec<(String, String)> {
    let mut settings = top_settings(config, &["ports"]);
    for service in &config.services {
        settings.extend(service_settings(service, &[]));
    }
    for group in &config.groups {
        let path = format!("{}.", config.path_of(group));
        settings.extend(group.settings(&path).into_iter().map(|mut setting| {
            if setting.key.name() == "portmap" {
                setting.shown = show_targets(&group.targets, &group.udp_targets);
            }
            setting
        }));
        settings.extend(config.udp_of(group.id).settings(&path));
        settings.extend(config.place_of(group.id).clients.settings(&path));
        for (at, check) in group.healthchecks.iter().enumerate() {
            settings.extend(check_settings(&format!("{path}healthchecks[{at}]."), check));
        }
    }
    for (at, peer) in peers(config).iter().enumerate() {
        settings.extend(peer_settings(&format!("peers[{at}]."), peer));
    }
    let shown = settings.into_iter();
    shown.map(|setting| (setting.path, setting.shown)).collect()
}

fn top_settings(config: &Config, except: &[&str]) -> Vec<Setting> {
    let mut settings = config.settings("");
    settings.retain(|setting| !except.contains(&setting.key.pattern));
    settings.extend(config.raft_sockets.settings(""));
    settings
}

/// The settings that a named service can have for itself.
fn service_settings(service: &Config, except: &[&str]) -> Vec<Setting> {
    let mut settings = service.settings(&service.prefix());
    settings.retain(|Setting { key, .. }| {
        let is_own = OWN_KEYS.contains(&key.pattern) && key.pattern != "max_connections";
        (is_own || INHERITED_KEYS.contains(&key.pattern)) && !except.contains(&key.pattern)
    });
    settings
}

/// An HTTP check shows `http_tls` and its likes, any other `tls`. The contents of a PEM file count as a
/// part of its setting.
fn check_settings(path: &str, check: &HealthCheck) -> Vec<Setting> {
    let (mut settings, tls) = (check.settings(path), &check.tls);
    let has_http_name = |key: &str| {
        let mut of_http = HttpCheck::KEYS.iter();
        of_http.any(|it| it.name().strip_prefix("http_") == Some(key))
    };
    settings.extend(tls.settings(path).into_iter().map(|setting| {
        if check.http.is_some() && has_http_name(setting.key.name()) {
            Setting::none(path, setting.key)
        } else {
            setting
        }
    }));
    match &check.http {
        Some(http) => settings.extend(http.settings(path)),
        None => settings.extend(HttpCheck::KEYS.iter().map(|key| Setting::none(path, key))),
    }
    for setting in &mut settings {
        let contents = match (setting.key.name(), check.http.is_some()) {
            ("http_tls_ca_file", true) | ("tls_ca_file", false) => {
                tls.authorities.as_ref().map(ToString::to_string)
            }
            ("tls_cert_file", _) => tls.certificate.as_ref().map(ToString::to_string),
            _ => None,
        };
        if let Some(contents) = contents {
            setting.shown = format!("{} ({contents})", setting.shown);
            setting.value = Some(setting.shown.clone());
        }
    }
    settings
}

fn peers(config: &Config) -> Vec<(&Peer, &PeerRole)> {
    config.peers.iter().zip(&config.peer_roles).collect()
}

fn peer_settings(path: &str, (peer, role): &(&Peer, &PeerRole)) -> Vec<Setting> {
    let mut settings = peer.settings(path);
    settings.extend(role.settings(path));
    settings.extend(peer.ports.settings(&format!("{path}ports.")));
    settings
}

/// One difference between two configurations.
///
/// Displays as `groups.1.drain: false → true`, `ports: added 5283`, `groups.3: removed portmap
/// 192.0.2.3`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Path of the key, as in the file.
    pub key: String,
    /// The old value; `None` if something is added.
    pub from: Option<String>,
    /// The new value; `None` if something is removed.
    pub to: Option<String>,
    /// When it takes effect.
    pub takes_effect: TakesEffect,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.key)?;
        match (&self.from, &self.to) {
            (Some(from), Some(to)) => write!(f, "{from} → {to}"),
            (None, Some(to)) => write!(f, "added {to}"),
            (Some(from), None) => write!(f, "removed {from}"),
            (None, None) => f.write_str("unchanged"),
        }
    }
}

/// The differences between two configurations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Those that a reload applies, at once or for new connections.
    pub changed: Vec<Change>,
    /// Those that only a restart applies: a reload with any of them is refused.
    pub needs_restart: Vec<Change>,
}

/// What a reload from one configuration to another changes.
pub fn diff(old: &Config, new: &Config) -> Changes {
    let mut changes = Changes::default();
    for protocol in Protocol::ALL {
        changes.ports(protocol, old, new);
    }
    let ports = Protocol::ALL.map(Protocol::ports_key);
    changes.compare(top_settings(old, &ports), top_settings(new, &ports));
    if old.raft_bind_addr != new.raft_bind_addr {
        // The sockets follow from it.
        let sockets = new.raft_sockets.with_keys();
        let is_socket = |change: &Change| sockets.iter().any(|(key, _)| change.key == *key);
        changes.needs_restart.retain(|change| !is_socket(change));
    }
    changes.service(old, new);
    changes.named_services(old, new);
    changes.groups(old, new);
    changes.compare_elements("peers", &peers(old), &peers(new), peer_settings);
    changes
}

impl Changes {
    fn add(
        &mut self,
        key: impl Into<String>,
        takes_effect: TakesEffect,
        from: Option<String>,
        to: Option<String>,
    ) {
        let list = match takes_effect {
            TakesEffect::Restart => &mut self.needs_restart,
            TakesEffect::Live | TakesEffect::NewConnections => &mut self.changed,
        };
        list.push(Change {
            key: key.into(),
            from,
            to,
            takes_effect,
        });
    }

    /// Compares settings of the same keys, in the same order.
    fn compare(&mut self, old: Vec<Setting>, new: Vec<Setting>) {
        for (old, new) in old.into_iter().zip(new) {
            debug_assert_eq!(old.path, new.path, "both sides list the same keys");
            if old.value != new.value {
                let takes_effect = old.key.takes_effect;
                self.add(old.path, takes_effect, Some(old.shown), Some(new.shown));
            }
        }
    }

    /// Compares the elements of an array of tables, by position.
    fn compare_elements<T>(
        &mut self,
        path: &str,
        old: &[T],
        new: &[T],
        settings: fn(&str, &T) -> Vec<Setting>,
    ) {
        for at in 0..old.len().max(new.len()) {
            let path = format!("{path}[{at}]");
            let settings = |element: &T| settings(&format!("{path}."), element);
            match (old.get(at).map(settings), new.get(at).map(settings)) {
                (Some(old), Some(new)) => self.compare(old, new),
                (old, new) => {
                    self.add(path, TakesEffect::Live, old.map(summary), new.map(summary));
                }
            }
        }
    }

    fn ports(&mut self, protocol: Protocol, old: &Config, new: &Config) {
        let ports = |config: &Config| -> BTreeSet<u16> {
            config.ports_of(protocol).iter().copied().collect()
        };
        let (old_ports, new_ports) = (ports(old), ports(new));
        let mut add = |ports: BTreeSet<u16>, change: fn(String) -> [Option<String>; 2]| {
            if !ports.is_empty() {
                let [from, to] = change(show_ports(ports));
                self.add(
                    new.prefix() + protocol.ports_key(),
                    TakesEffect::Live,
                    from,
                    to,
                );
            }
        };
        add(&old_ports - &new_ports, |ports| [Some(ports), None]);
        add(&new_ports - &old_ports, |ports| [None, Some(ports)]);
        // Health checks try the single ports of a server, which stand for its ranges.
        let in_both = &old_ports & &new_ports;
        let (old_singles, new_singles) =
            (old.single_ports_of(protocol), new.single_ports_of(protocol));
        add(&in_both & &(new_singles - old_singles), |ports| {
            [
                Some(format!("{ports} in a range")),
                Some(format!("{ports} listed separately")),
            ]
        });
        add(&in_both & &(old_singles - new_singles), |ports| {
            [
                Some(format!("{ports} listed separately")),
                Some(format!("{ports} in a range")),
            ]
        });
    }

    fn named_services(&mut self, old: &Config, new: &Config) {
        let by_name = |config: &Config| -> BTreeMap<String, usize> {
            let names = config
                .services
                .iter()
                .filter_map(|it| it.service_name.clone());
            names.zip(0..).collect()
        };
        let (olds, news) = (by_name(old), by_name(new));
        for name in olds.keys().chain(news.keys()).collect::<BTreeSet<_>>() {
            let old = olds.get(name).map(|&at| &old.services[at]);
            let new = news.get(name).map(|&at| &new.services[at]);
            let (Some(old), Some(new)) = (old, new) else {
                let ports = |it: &Config| {
                    summary(
                        service_settings(it, &[])
                            .into_iter()
                            .filter(|it| it.key.pattern.ends_with("ports") && it.value.is_some())
                            .collect(),
                    )
                };
                self.add(
                    format!("services.{name}"),
                    TakesEffect::Live,
                    old.map(ports),
                    new.map(ports),
                );
                continue;
            };
            for protocol in Protocol::ALL {
                self.ports(protocol, old, new);
            }
            let except = ["ports", "udp_ports", "key"];
            self.compare(
                service_settings(old, &except),
                service_settings(new, &except),
            );
            if old.key != new.key {
                let [from, to] = [old, new].map(|it| it.key.as_ref().map(ToString::to_string));
                self.add(new.prefix() + "key", TakesEffect::NewConnections, from, to);
            }
            self.service(old, new);
        }
    }

    /// What a service has besides its keys.
    fn service(&mut self, old: &Config, new: &Config) {
        if old.bind_scopes != new.bind_scopes && old.bind_addrs == new.bind_addrs {
            let [from, to] = [old, new].map(|it| Some(format!("interfaces {:?}", it.bind_scopes)));
            self.add(new.prefix() + "bind_addr", TakesEffect::Live, from, to);
        }
        if let (Some(from), Some(to)) = (&old.discovery, &new.discovery) {
            self.group(&(new.prefix() + "discover"), from, to);
        }
    }

    /// Compares the settings of a group, except its targets.
    fn group(&mut self, path: &str, old: &WholeGroup, new: &WholeGroup) {
        let settings = |group: &WholeGroup| {
            let path = format!("{path}.");
            let mut settings = group.config.settings(&path);
            settings.retain(|setting| setting.key.pattern != "groups.N.portmap");
            settings.extend(group.udp.settings(&path));
            settings.extend(group.place.clients.settings(&path));
            settings
        };
        self.compare(settings(old), settings(new));
        let (old, new) = (&old.config.healthchecks, &new.config.healthchecks);
        self.compare_elements(&format!("{path}.healthchecks"), old, new, check_settings);
    }

    fn groups<'c>(&mut self, old: &'c Config, new: &'c Config) {
        let by_id = |config: &'c Config| -> BTreeMap<GroupId, &'c GroupConfig> {
            let groups = config.groups.iter();
            let is_discovered =
                |id| matches!(config.place_of(id).origin, Origin::Discovered { .. });
            let in_file = groups.filter(|group| !is_discovered(group.id));
            in_file.map(|group| (group.id, group)).collect()
        };
        let (old_groups, new_groups) = (by_id(old), by_id(new));
        let ids: BTreeSet<GroupId> = old_groups
            .keys()
            .chain(new_groups.keys())
            .copied()
            .collect();
        let shown = |group: &&GroupConfig| {
            format!(
                "portmap {}",
                show_targets(&group.targets, &group.udp_targets)
            )
        };
        for id in ids {
            let (from, to) = (old_groups.get(&id), new_groups.get(&id));
            let path = to
                .map(|it| new.path_of(it))
                .or(from.map(|it| old.path_of(it)));
            let path = path.unwrap_or_default();
            let (Some(&from), Some(&to)) = (from, to) else {
                self.add(path, TakesEffect::Live, from.map(shown), to.map(shown));
                continue;
            };
            let rest = |config: &'c Config| (config.udp_of(id), config.place_of(id));
            if from != to || rest(old) != rest(new) {
                self.portmap(&path, (old.service_of(id), from), (new.service_of(id), to));
                let [from, to] = [(old, from), (new, to)].map(|(config, group)| WholeGroup {
                    config: group.clone(),
                    udp: config.udp_of(id),
                    place: config.place_of(id).clone(),
                });
                self.group(&path, &from, &to);
            }
        }
    }

    /// Compares targets on ports that both configurations listen on: a port that is added or removed
    /// changes no group.
    fn portmap(&mut self, group: &str, old: (&Config, &GroupConfig), new: (&Config, &GroupConfig)) {
        let changed = Protocol::ALL.map(|protocol| {
            let mut ports = old.0.ports_of(protocol).to_vec();
            ports.retain(|port| {
                new.0.ports_of(protocol).binary_search(port).is_ok()
                    && old.1.targets_of(protocol).get(port) != new.1.targets_of(protocol).get(port)
            });
            (protocol, ports)
        });
        if changed.iter().all(|(_, ports)| ports.is_empty()) {
            return;
        }
        let shown = |group: &GroupConfig| {
            let [tcp, udp] = changed.each_ref().map(|(protocol, ports)| {
                let mut targets = group.targets_of(*protocol).clone();
                targets.retain(|port, _| ports.binary_search(port).is_ok());
                targets
            });
            Some(show_targets(&tcp, &udp))
        };
        let key = format!("{group}.portmap");
        self.add(key, TakesEffect::NewConnections, shown(old.1), shown(new.1));
    }
}

/// The settings of an element in one line, without those that are not set.
fn summary(settings: Vec<Setting>) -> String {
    let set = settings.iter().filter(|setting| setting.shown != "none");
    let parts: Vec<String> = set
        .map(|setting| format!("{} {}", setting.key.name(), setting.shown))
        .collect();
    parts.join(", ")
}
