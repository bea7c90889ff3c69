//! `accept_proxy_optional_from`.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::Write;
use std::net::{Shutdown, TcpStream};

use crate::support::client::{self, StreamEnd};
use crate::support::{Fleet, Proxy, Settings};

const HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 21\r\n";

/// Clients 0 and 1 may send a header, 2 must, and 3 may not.
fn settings(fleet: &Fleet) -> Settings {
    let list = |numbers: [u32; 2]| {
        numbers
            .map(|it| fleet.block.client(it).to_string())
            .to_vec()
    };
    fleet
        .settings
        .clone()
        .set("accept_proxy_optional_from", list([0, 1]))
        .set("accept_proxy_from", list([1, 2]))
}

fn send(fleet: &Fleet, number: u32, bytes: &[u8]) -> TcpStream {
    let mut stream = client::connect(fleet.block.client(number), fleet.listener(5280)).unwrap();
    stream.write_all(bytes).unwrap();
    stream
}

#[test]
fn a_header_names_the_client_and_anything_else_is_data() {
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::start(&fleet.settings);
    proxy.reload_ok(&settings(&fleet).set("accept_proxy_optional_timeout", 5));
    assert!(
        proxy
            .subcommand(&["check"])
            .text
            .contains("PROXY protocol or none")
    );
    for (number, data) in [
        (0, &b"POST /"[..]),
        (0, b"\r\n"),
        (0, b""),
        (1, &[b'x'; 9_000]),
        (3, HEADER),
    ] {
        let stream = send(&fleet, number, data);
        let own = stream.local_addr().unwrap().to_string();
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(
            client::read_to_end(&stream).unwrap(),
            [b"g0\n", data].concat()
        );
        proxy
            .log
            .wait_session("its own address", |it| it.client == own);
    }
    for number in 0..3 {
        assert_eq!(
            client::read_line(&send(&fleet, number, HEADER)).unwrap(),
            "g0"
        );
    }
    proxy.log.wait_sessions(3, "the named address", |it| {
        it.key == "192.0.2.7" && it.bytes_in == 0
    });
    for (number, data) in [(0, &b"PROXY nonsense\r\n"[..]), (2, b"POST /")] {
        assert_eq!(
            client::drain(&send(&fleet, number, data)),
            (0, StreamEnd::Reset)
        );
    }
}

#[test]
fn a_silent_client_gets_its_greeting_and_a_begun_header_more_time() {
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::start(&settings(&fleet));
    let (mut begun, silent) = (send(&fleet, 0, &HEADER[..9]), send(&fleet, 0, b""));
    proxy.upgrade();
    assert_eq!(client::read_line(&silent).unwrap(), "g0");
    begun.write_all(&HEADER[9..]).unwrap();
    assert_eq!(client::read_line(&begun).unwrap(), "g0");
    drop(begun);
    proxy
        .log
        .wait_session("the named address", |it| it.key == "192.0.2.7");
}

#[test]
fn allow_applies_to_a_client_without_a_header() {
    let fleet = Fleet::new(1);
    let _proxy = Proxy::start(&settings(&fleet).set("allow", "192.0.2.0/24"));
    assert_eq!(
        client::drain(&send(&fleet, 0, b"GET /")),
        (0, StreamEnd::Reset)
    );
}
