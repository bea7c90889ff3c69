//! What a worker has for UDP besides its sessions, which are in `session::udp`.

mod coalescing; // larger batches for fast streams
mod listeners; // in place of `accept`: a datagram that belongs to no session starts one
mod room; // finds sessions, and limits them: a source address may be forged

pub use coalescing::Coalescing;
pub use listeners::Listeners;
pub use room::{Table, UdpSessions};
