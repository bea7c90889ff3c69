//! The proxy: accepts connections, connects them to servers, and relays.
//!
//! Each worker is a thread with its own listeners, its own sessions and an event loop, which
//! dispatches every event (`worker`). A connection stays with the worker that accepted it. Its
//! `session` is in one `State` at a time, and each step after `accept` has its file there:
//!
//! ```text
//! accept → admit → route → slots → connect → relay → close
//!                    ↑       └──┬─────┘
//!                    └──── failover
//! ```
//!
//! 1. `accept`: a listener has a new client.
//! 2. `admit`: who is it (PROXY protocol), and is it allowed to connect?
//! 3. `route`: the stick table chooses the group by the client's key.
//! 4. `slots`: `connect` first takes a slot of the group here. If all `max_connections` are in use,
//!    the session waits.
//! 5. `connect`: the group's target for the port is connected. If that fails, `failover` decides on
//!    another address, another group, or another try.
//! 6. `relay`: bytes flow both ways, as long as `guard` allows it.
//! 7. `close`: everything is given back, and counted and logged with its reason ([`End`]).
//!
//! Most sessions get as far as `connect` within one event. There they wait for the server's
//! handshake, unless the server is on this host.
//!
//! A UDP session takes the same way, with `udp` in place of `accept` and `session::udp` of `relay`.

mod worker; // the event loop: where to start reading

mod accept; // TCP listeners
mod early_data; // whether the clients of a port send first
mod session; // a connection or UDP session, and its steps
mod udp; // UDP listeners, and room for their sessions

mod decide; // the rules of failover, without sockets
mod end; // the reasons for the end of a connection
mod upstream; // the target of a session and its addresses

mod failed_sessions; // the last failed connections of each client
pub(crate) mod generation; // a configuration in force
mod handover; // listeners and sessions move to the new process of an upgrade
mod lifecycle; // start, reload, stop
mod open_sessions; // lists, counts and closes sessions for operators
pub(crate) mod service; // a service in force
mod shared; // what all workers share
mod shares; // which service gives way at a limit
mod statuses; // logs changes of the groups' statuses

mod counters; // what is counted
pub(crate) mod limits; // how much is allowed
pub(crate) mod sockets; // system calls on listeners, targets and both ends of a relay

#[cfg(test)]
mod tests;

pub use counters::{GroupTraffic, OTHER_PORT, PortTraffic, View};
pub use end::End;
pub(crate) use failed_sessions::{FailedSession, FailedSessions};
pub use handover::{Adoption, HandedListeners, HandedProxy, HandedSessions, InheritedListeners};
pub(crate) use handover::{Arrival, ArrivingFlow, Departure, MovedSessions};
pub use lifecycle::{ApplyError, Completer, Health, Proxy};
pub(crate) use lifecycle::{ProxyParts, check_descriptors};
pub(crate) use limits::client_rates::HandedRates;
pub use limits::descriptors::{open_now as open_descriptors, raise_limit};
pub(crate) use open_sessions::{OpenSession, Selection, WorkerBusy};
pub use statuses::Statuses;

#[cfg(not(test))]
pub use crate::released::proxy::{Generation, Parts};
