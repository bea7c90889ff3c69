//! Tests of health checks with `send` and `expect` steps, over TCP and UDP.

use std::net::UdpSocket;

use super::*;
use crate::health::test_support::check_with;

const PING: &str = "{ send = 'ping' }, { expect = 'pong' }";

fn tcp(steps: &str) -> HealthCheck {
    HealthCheck {
        timeout: PLENTY,
        ..check_with(&format!("steps = [{steps}]"))
    }
}

fn udp(steps: &str) -> HealthCheck {
    HealthCheck {
        timeout: PLENTY,
        ..check_with(&format!("protocol = 'udp'\nsteps = [{steps}]"))
    }
}

/// Starts a TCP server that sends `pieces` one by one and then shuts down sending. The returned
/// receiver yields all bytes that the server read on each connection.
fn saying(pieces: &'static [&'static [u8]]) -> (SocketAddr, Receiver<std::io::Result<Vec<u8>>>) {
    let (sender, received) = channel();
    let address = server(move |mut stream| {
        stream.set_nodelay(true).unwrap();
        let mut talk = || {
            for piece in pieces {
                stream.write_all(piece)?;
                thread::sleep(Duration::from_millis(2));
            }
            stream.shutdown(std::net::Shutdown::Write)?;
            let mut bytes = Vec::new();
            stream.read_to_end(&mut bytes).map(|_| bytes)
        };
        let _ = sender.send(talk());
    });
    (address, received)
}

/// Starts a UDP server that replies to each datagram with all `answers`. The returned receiver
/// yields the datagrams that the server received.
fn replying(answers: &'static [&'static str]) -> (SocketAddr, Receiver<Vec<u8>>) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (address, (sender, received)) = (socket.local_addr().unwrap(), channel());
    thread::spawn(move || {
        let mut buffer = [0; 100];
        while let Ok((count, from)) = socket.recv_from(&mut buffer) {
            let _ = sender.send(buffer[..count].to_vec());
            for answer in answers {
                socket.send_to(answer.as_bytes(), from).unwrap();
            }
        }
    });
    (address, received)
}

/// Asserts that the check fails with the message `expected` when it has a short timeout. Tries up
/// to 20 times, because on a busy machine the server may answer too late.
fn assert_times_out(check: HealthCheck, address: SocketAddr, expected: &str) {
    let check = HealthCheck {
        timeout: SHORT,
        ..check
    };
    let mut found = String::new();
    let is_found = (0..20).any(|_| {
        found = failed(&check, address).to_string();
        found == expected
    });
    assert!(is_found, "{found}");
}

#[test]
fn answers_are_found_across_pieces_and_the_connection_ends_without_a_reset() {
    let (address, received) = saying(&[b"a 2", b"20 \xff\xfe", b"7!ok", b"more", b"more", b"more"]);
    let check = tcp(
        r"{ expect = '220' }, { send = '\0\xff\r\n' }, { expect_regex = '\xff.\d' }, { expect_regex = '^!' }, { send = 'bye' }",
    );
    assert_eq!(run(&check, address), Outcome::Passed);
    assert_eq!(
        received.recv_timeout(PLENTY).unwrap().unwrap(),
        b"\0\xff\r\nbye"
    );
}

#[test]
fn a_match_is_used_once_and_the_error_shows_the_rest_as_one_line() {
    let (address, _) = saying(&[b"ok\r\n\x1b\xff"]);
    assert_eq!(
        failed(&tcp("{ expect = 'ok' }, { expect = 'ok' }"), address).to_string(),
        r#"step 2 (expect "ok"): received "\r\n\x1b\xff", then the server closed the connection"#
    );
}

#[test]
fn a_server_that_speaks_first_does_not_wait_for_a_delayed_handshake() {
    let (address, _) = saying(&[b"220"]);
    let check = HealthCheck {
        timeout: Duration::from_millis(150),
        ..tcp("{ expect = '220' }")
    };
    assert!((0..20).any(|_| run(&check, address) == Outcome::Passed));
}

#[test]
fn a_step_is_limited_in_bytes_and_time() {
    static FILL: [u8; MAX_ANSWER_BYTES - 2] = [b'x'; MAX_ANSWER_BYTES - 2];
    static PIECES: [&[u8]; 2] = [&FILL, b"abc"];
    let (address, _) = saying(&PIECES);
    assert_eq!(run(&tcp("{ expect = 'ab' }"), address), Outcome::Passed);
    let error = failed(&tcp("{ expect = 'abc' }"), address).to_string();
    assert!(
        error.ends_with("no match within 64 KiB") && error.len() < 300,
        "{error}"
    );
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let expected = r#"step 2 (expect "pong"): no answer within 0.3 s"#;
    assert_times_out(tcp(PING), silent.local_addr().unwrap(), expected);
    assert_times_out(udp(PING), replying(&[]).0, expected);
}

#[test]
fn the_proxy_header_comes_before_the_steps() {
    let pass = |check: HealthCheck, address: SocketAddr| {
        let probe = Probe::new(&check, &TargetAddr::Socket(address), Some(ProxyHeader::V2));
        assert_eq!(outcome(&probe, &address.into()), Outcome::Passed);
    };
    let (address, received) = saying(&[b"220"]);
    pass(tcp("{ expect = '220' }"), address);
    assert_eq!(received.recv_timeout(PLENTY).unwrap().unwrap(), LOCAL_V2);
    let (address, received) = replying(&["pong"]);
    pass(udp(PING), address);
    assert_eq!(
        received.recv_timeout(PLENTY).unwrap(),
        [LOCAL_V2, b"ping"].concat()
    );
}

#[test]
fn a_udp_answer_must_be_within_one_datagram() {
    assert_eq!(
        run(&udp(PING), replying(&["wait", "", "a pong"]).0),
        Outcome::Passed
    );
    let expected = r#"step 2 (expect "pong"): received "ng", and no match before the timeout"#;
    assert_times_out(udp(PING), replying(&["po", "ng"]).0, expected);
}

#[test]
fn a_udp_check_without_steps_passes_at_a_silent_server() {
    let (address, received) = replying(&[]);
    let check = HealthCheck {
        timeout: SHORT,
        ..udp("")
    };
    assert_eq!(run(&check, address), Outcome::Passed);
    assert_eq!(received.recv_timeout(PLENTY).unwrap(), b"");
}

#[test]
fn a_closed_udp_port_refuses_and_the_next_address_is_tried() {
    // Simulate a closed port with a socket that is connected to itself. It keeps the port reserved,
    // and datagrams from other senders are refused.
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let closed = socket.local_addr().unwrap();
    socket.connect(closed).unwrap();
    for steps in ["", "{ send = 'ping' }", PING] {
        assert_eq!(failed(&udp(steps), closed), Failure::Refused);
    }
    let probe = Probe::new(&udp(PING), &TargetAddr::Socket(closed), None);
    let both = [closed.into(), replying(&["pong"]).0.into()];
    assert_eq!(
        probe.run(&both, &SourceAddresses::default(), Clock::start()),
        Outcome::Passed
    );
}

#[test]
fn only_unexpected_bytes_after_the_last_send_are_a_wrong_answer() {
    let check = tcp("{ expect = '220' }, { send = 'QUIT' }, { expect = '221' }");
    let is_wrong = |pieces| failed(&check, saying(pieces).0).is_wrong_answer();
    assert!(is_wrong(&[b"421 too many connections"]));
    assert!(!is_wrong(&[b"220 hello"]));
    assert!(!is_wrong(&[]));
    assert!(!Failure::Command("421".to_owned()).is_wrong_answer());
}
