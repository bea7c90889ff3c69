//! Defines [`Hello`], with which a node identifies itself in the handshake, and the checks that
//! decide whether the receiver accepts that node.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes};

use super::fields::{get_purpose, get_text, put_purpose, put_text, truncated};
use super::rejection::Rejection;
use super::secrets::Secrets;
use super::{LOWEST_VERSION, Purpose, VERSION};
use crate::codec::{self, Malformed, finished};
use crate::ids::{ClusterId, Incarnation, NodeId};

/// The maximum length of a Raft group's name.
pub const MAX_GROUP_BYTES: usize = 64;

/// The maximum length of [`SharedSettings::text`] in the handshake. A longer text is truncated.
pub const MAX_SETTINGS_TEXT_BYTES: usize = 512;

/// The number of hash bytes that are shown in a rejection. The hash is shown only if two nodes'
/// shared settings have different hashes but the same description.
const SHOWN_HASH_BYTES: usize = 8;

/// The settings that must be the same on all nodes of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharedSettings {
    /// A hash of all the shared settings. Nodes with different hashes reject each other.
    pub hash: [u8; 32],
    /// A readable description of the shared settings, for log messages.
    pub text: String,
}

impl SharedSettings {
    /// Returns the description of these settings, for an error message about a mismatch with
    /// `other`. If both descriptions are equal, appends the start of the hash to tell them apart.
    /// This can happen because another release may hash settings that it does not describe.
    fn compared_with(&self, other: &SharedSettings) -> String {
        let text = truncated(&self.text, MAX_SETTINGS_TEXT_BYTES);
        if text != truncated(&other.text, MAX_SETTINGS_TEXT_BYTES) {
            return text.to_owned();
        }
        let hash: String = self.hash[..SHOWN_HASH_BYTES]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let hash = format!(" (hash {hash}...)");
        let text = truncated(text, MAX_SETTINGS_TEXT_BYTES - hash.len());
        format!("{text}{hash}")
    }
}

/// The handshake message with which a node identifies itself on a new connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The newest protocol version that the sender supports. It is repeated from the preamble,
    /// because the preamble is not authenticated.
    pub version: u8,
    /// The oldest protocol version that the sender supports.
    pub lowest: u8,
    /// Whether the connection is for Raft messages or for proposals.
    pub purpose: Purpose,
    /// The name of the sender's Raft group.
    pub group: String,
    /// The id of the sender's cluster. `None` if the sender has not joined a cluster yet.
    pub cluster: Option<ClusterId>,
    /// The sender's node id.
    pub id: NodeId,
    /// The sender's incarnation, which identifies its data directory and the run of its process.
    pub incarnation: Incarnation,
    /// The sender's values of the settings that must be the same on all nodes.
    pub shared_settings: SharedSettings,
    /// The id of the node that the sender expects at the other end. The accepting side fills in the
    /// id from the `Hello` that it has received.
    pub expected: NodeId,
}

impl Hello {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_u8(self.version);
        out.put_u8(self.lowest);
        put_purpose(out, self.purpose);
        put_text(out, &self.group, MAX_GROUP_BYTES);
        codec::put_option(out, self.cluster.as_ref(), |out, id| out.put_u128_le(id.0));
        out.put_u64_le(self.id.0);
        codec::put_incarnation(out, &self.incarnation);
        out.put_slice(&self.shared_settings.hash);
        put_text(out, &self.shared_settings.text, MAX_SETTINGS_TEXT_BYTES);
        out.put_u64_le(self.expected.0);
    }

    pub(super) fn get(mut body: Bytes) -> Result<Hello, Malformed> {
        let body = &mut body;
        let hello = Hello {
            version: codec::get_u8(body)?,
            lowest: codec::get_u8(body)?,
            purpose: get_purpose(body)?,
            group: get_text(body, MAX_GROUP_BYTES)?,
            cluster: codec::get_option(body, |body| codec::get_u128(body).map(ClusterId))?,
            id: NodeId(codec::get_u64(body)?),
            incarnation: codec::get_incarnation(body)?,
            shared_settings: SharedSettings {
                hash: get_hash(body)?,
                text: get_text(body, MAX_SETTINGS_TEXT_BYTES)?,
            },
            expected: NodeId(codec::get_u64(body)?),
        };
        finished(body)?;
        Ok(hello)
    }
}

fn get_hash(body: &mut Bytes) -> Result<[u8; 32], Malformed> {
    let bytes = codec::get_bytes(body, 32)?;
    bytes.as_ref().try_into().map_err(|_| Malformed::Truncated)
}

/// The data about this node that a handshake needs: the values for its `Hello`, its secrets, and
/// the peers that it accepts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalNode {
    /// The id of this node.
    pub id: NodeId,
    /// This node's incarnation, which identifies its data directory and this run of its process.
    pub incarnation: Incarnation,
    /// The name of the Raft group, at most [`MAX_GROUP_BYTES`].
    pub group: String,
    /// The id of this node's cluster. `None` if the node has not joined a cluster yet.
    pub cluster: Option<ClusterId>,
    /// This node's values of the settings that must be the same on all nodes.
    pub shared_settings: SharedSettings,
    /// The shared secrets that authenticate and encrypt the connections between nodes.
    pub secrets: Secrets,
    /// The ids of the configured peers. Any other node is rejected.
    pub peers: BTreeSet<NodeId>,
}

impl LocalNode {
    pub(super) fn hello(&self, purpose: Purpose, expected: NodeId) -> Hello {
        Hello {
            version: VERSION,
            lowest: LOWEST_VERSION,
            purpose,
            group: self.group.clone(),
            cluster: self.cluster,
            id: self.id,
            incarnation: self.incarnation,
            shared_settings: self.shared_settings.clone(),
            expected,
        }
    }

    /// Checks whether this node accepts the sender of `hello`. Conflicts with other open
    /// connections are not checked here. `connected_to` is the peer that this node has tried to
    /// reach, or `None` on an incoming connection.
    ///
    /// Mistakes in addresses and ports are checked first, so that the error names the first thing
    /// to fix. A peer is accepted even if the cluster has retired (banned) its data directory,
    /// because the Raft core needs the connection to notify that peer of its exclusion.
    ///
    /// # Errors
    /// Returns the reason for rejecting the sender.
    pub fn check(
        &self,
        hello: &Hello,
        purpose: Purpose,
        connected_to: Option<NodeId>,
    ) -> Result<(), Rejection> {
        if hello.id == self.id && hello.incarnation == self.incarnation {
            return Err(Rejection::SameNode);
        }
        if hello.group != self.group {
            return Err(Rejection::Group {
                found: hello.group.clone(),
                expected: self.group.clone(),
            });
        }
        if hello.purpose != purpose {
            return Err(Rejection::Purpose {
                found: hello.purpose,
                expected: purpose,
            });
        }
        if hello.id == self.id {
            return Err(Rejection::SameId(self.id));
        }
        let (expected, found) = match connected_to {
            Some(peer) => (peer, hello.id),
            None => (hello.expected, self.id),
        };
        if expected != found {
            return Err(Rejection::WrongNode { expected, found });
        }
        if !self.peers.contains(&hello.id) {
            return Err(Rejection::NotAPeer(hello.id));
        }
        if let (Some(found), Some(expected)) = (hello.cluster, self.cluster)
            && found != expected
        {
            return Err(Rejection::Cluster { found, expected });
        }
        if hello.shared_settings.hash != self.shared_settings.hash {
            return Err(Rejection::SharedSettings {
                found: hello.shared_settings.compared_with(&self.shared_settings),
                expected: self.shared_settings.compared_with(&hello.shared_settings),
            });
        }
        Ok(())
    }
}
