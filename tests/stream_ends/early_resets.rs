//! A client that resets right after its message is still forwarded, although its server is not connected yet.

use std::io::Write;

use rustix::process::Signal;

use super::{Rig, TCP_PORT, UNIX_PORT, Way, accept};
use crate::support::client::{self, StreamEnd};
use crate::support::eventually;
use crate::support::proxy::binary;

const HEADER: &str = "PROXY TCP4 203.0.113.1 198.51.100.9 56324 443\r\n";

fn send_and_reset(rig: &Rig, port: u16, message: &str) {
    let mut stream = client::connect(rig.block.client(0), rig.block.listener(port)).unwrap();
    stream.write_all(message.as_bytes()).unwrap();
    client::reset(stream);
}

#[test]
fn a_message_arrives_whose_reset_came_before_the_accept() {
    let rig = Rig::of_program(binary(), |it, _| it);
    rig.proxy.pause();
    send_and_reset(&rig, TCP_PORT, "message");
    send_and_reset(&rig, UNIX_PORT, "message");
    rig.proxy.signal(Signal::CONT);
    let received = [&rig.tcp_server, &rig.unix_server].map(|it| client::drain(&accept(it).into()));
    assert_eq!(received, [(7, StreamEnd::Reset), (7, StreamEnd::Finished)]);
    assert_eq!(rig.ends(2), ["client_reset"; 2]);
}

#[test]
fn a_header_that_comes_together_with_its_reset_does_not_wait_in_the_queue() {
    let rig = Rig::of_program(binary(), |it, block| {
        it.set("accept_proxy_from", block.client(0).to_string())
            .set("queue_timeout", 200)
            .group_set(0, "max_connections", 1)
    });
    let _first = rig.connect_as(1, Way::Upload);
    let mut stream = client::connect(rig.block.client(0), rig.block.listener(TCP_PORT)).unwrap();
    eventually("it is accepted", || rig.metric("connections") == 2);
    rig.proxy.pause();
    stream.write_all(HEADER.as_bytes()).unwrap();
    client::reset(stream);
    rig.proxy.signal(Signal::CONT);
    assert_eq!(rig.ends(1), ["client_left"]);
}

#[test]
fn a_queued_client_that_resets_stays_only_if_it_has_sent_data() {
    let rig = Rig::of_program(binary(), |it, block| {
        it.set("accept_proxy_optional_from", block.client(0).to_string())
            .set("accept_proxy_optional_timeout", 5)
            .set("queue_timeout", 60)
            .group_set(0, "max_connections", 1)
    });
    let first = rig.connect_as(1, Way::Upload);
    for dropped in ["", HEADER, &HEADER[..20]] {
        send_and_reset(&rig, TCP_PORT, dropped);
    }
    assert_eq!(rig.ends(3), ["client_left"; 3]);
    // The last message could still have become a header.
    for forwarded in ["message", &format!("{HEADER}hello"), "PRO"] {
        send_and_reset(&rig, TCP_PORT, forwarded);
    }
    eventually("all three wait", || rig.metric("group_queued") == 3);
    drop(first);
    let mut received = [(); 3].map(|()| client::drain(&accept(&rig.tcp_server).into()));
    received.sort_by_key(|it| it.0);
    assert_eq!(received, [3, 5, 7].map(|it| (it, StreamEnd::Reset)));
}
