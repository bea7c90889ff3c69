//! The socket-level code, which listens, connects and moves bytes.

pub mod connector; // connects to targets
pub mod datagrams; // receives and sends datagrams in batches
pub mod direction; // moves bytes from one socket to the other
pub mod listener; // opens and closes TCP listeners
pub mod outgoing_ports; // finds local ports that outgoing connections occupy
pub mod pace; // fits the size of reads to the speed of the receiver
pub mod pipes; // pipes for `splice(2)`
pub mod repair; // copies a connected socket to another machine
pub mod source_port; // influences the local ports of outgoing sockets
pub mod stream; // one socket of a session, with its readiness and error state
pub mod tcp_ports; // decides how connections to targets get their local ports
pub mod transparent; // uses addresses of other hosts as local addresses (IP_TRANSPARENT)
pub mod udp_ports; // opens and closes UDP ports
