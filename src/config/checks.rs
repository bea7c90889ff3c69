//! Validates settings of the process that depend on each other. Reports errors, and warns about
//! likely mistakes.
//!
//! The checks run on complete [`ProcessSettings`], in which each invalid value has been replaced by
//! its default.

use std::net::IpAddr;
use std::time::Duration;

use tcpffee_raft::settings::MAX_HEARTBEAT_MS;

use super::addresses::{Host, show_ports};
use super::choices::NoQuorum;
use super::environment::Environment;
use super::peer_settings::PeerSettings;
use super::service_checks::{expiration, networks};
use super::settings::ProcessSettings;
use super::table::{Entry, Table};
use crate::logging::{self, Filter};

/// Reports conflicts among the process-wide settings, such as Raft timing, peers and movable
/// addresses.
pub(super) fn check(top: &Table<'_>, config: &ProcessSettings, env: &Environment) {
    log_filter(top, config, env);
    if !config.top_level().has_ports() {
        // Run these two checks here if the top level has no ports, because `check_service` runs
        // only for services with ports.
        networks(top, config.top_level());
        expiration(top, config, config.top_level());
    }
    elections(top, config);
    peers(top, config);
    if let Some(entry) = top
        .get("movable_addresses")
        .filter(|_| !config.movable_addresses.is_empty())
    {
        movable_addresses(&entry, config);
    }
}

fn log_filter(top: &Table<'_>, config: &ProcessSettings, env: &Environment) {
    let Some((entry, filter)) = top.get("log").zip(config.log.as_ref()) else {
        return;
    };
    if let Ok(Some(variable)) = logging::filter_of_variable(env.rust_log.as_deref()) {
        entry.warn(format!(
            "without effect: RUST_LOG is set to {:?}; remove that variable, and restart",
            variable.spec
        ));
    } else if !filter.has_general_level() {
        entry.warn(Filter::SILENCES_OTHERS);
    }
}

fn movable_addresses(entry: &Entry<'_>, config: &ProcessSettings) {
    for &ip in &config.movable_addresses {
        let is_special = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local() || ip.to_ipv4_mapped().is_some());
        if is_special || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() {
            entry.error(format!(
                "{ip} cannot be a virtual IP; list those that keepalived moves"
            ));
        }
        if config
            .peers
            .iter()
            .any(|peer| peer.host.trim_matches(['[', ']']).parse() == Ok(ip))
        {
            entry.error(format!(
                "{ip} is the address of a peer; list those that keepalived moves"
            ));
        }
    }
    if config.peers.is_empty() {
        entry.error("needs [[peers]]: connections can move only to another node of a cluster");
    }
    if config.peer_secret_file.is_none() {
        entry.error("needs peer_secret_file: the data of connections travels between the nodes");
    }
    if config.transparent_listen || config.groups.iter().any(|group| group.transparent) {
        entry.error("cannot be combined with transparent or transparent_listen: such connections cannot move");
    }
    let is_listened = |&ip: &IpAddr| config.services.iter().any(|service| service.covers(ip));
    if !config.is_witness && !config.movable_addresses.iter().any(is_listened) {
        entry.warn("without effect: bind_addr has none of these addresses");
    }
}

/// Checks `raft_heartbeat` and `raft_election_timeout` against each other and against their limits.
fn elections(top: &Table<'_>, config: &ProcessSettings) {
    let (heartbeat, election) = (config.raft_heartbeat, config.raft_election_timeout);
    let (heartbeat_entry, election_entry) =
        (top.get("raft_heartbeat"), top.get("raft_election_timeout"));
    let max_heartbeat = Duration::from_millis(MAX_HEARTBEAT_MS);
    if let Some(entry) = &heartbeat_entry
        && heartbeat > max_heartbeat
    {
        entry.warn(format!(
            "heartbeats are still sent every {} s: a node needs them that often to serve known clients \
             without asking the leader",
            max_heartbeat.as_secs_f64()
        ));
    }
    if let Some(entry) = &election_entry
        && election.1 >= config.no_quorum_after
    {
        entry.warn(
            "an election may take longer than no_quorum_after; no_quorum then applies until it ends",
        );
    }
    if let Some(entry) = election_entry.or(heartbeat_entry)
        && election.0 < heartbeat * 2
    {
        entry.error(format!(
            "elections would begin after {} seconds, with a heartbeat every {}; the shortest time in \
             raft_election_timeout must be at least twice raft_heartbeat",
            election.0.as_secs_f64(),
            heartbeat.as_secs_f64()
        ));
    }
}

fn peers(top: &Table<'_>, config: &ProcessSettings) {
    let Some(entry) = top.get("peers") else {
        return;
    };
    // If a peer could not be read, the tables do not line up with the peers.
    let tables = Some(super::peers::tables(top)).filter(|it| it.len() == config.peers.len());
    for (at, (peer, table)) in config.peers.iter().zip(tables.iter().flatten()).enumerate() {
        let earlier = &config.peers[..at];
        if let Some(same) = earlier
            .iter()
            .position(|it| it.mac_address == peer.mac_address)
        {
            if let Some(entry) = table.get("mac_address") {
                entry.error(format!(
                    "peers[{same}] has {} too; each peer needs its own address",
                    peer.mac_address
                ));
            } else if let Some(entry) = table.get("host") {
                entry.error(format!(
                    "peers[{same}] has this host too; give each a mac_address, and its node the \
                     same TCPFFEE_MAC_ADDRESS"
                ));
            }
        }
        if let Some(entry) = table.get("host") {
            shared_ports(&entry, config, peer, earlier);
        }
    }
    unreachable_sockets(&entry, config);
    roles(top, &entry, config);
    manual_rise(&entry, config);
    // An invalid `peer_secret_file` counts as unset in `config`, but has its own error.
    if let Some(warning) = config.missing_secret_warning()
        && top.get("peer_secret_file").is_none()
    {
        entry.warn_at_key(warning);
    }
}

/// Warns of `rise = "manual"` if a node that is cut off would serve alone.
fn manual_rise(peers: &Entry<'_>, config: &ProcessSettings) {
    let groups = config
        .groups
        .iter()
        .map(|it| &**it)
        .chain(&config.group_models);
    if config.no_quorum == NoQuorum::Assign
        && config.peers.len() > 1
        && groups
            .flat_map(|it| &it.healthchecks)
            .any(|it| it.rises_manually())
    {
        peers.warn_at_key(
            "with rise = \"manual\" and no_quorum = \"assign\", a node that is cut off can hold a healthy \
             server, and that hold reaches all nodes when it rejoins; set no_quorum = \"refuse\", and give a \
             pair a third peer with witness = true",
        );
    }
}

/// Warns if every peer is a witness. Also warns about `no_quorum = "refuse"` with only two peers,
/// because losing either peer then stops all service.
fn roles(top: &Table<'_>, peers: &Entry<'_>, config: &ProcessSettings) {
    if !config.peers.is_empty() && config.peers.iter().all(|peer| peer.witness) {
        peers.warn_at_key("every peer is a witness, so no client is served");
    }
    if let Some(entry) = top.get("no_quorum")
        && config.no_quorum == NoQuorum::Refuse
        && config.peers.len() == 2
    {
        entry.warn(
            "with two peers, no client is served when either is lost; use \"assign\" to let the \
             other serve alone, or add a third peer with witness = true to keep the strict promise",
        );
    }
}

/// Warns if a peer uses one Raft port twice, or shares a port with an earlier peer on the same
/// host. This is not an error, because the cluster may work without that peer.
fn shared_ports(
    host: &Entry<'_>,
    config: &ProcessSettings,
    peer: &PeerSettings,
    earlier: &[PeerSettings],
) {
    let ports = ports_of(config, peer);
    let mut places = (1..ports.len()).filter(|&at| ports[..at].contains(&ports[at]));
    if let Some(at) = places.next() {
        host.warn(format!(
            "{} has two sockets at port {}; it needs four different ports",
            peer.host, ports[at]
        ));
    }
    let is_same_host =
        |other: &PeerSettings| match (Host::parse(&other.host), Host::parse(&peer.host)) {
            (Some(other), Some(own)) => other.is_same(&own),
            _ => false,
        };
    for (at, other) in earlier
        .iter()
        .enumerate()
        .filter(|(_, it)| is_same_host(it))
    {
        let mut shared = ports_of(config, other).to_vec();
        shared.retain(|port| ports.contains(port));
        shared.sort_unstable();
        shared.dedup();
        if !shared.is_empty() {
            host.warn(format!(
                "peers[{at}] has the same host and the same ports ({}), so one of the two nodes cannot \
                 be reached; change the host, or set other ports in [peers.ports]",
                show_ports(shared)
            ));
        }
    }
}

/// Returns the four Raft ports of `peer`. A port that `[peers.ports]` does not set is the same as
/// this node's.
fn ports_of(config: &ProcessSettings, peer: &PeerSettings) -> [u16; 4] {
    let (own, given) = (&config.raft_sockets, &peer.ports);
    [
        (given.healthchecks_logs, own.healthchecks_logs),
        (given.stick_table_logs, own.stick_table_logs),
        (given.healthchecks_proposals, own.healthchecks_proposals),
        (given.stick_table_proposals, own.stick_table_proposals),
    ]
    .map(|(given, own)| given.unwrap_or(own.port()))
}

/// Reports Raft sockets that are bound to a loopback address although a peer is on another host. If
/// the peers are given only by host name, this is just a warning, because the names may resolve to
/// this host. That is checked at startup.
fn unreachable_sockets(entry: &Entry<'_>, config: &ProcessSettings) {
    let hosts = config
        .peers
        .iter()
        .filter_map(|peer| Host::parse(&peer.host));
    let others: Vec<Host> = hosts.filter(|host| !host.is_loopback()).collect();
    let is_ip = |host: &&Host| matches!(host, Host::Ip(_));
    let Some(other) = others.iter().find(is_ip).or(others.first()) else {
        return;
    };
    let local = config.keys_on_loopback();
    if local.is_empty() {
        return;
    }
    let sentence = format!(
        "{other} cannot reach this node: {} {} on a loopback address; {}",
        local.join(", "),
        if local.len() == 1 { "is" } else { "are" },
        if local == ["raft_bind_addr"] {
            "set it to an address that the other nodes can reach, such as raft_bind_addr = \"0.0.0.0\""
        } else {
            "use an address that the other nodes can reach"
        }
    );
    match other {
        Host::Ip(_) | Host::LinkLocal(..) => entry.error(sentence),
        Host::Name(_) => entry.warn_at_key(sentence),
    }
}
