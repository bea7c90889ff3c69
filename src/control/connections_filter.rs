//! The options that select the connections which `tcpffee connections` lists or closes.

use std::convert::Infallible;
use std::fmt;
use std::net::SocketAddr;

use clap::ValueHint;
use serde::{Deserialize, Serialize};

use super::chosen_groups::ChosenGroups;
use super::{address_filter, address_or_network};
use crate::config::canonical;
use crate::proxy::{SelectError, Selection, View};

/// The selected connections match all options that are given. An older process refuses an option
/// that it does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[serde(deny_unknown_fields)]
#[command(about = None, long_about = None)]
pub struct ConnectionsFilter {
    /// Only connections from this address or network
    #[arg(long, value_name = "ADDRESS[/BITS]", value_parser = address_or_network,
          value_hint = ValueHint::Other)]
    pub(crate) ip: Option<String>,
    /// Only connections of this group
    #[arg(long, value_name = "GROUP", value_hint = ValueHint::Other)]
    pub(crate) group: Option<String>,
    /// Only connections of this named service, even if it has been removed
    #[arg(long, value_name = "NAME", value_hint = ValueHint::Other)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) service: Option<String>,
    /// Only connections to the given machine, in all services, even of removed groups
    #[arg(long, value_name = "ADDRESS", value_parser = host, value_hint = ValueHint::Hostname)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) host: Option<ChosenGroups>,
    /// Only the connection that its server sees coming from this address and port
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = source, value_hint = ValueHint::Other)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<SocketAddr>,
}

impl ConnectionsFilter {
    /// Looks up what the options name.
    ///
    /// # Errors
    /// The group or service is unknown, or the host has neither a group nor a connection.
    pub(crate) fn selection(&self, proxy: &View) -> Result<Selection, SelectError> {
        let address = self
            .ip
            .as_deref()
            .map(address_filter)
            .transpose()
            .map_err(SelectError::Name)?;
        let of_group = self.group.as_deref().map(|it| proxy.select_group(it));
        let machine = self.host.as_ref().and_then(ChosenGroups::machine);
        let service = self.service.as_deref().map(|it| proxy.select_service(it));
        Ok(Selection {
            address,
            services: service.transpose()?.map(|id| vec![id]),
            machine: machine.map(|it| proxy.select_machine(it)).transpose()?,
            source: self.source,
            ..of_group.transpose()?.unwrap_or_default()
        })
    }
}

/// Formats the options as they are typed on the command line, each preceded by a space.
impl fmt::Display for ConnectionsFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ip.iter().try_for_each(|it| write!(f, " --ip {it}"))?;
        (self.group.iter()).try_for_each(|it| write!(f, " --group {it}"))?;
        (self.service.iter()).try_for_each(|it| write!(f, " --service {it}"))?;
        self.host.iter().try_for_each(|it| write!(f, " {it}"))?;
        (self.source.iter()).try_for_each(|it| write!(f, " --source {it}"))
    }
}

fn host(text: &str) -> Result<ChosenGroups, Infallible> {
    Ok(ChosenGroups::new(("", Some(text))))
}

fn source(text: &str) -> Result<SocketAddr, &'static str> {
    let expected = "expected an address with a port, such as 10.0.0.1:33258 or [2001:db8::1]:33258";
    text.parse().map(canonical).map_err(|_| expected)
}
