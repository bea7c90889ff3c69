//! The sessions of one worker. An id names a slot and its occupant, so that an event or answer for an
//! earlier occupant is recognised and dropped.

use mio::Token;

use crate::proxy::session::AnySession;

/// What an event of the event loop is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The client's socket of a session.
    Client(SessionId),
    /// The target's socket of a TCP connection.
    Target(SessionId),
    /// A UDP socket towards a target, by its descriptor: it may serve one session after another.
    UdpTarget(u32),
    /// A listener, by its number in the worker.
    Listener(u32),
    /// A UDP listener, by its descriptor.
    UdpListener(u32),
    /// Another thread has something for this worker.
    Waker,
}

/// Names one session of one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SessionId {
    /// The slot in the arena.
    pub index: u32,
    /// Counts the slot's occupants, modulo 2³⁰.
    pub occupant: u32,
}

const OCCUPANT_MASK: u32 = (1 << 30) - 1;
/// Set in the token of a UDP listener.
const UDP_BIT: u64 = 1 << 32;
/// Set in that of a UDP socket towards a target.
const UDP_TARGET_BIT: u64 = 1 << 33;

impl SessionId {
    /// As a number for a [`crate::stick_table::Ticket`].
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
    /// The token under which the event loop reports this subject.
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

/// The sessions of one worker.
#[derive(Default)]
pub struct Arena {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Slots emptied since the last [`Arena::recycle`].
    emptied: Vec<u32>,
}

impl Arena {
    /// The id of the session that is inserted next.
    pub fn next_id(&self) -> SessionId {
        let unused = self.slots.len() as u32; // there are fewer sessions than descriptors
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

    /// The session, unless it is closed.
    pub fn get(&self, id: SessionId) -> Option<&AnySession> {
        let slot = self.slots.get(id.index as usize)?;
        slot.session
            .as_ref()
            .filter(|_| slot.occupant == id.occupant)
    }

    /// The session, unless it is closed.
    pub fn get_mut(&mut self, id: SessionId) -> Option<&mut AnySession> {
        let slot = self.slots.get_mut(id.index as usize)?;
        (slot.occupant == id.occupant)
            .then_some(slot.session.as_mut())
            .flatten()
    }

    /// The id of the session in a slot, if there is one.
    pub fn id_at(&self, index: u32) -> Option<SessionId> {
        let slot = self.slots.get(index as usize)?;
        slot.session.as_ref().map(|_| SessionId {
            index,
            occupant: slot.occupant,
        })
    }

    /// Takes a session out. Its slot stays empty until [`Arena::recycle`].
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

    /// Allows emptied slots to be used again; called after each batch of events.
    pub fn recycle(&mut self) {
        self.free.append(&mut self.emptied);
    }

    /// Ids of all sessions, in the order of their slots.
    pub fn ids(&self) -> Vec<SessionId> {
        self.ids_from(0).collect()
    }

    /// The same from this slot on.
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
