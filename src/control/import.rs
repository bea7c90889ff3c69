//! The requests that `tcpffee sticks import` sends to the running process, and their responses.
//!
//! The command first has all lines checked, and only then has them applied, a few thousand lines
//! per request. The process keeps no state between requests. Other commands can therefore run in
//! between, and an interrupted import can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::stick_line::StickLine;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ImportStep {
    /// Find the groups that correspond to HAProxy's servers. Each inner list of `servers` holds the
    /// servers that an entry of HAProxy's stick table may refer to. The response is [`Matches`].
    Match {
        servers: Vec<Vec<ForeignServer>>,
        service: Option<String>,
    },
    /// Validate these lines without changing anything. The response has a [`CheckedLine`] for each
    /// line.
    Check(Vec<StickLine>),
    /// Write these sticks into the stick table. The response is a [`Tally`].
    Apply(Vec<StickLine>),
    /// Save the stick table and report the result. The value is the sum of the tallies of all
    /// earlier requests.
    Finish(Tally),
}

/// The result of validating one import line: the key as the stick table spells it, or an error
/// message.
pub(crate) type CheckedLine = Result<String, String>;

/// A server of the load balancer (HAProxy) from which sticks are imported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForeignServer {
    /// The name of the server's backend.
    pub backend: String,
    pub name: String,
    /// The server's IP address, or `None` for a Unix socket or an unresolved host name.
    pub ip: Option<IpAddr>,
    pub host: Option<String>,
    /// The server's port, or `None` if the server uses the port to which the client connected.
    pub port: Option<u16>,
}

impl std::fmt::Display for ForeignServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)?;
        match (self.ip, self.port) {
            (Some(ip), Some(port)) => write!(f, " ({})", SocketAddr::new(ip, port)),
            (Some(ip), None) => write!(f, " ({ip})"),
            (None, _) => Ok(()),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Matches {
    /// The groups that best match HAProxy's servers, with one list of groups for each list of
    /// servers in the request. All these groups belong to one service.
    pub groups: Vec<Vec<String>>,
    pub key: KeyForm,
}

/// Which parts make up the client keys of a service: the address, a part of the first message,
/// both, or neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum KeyForm {
    Address,
    Message { max_bytes: usize },
    AddressAndMessage,
    Everybody,
}

/// The counts of imported and skipped sticks, and the warnings of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub new: u64,
    pub moved: u64,
    /// The number of clients that already had the imported group.
    pub unchanged: u64,
    /// For each reason to skip a stick: the number of skipped sticks, and the key of the first one.
    pub skipped: BTreeMap<String, (u64, String)>,
    pub warnings: BTreeSet<String>,
}

impl Tally {
    pub fn taken(&self) -> u64 {
        self.new + self.moved + self.unchanged
    }

    pub fn skip(&mut self, key: &str, reason: impl ToString) {
        let first = || (0, format!("{key:.80}"));
        self.skipped
            .entry(reason.to_string())
            .or_insert_with(first)
            .0 += 1;
    }

    pub fn add(&mut self, other: Tally) {
        self.warnings.extend(other.warnings);
        self.new += other.new;
        self.moved += other.moved;
        self.unchanged += other.unchanged;
        for (reason, (count, key)) in other.skipped {
            self.skipped.entry(reason).or_insert((0, key)).0 += count;
        }
    }
}
