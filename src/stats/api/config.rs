//! `/api/v1/config`: the configuration in force.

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

/// The configuration in force
///
/// Every setting with its value, including defaults. Secrets are left out.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/config", tag = "node",
    responses((status = 200, description = "The settings", body = Configuration), Refused, Busy)))]
pub fn configuration(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::json(&request.statistics.configuration()))
}

/// The configuration in force.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Configuration {
    /// Its number: 1 at the start, one more after each reload that changed something, and after each change of a host name's addresses.
    pub generation: u64,
    /// When it came into force.
    #[cfg_attr(test, schema(value_type = String, format = DateTime))]
    pub loaded: Timestamp,
    /// The configuration file; null for the built-in configuration.
    pub path: Option<String>,
    /// The listened TCP ports of all services, written as in the file.
    pub ports: String,
    /// The settings: first the global ones, then those of groups, checks and peers.
    pub settings: Vec<Setting>,
}

/// A setting.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Setting {
    /// Its key.
    #[cfg_attr(test, schema(example = "groups.1.weight"))]
    pub key: String,
    /// Its value as text.
    pub value: String,
}

impl Statistics {
    /// The configuration in force.
    pub fn configuration(&self) -> Configuration {
        let generation = self.sources.proxy.in_force();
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
