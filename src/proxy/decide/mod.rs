//! The decisions about a session, as functions of plain values and the current time. They use no
//! socket, lock or clock, so tests can check them with tables of cases. The `session` module
//! collects the values and carries out the decisions.

pub mod failover; // chooses what follows a failed connect
pub mod flow; // decides whether a UDP session stays with its server
pub mod reception; // decides whether a TCP server has served a connection or hung up
pub mod silence; // decides whether a server that fails its checks has stopped responding
pub mod stay; // decides whether a disable or drain ends a connected session

#[cfg(test)]
mod tests;
