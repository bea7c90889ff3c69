//! Serves `/api/v1/config`, which shows the running configuration.

use serde::Serialize;
#[cfg(test)]
use utoipa::ToSchema;

use super::Statistics;
use crate::config::{self, Protocol};
use crate::stats::request::Request;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::util::event_log::Timestamp;

/// Shows the running configuration
///
/// Lists every setting with its value, including defaults. Secrets are omitted.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/config", tag = "node",
    responses((status = 200, description = "The settings", body = Configuration), Refused, Busy)))]
pub fn configuration(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::json(&request.statistics.configuration()))
}

/// The configuration that the process is currently using.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Configuration {
    /// The configuration's sequence number. It starts at 1, and increases with each reload that
    /// changes something and with each change of a host name's addresses.
    pub generation: u64,
    /// When this configuration took effect.
    #[cfg_attr(test, schema(value_type = String, format = DateTime))]
    pub loaded: Timestamp,
    /// The path of the configuration file; null for the built-in configuration.
    pub path: Option<String>,
    /// The TCP ports on which the services listen, written as in the configuration file.
    pub ports: String,
    /// All settings: first the global settings, then the settings of groups, health checks and
    /// peers.
    pub settings: Vec<Setting>,
}

/// One setting of the running configuration, with its value.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Setting {
    /// The setting's full name.
    #[cfg_attr(test, schema(example = "groups.1.weight"))]
    pub key: String,
    /// The setting's value, as text.
    pub value: String,
}

impl Statistics {
    /// Returns the running configuration, as `/api/v1/config` shows it.
    pub fn configuration(&self) -> Configuration {
        let generation = self.sources.proxy.generation();
        let config = &generation.config;
        let path = self.sources.config_path.as_ref();
        let settings = config.shown().into_iter();
        Configuration {
            generation: generation.number,
            loaded: self.reloads().in_force_since,
            path: path.map(|path| path.display().to_string()),
            ports: config::show_ports(config.all_ports(Protocol::Tcp)),
            settings: settings
                .map(|(key, value)| Setting { key, value })
                .collect(),
        }
    }
}
