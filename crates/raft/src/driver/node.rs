//! The node's thread: its state, and the loop that runs everything.
//!
//! [`Node::turn`] is one pass of the loop. It takes in everything that has arrived, asks the core
//! once what to do, and passes that on. So what arrives in a burst is sent and written together.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::Receiver;
use mio::{Events, Poll, Token, Waker};

use super::bootstrap;
use super::config::{Config, MakeMachine, NodeEvent, Notify, Seed, StartError};
use super::disk::DiskSpace;
use super::handle::{Handle, MAX_QUEUED_PROPOSALS, Proposal, Request, Shared};
use super::instance::Instance;
use super::peers::Conflicts;
use super::preload::Preloaded;
use super::proposals::Requester;
use super::queue::{LoopWaker, queue};
use super::snapshots::SnapshotSchedule;
use super::status::{Counters, Status, Trouble};
use super::system::{boot_time, spawn};
use crate::bootstrap::Bootstrap;
use crate::core::{PeerProgress, Role};
use crate::entry::ClientId;
use crate::ids::{ClusterId, Index, NodeId, NodeTime};
use crate::lease::LeaseWriter;
use crate::proposals::ProposalError;
use crate::proposals::client::{self, Client};
use crate::proposals::pending::PendingReplies;
use crate::store::files::Files;
use crate::transport::{ConnectionId, Transport, TransportConfig};
use crate::wire::proposal::ProposalReply;

/// The poll token of the waker.
const WAKER: Token = Token(0);

/// The first poll token of the transport.
const FIRST_TRANSPORT_TOKEN: usize = 1;

/// A proposal without an answer is sent again after this many heartbeats.
const RESEND_HEARTBEATS: u64 = 10;

/// The longest sleep, in milliseconds.
const MAX_SLEEP_MS: u64 = 100;

/// After a longer turn or sleep than this, the thread did not run: the process or the machine was
/// stopped, or others had the processor.
const MAX_STEP_MS: u64 = 150;

/// This part of such a gap still counts as time, so that time passes on a node that is always late.
const COUNTED_MS: u64 = 50;

/// Gaps from this length on are logged.
const LOGGED_GAP_MS: u64 = 1_000;

/// How often a poll is repeated if signals interrupt it.
const MAX_POLL_ATTEMPTS: usize = 8;

/// The status is published at most this often, in milliseconds.
const STATUS_MS: u64 = 20;

/// A running node, as its thread sees it.
pub(super) struct Node<F: Files> {
    pub(super) files: F,
    pub(super) config: Config,
    pub(super) make_machine: MakeMachine,
    pub(super) notify: Notify,
    /// The table from running standalone, until the node belongs to a cluster.
    pub(super) seed: Option<Seed>,
    poll: Poll,
    pub(super) waker: Arc<LoopWaker>,
    pub(super) transport: Transport,
    pub(super) proposals: Receiver<Proposal>,
    pub(super) requests: Receiver<Request>,
    pub(super) instance: Instance<F>,
    pub(super) bootstrap: Bootstrap,
    /// The cluster that this node belongs to, as reported to peers. While a node receives its
    /// first snapshot, its store is still empty.
    pub(super) cluster: Option<ClusterId>,
    /// The cluster whose leader has added this node, until the store has its id.
    pub(super) joining: Option<ClusterId>,
    /// When bootstrap last got the state of the log.
    pub(super) log_reported_at: NodeTime,
    pub(super) lease: LeaseWriter,
    pub(super) client: Client,
    /// Who waits for the results of commands, while this node leads.
    pub(super) pending: PendingReplies<Requester>,
    /// Replies to other nodes, sent at the end of the turn.
    pub(super) replies: BTreeMap<ConnectionId, Vec<ProposalReply>>,
    /// The clusters of connected peers.
    pub(super) peer_clusters: BTreeMap<NodeId, ClusterId>,
    pub(super) conflicts: Conflicts,
    pub(super) snapshots: SnapshotSchedule,
    pub(super) disk: DiskSpace,
    /// Whether the state machine was told that this node leads.
    pub(super) machine_leads: bool,
    /// Voters and learners, as last logged.
    pub(super) logged_members: (String, String),
    pub(super) trouble: Option<Trouble>,
    pub(super) counters: Counters,
    pub(super) status: Arc<Mutex<Option<Status>>>,
    pub(super) status_at: NodeTime,
    /// Whether `progress` has changed since the status was published. Other changes wait for the next turn.
    pub(super) is_status_old: bool,
    progress: Option<(Role, Option<NodeId>, Index)>,
    pub(super) now: NodeTime,
    stopping: Stopping,
}

/// Whether the node is about to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stopping {
    No,
    /// It first transfers leadership, and waits for that until this time.
    TransferringLeadership(NodeTime),
    /// At the end of this turn.
    Now,
}

/// Starts a node: opens its store, restores its state machine, listens, and runs until it is
/// stopped. `seed` is the table from running standalone, for a new cluster.
///
/// # Errors
/// If the store or its snapshot cannot be used, or if an address is not available.
pub fn start<F: Files>(
    files: F,
    config: Config,
    make_machine: MakeMachine,
    seed: Option<Seed>,
    notify: Notify,
) -> Result<Handle, StartError> {
    let lease = LeaseWriter::new(config.settings.hit_lease_ms);
    start_with_lease(files, config, lease, make_machine, seed, notify)
}

/// [`start`] for an owner that needs the reader of the lease before the node can start.
///
/// # Errors
/// As [`start`].
pub fn start_with_lease<F: Files>(
    files: F,
    config: Config,
    lease: LeaseWriter,
    make_machine: MakeMachine,
    seed: Option<Seed>,
    notify: Notify,
) -> Result<Handle, StartError> {
    start_preloaded(files, config, lease, (make_machine, None), seed, notify)
}

/// [`start_with_lease`], with a state machine that was read in advance. If the store does not continue
/// its state, a new one is made.
///
/// # Errors
/// As [`start`].
pub fn start_preloaded<F: Files>(
    files: F,
    config: Config,
    lease: LeaseWriter,
    (mut make_machine, preloaded): (MakeMachine, Option<Preloaded>),
    seed: Option<Seed>,
    notify: Notify,
) -> Result<Handle, StartError> {
    config.check_sizes()?;
    let poll = Poll::new().map_err(config.system_error("create an event queue"))?;
    let waker = Waker::new(poll.registry(), WAKER);
    let waker = LoopWaker::new(waker.map_err(config.system_error("create a waker"))?);
    let machine = (&mut make_machine, preloaded);
    let (instance, state) = Instance::start(&files, &config, machine, &waker, None)?;
    let now = boot_time();
    let cluster = instance.cluster();
    let incarnation = instance.core.incarnation();
    let transport = Transport::open(
        TransportConfig {
            id: config.node,
            group: config.group.clone(),
            incarnation,
            cluster,
            shared_settings: config.network.shared_settings.clone(),
            secrets: config.network.secrets.clone(),
            listen_logs: config.network.listen_logs,
            listen_proposals: config.network.listen_proposals,
            peers: config.network.peers.clone(),
            limits: config.network.limits,
        },
        poll.registry(),
        FIRST_TRANSPORT_TOKEN,
        now,
    )?;
    let bootstrap = bootstrap::start(&config, &instance, state, seed.as_ref(), now)?;
    let heartbeat_ms = config.settings.heartbeat_ms;
    let client = Client::new(
        ClientId {
            node: config.node,
            boot: incarnation.boot,
        },
        client::Limits {
            max_waiting: config.proposals.max_waiting,
            max_waiting_bytes: config.proposals.max_waiting_bytes,
            max_command_bytes: config.settings.max_command_bytes,
            pause_ms: heartbeat_ms,
            resend_ms: RESEND_HEARTBEATS * heartbeat_ms,
        },
    );
    let (proposal_sender, proposals) = queue(Some(MAX_QUEUED_PROPOSALS), &waker);
    // Requests are few, and may come from the node's own thread.
    let (request_sender, requests) = queue(None, &waker);
    let lease_reader = lease.reader();
    let unfinished_form = instance.unfinished_form;
    let mut node = Node {
        files,
        make_machine,
        notify,
        seed,
        poll,
        waker,
        transport,
        proposals,
        requests,
        instance,
        bootstrap,
        cluster,
        joining: None,
        log_reported_at: now,
        lease,
        client,
        pending: PendingReplies::default(),
        replies: BTreeMap::new(),
        peer_clusters: BTreeMap::new(),
        conflicts: Conflicts::default(),
        snapshots: SnapshotSchedule::default(),
        disk: DiskSpace::default(),
        machine_leads: false,
        logged_members: Default::default(),
        trouble: None,
        counters: Counters::default(),
        status: Arc::default(),
        status_at: NodeTime(0),
        is_status_old: true,
        progress: None,
        now,
        stopping: Stopping::No,
        config,
    };
    if let Some(cluster) = unfinished_form {
        node.report_trouble(Trouble::Unfinished(cluster));
    }
    node.publish_status();
    let status = Arc::clone(&node.status);
    let error = node.config.system_error("start a thread");
    let thread = spawn(format!("raft {}", node.config.group), move || node.run());
    Ok(Handle {
        proposals: proposal_sender,
        shared: Arc::new(Shared {
            requests: request_sender,
            status,
            lease: lease_reader,
            thread: Mutex::new(Some(thread.map_err(error)?)),
        }),
    })
}

impl<F: Files> Node<F> {
    fn run(mut self) {
        let mut events = Events::with_capacity(256);
        while self.stopping != Stopping::Now {
            self.update_time(&mut events);
            self.turn();
            self.sleep(&mut events);
        }
        self.end();
    }

    /// One pass of the loop. Everything that has arrived is handled before any timeout, and before
    /// anything is sent.
    fn turn(&mut self) {
        self.counters.turns += 1;
        self.instance.core.set_time(self.now);
        self.transport.tick(self.now);

        self.handle_worker_reports();
        self.handle_peers();
        self.instance.core.tick(self.now);
        if self.client.tick(self.now) {
            self.route_to_leader();
        }
        self.handle_requests();
        self.accept_proposals();
        self.run_bootstrap();
        self.send_proposals();

        let output = self.instance.core.output();
        self.carry_out(output);
        self.check_disk();
        self.take_snapshot_if_due();
        self.send_replies();
        self.transport.flush();

        if let Stopping::TransferringLeadership(until) = self.stopping
            && (self.now >= until || self.instance.core.role() != Role::Leader)
        {
            self.stopping = Stopping::Now;
        }
        let core = &self.instance.core;
        let progress = (core.role(), core.leader(), core.applied_index());
        self.is_status_old |= self.progress.replace(progress) != Some(progress);
        if self.now >= self.status_at.plus(STATUS_MS) {
            self.end_old_conflicts();
            self.publish_status();
        }
    }

    /// Reads the clock. If this thread did not run for a while, that time does not count: peers
    /// were not silent, the disk was not slow, and all timeouts have as much time left as before.
    /// What has arrived meanwhile is read first.
    fn update_time(&mut self, events: &mut Events) {
        let now = boot_time();
        let passed_ms = now.since(self.now);
        if passed_ms > MAX_STEP_MS {
            let gap_ms = passed_ms - COUNTED_MS;
            if gap_ms >= LOGGED_GAP_MS {
                log::warn!(
                    "raft {}: this node did not run for {}.{} s: the process or machine was \
                     paused, or got no CPU time",
                    self.config.group,
                    gap_ms / 1000,
                    gap_ms % 1000 / 100
                );
            }
            self.instance.core.exclude_pause(gap_ms);
            self.transport.exclude_pause(gap_ms);
            self.client.exclude_pause(gap_ms);
            self.poll(events, Duration::ZERO);
        }
        self.now = now;
    }

    /// Waits until something arrives or is due.
    fn sleep(&mut self, events: &mut Events) {
        self.waker.before_sleep();
        let timeout = self.time_to_next_deadline();
        self.poll(events, timeout);
        self.waker.after_sleep();
    }

    /// Waits for events, and passes them to the transport.
    fn poll(&mut self, events: &mut Events, mut timeout: Duration) {
        for _ in 0..MAX_POLL_ATTEMPTS {
            match self.poll.poll(events, Some(timeout)) {
                Ok(()) => break,
                // A process that continues after SIGSTOP gets this before any event.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {
                    timeout = Duration::ZERO;
                }
                // Only possible if the poll's own descriptor is invalid.
                Err(error) => panic!("raft {}: poll: {error}", self.config.group),
            }
        }
        let now = boot_time();
        for event in events.iter() {
            if self.transport.owns(event.token()) {
                self.transport.handle(event, now);
            }
        }
    }

    fn time_to_next_deadline(&self) -> Duration {
        let has_work = self.instance.has_reports()
            || !self.requests.is_empty()
            || !self.proposals.is_empty()
            || self.stopping == Stopping::Now;
        if has_work {
            return Duration::ZERO;
        }
        let mut until = self.now.plus(MAX_SLEEP_MS).min(self.client.next_deadline());
        if self.is_status_old {
            until = until.min(self.status_at.plus(STATUS_MS));
        }
        if let Stopping::TransferringLeadership(end) = self.stopping {
            until = until.min(end);
        }
        if !self.instance.core.is_stopped() {
            until = until.min(self.instance.core.next_deadline());
        }
        if let Some(deadline) = self.transport.next_deadline() {
            until = until.min(deadline);
        }
        Duration::from_millis(until.since(boot_time()))
    }

    /// Begins to stop. A leader first transfers leadership to the voter that has most of the log,
    /// so that the cluster does not wait for an election timeout.
    pub(super) fn begin_to_stop(&mut self) {
        let deadline = self.now.plus(self.config.settings.election_max_ms);
        self.stopping = match self.step_down() {
            true => Stopping::TransferringLeadership(deadline),
            false => Stopping::Now,
        };
    }

    /// Begins to transfer leadership to the voter with the longest log. Returns false if this node
    /// does not lead, or there is no successor.
    pub(super) fn step_down(&mut self) -> bool {
        let core = &mut self.instance.core;
        let timeout_ms = self.config.settings.election_max_ms;
        let is_alive = |peer: &PeerProgress| peer.silent_ms.is_some_and(|ms| ms < timeout_ms);
        let successor = core
            .peers()
            .into_iter()
            .filter(|peer| is_alive(peer) && core.is_voter(peer.id))
            .max_by_key(|peer| peer.matched);
        successor.is_some_and(|peer| core.transfer_leadership(peer.id).is_ok())
    }

    fn end(&mut self) {
        self.lease.end();
        self.client.stop(ProposalError::Stopped);
        // Dropping the queue reports to all waiting and later proposals that the node has stopped.
        self.proposals = crossbeam_channel::never();
        self.instance.close();
        self.publish_status();
    }

    pub(super) fn notify(&mut self, event: NodeEvent) {
        (self.notify)(event);
    }
}
