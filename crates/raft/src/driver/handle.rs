//! The [`Handle`] through which the application uses a running node, and the requests that it sends
//! to the node's thread.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{RecvTimeoutError, Sender, TrySendError};

use super::node::Node;
use super::queue::QueueSender;
use super::status::Status;
use crate::bootstrap::{FormCluster, FormRequest, FormResult};
use crate::core::TransferError;
use crate::entry::Payload;
use crate::ids::{Index, NodeId, NodeTime};
use crate::lease::LeaseReader;
use crate::membership::Statement;
use crate::proposals::{ProposalError, ReplyCallback};
use crate::store::files::Files;
use crate::transport::{PeerAddress, SideStreamHandler};
use crate::wire::hello::SharedSettings;
use crate::wire::secrets::Secrets;

/// The capacity of the queue that carries proposals to the node's thread. Further proposals fail
/// with `ProposalError::Busy`.
pub(super) const MAX_QUEUED_PROPOSALS: usize = 4096;

/// How long a caller waits for the node's thread to reply to a request. The thread normally replies
/// within one iteration of its loop.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to a running Raft node. Clones refer to the same node, which stops when the last clone
/// is dropped.
#[derive(Clone)]
pub struct Handle {
    pub(super) proposals: QueueSender<Proposal>,
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Shared {
    pub(super) requests: QueueSender<Request>,
    pub(super) status: Arc<Mutex<Option<Status>>>,
    pub(super) lease: LeaseReader,
    pub(super) thread: Mutex<Option<JoinHandle<()>>>,
}

/// A proposed command in the queue to the node's thread.
pub(super) struct Proposal {
    pub(super) body: Bytes,
    pub(super) version: u16,
    pub(super) deadline: NodeTime,
    pub(super) done: Callback,
}

/// Wraps a proposal's callback so that it is always called. If the wrapper is dropped unused, it
/// reports `ProposalError::Stopped`.
pub(super) struct Callback(Option<ReplyCallback>);

impl Callback {
    /// Unwraps the callback. The caller is then responsible for calling it.
    pub(super) fn into_done(mut self) -> ReplyCallback {
        self.0.take().expect("only what consumes it takes it")
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(ProposalError::Stopped));
        }
    }
}

/// A control request that a [`Handle`] sends to the node's thread.
pub(super) enum Request {
    SetPeers(Vec<PeerAddress>),
    SetSharedSettings(SharedSettings),
    SetSecrets(Secrets),
    SetStatement(Statement),
    TransferLeadership(NodeId, Sender<Result<(), TransferError>>),
    Fence(Index, Sender<bool>),
    FormCluster(FormRequest, Sender<FormResult>),
    StepDown(Sender<bool>),
    UnappliedCommands(Sender<Vec<Bytes>>),
    SourceOf(NodeId, Sender<Option<IpAddr>>),
    TakeSnapshot,
    Call(Box<dyn FnOnce() + Send>),
    AcceptSideStreams(SideStreamHandler),
    Stop,
}

/// The reason why a request to a node has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError<E> {
    /// The node has rejected the request with this error.
    #[error(transparent)]
    Refused(#[from] E),
    /// The node has stopped, or did not reply in time. The request may still be carried out later.
    #[error("the node has stopped or does not answer")]
    Silent,
}

impl Handle {
    /// Proposes a command without waiting for the result. The command is sent to the leader, and
    /// resent until a reply arrives or `deadline` passes. It is applied at most once.
    ///
    /// `done` receives the result, and must not block. It is called on the node's thread, or
    /// immediately on the calling thread if the queue is full or the node has stopped.
    pub fn propose(&self, body: Bytes, version: u16, deadline: NodeTime, done: ReplyCallback) {
        let proposal = Proposal {
            body,
            version,
            deadline,
            done: Callback(Some(done)),
        };
        // Only a full queue needs handling here. If the node has stopped, the proposal is dropped,
        // which calls `done` with `ProposalError::Stopped`.
        if let Err(TrySendError::Full(proposal)) = self.proposals.try_send(proposal) {
            proposal.done.into_done()(Err(ProposalError::Busy {
                waiting: MAX_QUEUED_PROPOSALS,
                waiting_bytes: 0,
            }));
        }
    }

    /// Proposes a command like [`Handle::propose`], but blocks until the result is available.
    ///
    /// # Errors
    /// See [`ProposalError`].
    pub fn propose_and_wait(
        &self,
        body: Bytes,
        version: u16,
        deadline: NodeTime,
    ) -> Result<Bytes, ProposalError> {
        let (sender, answer) = crossbeam_channel::bounded(1);
        let done = Box::new(move |result| {
            // Sending cannot fail, because this function keeps the receiver until the result
            // arrives.
            let _ = sender.send(result);
        });
        self.propose(body, version, deadline, done);
        answer.recv().unwrap_or(Err(ProposalError::Stopped))
    }

    /// Returns the status that the node's thread has published last. It is normally only some
    /// milliseconds old.
    pub fn status(&self) -> Status {
        self.with_status(Status::clone)
    }

    /// Calls `look` with the status, without copying it. `look` must not block.
    pub fn with_status<T>(&self, look: impl FnOnce(&Status) -> T) -> T {
        let status = crate::unpoisoned(self.shared.status.lock());
        look(
            status
                .as_ref()
                .expect("it is published before the handle exists"),
        )
    }

    /// Returns a reader for the lease that lets this node serve reads from its own state. The
    /// reader is cheap enough for hot paths.
    pub fn lease(&self) -> LeaseReader {
        self.shared.lease.clone()
    }

    /// Replaces the list of peers and their addresses.
    pub fn set_peers(&self, peers: Vec<PeerAddress>) {
        self.send(Request::SetPeers(peers));
    }

    /// Replaces the settings that must be identical on all nodes. If the settings change, all
    /// connections to peers are closed and reopened.
    pub fn set_shared_settings(&self, shared_settings: SharedSettings) {
        self.send(Request::SetSharedSettings(shared_settings));
    }

    /// Replaces the secrets that the nodes share. If the secrets change, all connections to peers
    /// are closed and reopened.
    pub fn set_secrets(&self, secrets: Secrets) {
        self.send(Request::SetSecrets(secrets));
    }

    /// Sets the configured peers and the supported command format that this node reports to the
    /// cluster.
    pub fn set_statement(&self, statement: Statement) {
        self.send(Request::SetStatement(statement));
    }

    /// Requests a snapshot as soon as possible, even if the log has grown little since the last
    /// snapshot.
    pub fn take_snapshot(&self) {
        self.send(Request::TakeSnapshot);
    }

    /// Queues `callback` to run on the node's thread in the next iteration of its loop, and returns
    /// immediately. A watchdog can use this to check that the thread is not stuck. `callback` must
    /// not block. If the node has stopped, `callback` is dropped without being called.
    pub fn on_turn(&self, callback: Box<dyn FnOnce() + Send>) {
        self.send(Request::Call(callback));
    }

    /// From now on, accepts [side streams](crate::transport::SideStream) (the application's own
    /// byte streams between nodes), and passes each stream to `handler`.
    pub fn accept_side_streams(&self, handler: SideStreamHandler) {
        self.send(Request::AcceptSideStreams(handler));
    }

    /// Starts transferring leadership to the node `to`.
    ///
    /// # Errors
    /// Fails if this node is not the leader or does not reply, or if `to` is this node or not a
    /// voter.
    pub fn transfer_leadership(&self, to: NodeId) -> Result<(), RequestError<TransferError>> {
        Ok(self.request(|reply| Request::TransferLeadership(to, reply))??)
    }

    /// Starts transferring leadership to the responsive voter with the longest log. Returns `false`
    /// if this node is not the leader or does not reply, or if there is no such voter.
    pub fn step_down(&self) -> bool {
        self.send_and_wait(Request::StepDown).unwrap_or(false)
    }

    /// Returns `true` if this node is the leader and no node can still serve reads from a state
    /// that lacks the entry at `index`. Must not be called on the node's own thread, because it
    /// waits for that thread.
    pub fn fence(&self, index: Index) -> bool {
        self.send_and_wait(|reply| Request::Fence(index, reply))
            .unwrap_or(false)
    }

    /// Returns the bodies of the commands that are in this node's log but not applied yet. They may
    /// or may not be committed.
    pub fn unapplied_commands(&self) -> Vec<Bytes> {
        self.send_and_wait(Request::UnappliedCommands)
            .unwrap_or_default()
    }

    /// Returns the source IP address of the connection that `peer` has opened to this node, or
    /// `None` if there is no such connection.
    pub fn source_of(&self, peer: NodeId) -> Option<IpAddr> {
        self.send_and_wait(|reply| Request::SourceOf(peer, reply))
            .ok()?
    }

    /// Stops the node and waits until its threads have ended. A leader first tries to transfer
    /// leadership, for at most the maximum election timeout. On return, all queued writes are on
    /// disk, and pending proposals have failed with [`ProposalError::Stopped`]. Further calls do
    /// nothing.
    pub fn stop(&self) {
        self.shared.stop();
    }

    fn send(&self, request: Request) {
        // Ignore the error: sending fails only if the node has already stopped.
        let _ = self.shared.requests.send(request);
    }

    fn request<T, E>(
        &self,
        request: impl FnOnce(Sender<T>) -> Request,
    ) -> Result<T, RequestError<E>> {
        let answer = self.send_and_wait(request);
        answer.map_err(|_| RequestError::Silent)
    }

    fn send_and_wait<T>(
        &self,
        request: impl FnOnce(Sender<T>) -> Request,
    ) -> Result<T, RecvTimeoutError> {
        let (reply, answer) = crossbeam_channel::bounded(1);
        self.send(request(reply));
        answer.recv_timeout(REQUEST_TIMEOUT)
    }
}

impl FormCluster for Handle {
    fn form_cluster(&mut self, request: FormRequest) -> FormResult {
        self.send_and_wait(|reply| Request::FormCluster(request, reply))
            .unwrap_or_else(|error| {
                FormResult::NoAnswer(match error {
                    RecvTimeoutError::Timeout => "the node does not answer".to_owned(),
                    RecvTimeoutError::Disconnected => "the node has stopped".to_owned(),
                })
            })
    }
}

impl Shared {
    fn stop(&self) {
        let _ = self.requests.send(Request::Stop);
        let thread = crate::unpoisoned(self.thread.lock()).take();
        // Do not let the node's thread join itself. That thread gets here if it drops the last
        // handle.
        let is_other = |thread: &JoinHandle<()>| {
            let current = std::thread::current();
            thread.thread().id() != current.id()
        };
        if let Some(thread) = thread.filter(is_other) {
            // Ignore the result of `join`: a panic in the thread would already have ended the
            // process.
            let _ = thread.join();
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.stop();
    }
}

impl<F: Files> Node<F> {
    pub(super) fn handle_requests(&mut self) {
        while let Ok(request) = self.requests.try_recv() {
            self.handle_request(request);
        }
    }

    fn handle_request(&mut self, request: Request) {
        let core = &mut self.instance.core;
        // Errors of `reply.send` are ignored below. They only mean that the caller has stopped
        // waiting.
        match request {
            Request::SetPeers(peers) => {
                self.transport.set_peers(&peers);
                self.config.network.peers = peers;
            }
            Request::SetSharedSettings(shared_settings) => {
                self.transport.set_shared_settings(shared_settings.clone());
                self.config.network.shared_settings = shared_settings;
            }
            Request::SetSecrets(secrets) => {
                self.transport.set_secrets(secrets.clone());
                self.config.network.secrets = secrets;
            }
            Request::SetStatement(statement) => {
                self.config.statement = statement.clone();
                self.bootstrap.set_statement(statement.clone());
                core.set_statement(statement);
            }
            Request::TransferLeadership(to, reply) => {
                let _ = reply.send(core.transfer_leadership(to));
            }
            Request::Fence(index, reply) => {
                let _ = reply.send(core.fence(index));
            }
            Request::FormCluster(request, reply) => {
                let _ = reply.send(self.bootstrap.form_cluster(request));
            }
            Request::StepDown(reply) => {
                let _ = reply.send(self.step_down());
            }
            Request::SourceOf(peer, reply) => {
                let _ = reply.send(self.transport.source_of(peer));
            }
            Request::UnappliedCommands(reply) => {
                let indexes = core.applied_index().0 + 1..=core.last().index.0;
                let body = |index| match &core.entry(Index(index))?.payload {
                    Payload::Command(command) => Some(command.body.clone()),
                    _ => None,
                };
                let _ = reply.send(indexes.filter_map(body).collect());
            }
            Request::TakeSnapshot => self.snapshots.is_requested = true,
            Request::Call(callback) => callback(),
            Request::AcceptSideStreams(handler) => self.transport.accept_side_streams(handler),
            Request::Stop => self.begin_to_stop(),
        }
    }
}
