//! The real binary on loopback addresses: one file for each promise or surface, all in one program,
//! which is built in a fraction of the time that many take.

#[path = "../support/mod.rs"]
mod support;

mod common;

mod admission;
mod bad_files;
mod balance;
mod bind_source;
mod check;
mod check_traffic;
mod cli;
mod close;
mod connecting;
mod control;
mod failed_servers;
mod harness;
mod health_faults;
mod health_restarts;
mod health_sources;
mod health_status;
mod health_udp;
mod health_unix;
mod idle_clients;
mod keepalive;
mod keys;
mod keys_without_address;
mod lasting_orders;
mod limits;
mod listening;
mod local_ports;
mod logging;
mod many_ports;
mod name_moves;
mod notify;
mod one_address;
mod operate;
mod optional_header;
mod pauses;
mod pid_file;
mod proxy_header;
mod queue;
mod relay;
mod reload;
mod restart;
mod server_restarts;
mod several_addresses;
mod silence;
mod slow_start;
mod stickiness;
mod stop;
mod table_full;
mod timeouts;
mod transparent;
mod transparent_routes;
mod unix_targets;
