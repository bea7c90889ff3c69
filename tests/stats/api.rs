//! The JSON API of a running proxy.

mod connections;
mod document;
mod groups;
mod node;
mod protocol;
mod ready;
mod schema;
mod sticks;

use std::collections::BTreeSet;

use crate::support;
use serde_json::Value;
use support::health::{STEADY, http as http_check};
use support::{Fleet, HealthServer, Settings};

const PORT: u16 = 5280;

/// Settings with three groups: 0 with a health check, 1 with a name, 2 drained.
fn three_groups() -> (Fleet, HealthServer, Settings) {
    let fleet = Fleet::new(3);
    let ward = HealthServer::start(fleet.block.backend(0));
    let settings = fleet.settings.clone();
    let settings = settings
        .check(0, &http_check(STEADY))
        .group_set(1, "name", "birch")
        .group_set(1, "weight", 3)
        .group_set(2, "drain", true);
    (fleet, ward, settings)
}

fn list(value: &Value) -> &[Value] {
    value
        .as_array()
        .unwrap_or_else(|| panic!("no array: {value}"))
}

fn keys(value: &Value) -> BTreeSet<String> {
    let names = value
        .as_object()
        .unwrap_or_else(|| panic!("no object: {value}"))
        .keys();
    names.cloned().collect()
}
