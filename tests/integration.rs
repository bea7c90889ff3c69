//! The integration tests, one folder for each subject. They are one program, because every program
//! is compiled, linked and waited for by itself.
//!
//! `cargo test --test integration proxy::reload` runs the tests in `proxy/reload.rs`.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

mod browser;
mod ci;
mod cluster;
mod config;
mod diagnosis;
mod evacuation;
mod examples;
mod layouts;
mod new_clients;
mod operators;
mod outages;
mod package;
mod power_loss;
mod proxy;
mod real;
mod released;
mod restarts;
mod services;
mod stats;
mod stream_ends;
mod udp;
mod upgrade;

use tcpffee_test_support as support;

support::prepare_at_startup!();
