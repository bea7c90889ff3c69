//! The decisions about a session, as functions of plain values and a time. They use no socket, lock
//! or clock, so their tests are tables. `session` collects the values and carries out the result.

pub mod failover; // a connect has failed: next address, other group, retry, or give up
pub mod flow; // whether a UDP session stays with its server
pub mod silence; // whether a session still holds its client at a server that fails its checks
pub mod stay; // whether a connected session still belongs to its group

#[cfg(test)]
mod tests;
