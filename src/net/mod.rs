//! Network basics that the proxy and the health checks need to reach servers.

pub mod address; // listening ports, and the addresses of servers
pub(crate) mod address_changes; // notifications about this host's addresses
pub mod bind_source; // `bind_source`: the addresses that connections come from
pub mod channel; // messages and descriptors between two processes
pub mod fault; // decides whether a failed connect is the target's fault or this host's
pub mod first_message; // finds a client's key in the first bytes that the client sends
pub(crate) mod movable_source; // which of `movable_addresses` a connection comes from
pub(crate) mod neighbours; // hosts on the local networks that do not answer ARP
pub mod proxy_protocol; // PROXY protocol headers
pub mod resolve; // looks up host names in the background
mod rtnetlink; // asks the kernel about its routes and neighbours
pub mod sys; // system calls that no safe wrapper offers
