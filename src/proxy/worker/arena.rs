//! Stores the sessions of one worker. A session id consists of a slot index and a version of that
//! slot. So a late event or message for an earlier session in the same slot is recognised and
//! dropped.

use mio::Token;

use crate::proxy::session::AnySession;

/// The socket or waker that an event belongs to. It is encoded in the event's token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The client's socket of a session.
    Client(SessionId),
    /// The target's socket of a TCP connection.
    Target(SessionId),
    /// A UDP socket to a target. It is identified by its file descriptor, because successive
    /// sessions may reuse the socket.
    UdpTarget(u32),
    /// A TCP listener, identified by its index in the worker's list.
    Listener(u32),
    /// A UDP listener, identified by its file descriptor.
    UdpListener(u32),
    /// The waker through which other threads signal tasks and messages.
    Waker,
}

/// Identifies one session within its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SessionId {
    /// The index of the session's slot in the worker's arena.
    pub index: u32,
    /// The number of sessions that used the same arena slot before this one, modulo 2³⁰. It
    /// distinguishes this session from those.
    pub occupant: u32,
}

const OCCUPANT_MASK: u32 = (1 << 30) - 1;
/// The bit that marks an event token as belonging to a UDP listener.
const UDP_BIT: u64 = 1 << 32;
/// The bit that marks an event token as belonging to a UDP socket to a target.
const UDP_TARGET_BIT: u64 = 1 << 33;

impl SessionId {
    /// Packs the id into one number, for example for a [`crate::stick_table::Ticket`].
    pub fn to_u64(self) -> u64 {
        u64::from(self.occupant) << 32 | u64::from(self.index)
    }

    pub fn from_u64(number: u64) -> SessionId {
        SessionId {
            index: number as u32,
            occupant: (number >> 32) as u32 & OCCUPANT_MASK,
        }
    }
}

impl Subject {
    /// Encodes this subject as the token with which its socket is registered in the event loop.
    pub fn token(self) -> Token {
        let (subject, number) = match self {
            Subject::Client(id) => (0, id.to_u64()),
            Subject::Target(id) => (1, id.to_u64()),
            Subject::Listener(index) => (2, u64::from(index)),
            Subject::UdpListener(number) => (2, UDP_BIT | u64::from(number)),
            Subject::UdpTarget(number) => (2, UDP_TARGET_BIT | u64::from(number)),
            Subject::Waker => (3, 0),
        };
        Token((subject << 62 | number) as usize)
    }

    pub fn of(token: Token) -> Subject {
        let number = token.0 as u64;
        match number >> 62 {
            0 => Subject::Client(SessionId::from_u64(number)),
            1 => Subject::Target(SessionId::from_u64(number)),
            2 if number & UDP_BIT != 0 => Subject::UdpListener(number as u32),
            2 if number & UDP_TARGET_BIT != 0 => Subject::UdpTarget(number as u32),
            2 => Subject::Listener(number as u32),
            _ => Subject::Waker,
        }
    }
}

struct Slot {
    occupant: u32,
    session: Option<AnySession>,
}

/// The storage for one worker's sessions, with reusable slots.
#[derive(Default)]
pub struct Arena {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// The slots that were emptied since the last [`Arena::recycle`]. They are not reused until its
    /// next call.
    emptied: Vec<u32>,
}

impl Arena {
    /// Returns the id that the next inserted session will have.
    pub fn next_id(&self) -> SessionId {
        let unused = self.slots.len() as u32; // fits, as each session needs a descriptor
        let index = self.free.last().copied().unwrap_or(unused);
        let occupant = self
            .slots
            .get(index as usize)
            .map_or(0, |slot| slot.occupant);
        SessionId { index, occupant }
    }

    pub fn insert(&mut self, session: AnySession) {
        let session = Some(session);
        match self.free.pop() {
            Some(index) => self.slots[index as usize].session = session,
            None => self.slots.push(Slot {
                occupant: 0,
                session,
            }),
        }
    }

    /// Returns the session with this id, or `None` if it has been closed.
    pub fn get(&self, id: SessionId) -> Option<&AnySession> {
        let slot = self.slots.get(id.index as usize)?;
        slot.session
            .as_ref()
            .filter(|_| slot.occupant == id.occupant)
    }

    /// Returns the session with this id, or `None` if it has been closed.
    pub fn get_mut(&mut self, id: SessionId) -> Option<&mut AnySession> {
        let slot = self.slots.get_mut(id.index as usize)?;
        (slot.occupant == id.occupant)
            .then_some(slot.session.as_mut())
            .flatten()
    }

    /// Returns the id of the session in the slot `index`, or `None` if the slot is empty.
    pub fn id_at(&self, index: u32) -> Option<SessionId> {
        let slot = self.slots.get(index as usize)?;
        slot.session.as_ref().map(|_| SessionId {
            index,
            occupant: slot.occupant,
        })
    }

    /// Removes a session and returns it. Its slot is not reused until [`Arena::recycle`] is called.
    pub fn remove(&mut self, id: SessionId) -> Option<AnySession> {
        let slot = self.slots.get_mut(id.index as usize)?;
        if slot.occupant != id.occupant {
            return None;
        }
        let session = slot.session.take()?;
        slot.occupant = (slot.occupant + 1) & OCCUPANT_MASK;
        self.emptied.push(id.index);
        Some(session)
    }

    /// Makes the slots of removed sessions available for reuse. The worker calls this after each
    /// batch of events.
    pub fn recycle(&mut self) {
        self.free.append(&mut self.emptied);
    }

    /// Returns the ids of all sessions, in the order of their slots.
    pub fn ids(&self) -> Vec<SessionId> {
        self.ids_from(0).collect()
    }

    /// Returns the ids of the sessions in `slot` and all later slots, in order.
    pub fn ids_from(&self, slot: u32) -> impl Iterator<Item = SessionId> {
        (slot..self.slots.len() as u32).filter_map(|index| self.id_at(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_its_subject() {
        let id = SessionId {
            index: 0xFFFF_FFFE,
            occupant: OCCUPANT_MASK,
        };
        for subject in [
            Subject::Client(id),
            Subject::Target(id),
            Subject::Listener(7),
            Subject::UdpListener(7),
            Subject::Waker,
        ] {
            assert_eq!(Subject::of(subject.token()), subject);
        }
        assert_eq!(SessionId::from_u64(id.to_u64()), id);
    }
}
