//! New clients while servers fail. Each situation is tried with a standalone node and with a cluster.

mod added_port;
mod closing;
mod evidence;
mod no_choice;
