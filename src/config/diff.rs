//! Lists the settings of a configuration as text, and compares two configurations to show what a
//! reload changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::addresses::show_ports;
use super::choices::Protocol;
use super::group_settings::GroupSettings;
use super::healthchecks::{CommandKeys, HealthCheck, HttpCheck, HttpTlsKeys, KindOfCheck};
use super::key::TakesEffect;
use super::peer_settings::PeerSettings;
use super::portmap::show_targets;
use super::reference;
use super::service_settings::ServiceSettings;
use super::services::ServiceId;
use super::settings::ProcessSettings;
use super::value::Setting;
use crate::util::joined;

impl ProcessSettings {
    /// Returns the path and value of every setting except the top level's `ports`. Secrets are
    /// hidden, so logs and the statistics pages may show the result.
    pub fn shown(&self) -> Vec<(String, String)> {
        let mut settings = top_settings(self, &["ports"]);
        for service in self.named_services() {
            settings.extend(service_settings(service, &[]));
        }
        for group in &self.groups {
            let path = format!("{}.", group.path());
            settings.extend(group.settings(&path).into_iter().map(|mut setting| {
                if setting.key.name() == "portmap" {
                    setting.shown = show_targets(&group.targets, &group.udp_targets);
                }
                setting
            }));
            for (at, check) in group.healthchecks.iter().enumerate() {
                settings.extend(check_settings(&format!("{path}healthchecks[{at}]."), check));
            }
        }
        for (at, peer) in self.peers.iter().enumerate() {
            settings.extend(peer_settings(&format!("peers[{at}]."), peer));
        }
        let shown = settings.into_iter();
        shown.map(|setting| (setting.path, setting.shown)).collect()
    }
}

/// Returns the settings at the top of the file: those of the process and of the unnamed top-level
/// service. Service settings listed in `except` are left out.
fn top_settings(config: &ProcessSettings, except: &[&str]) -> Vec<Setting> {
    let mut settings = service_settings(config.top_level(), except);
    settings.extend(config.settings(""));
    settings.sort_by_cached_key(|setting| reference::position(setting.key));
    settings.extend(config.raft_sockets.settings(""));
    settings
}

fn service_settings(service: &ServiceSettings, except: &[&str]) -> Vec<Setting> {
    let mut settings = service.settings(&service.prefix());
    settings.retain(|setting| !except.contains(&setting.key.pattern));
    let expiration = settings.iter_mut().find(|it| it.key.name() == "expiration");
    if let Some(derived) = expiration.filter(|_| !service.has_expiration) {
        *derived = Setting::none(&service.prefix(), derived.key);
    }
    settings
}

/// Returns the settings of a health check. An HTTP check shows its TLS settings under the
/// `http_tls` names, other checks under the `tls` names. A setting that names a PEM file includes a
/// checksum of the contents, so a changed file appears as a changed setting.
fn check_settings(path: &str, check: &HealthCheck) -> Vec<Setting> {
    let (mut settings, tls) = (check.settings(path), &check.tls);
    let (http, command) = match &check.kind {
        KindOfCheck::Http(http) => (Some(http), None),
        KindOfCheck::Command(command) => (None, Some(command.clone())),
        KindOfCheck::Tcp | KindOfCheck::Udp => (None, None),
    };
    settings.extend(CommandKeys { command }.settings(path));
    let has_http_name = |key: &str| {
        let mut of_http = HttpTlsKeys::KEYS.iter();
        of_http.any(|it| it.name().strip_prefix("http_") == Some(key))
    };
    settings.extend(tls.settings(path).into_iter().map(|setting| {
        if http.is_some() && has_http_name(setting.key.name()) {
            Setting::none(path, setting.key)
        } else {
            setting
        }
    }));
    match http {
        Some(http) => {
            settings.extend([http.settings(path), tls.as_http_keys().settings(path)].concat())
        }
        None => {
            let keys = HttpCheck::KEYS.iter().chain(HttpTlsKeys::KEYS);
            settings.extend(keys.map(|key| Setting::none(path, key)));
        }
    }
    for setting in &mut settings {
        let contents = match (setting.key.name(), http) {
            ("http_tls_ca_file", Some(_)) | ("tls_ca_file", None) => {
                tls.authorities.as_ref().map(ToString::to_string)
            }
            ("tls_cert_file", _) => tls.certificate.as_ref().map(ToString::to_string),
            ("http_target", Some(http)) => {
                setting.shown = http.shown_target();
                None
            }
            _ => None,
        };
        if let Some(contents) = contents {
            setting.shown = format!("{} ({contents})", setting.shown);
            setting.value = Some(setting.shown.clone());
        }
    }
    settings
}

fn peer_settings(path: &str, peer: &PeerSettings) -> Vec<Setting> {
    let mut settings = peer.settings(path);
    for made_up in settings
        .iter_mut()
        .filter(|it| it.key.name() == "mac_address" && peer.mac_address.is_of_host())
    {
        made_up.value = None;
        "none".clone_into(&mut made_up.shown);
    }
    settings.extend(peer.ports.settings(&format!("{path}ports.")));
    settings
}

/// One difference between two configurations.
///
/// Displays as `groups.1.drain: false → true`, `ports: added 5283`, `groups.3: removed portmap
/// 192.0.2.3`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The path of the changed setting, such as `groups.1.drain`.
    pub key: String,
    /// The old value, or `None` if the change adds something.
    pub from: Option<String>,
    /// The new value, or `None` if the change removes something.
    pub to: Option<String>,
    /// When the change takes effect.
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
    /// The changes that a reload applies, either at once or for new connections.
    pub changed: Vec<Change>,
    /// The changes that need a restart. A reload is refused if there are any.
    pub needs_restart: Vec<Change>,
}

/// Returns the differences that a reload from `old` to `new` would make.
pub(crate) fn changes(old: &ProcessSettings, new: &ProcessSettings) -> Changes {
    let mut changes = Changes::default();
    for protocol in Protocol::ALL {
        changes.ports(protocol, old.top_level(), new.top_level());
    }
    let except = ["ports", "udp_ports", "allow_file", "deny_file"];
    changes.compare(top_settings(old, &except), top_settings(new, &except));
    changes.list_files(old, new);
    if old.raft_bind_addr != new.raft_bind_addr {
        // `raft_bind_addr` has changed, which also changes the four Raft sockets that default to
        // it. Report only the one change, and leave out the sockets.
        let sockets = new.raft_sockets.with_keys();
        let is_socket = |change: &Change| sockets.iter().any(|(key, _)| change.key == *key);
        changes.needs_restart.retain(|change| !is_socket(change));
    }
    changes.interfaces(old.top_level(), new.top_level());
    let [from, to] = [old, new].map(|it| it.group_model(ServiceId::UNNAMED));
    changes.group_model(from, to);
    changes.named_services(old, new);
    changes.groups(old, new);
    changes.order_of_groups(old, new);
    changes.compare_elements("peers", &old.peers, &new.peers, peer_settings);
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

    /// Records a change for each setting whose value differs. `old` and `new` must list the same
    /// keys in the same order.
    fn compare(&mut self, old: Vec<Setting>, new: Vec<Setting>) {
        for (old, new) in old.into_iter().zip(new) {
            debug_assert_eq!(old.path, new.path, "both sides list the same keys");
            if old.value != new.value {
                let takes_effect = old.key.takes_effect;
                // An unset key is shown as a description of its default. Cut that description at
                // its first semicolon, because the rest is an explanation that would obscure the
                // change.
                let [from, to] = [&old, &new].map(|it| match it.shown.split_once("; ") {
                    Some((default, _)) if it.value.is_none() => default.to_owned(),
                    _ => it.shown.clone(),
                });
                self.add(old.path, takes_effect, Some(from), Some(to));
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

    fn ports(&mut self, protocol: Protocol, old: &ServiceSettings, new: &ServiceSettings) {
        let ports = |config: &ServiceSettings| -> BTreeSet<u16> {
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
        // Also report ports that move into or out of a range. This matters because health checks by
        // default test only the individually listed ports, if there are any.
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

    fn named_services(&mut self, old: &ProcessSettings, new: &ProcessSettings) {
        let both = old.named_services().iter().chain(new.named_services());
        let ids: BTreeMap<_, _> = both
            .filter_map(|it| Some((it.name.as_ref()?, it.id)))
            .collect();
        for (name, id) in ids {
            let (from, to) = (old.service(id), new.service(id));
            let (Some(from), Some(to)) = (from, to) else {
                let [from, to] = [from, to].map(|it| it.map(|it| ports_summary(it)));
                self.add(format!("services.{name}"), TakesEffect::Live, from, to);
                continue;
            };
            for protocol in Protocol::ALL {
                self.ports(protocol, from, to);
            }
            let except = ["ports", "udp_ports", "key", "allow_file", "deny_file"];
            self.compare(
                service_settings(from, &except),
                service_settings(to, &except),
            );
            if from.key != to.key {
                let [old, new] = [from, to].map(|it| it.key.as_ref().map(ToString::to_string));
                self.add(to.prefix() + "key", TakesEffect::NewConnections, old, new);
            }
            self.interfaces(from, to);
            self.group_model(old.group_model(id), new.group_model(id));
        }
    }

    /// Records the files that came and went in each `allow_file` and `deny_file`, and how many networks
    /// came and went in the other files. Files are compared by path, so their order does not matter. A
    /// change that several services share is listed once, for the top level if that has it.
    fn list_files(&mut self, old: &ProcessSettings, new: &ProcessSettings) {
        let mut listed = BTreeSet::new();
        for to in &new.services {
            let Some(from) = old.service(to.id) else {
                continue;
            };
            for (key, old_files, new_files) in [
                ("allow_file", &from.allow_file, &to.allow_file),
                ("deny_file", &from.deny_file, &to.deny_file),
            ] {
                for path in old_files.iter().chain(new_files).map(|it| &it.path) {
                    let [before, now] =
                        [old_files, new_files].map(|all| all.iter().find(|it| it.path == *path));
                    if before == now || !listed.insert((key, path, before.is_some(), now.is_some()))
                    {
                        continue;
                    }
                    let shown = now.map(|now| match before {
                        Some(before) => now.describe_after(before),
                        None => now.to_string(),
                    });
                    let before = before.map(ToString::to_string);
                    self.add(to.prefix() + key, TakesEffect::Live, before, shown);
                }
            }
        }
    }

    /// Records a change if `bind_addr` has the same addresses, but a link-local address has a
    /// different interface.
    fn interfaces(&mut self, old: &ServiceSettings, new: &ServiceSettings) {
        if old.bind_scopes != new.bind_scopes && old.bind_addrs == new.bind_addrs {
            let [from, to] = [old, new].map(|it| Some(format!("interfaces {:?}", it.bind_scopes)));
            self.add(new.prefix() + "bind_addr", TakesEffect::Live, from, to);
        }
    }

    fn group_model(&mut self, old: Option<&GroupSettings>, new: Option<&GroupSettings>) {
        if let Some((old, new)) = old.zip(new) {
            let path = new.service.prefix() + "discover";
            self.group(&path, old, new);
            self.changed
                .retain(|it| it.key.strip_suffix(".name") != Some(&path));
        }
    }

    /// Compares the settings of a group, except its targets.
    fn group(&mut self, path: &str, old: &GroupSettings, new: &GroupSettings) {
        let settings = |group: &GroupSettings| {
            let path = format!("{path}.");
            let mut settings = group.settings(&path);
            settings.retain(|setting| setting.key.pattern != "groups.N.portmap");
            settings
        };
        self.compare(settings(old), settings(new));
        let (old, new) = (&old.healthchecks, &new.healthchecks);
        self.compare_elements(&format!("{path}.healthchecks"), old, new, check_settings);
    }

    /// Records a change if the groups that both files have appear in a different order. Only
    /// services with `key = "everybody"` are compared, because the order has no effect elsewhere.
    fn order_of_groups(&mut self, old: &ProcessSettings, new: &ProcessSettings) {
        let in_order = |file: &ProcessSettings, other: &ProcessSettings| {
            let paths: BTreeSet<String> = other.groups.iter().map(|it| it.path()).collect();
            let mut groups = Vec::from_iter(file.groups.iter().filter(|it| it.position > 0));
            groups.sort_by_key(|it| it.place_in_file());
            let mut names = BTreeMap::<String, Vec<String>>::new();
            for group in groups.iter().filter(|it| paths.contains(&it.path())) {
                names
                    .entry(group.service.prefix())
                    .or_default()
                    .push(group.handle());
            }
            names
        };
        let before = in_order(old, new);
        for (prefix, to) in in_order(new, old) {
            if let Some(from) = before.get(&prefix).filter(|from| **from != to) {
                let [from, to] =
                    [from, &to].map(|it| Some(format!("in the order {}", it.join(", "))));
                self.add(prefix + "groups", TakesEffect::Live, from, to);
            }
        }
    }

    fn groups(&mut self, old: &ProcessSettings, new: &ProcessSettings) {
        let [old, new] = [old, new].map(|config| {
            let in_file = config
                .groups
                .iter()
                .filter(|it| it.discovered_ip().is_none());
            BTreeMap::from_iter(in_file.map(|group| (group.id, group.as_ref())))
        });
        let shown = |group: &&GroupSettings| {
            format!(
                "portmap {}",
                show_targets(&group.targets, &group.udp_targets)
            )
        };
        // For a group that is in both files, use its path in the new file.
        let both: BTreeMap<_, _> = old.iter().chain(&new).collect();
        for (id, group) in both {
            match (old.get(id), new.get(id)) {
                (Some(from), Some(to)) if from == to => {}
                (Some(from), Some(to)) => {
                    self.portmap(&group.path(), from, to);
                    self.group(&group.path(), from, to);
                }
                (from, to) => self.add(
                    group.path(),
                    TakesEffect::Live,
                    from.map(shown),
                    to.map(shown),
                ),
            }
        }
    }

    /// Records a change if a group's targets differ. Only ports that both configurations listen on
    /// are compared, so adding or removing a listening port is not reported for every group.
    fn portmap(&mut self, group: &str, old: &GroupSettings, new: &GroupSettings) {
        if (&old.targets, &old.udp_targets) == (&new.targets, &new.udp_targets) {
            return;
        }
        let changed = Protocol::ALL.map(|protocol| {
            let mut ports = old.service.ports_of(protocol).to_vec();
            ports.retain(|port| {
                new.service.ports_of(protocol).binary_search(port).is_ok()
                    && old.targets_of(protocol).get(*port) != new.targets_of(protocol).get(*port)
            });
            (protocol, ports)
        });
        if changed.iter().all(|(_, ports)| ports.is_empty()) {
            return;
        }
        let shown = |group: &GroupSettings| {
            let [tcp, udp] = changed.each_ref().map(|(protocol, ports)| {
                let targets = group.targets_of(*protocol).iter();
                targets
                    .filter(|(port, _)| ports.binary_search(port).is_ok())
                    .collect()
            });
            Some(show_targets(&tcp, &udp))
        };
        let key = format!("{group}.portmap");
        self.add(key, TakesEffect::NewConnections, shown(old), shown(new));
    }
}

/// Formats a service's port settings as one line.
fn ports_summary(service: &ServiceSettings) -> String {
    let mut settings = service_settings(service, &[]);
    settings.retain(|it| it.key.pattern.ends_with("ports") && it.value.is_some());
    summary(settings)
}

/// Formats settings as one line of names and values, leaving out those that are not set.
fn summary(settings: Vec<Setting>) -> String {
    let set = settings
        .iter()
        .filter(|setting| setting.value.is_some() && setting.shown != "none");
    joined(set.map(|setting| format!("{} {}", setting.key.name(), setting.shown)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::config::{Environment, read_text};

    /// Returns the changes between an old and a new test configuration. Each element of `files`
    /// holds the extra lines of one configuration: a line for the top level, and a line for the
    /// service `a`.
    fn changed(files: [(&str, &str); 2]) -> Vec<String> {
        let [old, new] = files.map(|(top, own)| {
            let text = format!("{top}\n[services.a]\nports = [1]\nservers = ['192.0.2.1']\n{own}");
            read_text(&text, Path::new("test"), &Environment::default())
                .unwrap()
                .config
        });
        super::changes(&old, &new)
            .changed
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn only_an_expiration_from_the_file_is_a_change() {
        let (short, long) = ("expiration = 5", "expiration = 9");
        assert_eq!(
            changed([("", short), ("", long)]),
            ["services.a.expiration: 5 s → 9 s"]
        );
        assert_eq!(
            changed([(short, ""), (long, "")]),
            ["expiration: 5 s → 9 s", "services.a.expiration: 5 s → 9 s"]
        );
        assert_eq!(
            changed([("", short), ("", "sticky = false")]),
            [
                "services.a.expiration: 5 s → none",
                "services.a.sticky: true → false"
            ]
        );
    }
}
