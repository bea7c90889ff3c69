//! Creates the groups for the addresses that `discover` finds.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

use super::addresses::{Host, TargetAddr};
use super::group_settings::{GroupSettings, Origin, Presence};
use super::groups::canonical_server;
use super::service_settings::ServiceSettings;
use super::services::ServiceId;
use super::settings::ProcessSettings;

/// Returns whether `text` is a valid value of `discover`: a host name, optionally with a port.
pub(super) fn is_discoverable(text: &str) -> bool {
    matches!(Host::parse(text), Some(Host::Name(_)))
        || matches!(TargetAddr::parse(text), Some(TargetAddr::Name { .. }))
}

impl GroupSettings {
    /// Creates the group for one discovered address, by copying this template group and replacing
    /// its DNS name with `ip`.
    fn at(&self, ip: IpAddr, presence: Presence) -> GroupSettings {
        let mut group = self.clone();
        for target in group
            .targets
            .firsts_mut()
            .chain(group.udp_targets.firsts_mut())
        {
            *target = TargetAddr::Socket(SocketAddr::new(ip, target.port().unwrap_or_default()));
        }
        let port = group
            .name
            .as_deref()
            .and_then(TargetAddr::parse)
            .and_then(|it| it.port());
        group.name =
            Some(port.map_or(ip.to_string(), |port| SocketAddr::new(ip, port).to_string()));
        group.origin = Origin::Discovered { ip, presence };
        group
    }
}

impl ProcessSettings {
    /// Returns a copy of these settings with one discovered group for each of `addresses`,
    /// replacing all earlier discovered groups. An address is skipped if the file already has a
    /// group of that name.
    pub fn with_discovered(
        &self,
        addresses: impl Iterator<Item = (ServiceId, IpAddr, Presence)>,
    ) -> ProcessSettings {
        let mut config = self.clone();
        config.groups.retain(|it| it.discovered_ip().is_none());
        let named = |group: &GroupSettings| (group.service.id, group.name.clone());
        let in_file: HashSet<_> = config.groups.iter().map(|it| named(it)).collect();
        let groups = addresses.filter_map(|(service, ip, presence)| {
            let group = self.group_model(service)?.at(ip, presence);
            (!in_file.contains(&named(&group))).then_some(group)
        });
        config.add_groups(groups.collect());
        config
    }

    /// Returns the template from which a service's discovered groups are copied, or `None` if the
    /// service has no `discover`.
    pub fn group_model(&self, service: ServiceId) -> Option<&GroupSettings> {
        self.group_models.iter().find(|it| it.service.id == service)
    }
}

impl ServiceSettings {
    /// Returns the host name in the service's `discover` setting without its port, or `None` if
    /// `discover` is not set.
    pub fn discovered_name(&self) -> Option<String> {
        let name = canonical_server(self.discover.as_deref()?);
        Some(name.split(':').next()?.to_owned())
    }
}
