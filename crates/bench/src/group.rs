//! A group for a stick table without sockets. `tests/stick_table_memory.rs` includes this file too.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use tcpffee::config::{GroupConfig, GroupId, OnDisabled};
use tcpffee::groups::{Group, GroupRegistry, SharedStatus, Target};
use tcpffee::net::address::Port;

/// The only port that the group has a target for.
pub const PORT: Port = Port::Tcp(5280);

/// A group that is Up and has no limits.
pub fn group(id: u32, registry: &GroupRegistry) -> Group {
    let config = GroupConfig {
        id: GroupId(id),
        name: None,
        targets: BTreeMap::new(),
        udp_targets: BTreeMap::new(),
        udp_timeout: None,
        weight: 1,
        drain: false,
        disabled: false,
        backup: false,
        on_disabled: OnDisabled::Keep,
        drain_timeout: None,
        max_connections: None,
        send_proxy: None,
        slow_start: None,
        transparent: false,
        healthchecks: Vec::new(),
    };
    let target = Target::fixed(config.id, SocketAddr::from(([127, 0, 0, 1], 9)));
    let targets = BTreeMap::from([(PORT, target)]);
    let health = Arc::new(SharedStatus::up());
    Group::new(&config, targets, registry.counters(config.id), health)
}
