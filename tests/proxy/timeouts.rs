//! Every timeout of the configuration ends the right connections only.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::net::{Shutdown, SocketAddr};
use std::time::{Duration, Instant};

use crate::support;
use support::backend::Unresponsive;
use support::client::{self, StreamEnd};
use support::{AddressBlock, Backend, Fleet, Proxy, Settings};

const PORT: u16 = 5280;

/// At least `seconds` have passed, give or take the clock's precision.
fn assert_took_at_least(started: Instant, seconds: f64) {
    let elapsed = started.elapsed().as_secs_f64();
    assert!(elapsed > seconds - 0.1, "already after {elapsed} s");
}

#[test]
fn connect_timeout_resets_a_client_whose_target_does_not_answer() {
    let block = AddressBlock::claim();
    let place = SocketAddr::new(block.backend(0).into(), PORT);
    let _unresponsive = Unresponsive::start(place);
    let settings = Settings::new(&block)
        .ports(&[PORT])
        .set("connect_timeout", 1)
        .group(0, block.backend(0));
    let proxy = Proxy::start(&settings);
    let started = Instant::now();
    let stream = client::connect(block.client(0), block.listener(PORT)).unwrap();
    assert_eq!(client::drain(&stream), (0, StreamEnd::Reset));
    assert_took_at_least(started, 1.0);
    let session = proxy.log.wait_session("the one in vain", |_| true);
    assert_eq!(session.end, "connect_timeout");
    proxy.expect_explained("connect_timeout");
}

#[test]
#[ignore = "takes long"]
fn idle_timeout_closes_only_silent_connections() {
    let fleet = Fleet::new(1);
    let settings = fleet.settings.clone().set("idle_timeout", 2.5);
    let proxy = Proxy::start(&settings);
    let started = Instant::now();
    let silent = client::greet(fleet.block.client(0), fleet.listener(PORT))
        .unwrap()
        .1;
    let busy = client::greet(fleet.block.client(1), fleet.listener(PORT))
        .unwrap()
        .1;
    while started.elapsed() < Duration::from_secs(5) {
        client::exchange(&busy, b"still here").unwrap();
        std::thread::sleep(Duration::from_millis(100));
    }
    let session = proxy.log.wait_session("the silent one", |_| true);
    assert_eq!(session.end, "idle_timeout");
    assert!(
        session
            .client
            .starts_with(&fleet.block.client(0).to_string())
    );
    client::drain(&silent);
    client::exchange(&busy, b"still here").unwrap();
    assert_eq!(proxy.log.sessions().len(), 1);
}

#[test]
fn without_idle_timeout_a_silent_connection_stays() {
    let fleet = Fleet::new(1);
    let settings = fleet.settings.clone().set("half_closed_timeout", 1);
    let proxy = Proxy::start(&settings);
    let silent = client::greet(fleet.block.client(0), fleet.listener(PORT))
        .unwrap()
        .1;
    std::thread::sleep(Duration::from_secs(3));
    client::exchange(&silent, b"still here").unwrap();
    assert_eq!(proxy.log.sessions().len(), 0);
}

#[test]
fn half_closed_timeout_closes_connections_that_are_silent_after_one_side_has_closed() {
    let block = AddressBlock::claim();
    let _backend = Backend::never_reading("g0", block.backend(0), &[PORT]);
    let settings = Settings::new(&block)
        .ports(&[PORT])
        .set("half_closed_timeout", 1)
        .group(0, block.backend(0));
    let proxy = Proxy::start(&settings);
    let started = Instant::now();
    let stream = client::connect(block.client(0), block.listener(PORT)).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let session = proxy.log.wait_session("the half-closed one", |_| true);
    assert_took_at_least(started, 1.0);
    assert_eq!(session.end, "half_closed_timeout");
    proxy.expect_explained("half_closed_timeout");
    client::drain(&stream);
}

#[test]
fn drain_timeout_closes_only_connections_of_a_draining_group() {
    let fleet = Fleet::new(2);
    let settings = fleet.settings.clone().group_set(0, "drain_timeout", 1);
    let mut proxy = Proxy::start(&settings);
    let (name, of_g0) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    assert_eq!(name, "g0");
    let (name, of_g1) = client::greet(fleet.block.client(1), fleet.listener(PORT)).unwrap();
    assert_eq!(name, "g1");
    // While the group is Up its drain_timeout does not apply.
    std::thread::sleep(Duration::from_millis(1500));
    client::exchange(&of_g0, b"still here").unwrap();
    let started = Instant::now();
    proxy.reload_ok(&settings.clone().group_set(0, "drain", true));
    client::drain(&of_g0);
    assert_took_at_least(started, 1.0);
    let session = proxy.log.wait_session("the drained one", |_| true);
    assert_eq!(
        (session.end.as_str(), session.group),
        ("drain_timeout", Some(0))
    );
    client::exchange(&of_g1, b"still here").unwrap();
}

#[test]
fn a_group_that_is_up_again_keeps_its_connections() {
    let fleet = Fleet::new(2);
    let settings = fleet.settings.clone().group_set(0, "drain_timeout", 2);
    let mut proxy = Proxy::start(&settings);
    let (name, stream) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    assert_eq!(name, "g0");
    proxy.reload_ok(&settings.clone().group_set(0, "drain", true));
    proxy.reload_ok(&settings);
    std::thread::sleep(Duration::from_secs(3));
    client::exchange(&stream, b"still here").unwrap();
}

#[test]
fn timeouts_changed_by_a_reload_apply_to_new_connections() {
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::start(&fleet.settings);
    let former = client::greet(fleet.block.client(0), fleet.listener(PORT))
        .unwrap()
        .1;
    proxy.reload_ok(&fleet.settings.clone().set("idle_timeout", 1));
    let newer = client::greet(fleet.block.client(1), fleet.listener(PORT))
        .unwrap()
        .1;
    let session = proxy.log.wait_session("the newer one", |_| true);
    assert_eq!(session.end, "idle_timeout");
    assert!(
        session
            .client
            .starts_with(&fleet.block.client(1).to_string())
    );
    client::drain(&newer);
    client::exchange(&former, b"still here").unwrap();
}
