//! The commands that change something in the running process.
//!
//! [`Action`] is the only definition of these commands. It is parsed from the command line, sent
//! over the control socket as JSON, and carried out by the supervisor. Signals are turned into
//! actions too.

use std::time::Duration;

use clap::ValueHint;
use crossbeam_channel::{Receiver, Sender, bounded};
use serde::{Deserialize, Serialize};

use super::command::WaitStart;
use super::connections_filter::ConnectionsFilter;
use super::import::ImportStep;
use super::order::StatusOrder;
use super::rebalance::RebalanceStep;
use super::{EXIT_FAILED, Response, ResponseKind};
use crate::stick_table::AddressFilter;
use crate::util::listed;
use crate::util::node_hosts::with_hosts;

/// The capacity of the queue that carries commands such as reload and stop to the supervisor. When
/// the queue is full, senders wait.
pub const MAX_PENDING_ACTIONS: usize = 64;

/// The maximum number of responses that wait to be written to one client of the control socket.
/// Further progress messages are dropped.
pub(super) const MAX_PENDING_RESPONSES: usize = 64;

/// The maximum number of groups that the log names for one command.
const MAX_NAMED_GROUPS: usize = 5;

/// A command that changes something in the running process. The doc comments of the variants are
/// the command line's help.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, clap::Subcommand)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Action {
    /// `tcpffee reload` without options. This form is understood by processes of all versions.
    #[command(skip)]
    Reload,
    /// `tcpffee reload --lists`. It is a variant of its own, so that a process that lacks it refuses it.
    #[command(skip)]
    ReloadLists,
    /// Apply the changed configuration file, and print what changed
    #[command(name = "reload")]
    ReloadWith {
        /// Only print what would change, and how many clients would get another server; exit with 1
        /// if the reload would be refused. Add --config to test a file that is not installed yet
        #[arg(long)]
        dry_run: bool,
        /// Only read the files of `allow_file` and `deny_file` again, and change nothing else
        #[arg(long, conflicts_with = "dry_run")]
        #[serde(skip)]
        lists: bool,
        #[arg(skip)]
        draft: Option<Draft>,
    },
    /// Replace the running program by the installed one; no connection is cut or refused
    ///
    /// The new process reads the configuration file. It takes over listeners, open connections,
    /// sticks, statistics and the effects of `drain`, `disable` and `enable`. If that fails, the
    /// old process continues. The exit code is then 6, or 7 if a restart is required.
    Upgrade,
    /// Move the virtual IP and its open connections to another node
    ///
    /// This needs `movable_addresses` and keepalived. The command prints how many connections have
    /// moved, how long they paused, and which could not move. If the move fails, this node
    /// continues to serve. `tcpffee stop` also tries this move first.
    Evacuate {
        /// Host of the node that takes over the connections; by default the first node that is able
        /// to
        #[arg(long, value_name = "HOST", value_hint = ValueHint::Hostname)]
        to: Option<String>,
        /// Only print whether the move would work now, and which connections could not move
        #[arg(long)]
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool,
    },
    /// Stop the running process, and print how it ended
    Stop,
    /// `tcpffee drain`, `disable` or `enable` for all chosen groups, or none. The response has an
    /// [`OrderedGroup`](super::order::OrderedGroup) for each group.
    #[command(skip)]
    SetStatus(StatusOrder),
    /// The end of `tcpffee enable --wait`: enable all these groups, or none if one of them has
    /// got a later order. The response is that of `SetStatus`.
    #[command(skip)]
    EnableAwaited(Vec<(String, WaitStart)>),
    /// `tcpffee sticks remove`: remove a client's stick from the stick table.
    #[command(skip)]
    SticksRemove {
        /// The client's key, as `tcpffee sticks` prints it.
        key: String,
    },
    /// `tcpffee sticks move`: assign a client to a group.
    #[command(skip)]
    SticksMove {
        /// The client's key, as `tcpffee sticks` prints it.
        key: String,
        /// The group's id, or its name.
        group: String,
        /// Whether to close the client's connections to other groups first.
        close: bool,
    },
    /// One step of `tcpffee sticks import`.
    #[command(skip)]
    SticksImport(ImportStep),
    /// One step of `tcpffee sticks rebalance`.
    #[command(skip)]
    SticksRebalance(RebalanceStep),
    /// `tcpffee connections close`: reset this node's connections that match the filter.
    #[command(skip)]
    ConnectionsClose(ConnectionsFilter),
    /// `tcpffee cluster form`: form a cluster by hand if it cannot form by itself.
    #[command(skip)]
    ClusterForm {
        /// Whether to really form the cluster. If false, the process only reports what would
        /// happen.
        yes: bool,
    },
}

/// A configuration file that is not installed yet, sent to the process by
/// `reload --dry-run --config`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Draft {
    /// The file's path, used only in messages.
    pub name: String,
    pub text: String,
}

impl Action {
    /// Returns whether the command acts on groups, sticks or connections, which a witness lacks.
    pub fn concerns_clients(&self) -> bool {
        match self {
            Action::SetStatus(_)
            | Action::EnableAwaited(_)
            | Action::SticksRemove { .. }
            | Action::SticksMove { .. }
            | Action::SticksImport(_)
            | Action::SticksRebalance(_)
            | Action::ConnectionsClose(_) => true,
            Action::Reload
            | Action::ReloadLists
            | Action::ReloadWith { .. }
            | Action::Upgrade
            | Action::Evacuate { .. }
            | Action::Stop
            | Action::ClusterForm { .. } => false,
        }
    }

    /// Returns whether the log names the command and its sender. An import or a rebalance has many
    /// steps, of which only one is logged.
    pub fn is_logged(&self) -> bool {
        match self {
            Action::SticksImport(step) => matches!(step, ImportStep::Finish(_)),
            Action::SticksRebalance(step) => !matches!(step, RebalanceStep::Continue { .. }),
            _ => true,
        }
    }

    /// Converts a `ReloadWith` without `--dry-run` into `ReloadLists`, or into `Reload`, which all
    /// versions understand. Returns other commands unchanged.
    pub fn plain(self) -> Action {
        match self {
            Action::ReloadWith { lists: true, .. } => Action::ReloadLists,
            Action::ReloadWith { dry_run: false, .. } => Action::Reload,
            action => action,
        }
    }
}

/// Formats the command as it is typed on the command line.
impl std::fmt::Display for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let option = |is_set: &bool, text| if *is_set { text } else { "" };
        match self {
            Action::Reload => f.write_str("reload"),
            Action::ReloadLists => f.write_str("reload --lists"),
            Action::ReloadWith { dry_run, .. } => {
                write!(f, "reload{}", option(dry_run, " --dry-run"))
            }
            Action::Upgrade => f.write_str("upgrade"),
            Action::Evacuate { to, dry_run } => {
                write!(f, "evacuate{}", option(dry_run, " --dry-run"))?;
                to.iter().try_for_each(|to| write!(f, " --to {to}"))
            }
            Action::Stop => f.write_str("stop"),
            Action::SetStatus(order) => order.fmt(f),
            Action::EnableAwaited(groups) => {
                write!(
                    f,
                    "enable {}",
                    listed(groups.iter().map(|it| &it.0), MAX_NAMED_GROUPS)
                )
            }
            Action::SticksRemove { key } => write!(f, "sticks remove {key}"),
            Action::SticksMove { key, group, close } => {
                write!(f, "sticks move {key} {group}{}", option(close, " --close"))
            }
            Action::SticksRebalance(_) => f.write_str("sticks rebalance"),
            Action::SticksImport(_) => f.write_str("sticks import"),
            Action::ConnectionsClose(filter) => write!(f, "connections close{filter}"),
            Action::ClusterForm { yes } => write!(f, "cluster form{}", option(yes, " --yes")),
        }
    }
}

/// Parses the value of `--ip` that a command has sent to the running process.
pub(crate) fn address_filter(text: &str) -> Result<AddressFilter, String> {
    AddressFilter::parse(text).map_err(|expected| format!("{text:?} found, expected {expected}"))
}

/// Parses a time on the command line. A number without a unit means seconds.
pub(crate) fn time(text: &str) -> Result<Duration, &'static str> {
    let ms = crate::config::milliseconds(text)
        .or_else(|| crate::config::milliseconds(&format!("{text}s")));
    ms.map(Duration::from_millis)
        .ok_or("expected seconds, or a time such as 5m")
}

/// Validates the value of `--ip` on the command line, and returns it unchanged.
pub(crate) fn address_or_network(text: &str) -> Result<String, String> {
    match AddressFilter::parse(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(expected) => Err(format!("expected {expected}")),
    }
}

/// A command, such as a reload, that waits in the supervisor's queue.
#[derive(Debug)]
pub(crate) struct PendingAction {
    /// The command that the supervisor must carry out.
    pub action: Action,
    /// The channel for sending progress and the result back to the client.
    pub reply: Reply,
}

impl PendingAction {
    /// Wraps a command that was triggered by a signal. No client of the control socket waits for
    /// its result.
    pub fn from_signal(action: Action) -> PendingAction {
        PendingAction {
            action,
            reply: Reply::to_nobody(),
        }
    }
}

/// Sends a command's progress messages and its final result to the client of the control socket
/// that sent the command. If a `Reply` is dropped without a result, the client gets an error. No
/// method blocks on the client.
#[derive(Debug)]
pub struct Reply {
    /// The channel to the thread that serves the control socket's client. It is `None` if there is
    /// no client, as for a command triggered by a signal, and after the final response.
    responses: Option<Sender<Response>>,
}

impl Reply {
    pub(crate) fn new() -> (Reply, Receiver<Response>) {
        let (responses, receiver) = bounded(MAX_PENDING_RESPONSES);
        let responses = Some(responses);
        (Reply { responses }, receiver)
    }

    /// Creates a reply that discards all messages, for a command that did not come from the control
    /// socket. The result then appears only in the log.
    pub fn to_nobody() -> Reply {
        Reply { responses: None }
    }

    /// Returns whether no client of the control socket waits for the result, as is the case for a
    /// command triggered by a signal.
    pub fn is_from_signal(&self) -> bool {
        self.responses.is_none()
    }

    /// Sends a progress message to the client. The message is dropped if the client's queue is
    /// full.
    pub fn progress(&self, text: impl Into<String>) {
        // Keep the last place in the channel free for the final result.
        let is_room = |responses: &Sender<_>| responses.len() < MAX_PENDING_RESPONSES - 1;
        if self.responses.as_ref().is_some_and(is_room) {
            self.send(ResponseKind::Progress, text.into(), Vec::new(), 0);
        }
    }

    /// Reports success. The client prints `text` and `lines`, and exits with 0.
    pub fn done(self, text: impl Into<String>, lines: Vec<String>) {
        self.done_with_exit(0, text, lines);
    }

    /// Reports success, but makes the client exit with `exit`, for example because a stop has cut
    /// connections.
    pub fn done_with_exit(mut self, exit: u8, text: impl Into<String>, lines: Vec<String>) {
        self.send(ResponseKind::Done, text.into(), lines, exit);
        self.responses = None;
    }

    /// Reports success with a JSON result, which the client processes instead of printing it.
    pub(crate) fn data(mut self, data: serde_json::Value) {
        if let Some(responses) = self.responses.take() {
            let _ = responses.try_send(Response::data(ResponseKind::Done, data));
        }
    }

    /// Reports failure. The client prints `text` and `lines`, and exits with 1.
    pub fn failed(self, text: impl Into<String>, lines: Vec<String>) {
        self.failed_with_exit(EXIT_FAILED, text, lines);
    }

    /// Reports failure, and makes the client exit with `exit`.
    pub fn failed_with_exit(mut self, exit: u8, text: impl Into<String>, lines: Vec<String>) {
        self.send(ResponseKind::Failed, text.into(), lines, exit);
        self.responses = None;
    }

    fn send(&self, kind: ResponseKind, text: String, lines: Vec<String>, exit: u8) {
        if let Some(responses) = &self.responses {
            // Ignore a send error, which means that the client has disconnected.
            let _ = responses.try_send(Response {
                kind,
                text: with_hosts(text),
                lines: lines.into_iter().map(with_hosts).collect(),
                exit,
                data: None,
            });
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        let text = "the process dropped the request without an answer; see its log".to_owned();
        self.send(ResponseKind::Failed, text, Vec::new(), EXIT_FAILED);
    }
}
