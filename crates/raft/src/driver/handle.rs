//! The handle of a running node, and the requests that it sends to the node's thread.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{RecvTimeoutError, Sender, TrySendError};

use super::node::Node;
use super::queue::QueueSender;
use super::status::Status;
use crate::bootstrap::{FormCluster, FormRequest, FormResult};
use crate::core::{Change, ChangeError, TransferError};
use crate::entry::Payload;
use crate::ids::{Index, NodeId, NodeTime, Position};
use crate::lease::LeaseReader;
use crate::membership::Statement;
use crate::proposals::{ProposalError, ReplyCallback};
use crate::store::files::Files;
use crate::transport::{PeerAddress, SideStreamHandler};
use crate::wire::hello::SharedSettings;
use crate::wire::secrets::Secrets;

/// Proposals that wait for the node's next turn.
pub(super) const MAX_QUEUED_PROPOSALS: usize = 4096;

/// How long a request waits for its answer. The node answers within one turn of its loop.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node. Clones refer to the same node; it stops when the last one is dropped.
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

/// A command that waits for the node's thread.
pub(super) struct Proposal {
    pub(super) body: Bytes,
    pub(super) version: u16,
    pub(super) deadline: NodeTime,
    pub(super) done: Callback,
}

/// Reports the result of a proposal in any case: if it is dropped, the node has stopped.
pub(super) struct Callback(Option<ReplyCallback>);

impl Callback {
    /// Passes on the duty to report.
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

/// A request to the node's thread.
pub(super) enum Request {
    SetPeers(Vec<PeerAddress>),
    SetSharedSettings(SharedSettings),
    SetSecrets(Secrets),
    SetStatement(Statement),
    TransferLeadership(NodeId, Sender<Result<(), TransferError>>),
    ChangeMembership(Change, Sender<Result<Position, ChangeError>>),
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

/// Why a request has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError<E> {
    /// It was refused.
    #[error(transparent)]
    Refused(#[from] E),
    /// The node has stopped or does not answer. The request may still be carried out.
    #[error("the node has stopped or does not answer")]
    Silent,
}

impl Handle {
    /// Proposes a command. It is sent to the leader, and again until there is an answer or
    /// `deadline` has passed, and applied at most once. `done` gets the result: in the node's
    /// thread, or at once in this thread if the queue is full. It must not block.
    pub fn propose(&self, body: Bytes, version: u16, deadline: NodeTime, done: ReplyCallback) {
        let proposal = Proposal {
            body,
            version,
            deadline,
            done: Callback(Some(done)),
        };
        // If the node has stopped, dropping the proposal reports that.
        if let Err(TrySendError::Full(proposal)) = self.proposals.try_send(proposal) {
            proposal.done.into_done()(Err(ProposalError::Busy {
                waiting: MAX_QUEUED_PROPOSALS,
                waiting_bytes: 0,
            }));
        }
    }

    /// Like [`Handle::propose`], but waits for the result.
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
            // The receiver waits below.
            let _ = sender.send(result);
        });
        self.propose(body, version, deadline, done);
        answer.recv().unwrap_or(Err(ProposalError::Stopped))
    }

    /// The status of the node, at most some milliseconds old.
    pub fn status(&self) -> Status {
        let status = self.shared.status.lock();
        let status = status.unwrap_or_else(PoisonError::into_inner).clone();
        status.expect("it is published before the handle exists")
    }

    /// The lease that allows this node to answer from its own state. Cheap enough for hot paths.
    pub fn lease(&self) -> LeaseReader {
        self.shared.lease.clone()
    }

    /// Sets the addresses of the peers.
    pub fn set_peers(&self, peers: Vec<PeerAddress>) {
        self.send(Request::SetPeers(peers));
    }

    /// Sets what must be the same on all nodes. All peers connect again.
    pub fn set_shared_settings(&self, shared_settings: SharedSettings) {
        self.send(Request::SetSharedSettings(shared_settings));
    }

    /// Sets the secrets that all nodes share. All peers connect again.
    pub fn set_secrets(&self, secrets: Secrets) {
        self.send(Request::SetSecrets(secrets));
    }

    /// Sets what this node states to the cluster.
    pub fn set_statement(&self, statement: Statement) {
        self.send(Request::SetStatement(statement));
    }

    /// Takes a snapshot soon, even if little has changed since the last one.
    pub fn take_snapshot(&self) {
        self.send(Request::TakeSnapshot);
    }

    /// Calls `callback` in the node's thread during its next turn, which shows that the thread
    /// works. Never waits; `callback` must not block. If the node has stopped, it is dropped.
    pub fn on_turn(&self, callback: Box<dyn FnOnce() + Send>) {
        self.send(Request::Call(callback));
    }

    /// From now on, other nodes can open [side streams](crate::transport::SideStream) to this one.
    pub fn accept_side_streams(&self, handler: SideStreamHandler) {
        self.send(Request::AcceptSideStreams(handler));
    }

    /// Transfers leadership to another node.
    ///
    /// # Errors
    /// If this node does not lead or does not answer, or if the other one cannot lead.
    pub fn transfer_leadership(&self, to: NodeId) -> Result<(), RequestError<TransferError>> {
        Ok(self.request(|reply| Request::TransferLeadership(to, reply))??)
    }

    /// Begins to transfer leadership to the best successor. Returns false if this node does not
    /// lead, or there is no successor.
    pub fn step_down(&self) -> bool {
        self.answer_to(Request::StepDown).unwrap_or(false)
    }

    /// Changes the membership. The change applies at once, and is final when the returned position
    /// is committed.
    ///
    /// # Errors
    /// If the change is not allowed, or not now, or if the node does not answer.
    pub fn change_membership(&self, change: Change) -> Result<Position, RequestError<ChangeError>> {
        Ok(self.request(|reply| Request::ChangeMembership(change, reply))??)
    }

    /// Whether this node leads, and no node answers from a state without `index` any more. Must
    /// not be called in the node's own thread.
    pub fn fence(&self, index: Index) -> bool {
        self.request::<_, ChangeError>(|reply| Request::Fence(index, reply))
            .unwrap_or(false)
    }

    /// The commands in this node's log that it has not applied. They may or may not be committed.
    pub fn unapplied_commands(&self) -> Vec<Bytes> {
        self.answer_to(Request::UnappliedCommands)
            .unwrap_or_default()
    }

    /// The address from which a peer has a connection open to this node. Not a stable interface.
    #[doc(hidden)]
    pub fn source_of(&self, peer: NodeId) -> Option<IpAddr> {
        self.answer_to(|reply| Request::SourceOf(peer, reply))
            .ok()?
    }

    /// Stops the node and waits until its threads have ended. A leader first transfers leadership,
    /// for at most the longest election timeout. Everything accepted is on disk then, and pending
    /// proposals were told that the node stops. Further calls do nothing.
    pub fn stop(&self) {
        self.shared.stop();
    }

    fn send(&self, request: Request) {
        // Fails only if the node has stopped.
        let _ = self.shared.requests.send(request);
    }

    fn request<T, E>(
        &self,
        request: impl FnOnce(Sender<T>) -> Request,
    ) -> Result<T, RequestError<E>> {
        let answer = self.answer_to(request);
        answer.map_err(|_| RequestError::Silent)
    }

    fn answer_to<T>(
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
        self.answer_to(|reply| Request::FormCluster(request, reply))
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
        let thread = self.thread.lock();
        let thread = thread.unwrap_or_else(PoisonError::into_inner).take();
        // The node's thread may itself drop the last handle. It cannot wait for itself.
        let is_other = |thread: &JoinHandle<()>| {
            let current = std::thread::current();
            thread.thread().id() != current.id()
        };
        if let Some(thread) = thread.filter(is_other) {
            // A panic would have ended the process.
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
        // Sending an answer fails if the caller no longer waits for it.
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
            Request::ChangeMembership(change, reply) => {
                let _ = reply.send(core.change_membership(change));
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
