//! Real programs behind the proxy and in front of it, one file each.

mod ansible;
mod check_examples;
mod health;
mod https_checks;
mod iperf3;
mod migrating;
pub(crate) mod nginx;
mod postgres;
mod proxy_protocol;
mod redis;
mod two_servers;
mod vsftpd;
