//! The request of a client that resets after waiting in vain is dropped. The message of a sender that
//! only looks similar arrives.

use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use socket2::Socket;

use super::{Rig, TCP_PORT, Way, accept};
use crate::support::proxy::binary;
use crate::support::{client, eventually};
use crate::upgrade::mediator::Mediator;

/// Longer than the 250 ms after which a reset means that the client has given up.
const LONG_WAIT: Duration = Duration::from_millis(600);
const MESSAGE: &[u8] = b"message";

/// Starts a proxy whose group is full as long as the returned connection is open.
fn full_rig() -> (Rig, [Socket; 2]) {
    let rig = Rig::of_program(binary(), |it, _| {
        it.set("queue_timeout", 60)
            .group_set(0, "max_connections", 1)
    });
    let first = rig.connect_as(1, Way::Upload);
    (rig, first)
}

/// Connects, sends `bytes`, and waits for [`LONG_WAIT`].
fn send_and_wait(rig: &Rig, bytes: &[u8]) -> TcpStream {
    let before = rig.metric("connections");
    let mut stream = client::connect(rig.block.client(0), rig.block.listener(TCP_PORT)).unwrap();
    stream.write_all(bytes).unwrap();
    eventually("it is accepted", || rig.metric("connections") > before);
    sleep(LONG_WAIT);
    stream
}

fn send_and_reset(mut stream: TcpStream) {
    stream.write_all(MESSAGE).unwrap();
    client::reset(stream);
}

#[track_caller]
fn expect_message(rig: &Rig) {
    let (received, _) = client::drain(&accept(&rig.tcp_server).into());
    assert_eq!(received, MESSAGE.len() as u64);
}

#[test]
fn a_queued_request_is_dropped_unless_its_reset_follows_a_byte_or_a_fin() {
    let (rig, first) = full_rig();
    client::reset(send_and_wait(&rig, b"an abandoned request"));
    assert_eq!(rig.ends(1), ["client_left"]);

    send_and_reset(send_and_wait(&rig, b""));
    let finished = send_and_wait(&rig, MESSAGE);
    finished.shutdown(Shutdown::Write).unwrap();
    sleep(LONG_WAIT);
    client::reset(finished);
    sleep(LONG_WAIT);
    drop(first);
    expect_message(&rig);
    expect_message(&rig);
}

#[test]
fn a_request_that_is_abandoned_while_its_server_restarts_does_not_overtake_the_next_one() {
    let rig = Rig::of_program(binary(), |it, _| it.set("connect_timeout", 60));
    let _known = rig.connect(Way::Upload);
    rig.tcp_server.shutdown(Shutdown::Both).unwrap();
    client::reset(send_and_wait(&rig, b"an abandoned request"));
    assert_eq!(rig.ends(1), ["client_left"]);

    send_and_reset(send_and_wait(&rig, b""));
    sleep(LONG_WAIT);
    rig.tcp_server.listen(128).unwrap();
    expect_message(&rig);
}

#[test]
fn a_sender_that_resets_while_the_proxy_waits_for_its_key_is_forwarded() {
    let rig = Rig::of_program(binary(), |it, _| {
        let key = toml::Table::from_iter([("regex".to_owned(), "id=([0-9]+);".into())]);
        it.set("key", key)
    });
    client::reset(send_and_wait(&rig, MESSAGE));
    expect_message(&rig);
}

#[test]
fn a_message_and_reset_during_a_pause_of_the_process_are_forwarded() {
    let (rig, first) = full_rig();
    let stream = send_and_wait(&rig, b"");
    rig.proxy.pause();
    send_and_reset(stream);
    sleep(LONG_WAIT * 2);
    rig.proxy.signal(Signal::CONT);
    sleep(LONG_WAIT);
    drop(first);
    expect_message(&rig);
}

#[test]
fn a_message_and_reset_during_an_upgrade_are_forwarded() {
    let (mut rig, first) = full_rig();
    let stream = send_and_wait(&rig, b"");
    let mut mediator = Mediator::start(&rig.proxy);
    mediator.hold("Commit");
    send_and_reset(stream);
    sleep(LONG_WAIT);
    mediator.finish();
    rig.proxy.follow_upgrade();
    sleep(LONG_WAIT);
    drop(first);
    expect_message(&rig);
}
