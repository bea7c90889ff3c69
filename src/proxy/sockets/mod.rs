//! System calls: listening, connecting, and moving bytes.

pub mod connector; // connects to targets
pub mod datagrams; // receives and sends datagrams in batches
pub mod direction; // moves bytes from one socket to the other
pub mod listener; // opens and closes ports
pub mod outgoing_ports; // ports of this host's own connections
pub mod pipes; // pipes for `splice(2)`
pub mod repair; // copies a connected socket to another machine
pub mod stream; // one socket of a session
pub mod transparent; // connections from and to addresses of other hosts
pub mod udp_ports; // opens and closes UDP ports
