//! A worker's UDP listeners, session table and eviction logic. The sessions themselves are in
//! `session::udp`.

mod flow; // defines which session a datagram belongs to
mod listeners; // receives datagrams, and delivers them to a session or starts a new one
mod lost; // continues the sessions that another process has lost
mod ranks; // orders sessions by how likely they are to be needed again
mod room; // evicts sessions to make room for new ones
mod spread; // balances each datagram separately
mod table; // looks up and counts UDP sessions

mod absent_clients; // keeps answers to unplugged clients from filling a listener's send buffer
mod coalescing; // briefly delays the worker so that fast streams arrive in larger batches
mod target_sockets; // opens and reuses the sockets to servers, and chooses their local ports

pub use absent_clients::AbsentClients;
pub use coalescing::Coalescing;
pub use flow::{Flow, Tag};
pub use listeners::Listeners;
pub(super) use lost::continue_sessions;
pub use ranks::Rank;
pub use room::{
    Need, ask_other_workers, displace_for, evict_for_need, free_connection, free_ports, free_slots,
};
pub use spread::SenderScope;
pub use table::{Table, UdpSessions};
pub use target_sockets::{LocalPort, TargetSockets, connect_bound};
