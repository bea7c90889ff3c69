//! Configures and starts the two Raft groups of a node: one for the stick table, and one for health
//! checks.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

use sha2::{Digest, Sha256};
use tcpffee_raft::driver::{
    self, Handle, MakeMachine, Network, Preloaded, ProposalLimits, SNAPSHOT_AFTER_BYTES, Seed,
    Status,
};
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::lease::LeaseWriter;
use tcpffee_raft::membership::Statement;
use tcpffee_raft::settings::{MAX_HEARTBEAT_MS, Settings};
use tcpffee_raft::wire::hello::SharedSettings;
use tcpffee_raft::wire::secrets::{SecretError, Secrets};

use super::events::EventRecorder;
use super::identity::node_id;
use super::peers;
use super::watched_files::WatchedFiles;
use crate::config::{
    Environment, IpNetwork, KeyType, PeerSettings, ProcessSettings, may_be_peer_secret,
};
use crate::health::votes;
use crate::net::resolve::Resolver;
use crate::stick_table::replicated::ops;
use crate::stick_table::save::KeyShape;
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::{Expirations, KeyRef, replicated};
use crate::util::clock::in_ms;
use crate::util::state_file;
use crate::util::watched_loops::{WatchedLoop, WatchedLoops};

/// How many time entries the leader writes to an otherwise idle Raft log during the shortest
/// `expiration`. Time entries advance the clock by which sticks expire.
const TIME_ENTRIES_PER_EXPIRATION: u32 = 20;
/// The upper limit for the interval at which the leader writes the time to an otherwise idle Raft
/// log.
const MAX_TIME_ENTRY_INTERVAL: Duration = Duration::from_secs(1);

/// One of the two Raft groups that every node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RaftGroup {
    /// Replicates which client sticks to which group of servers.
    StickTable,
    /// Replicates the nodes' votes on which health checks fail.
    HealthChecks,
}

impl RaftGroup {
    /// Returns the Raft group's name for log lines and messages.
    pub fn name(self) -> &'static str {
        match self {
            RaftGroup::StickTable => "stick table",
            RaftGroup::HealthChecks => "health checks",
        }
    }

    /// Returns the name of the Raft group's folder in `TCPFFEE_RAFT_PATH`.
    pub fn folder(self) -> &'static str {
        match self {
            RaftGroup::StickTable => "stick_table",
            RaftGroup::HealthChecks => "healthchecks",
        }
    }

    /// Returns the newest version of the Raft group's log commands that this node can read.
    fn command_version(self) -> u16 {
        match self {
            RaftGroup::StickTable => ops::VERSION,
            RaftGroup::HealthChecks => votes::VERSION,
        }
    }

    /// Returns the oldest version of the Raft group's log commands that a peer must support.
    pub fn oldest_version(self) -> u16 {
        match self {
            RaftGroup::StickTable => ops::OLDEST_VERSION,
            // The votes have had only one version.
            RaftGroup::HealthChecks => 0,
        }
    }

    /// Returns this node's two listen addresses for the Raft group: one for Raft messages, and one
    /// for proposals.
    pub fn sockets(self, config: &ProcessSettings) -> (SocketAddr, SocketAddr) {
        let sockets = &config.raft_sockets;
        match self {
            RaftGroup::StickTable => (sockets.stick_table_logs, sockets.stick_table_proposals),
            RaftGroup::HealthChecks => (sockets.healthchecks_logs, sockets.healthchecks_proposals),
        }
    }

    /// Returns the ports of `peer` for Raft messages and for proposals. `None` means that the peer
    /// uses the same port as this node.
    pub fn ports(self, peer: &PeerSettings) -> (Option<u16>, Option<u16>) {
        let ports = &peer.ports;
        match self {
            RaftGroup::StickTable => (ports.stick_table_logs, ports.stick_table_proposals),
            RaftGroup::HealthChecks => (ports.healthchecks_logs, ports.healthchecks_proposals),
        }
    }
}

/// Converts Raft's start error. If a socket could not be opened, the result also names the setting
/// that has the socket's address.
pub(super) fn add_setting_to_error(
    error: driver::StartError,
    config: &ProcessSettings,
) -> super::StartError {
    use tcpffee_raft::transport::OpenError;
    let mut sockets = config.raft_sockets.with_keys().into_iter();
    if let driver::StartError::Network(OpenError::Listen { address, .. }) = &error
        && let Some((key, _)) = sockets.find(|(_, socket)| socket == address)
    {
        return super::StartError::Listen(error, key);
    }
    error.into()
}

/// A handle to this node's member of one Raft group. Clones refer to the same member.
#[derive(Clone)]
pub struct RaftMember {
    pub(super) group: RaftGroup,
    pub(super) handle: Handle,
    pub(super) leader_changes: Arc<AtomicU64>,
}

impl RaftMember {
    pub(super) fn start(
        config: driver::Config,
        lease: LeaseWriter,
        (make_machine, preloaded): (MakeMachine, Option<Preloaded>),
        seed: Option<Seed>,
        recorder: EventRecorder,
    ) -> Result<RaftMember, driver::StartError> {
        let (group, leader_changes) = (recorder.group, Arc::clone(&recorder.leader_changes));
        let notify = Box::new(move |event| recorder.record(&event));
        let options = driver::StartOptions {
            lease: Some(lease),
            preloaded,
            seed,
        };
        Ok(RaftMember {
            group,
            handle: driver::start(WatchedFiles, config, make_machine, options, notify)?,
            leader_changes,
        })
    }

    /// Returns the member's current Raft status.
    pub fn status(&self) -> Status {
        self.handle.status()
    }

    /// Returns how many times this node has seen a new leader in this Raft group since the node
    /// started.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Registers this Raft group's driver thread with the watchdog.
    pub(super) fn watch(&self, watched_loops: &WatchedLoops) -> WatchedLoop {
        let handle = self.handle.clone();
        let name = format!("raft {}", self.group.name());
        watched_loops.register(name, move |probe| {
            handle.on_turn(Box::new(move || probe.answer()));
        })
    }
}

/// Builds the Raft driver's configuration for one Raft group from this node's settings.
pub(super) fn driver_config(
    group: RaftGroup,
    config: &ProcessSettings,
    environment: &Environment,
    node: NodeId,
    names: &Resolver,
    secrets: Secrets,
) -> driver::Config {
    let (listen_logs, listen_proposals) = group.sockets(config);
    driver::Config {
        group: group.name().to_owned(),
        node,
        folder: environment.raft_path.join(group.folder()),
        store: tcpffee_raft::store::Limits::default(),
        settings: settings(group, config),
        proposals: ProposalLimits::default(),
        snapshot_after_bytes: SNAPSHOT_AFTER_BYTES,
        statement: statement(group, &config.peers),
        network: Network {
            listen_logs,
            listen_proposals,
            peers: peers::addresses(group, config, names, |_, ips| ips.first().copied()),
            shared_settings: shared_settings(config, environment.key_type),
            secrets,
            limits: tcpffee_raft::transport::Limits::default(),
        },
    }
}

/// Creates this node's lease for one Raft group. The lease is invalid until a leader grants it.
pub(super) fn lease(group: RaftGroup, config: &ProcessSettings) -> LeaseWriter {
    LeaseWriter::new(settings(group, config).hit_lease_ms)
}

fn settings(group: RaftGroup, config: &ProcessSettings) -> Settings {
    let time_entry = match group {
        RaftGroup::StickTable => (stated_expirations(config).shortest()
            / TIME_ENTRIES_PER_EXPIRATION)
            .min(MAX_TIME_ENTRY_INTERVAL),
        RaftGroup::HealthChecks => MAX_TIME_ENTRY_INTERVAL,
    };
    let (shortest, longest) = config.raft_election_timeout;
    Settings {
        // Cap the heartbeat interval, because heartbeats renew the leases. The configuration check
        // warns if `raft_heartbeat` exceeds the cap.
        heartbeat_ms: in_ms(config.raft_heartbeat).min(MAX_HEARTBEAT_MS),
        election_min_ms: in_ms(shortest),
        election_max_ms: in_ms(longest),
        time_entry_ms: in_ms(time_entry).max(1),
        oldest_version: group.oldest_version(),
        ..Settings::default()
    }
}

/// Returns the top-level `expiration` that this node reports to the cluster.
///
/// If the configuration has only `key = "everybody"`, all clients share one stick. The result is
/// then that stick's fixed lifetime instead of the configured value. Nodes of earlier versions
/// apply the reported value to that stick, and expect all nodes to report the same value.
pub(crate) fn stated_expiration(config: &ProcessSettings) -> Duration {
    if config.is_for_everybody {
        KeyRef::without_address(None)
            .ip
            .lifetime(config.top_level().expiration)
            .duration()
    } else {
        config.top_level().expiration
    }
}

/// Returns all expirations that this node reports to the cluster: the top-level value, and the
/// values of the named services.
pub(super) fn stated_expirations(config: &ProcessSettings) -> Expirations {
    Expirations {
        default_ms: in_ms(stated_expiration(config)),
        ..config.into()
    }
}

/// Returns what this node reports to the leader of a Raft group: the ids of its configured peers,
/// and the newest command version that it can read.
pub(super) fn statement(group: RaftGroup, peers: &[PeerSettings]) -> Statement {
    let mut ids: Vec<NodeId> = peers.iter().map(|peer| node_id(peer.mac_address)).collect();
    ids.sort_unstable();
    Statement {
        peers: ids,
        version: group.command_version(),
    }
}

/// Returns the settings that determine a client's key, as text and as a hash. They must be equal on
/// all nodes, or one client would get different keys.
pub(super) fn shared_settings(config: &ProcessSettings, key_type: KeyType) -> SharedSettings {
    // Use only the top-level service. The key settings of named services are compared through the
    // Raft log.
    let (shape, top_level) = (KeyShape::of(config, key_type), config.top_level());
    let list = |networks: &[IpNetwork]| {
        let mut networks: Vec<String> = networks.iter().map(ToString::to_string).collect();
        networks.sort_unstable();
        (!networks.is_empty()).then(|| networks.join(", "))
    };
    let mut from = list(&top_level.accept_proxy_from).unwrap_or_else(|| "nobody".to_owned());
    if let Some(optional) = list(&top_level.accept_proxy_optional_from) {
        from += &format!(", optional from {optional}");
    }
    // Do not reword this text. Nodes compare its hash, so nodes with different wordings would
    // reject each other.
    let text = format!("keys by {shape}; PROXY protocol accepted from {from}");
    let hash = Sha256::digest(text.as_bytes());
    SharedSettings {
        hash: hash.into(),
        text,
    }
}

/// The reason why the secrets in `peer_secret_file` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    /// `peer_secret_file` cannot be read.
    #[error("peer_secret_file: cannot read {}: {source}", path.display())]
    Unreadable {
        /// The path in `peer_secret_file`.
        path: PathBuf,
        /// The error from reading the file.
        #[source]
        source: io::Error,
    },
    /// The relative path in `peer_secret_file` leads to no file. The path is not quoted, because it may
    /// be the secret itself.
    #[error("peer_secret_file: there is no such file; expected the path of a file with the secret")]
    NoSuchFile,
    /// `peer_secret_file` does not contain one or two valid secrets.
    #[error(
        "peer_secret_file: {}: {source}; expected a line with the secret, or two lines while it is \
         being changed",
        path.display()
    )]
    Unusable {
        /// The path in `peer_secret_file`.
        path: PathBuf,
        /// The fault in the file's content.
        #[source]
        source: SecretError,
    },
}

/// Reads the secrets from `peer_secret_file`, one per line. The first secret is used for new
/// connections to peers.
pub(crate) fn secrets(config: &ProcessSettings) -> Result<Secrets, SecretFileError> {
    let Some(path) = &config.peer_secret_file else {
        return Ok(Secrets::none());
    };
    if may_be_peer_secret(path) {
        return Err(SecretFileError::NoSuchFile);
    }
    let read = fs::read(path).map_err(|source| SecretFileError::Unreadable {
        path: path.clone(),
        source,
    })?;
    let lines = read.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let mut lines: Vec<&[u8]> = lines.filter(|line| !line.is_empty()).collect();
    if lines.is_empty() {
        lines.push(b"");
    }
    Secrets::new(&lines).map_err(|source| SecretFileError::Unusable {
        path: path.clone(),
        source,
    })
}

/// Converts the saved sticks of a formerly standalone node into an initial state for a new cluster.
/// Returns `None` if there are no sticks.
pub(super) fn seed(entries: Vec<RestoredEntry>, config: &ProcessSettings) -> Option<Seed> {
    if entries.is_empty() {
        return None;
    }
    let count = entries.len() as u64;
    let keys = entries.into_iter().map(|entry| (entry.key, entry.group));
    Some(Seed {
        entries: count,
        state: replicated::snapshot::seed(keys, stated_expirations(config)),
    })
}

/// Renames the stick table that this node saved while it was standalone, so that no later start
/// loads it.
pub(super) fn set_standalone_table_aside(path: &Path) {
    if !path.exists() {
        return;
    }
    match state_file::set_aside_now(path) {
        Ok(aside) => log::info!(
            "this node belongs to a cluster now; its standalone stick table is kept in {}",
            aside.display()
        ),
        Err(error) => log::error!(
            "cannot rename {}, the stick table from before this node joined the cluster: {error}",
            path.display()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    fn load(text: &str) -> ProcessSettings {
        config::valid(&format!(
            "ports = [1000]\nexpiration = 10\n{text}\n[groups.1]\nportmap = \"192.0.2.1\"\n"
        ))
    }

    #[test]
    fn heartbeats_are_never_rarer_than_leases_need() {
        for (configured, sent_ms) in [("0.05", 50), ("0.15", 150), ("0.4", 150), ("10", 150)] {
            let config = load(&format!(
                "raft_heartbeat = {configured}\nraft_election_timeout = [20, 30]"
            ));
            for group in [RaftGroup::StickTable, RaftGroup::HealthChecks] {
                let settings = settings(group, &config);
                assert_eq!(settings.heartbeat_ms, sent_ms, "{configured}");
                assert_eq!(settings.election_min_ms, 20_000);
            }
        }
    }

    #[test]
    fn each_group_states_the_version_of_its_own_commands() {
        let stated = |group| statement(group, &[]).version;
        assert_eq!(stated(RaftGroup::StickTable), ops::VERSION);
        assert_eq!(stated(RaftGroup::HealthChecks), votes::VERSION);
        assert_ne!(
            votes::VERSION,
            2,
            "older nodes state 2 without understanding it"
        );
    }

    #[test]
    fn all_versions_hash_the_same_text() {
        let config = load("accept_proxy_from = [\"192.0.2.0/24\", \"10.0.0.0/8\"]");
        assert_eq!(
            shared_settings(&config, KeyType::Ip).text,
            "keys by IP, key_ipv6_prefix 128; PROXY protocol accepted from 10.0.0.0/8, 192.0.2.0/24"
        );
        let slice = KeyType::IpWithFirstMessageSlice { start: 3, end: 9 };
        assert_eq!(
            shared_settings(&load(""), slice).text,
            "keys by IP_WITH_FIRST_MESSAGE_SLICE 3..9, key_ipv6_prefix 128; PROXY protocol accepted \
             from nobody"
        );
    }

    #[test]
    fn a_file_for_everybody_keeps_its_expiration_and_states_that_of_earlier_versions() {
        let everybody = load("key = 'everybody'");
        assert_eq!(everybody.top_level().expiration, Duration::from_secs(10));
        assert_eq!(stated_expiration(&everybody), config::LONGEST_EXPIRATION);
        let beside_another =
            load("key = 'everybody'\nservices.a = { ports = 1, servers = '192.0.2.2' }");
        for config in [load(""), beside_another] {
            assert_eq!(stated_expiration(&config), Duration::from_secs(10));
        }
    }
}
