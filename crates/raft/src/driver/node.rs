//! The state and the event loop of the node's thread.
//!
//! [`Node::turn`] is one iteration of the loop. It handles all input that has arrived, takes the
//! core's output once, and carries that output out. A burst of input is therefore sent and written
//! as one batch.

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
use crate::ids::{ClusterId, Incarnation, Index, NodeId, NodeTime};
use crate::lease::LeaseWriter;
use crate::proposals::ProposalError;
use crate::proposals::client::{self, Client};
use crate::proposals::pending::PendingReplies;
use crate::store::files::Files;
use crate::transport::{ConnectionId, Transport, TransportConfig};
use crate::wire::proposal::ProposalReply;

/// The mio token of the waker, through which other threads wake the node's thread.
const WAKER: Token = Token(0);

/// The first mio token that the transport may use for its sockets.
const FIRST_TRANSPORT_TOKEN: usize = 1;

/// The number of heartbeat intervals after which an unanswered proposal is first resent.
const RESEND_HEARTBEATS: u64 = 10;

/// The longest time that the node's thread waits for events before it runs its loop again.
const MAX_SLEEP_MS: u64 = 100;

/// If one iteration of the loop, including its sleep, takes longer than this, the thread is assumed
/// to have been paused: the process or machine was suspended, or got no CPU time.
const PAUSE_THRESHOLD_MS: u64 = 150;

/// The part of a detected pause of the node's thread that still counts towards timeouts. If pauses
/// were excluded entirely, no timeout would ever expire on a node whose every loop iteration looks
/// like a pause.
const COUNTED_PAUSE_MS: u64 = 50;

/// A pause of the node's thread is logged as a warning if it lasts at least this long.
const LOGGED_GAP_MS: u64 = 1_000;

/// The maximum number of attempts to poll for events if signals keep interrupting the call.
const MAX_POLL_ATTEMPTS: usize = 8;

/// The minimum interval between two updates of the published status.
const STATUS_MS: u64 = 20;

/// The complete state of a running node, owned by the node's thread.
pub(super) struct Node<F: Files> {
    pub(super) files: F,
    pub(super) config: Config,
    pub(super) make_machine: MakeMachine,
    pub(super) notify: Notify,
    /// The stick table that the node had in standalone mode, which a new cluster may start with.
    /// `None` once the node has created or joined a cluster.
    pub(super) seed: Option<Seed>,
    poll: Poll,
    pub(super) waker: Arc<LoopWaker>,
    pub(super) transport: Transport,
    pub(super) proposals: Receiver<Proposal>,
    pub(super) requests: Receiver<Request>,
    pub(super) instance: Instance<F>,
    pub(super) bootstrap: Bootstrap,
    /// The id of this node's cluster, as reported to peers. It can be set while the store is still
    /// empty, during the transfer of the node's first snapshot.
    pub(super) cluster: Option<ClusterId>,
    /// The id of the cluster whose leader has just added this node. It is kept here until it has
    /// been written to the store.
    pub(super) joining: Option<ClusterId>,
    /// When the `bootstrap` state machine was last given the log's last position and the current
    /// leader.
    pub(super) log_reported_at: NodeTime,
    pub(super) lease: LeaseWriter,
    pub(super) client: Client,
    /// The proposers that are waiting for this node, as leader, to return the results of their
    /// commands.
    pub(super) pending: PendingReplies<Requester>,
    /// The replies to other nodes' proposals, by connection. They are collected and sent once per
    /// iteration of the loop.
    pub(super) replies: BTreeMap<ConnectionId, Vec<ProposalReply>>,
    /// The cluster id that each connected peer has reported in its handshake.
    pub(super) peer_clusters: BTreeMap<NodeId, ClusterId>,
    /// The newest version of commands that each peer has reported, with the reporting process run.
    pub(super) peer_versions: BTreeMap<NodeId, (Incarnation, u16)>,
    pub(super) conflicts: Conflicts,
    pub(super) snapshots: SnapshotSchedule,
    pub(super) disk: DiskSpace,
    /// Whether the state machine has been notified that this node is the leader.
    pub(super) machine_is_leader: bool,
    /// The lists of voters and of learners that were last written to the program's log, kept to
    /// avoid repeating that message.
    pub(super) logged_members: (String, String),
    pub(super) trouble: Option<Trouble>,
    pub(super) counters: Counters,
    pub(super) status: Arc<Mutex<Option<Status>>>,
    pub(super) status_at: NodeTime,
    /// Whether the role, the leader or the applied index has changed since the status was
    /// published. If so, the thread shortens its sleep to publish the status soon. Other changes
    /// are published when the thread next wakes up.
    pub(super) is_status_old: bool,
    progress: Option<(Role, Option<NodeId>, Index)>,
    pub(super) now: NodeTime,
    stopping: Stopping,
}

/// The progress of the node's shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stopping {
    No,
    /// The node is transferring leadership before it stops. It stops at this time at the latest.
    TransferringLeadership(NodeTime),
    /// The node stops after the current iteration of its loop.
    Now,
}

/// The optional inputs of [`start`].
#[derive(Default)]
pub struct StartOptions {
    /// The writer through which the node publishes its lease for local reads. A caller that supplies
    /// the writer can create lease readers before the node starts.
    pub lease: Option<LeaseWriter>,
    /// A state machine that was loaded in advance. If the store's log does not continue from that
    /// state, a new state machine is created and restored instead.
    pub preloaded: Option<Preloaded>,
    /// The node's state from standalone mode, which a new cluster may start with.
    pub seed: Option<Seed>,
}

/// Starts a node: opens its store, restores its state machine, listens for peers, and spawns its
/// threads.
///
/// # Errors
/// Fails if the store or its snapshot cannot be used, if a listen address is not available, or for
/// another reason in [`StartError`].
pub fn start<F: Files>(
    files: F,
    config: Config,
    mut make_machine: MakeMachine,
    options: StartOptions,
    notify: Notify,
) -> Result<Handle, StartError> {
    let StartOptions {
        lease,
        preloaded,
        seed,
    } = options;
    let lease = lease.unwrap_or_else(|| LeaseWriter::new(config.settings.hit_lease_ms));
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
    // The request queue is unbounded. Requests are rare, and the node's own thread may send them,
    // so a full queue could deadlock.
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
        peer_versions: BTreeMap::new(),
        conflicts: Conflicts::default(),
        snapshots: SnapshotSchedule::default(),
        disk: DiskSpace::default(),
        machine_is_leader: false,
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

    /// Runs one iteration of the event loop. Received messages and worker reports are handled
    /// first, before timeouts are checked and before anything is sent.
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

    /// Updates `self.now` from the clock. If this thread was paused, extends the timeouts by the
    /// length of the pause, so that peers and the disk do not time out because of it. Also reads
    /// the messages that arrived during the pause.
    fn update_time(&mut self, events: &mut Events) {
        let now = boot_time();
        let passed_ms = now.since(self.now);
        if passed_ms > PAUSE_THRESHOLD_MS {
            let gap_ms = passed_ms - COUNTED_PAUSE_MS;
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

    /// Blocks until a socket is ready, another thread has queued work, or the next deadline is
    /// reached.
    fn sleep(&mut self, events: &mut Events) {
        self.waker.before_sleep();
        let timeout = self.time_to_next_deadline();
        self.poll(events, timeout);
        self.waker.after_sleep();
    }

    /// Waits up to `timeout` for socket events, and passes them to the transport.
    fn poll(&mut self, events: &mut Events, mut timeout: Duration) {
        for _ in 0..MAX_POLL_ATTEMPTS {
            match self.poll.poll(events, Some(timeout)) {
                Ok(()) => break,
                // Poll again without waiting. A process that resumes after SIGSTOP gets `EINTR`
                // first, even if events are ready.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {
                    timeout = Duration::ZERO;
                }
                // Any other error means that the poll's own file descriptor is invalid.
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
        if !self.instance.core.is_halted() {
            until = until.min(self.instance.core.next_deadline());
        }
        if let Some(deadline) = self.transport.next_deadline() {
            until = until.min(deadline);
        }
        Duration::from_millis(until.since(boot_time()))
    }

    /// Starts the node's shutdown. A leader first transfers leadership to the voter with the
    /// longest log, so that the cluster does not have to wait for an election timeout.
    pub(super) fn begin_to_stop(&mut self) {
        let deadline = self.now.plus(self.config.settings.election_max_ms);
        self.stopping = match self.step_down() {
            true => Stopping::TransferringLeadership(deadline),
            false => Stopping::Now,
        };
    }

    /// Starts transferring leadership to the responsive voter with the longest log. Returns `false`
    /// if this node is not the leader, or if there is no such voter.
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
        // Drop the receiver of the proposal queue, so that all queued and future proposals fail
        // with `ProposalError::Stopped`.
        self.proposals = crossbeam_channel::never();
        self.instance.close();
        self.publish_status();
    }

    pub(super) fn notify(&mut self, event: NodeEvent) {
        (self.notify)(event);
    }
}
