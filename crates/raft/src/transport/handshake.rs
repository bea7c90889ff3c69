//! Completes a handshake. The `wire` module has already checked the other node's `Hello`. This
//! module checks that the node does not conflict with connections that are already open.

use super::close::CloseReason;
use super::connection::{Origin, Phase};
use super::log_limit::LogSubject;
use super::{Transport, TransportEvent};
use crate::ids::NodeId;
use crate::wire::error::ProtocolError;
use crate::wire::hello::Hello;
use crate::wire::rejection::Rejection;

impl Transport {
    /// Accepts or rejects the node that has sent `hello` on the connection with index `slot`.
    pub(super) fn decide(&mut self, slot: usize, hello: &Hello) -> Result<(), CloseReason> {
        let decision = self.check_incarnation(hello);
        let Some(connection) = self.connections.get_mut(slot) else {
            return Ok(());
        };
        Ok(connection.protocol.decide(decision)?)
    }

    /// Rejects the sender of `hello` if a different process with the same node id is connected. The
    /// exception is a restart: a later start on the same data directory is accepted.
    fn check_incarnation(&self, hello: &Hello) -> Result<(), Rejection> {
        let new = hello.incarnation;
        for (_, other) in self.open_connections_with(hello.id) {
            let connected = other.incarnation;
            let is_later = new.store == connected.store && new.start > connected.start;
            if new != connected && !is_later {
                return Err(Rejection::DuplicateId {
                    id: hello.id,
                    connected,
                    rejected: new,
                });
            }
        }
        Ok(())
    }

    /// Returns the index and the peer's `Hello` for each open connection to or from node `id`.
    fn open_connections_with(&self, id: NodeId) -> impl Iterator<Item = (usize, &Hello)> {
        let open = self.connections.iter().filter(|(_, one)| one.is_open());
        let peers = open.filter_map(|(slot, one)| Some((slot, one.protocol.peer()?)));
        peers.filter(move |(_, hello)| hello.id == id)
    }

    /// Marks the connection with index `slot` as open, after both nodes have accepted each other.
    /// Also closes the connections that are now obsolete, such as those with the peer's previous
    /// process.
    pub(super) fn opened(&mut self, slot: usize) -> Result<(), CloseReason> {
        let connection = self.connections.get(slot);
        let Some(hello) = connection.and_then(|one| one.protocol.peer()).cloned() else {
            return Ok(());
        };
        // Check the peer's incarnation again, because another connection with the same node id may
        // have opened during the handshake.
        self.check_incarnation(&hello)
            .map_err(ProtocolError::PeerRejected)?;
        let earlier = self
            .open_connections_with(hello.id)
            .filter(|(_, other)| other.incarnation != hello.incarnation);
        for old in Vec::from_iter(earlier.map(|(old, _)| old)) {
            self.close(old, CloseReason::Replaced);
        }
        let Some(connection) = self.connections.get_mut(slot) else {
            return Ok(());
        };
        let (id, purpose) = (hello.id, connection.protocol.purpose());
        let origin = connection.origin;
        connection.phase = Phase::Open { since: self.now };
        let Some(peer) = self.peers.get_mut(&id) else {
            return Err(ProtocolError::PeerRejected(Rejection::NotAPeer(id)).into());
        };
        peer.unanswered_since = None;
        let (subject, line) = match origin {
            Origin::Outgoing(_) => {
                let link = &mut peer.outgoing[purpose as usize];
                link.last_error = None;
                link.key = 0;
                self.events.push_back(TransportEvent::PeerUp {
                    peer: id,
                    incarnation: hello.incarnation,
                    cluster: hello.cluster,
                    purpose,
                });
                let line = format!("connected to {id} for {purpose}");
                (LogSubject::OutgoingOpen(id, purpose), line)
            }
            Origin::Incoming(from) => {
                peer.note_incoming(hello.incarnation, self.now);
                let link = &mut peer.incoming[purpose as usize];
                link.last_error = None;
                if let Some(old) = link.slot.replace(slot) {
                    self.close(old, CloseReason::Replaced);
                }
                let line = format!("{id} has connected from {from} for {purpose}");
                (LogSubject::IncomingOpen(id, purpose), line)
            }
        };
        self.log(subject, log::Level::Info, &line);
        Ok(())
    }
}
