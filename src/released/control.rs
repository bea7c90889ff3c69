//! Types for the control socket's commands and the supervisor's command queue, kept for
//! compatibility with the public API of earlier releases.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, bounded};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::cli::subcommands;
use super::mirror::{Mirror, mirror, unchanged};
use crate::control::client::{self, Outcome};
use crate::control::pid_file::PidFile;
use crate::control::{
    ConnectionsFilter, ControlError, ControlSocket, Reply, Response, SticksQuery, UNKNOWN_COMMAND,
    command, order,
};
use crate::stats::Statistics;

unchanged!(ConnectionsFilter, SticksQuery);

mirror! {
    /// A command that changes something in the running process.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Order = order::Order, after plain {
        Reload,
        Upgrade,
        Evacuate { to: Option<String>; not dry_run },
        Stop,
        Drain { group: String, keep: bool },
        Disable { group: String, keep: bool; not host },
        Enable { group: String; not host; not wait; not stick_id },
        SticksRemove { key: String },
        SticksMove { key: String, group: String, close: bool },
        ConnectionsClose(filter: ConnectionsFilter),
        ClusterForm { yes: bool },
    }
}
subcommands!(Order);

mirror! {
    /// A command that can be sent to the running process over the control socket.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Command = command::Command {
        Status,
        Sticks(query: SticksQuery),
        Connections { filter: ConnectionsFilter, after: Option<String> },
        Remaining { group: String, stick_id: Option<u32> },
        Order(order: Order),
    }
}

impl From<Order> for Command {
    fn from(order: Order) -> Command {
        Command::Order(order)
    }
}

macro_rules! written_as_private {
    ($($type:ident),+) => {$(
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.clone().private().fmt(f)
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                self.clone().private().serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<$type, D::Error> {
                let released = $type::released(Deserialize::deserialize(deserializer)?);
                released.ok_or_else(|| de::Error::custom(UNKNOWN_COMMAND))
            }
        }
    )+};
}
written_as_private!(Order, Command);

/// An operator's command that waits in the supervisor's queue, with the handle for replying to it.
#[derive(Debug)]
pub struct PendingOrder {
    pub order: Order,
    pub reply: Reply,
}

impl PendingOrder {
    /// Wraps a command that was triggered by a Unix signal. Its reply is discarded.
    pub fn from_signal(order: Order) -> PendingOrder {
        let reply = Reply::to_nobody();
        PendingOrder { order, reply }
    }
}

/// Adapts `released` to the internal `PendingOrder` type. A new thread converts each command from
/// the returned sender to the public type, and forwards it to `released`. Commands that the public
/// type cannot represent are rejected.
pub(super) fn private_sender(released: Sender<PendingOrder>) -> Sender<order::PendingOrder> {
    let (sender, receiver) = bounded::<order::PendingOrder>(0);
    std::thread::spawn(move || {
        for order::PendingOrder { order, reply } in receiver {
            let Some(order) = Order::released(order) else {
                reply.failed(UNKNOWN_COMMAND, Vec::new());
                continue;
            };
            if released.send(PendingOrder { order, reply }).is_err() {
                return;
            }
        }
    });
    sender
}

/// Adapts `released` to the internal `PendingOrder` type. A new thread reads each command from
/// `released`, converts it, and forwards it to the returned receiver.
pub(super) fn private_receiver(released: Receiver<PendingOrder>) -> Receiver<order::PendingOrder> {
    let (sender, receiver) = bounded(crate::control::MAX_PENDING_ORDERS);
    std::thread::spawn(move || {
        released
            .iter()
            .try_for_each(|PendingOrder { order, reply }| {
                let order = order.private();
                sender.send(order::PendingOrder { order, reply }).ok()
            })
    });
    receiver
}

/// Handles the control socket's read-only commands. It may be called from any thread.
pub trait StatusSource: Send + Sync {
    fn status(&self) -> Box<dyn Iterator<Item = Response> + '_>;
    fn sticks(&self, query: &SticksQuery) -> Response;
    fn connections(&self, _filter: &ConnectionsFilter, _after: Option<&str>) -> Response {
        Response::failed(UNKNOWN_COMMAND)
    }
    fn remaining(&self, _group: &str, _stick_id: Option<u32>) -> Response {
        Response::failed(UNKNOWN_COMMAND)
    }
}

/// Implements `$trait` for `$type` by forwarding each call to `$other`. This connects the public
/// `StatusSource` trait and the internal trait of the same name.
macro_rules! status_source {
    ($trait:path, $type:ty, |$this:ident| $source:expr, $other:path) => {
        impl $trait for $type {
            fn status(&$this) -> Box<dyn Iterator<Item = Response> + '_> {
                <_ as $other>::status($source)
            }

            fn sticks(&$this, query: &SticksQuery) -> Response {
                <_ as $other>::sticks($source, query)
            }

            fn connections(&$this, filter: &ConnectionsFilter, after: Option<&str>) -> Response {
                <_ as $other>::connections($source, filter, after)
            }

            fn remaining(&$this, group: &str, stick_id: Option<u32>) -> Response {
                <_ as $other>::remaining($source, group, stick_id)
            }
        }
    };
}
status_source!(StatusSource, Statistics, |self| self, command::StatusSource);
status_source!(
    command::StatusSource,
    Arc<dyn StatusSource>,
    |self| &**self,
    StatusSource
);

impl ControlSocket {
    /// Opens the control socket beside the PID file. Commands that change something in the process
    /// are forwarded to `orders`.
    pub fn open(
        pid_file: &PidFile,
        orders: Sender<PendingOrder>,
    ) -> Result<ControlSocket, ControlError> {
        ControlSocket::listen(pid_file, private_sender(orders))
    }

    /// Works like [`ControlSocket::open`], for use during an upgrade while the old process still
    /// owns the control socket.
    pub fn open_beside(
        pid_file: &PidFile,
        orders: Sender<PendingOrder>,
    ) -> Result<ControlSocket, ControlError> {
        ControlSocket::listen_beside(pid_file, private_sender(orders))
    }

    /// Sets the handler for the control socket's read-only commands.
    pub fn set_status_source(&self, source: Arc<dyn StatusSource>) {
        self.answer_from(Arc::new(source));
    }
}

/// The reason why a command sent to the running process got no response.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct RequestError(client::RequestError);

/// Sends a command to the running process, and returns its last response.
pub fn request(
    pid_paths: &[PathBuf],
    command: Command,
    on_progress: &mut dyn FnMut(&Response),
) -> Result<Outcome, RequestError> {
    client::request(pid_paths, command.private(), on_progress).map_err(RequestError)
}
