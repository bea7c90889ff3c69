//! The parameters and faults of a seed.
//!
//! Each seed has a random subset of the faults, each with a random frequency (swarm testing). With
//! all faults at once, a cluster seldom makes progress. With few of them, it reaches deeper states.

use tcpffee_raft::settings::Settings;

use tcpffee_test_support::rng::Rng;

/// A fault, or an operation by an operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// A process is killed, or a machine loses power.
    Crash,
    /// All nodes crash at once.
    CrashAll,
    /// The network splits in two.
    Cut,
    /// One node cannot reach some others, but they can reach it; or the other way round.
    CutOneWay,
    /// One node is cut off.
    Isolate,
    /// A process is stopped for a while.
    Pause,
    /// A disk is slow for a while.
    SlowDisk,
    /// A disk finishes nothing for seconds, or until the faults end.
    HangingDisk,
    /// A disk fails to write. The node is restarted later.
    DiskFailure,
    /// A disk is lost.
    Wipe,
    /// A disk is copied.
    Image,
    /// An old copy of a disk is restored.
    Restore,
    /// A node takes a snapshot.
    Snapshot,
    /// An operator adds, removes, promotes or demotes a node.
    Change,
    /// The configured peers change on all nodes, one after the other.
    Reconfigure,
    /// An operator transfers leadership.
    Transfer,
    /// A connection is lost.
    Break,
}

#[derive(Clone, Debug)]
pub struct Plan {
    /// The nodes that create the cluster. They have the lowest ids.
    pub initial_nodes: usize,
    /// Nodes that start with an empty disk.
    pub spare_nodes: usize,
    /// How long there are faults.
    pub faults_ms: u64,
    pub settings: Settings,
    /// Each fault with its mean interval in milliseconds.
    pub faults: Vec<(Fault, u64)>,
    /// Lost messages per million.
    pub loss_ppm: u32,
    /// Duplicated messages per million.
    pub duplicate_ppm: u32,
    /// Strongly delayed messages per million.
    pub delay_ppm: u32,
    /// Whether messages of one connection can be reordered.
    pub reorder: bool,
    /// The mean latency of a message.
    pub latency_us: u64,
    /// The largest clock drift, per million.
    pub drift_ppm: u64,
    /// The chance of a crash between two steps of a node, per million.
    pub step_crash_ppm: u32,
    /// The chance that an output is carried out with a delay, in percent.
    pub late_drain_percent: u64,
    /// The mean time of an fdatasync.
    pub sync_us: u64,
    /// The mean time until committed entries are applied.
    pub apply_us: u64,
    /// Whether the nodes have configured peers from the start.
    pub states_peers: bool,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// Whether fdatasync does nothing.
    pub skip_sync: bool,
    pub clients: usize,
    /// The mean pause of a client between two commands.
    pub think_ms: u64,
    /// The largest body of a command.
    pub body_bytes: u64,
    /// The longest time without any answer to a client. `None` if the faults can make the cluster
    /// unavailable.
    pub max_unanswered_ms: Option<u64>,
}

impl Plan {
    /// The parameters of a seed.
    pub fn of(rng: &mut Rng) -> Plan {
        let initial_nodes = *rng.pick(&[3, 3, 3, 3, 5, 5, 7]);
        let mut faults = Vec::new();
        let mut may = |rng: &mut Rng, percent, fault, low_ms, high_ms| {
            if rng.percent(percent) {
                faults.push((fault, rng.between(low_ms, high_ms)));
            }
        };
        may(rng, 60, Fault::Crash, 400, 4000);
        may(rng, 15, Fault::CrashAll, 2000, 8000);
        may(rng, 35, Fault::Cut, 600, 5000);
        may(rng, 35, Fault::CutOneWay, 400, 4000);
        may(rng, 35, Fault::Isolate, 400, 4000);
        may(rng, 35, Fault::Pause, 500, 5000);
        may(rng, 35, Fault::SlowDisk, 500, 5000);
        may(rng, 15, Fault::DiskFailure, 2000, 8000);
        may(rng, 35, Fault::Wipe, 1000, 6000);
        if rng.percent(30) {
            faults.push((Fault::Image, rng.between(200, 2000)));
            faults.push((Fault::Restore, rng.between(500, 3000)));
        }
        let mut may = |rng: &mut Rng, percent, fault, low_ms, high_ms| {
            if rng.percent(percent) {
                faults.push((fault, rng.between(low_ms, high_ms)));
            }
        };
        may(rng, 65, Fault::Snapshot, 100, 1500);
        may(rng, 50, Fault::Change, 200, 2500);
        may(rng, 25, Fault::Reconfigure, 1000, 6000);
        may(rng, 40, Fault::Transfer, 300, 3000);
        may(rng, 30, Fault::Break, 100, 2000);
        let spare_nodes = match initial_nodes {
            7 => rng.below(2),
            _ => rng.below(3),
        } as usize;
        let latency_us = *rng.pick(&[50, 300, 1_000, 5_000, 20_000]);
        let mut settings = Plan::settings(rng);
        if latency_us > 1_000 {
            // With high latency, one message per round trip would be too slow.
            settings.max_inflight_messages = settings.max_inflight_messages.max(8);
        }
        // From a copy of the generator, so that the other parameters of existing seeds stay the
        // same.
        let mut apart = rng.clone();
        if apart.percent(30) {
            faults.push((Fault::HangingDisk, apart.between(1000, 6000)));
        }
        Plan {
            initial_nodes,
            spare_nodes,
            faults_ms: rng.between(5_000, 16_000),
            settings,
            faults,
            loss_ppm: Plan::rate(rng, 50, 150_000),
            duplicate_ppm: Plan::rate(rng, 40, 100_000),
            delay_ppm: Plan::rate(rng, 40, 50_000),
            reorder: rng.percent(60),
            latency_us,
            drift_ppm: *rng.pick(&[0, 100, 2_000, 10_000]),
            step_crash_ppm: Plan::rate(rng, 40, 1_500),
            late_drain_percent: *rng.pick(&[0, 0, 10, 60]),
            sync_us: *rng.pick(&[100, 1_000, 4_000, 15_000]),
            apply_us: *rng.pick(&[50, 500, 5_000, 30_000]),
            states_peers: rng.percent(50),
            segment_bytes: *rng.pick(&[4_096, 4_096, 16_384]),
            skip_sync: false,
            clients: rng.between(1, 5) as usize,
            think_ms: *rng.pick(&[2, 10, 40, 200]),
            body_bytes: *rng.pick(&[16, 64, 400]),
            max_unanswered_ms: None,
        }
    }

    fn rate(rng: &mut Rng, percent: u64, most_ppm: u64) -> u32 {
        match rng.percent(percent) {
            true => rng.below(most_ppm) as u32,
            false => 0,
        }
    }

    /// Limits that are small enough to be reached within seconds.
    fn settings(rng: &mut Rng) -> Settings {
        Settings {
            time_entry_ms: *rng.pick(&[200, 1000]),
            max_append_bytes: *rng.pick(&[100, 600, 4_000, 256 * 1024]),
            max_inflight_messages: *rng.pick(&[1, 2, 8, 64]),
            max_inflight_bytes: *rng.pick(&[500, 4_000, 64 * 1024]),
            max_uncommitted_bytes: *rng.pick(&[1_000, 8_000, 64 * 1024]),
            max_command_bytes: 4_096,
            max_log_bytes: *rng.pick(&[32 * 1024, 256 * 1024, 8 * 1024 * 1024]),
            tail_bytes: *rng.pick(&[0, 500, 4_000]),
            snapshot_chunk_bytes: *rng.pick(&[64, 300, 2_000]),
            max_applying_entries: *rng.pick(&[2, 16, 256]),
            commit_notice_ms: *rng.pick(&[0, 2, 20]),
            ..Settings::default()
        }
    }

    pub fn nodes(&self) -> usize {
        self.initial_nodes + self.spare_nodes
    }
}
