//! Tests of health checks against servers that answer, hang, reset, or send invalid data.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Instant;

use socket2::{Domain, SockRef, Socket, Type};

use super::*;
use crate::config::{HttpMethod, Pattern};
use crate::health::test_support::{check_with, http_check, tcp_check};
use crate::net::fault::Fault;

mod sources; // checks from `bind_source`
mod steps; // checks that send and expect
mod unix; // checks of Unix sockets

/// A timeout that is long enough for any exchange over the loopback interface.
const PLENTY: Duration = Duration::from_secs(10);
/// The timeout for checks of targets that never answer. These checks must not take much longer than
/// this.
const SHORT: Duration = Duration::from_millis(300);
/// The extra time that a test allows beyond a timeout, in case the machine is overloaded.
const SLACK: Duration = Duration::from_secs(5);
/// How much too early a check may time out, because of rounding.
const EARLY: Duration = Duration::from_millis(10);

fn run(check: &HealthCheck, address: SocketAddr) -> Outcome {
    let probe = Probe::new(check, &TargetAddr::Socket(address), None);
    outcome(&probe, &address.into())
}

/// Runs a check against `endpoint` and returns its outcome. Repeats the run if this process was
/// paused during it.
fn outcome(probe: &Probe, endpoint: &Endpoint) -> Outcome {
    let endpoints = std::slice::from_ref(endpoint);
    loop {
        match probe.run(endpoints, &SourceAddresses::default(), Clock::start()) {
            Outcome::NotRun(NotRun::Paused(_)) => {}
            outcome => return outcome,
        }
    }
}

fn failed(check: &HealthCheck, address: SocketAddr) -> Failure {
    match run(check, address) {
        Outcome::Failed(failure) => failure,
        other => panic!("{other:?}"),
    }
}

/// Starts a TCP server that calls `serve` for each connection, and returns its address. The server
/// runs until the test process ends.
fn server(serve: impl Fn(TcpStream) + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            serve(stream.unwrap());
        }
    });
    address
}

/// Reads an HTTP request, including its body if the request has a `Content-Length`.
fn read_request(stream: &mut TcpStream) -> String {
    let mut text = String::new();
    let mut byte = [0; 1];
    let body_bytes = |text: &str| {
        let lower = text.to_lowercase();
        let (_, rest) = lower.split_once("content-length:")?;
        rest.lines().next()?.trim().parse::<usize>().ok()
    };
    loop {
        if let Some((head, body)) = text.split_once("\r\n\r\n")
            && body.len() >= body_bytes(head).unwrap_or(0)
        {
            return text;
        }
        stream.read_exact(&mut byte).unwrap();
        text.push(char::from(byte[0]));
    }
}

/// Starts a server that answers each request with `answer`. The returned receiver yields each
/// request, together with the bytes that followed it on the connection.
fn answering(answer: &'static str) -> (SocketAddr, Receiver<(String, Vec<u8>)>) {
    let (sender, requests) = channel();
    let address = server(move |mut stream| {
        let request = read_request(&mut stream);
        stream.write_all(answer.as_bytes()).unwrap();
        let mut rest = Vec::new();
        let _ = stream.read_to_end(&mut rest);
        let _ = sender.send((request, rest));
    });
    (address, requests)
}

const FINE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

/// The server's program must not see a plain TCP check, because MySQL and other servers block
/// clients that often disconnect without logging in.
#[test]
#[ignore = "needs IPv6"]
fn a_tcp_check_passes_without_being_accepted_by_the_server() {
    for any_port in ["127.0.0.1:0", "[::1]:0"] {
        let listener = TcpListener::bind(any_port).unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        const CHECKS: usize = 50;
        for _ in 0..CHECKS {
            assert_eq!(run(&tcp_check(PLENTY), address), Outcome::Passed);
        }
        // Wait longer than the kernel delays the final ACK of a handshake (200 ms).
        thread::sleep(Duration::from_millis(300));
        let accepted = std::iter::from_fn(|| listener.accept().ok()).count();
        // Tolerate a few accepted connections: the handshake completes if a check's thread is
        // stalled for 200 ms.
        assert!(
            accepted <= CHECKS / 10,
            "{accepted} were accepted at {any_port}"
        );
    }
}

#[test]
#[ignore = "needs IPv6"]
fn a_version_1_header_has_the_addresses_of_the_checks_connection() {
    for any_port in ["127.0.0.1:0", "[::1]:0"] {
        let listener = TcpListener::bind(any_port).unwrap();
        let address = listener.local_addr().unwrap();
        for check in [tcp_check(PLENTY), http_check(PLENTY, |_| ())] {
            let probe = Probe::new(&check, &TargetAddr::Socket(address), Some(ProxyHeader::V1));
            let checking = thread::spawn(move || {
                probe.run(
                    &[address.into()],
                    &SourceAddresses::default(),
                    Clock::start(),
                )
            });
            let (mut stream, peer) = listener.accept().unwrap();
            let mut bytes = [0; 4096];
            let count = stream.read(&mut bytes).unwrap();
            stream.write_all(FINE.as_bytes()).unwrap();
            let family = if peer.is_ipv4() { "TCP4" } else { "TCP6" };
            let (from, to) = (peer.ip(), address.ip());
            let (source, destination) = (peer.port(), address.port());
            let header = format!("PROXY {family} {from} {to} {source} {destination}\r\n");
            let text = String::from_utf8_lossy(&bytes[..count]);
            let behind = text.strip_prefix(&header).expect(&text);
            assert_eq!(behind.is_empty(), check.http().is_none(), "{behind}");
            drop(stream);
            assert_eq!(checking.join().unwrap(), Outcome::Passed);
        }
    }
}

#[test]
fn an_answer_that_has_arrived_counts_even_after_the_deadline() {
    let address = server(|mut stream| {
        read_request(&mut stream);
        let _ = stream.write_all(FINE.as_bytes());
        let _ = stream.read(&mut [0]);
    });
    let clock = Clock::start();
    let runs = AtomicUsize::new(0);
    let connection = Connection::open(
        &address.into(),
        Protocol::Tcp,
        (clock, PLENTY),
        &SourceAddresses::default(),
        &runs,
        &mut None,
    );
    let connection = connection.unwrap();
    let deadline = Deadline::after(clock, PLENTY);
    connection
        .send(b"GET / HTTP/1.1\r\n\r\n", deadline)
        .unwrap();
    // Let the answer arrive while nothing reads it, as it would during a pause of this process.
    thread::sleep(SHORT);
    let over = Deadline::after(clock, Duration::ZERO);
    while !over.left().is_zero() {
        thread::sleep(Duration::from_millis(1));
    }
    let mut answer = [0; 4096];
    assert_eq!(connection.receive(&mut answer, over), Ok(FINE.len()));
    assert_eq!(connection.receive(&mut answer, over), Err(Errno::TIMEDOUT));
}

#[test]
fn tcp_and_http_checks_of_a_closed_port_are_refused() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    for check in [tcp_check(PLENTY), http_check(PLENTY, |_| ())] {
        assert_eq!(failed(&check, address), Failure::Refused);
    }
}

#[test]
fn a_connection_that_is_never_established_fails_at_the_timeout() {
    // Fill the listener's backlog, so that the kernel drops further handshakes.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    socket.bind(&any.into()).unwrap();
    socket.listen(0).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    let mut connections = Vec::new();
    while let Ok(stream) = TcpStream::connect_timeout(&address, SHORT) {
        connections.push(stream);
    }
    for check in [tcp_check(SHORT), http_check(SHORT, |_| ())] {
        let begun = Instant::now();
        assert_eq!(failed(&check, address), Failure::NoConnection(SHORT));
        let took = begun.elapsed();
        assert!(took + EARLY >= SHORT && took < SHORT + SLACK, "{took:?}");
    }
}

#[test]
fn a_socket_connected_to_itself_counts_as_refused() {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    socket.bind(&any.into()).unwrap();
    let own = socket.local_addr().unwrap();
    socket.connect(&own).unwrap();
    let own = own.as_socket().unwrap();
    assert_eq!(
        connection::not_itself(OwnedFd::from(socket), own, false).unwrap_err(),
        Fault::Target(Errno::CONNREFUSED)
    );
}

#[test]
fn a_server_that_accepts_and_never_answers_fails_at_the_timeout() {
    let address = server(|stream| {
        thread::spawn(move || {
            thread::sleep(PLENTY);
            drop(stream);
        });
    });
    let begun = Instant::now();
    let check = http_check(SHORT, |_| ());
    assert_eq!(failed(&check, address), Failure::NoAnswer(SHORT));
    let took = begun.elapsed();
    assert!(took + EARLY >= SHORT && took < SHORT + SLACK, "{took:?}");
    // A plain TCP check of the same silent server passes, because it needs only the connection.
    assert_eq!(run(&tcp_check(SHORT), address), Outcome::Passed);
}

#[test]
fn a_server_that_answers_a_byte_at_a_time_fails_at_the_timeout() {
    let address = server(|mut stream| {
        for byte in FINE.bytes().cycle() {
            if stream.write_all(&[byte]).is_err() {
                return;
            }
            thread::sleep(SHORT / 10);
        }
    });
    let begun = Instant::now();
    let check = http_check(SHORT, |_| ());
    assert_eq!(failed(&check, address), Failure::NoAnswer(SHORT));
    assert!(begun.elapsed() < SHORT + SLACK);
}

#[test]
fn a_slow_body_ends_at_the_timeout_and_the_status_decides() {
    let address = server(|mut stream| {
        read_request(&mut stream);
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n");
        while stream.write_all(b"x").is_ok() {
            thread::sleep(SHORT / 10);
        }
    });
    let begun = Instant::now();
    assert_eq!(run(&http_check(SHORT, |_| ()), address), Outcome::Passed);
    assert!(begun.elapsed() < SHORT + SLACK);
}

#[test]
fn ten_megabytes_of_headers_are_not_read() {
    let (sender, sent) = channel();
    let address = server(move |mut stream| {
        read_request(&mut stream);
        let mut count = 0;
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n");
        while count < 10_000_000 {
            let line = format!("X-{count}: {}\r\n", "y".repeat(1000));
            match stream.write_all(line.as_bytes()) {
                Ok(()) => count += line.len(),
                Err(_) => break,
            }
        }
        sender.send(count).unwrap();
    });
    assert_eq!(
        failed(&http_check(PLENTY, |_| ()), address),
        Failure::LargeHeaders
    );
    let sent = sent.recv_timeout(PLENTY).unwrap();
    assert!(sent < 10_000_000, "all headers were read");
}

#[test]
fn an_endless_body_is_read_up_to_its_limit() {
    let address = server(|mut stream| {
        read_request(&mut stream);
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n");
        while stream.write_all(&[b'x'; 4096]).is_ok() {}
    });
    let begun = Instant::now();
    assert_eq!(
        run(&http_check(PLENTY * 3, |_| ()), address),
        Outcome::Passed
    );
    assert!(begun.elapsed() < PLENTY, "it ended before the timeout");
}

#[test]
fn a_redirect_is_not_followed() {
    let (sender, followed) = channel::<()>();
    let elsewhere = server(move |_| sender.send(()).unwrap());
    let address = server(move |mut stream| {
        read_request(&mut stream);
        let answer = format!(
            "HTTP/1.1 302 Found\r\nLocation: http://{elsewhere}/\r\nContent-Length: 0\r\n\r\n"
        );
        stream.write_all(answer.as_bytes()).unwrap();
    });
    for (method, expected) in [(HttpMethod::Get, 200), (HttpMethod::Post, 200)] {
        let check = http_check(PLENTY, |http| http.method = method);
        let found = 302;
        assert_eq!(failed(&check, address), Failure::Status { found, expected });
    }
    let check = http_check(PLENTY, |http| http.statuses = 302.into());
    assert_eq!(run(&check, address), Outcome::Passed);
    assert!(followed.try_recv().is_err());
}

#[test]
fn resets_and_closed_connections_have_their_own_reasons() {
    let resetting = server(|mut stream| {
        read_request(&mut stream);
        SockRef::from(&stream)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
    });
    let check = http_check(PLENTY, |_| ());
    assert_eq!(failed(&check, resetting), Failure::Reset);
    let closing = server(|mut stream| {
        read_request(&mut stream);
    });
    assert_eq!(failed(&check, closing), Failure::Closed);
    let (halfway, _requests) = answering("HTTP/1.1 200 OK\r\nContent-");
    std::assert_matches!(
        failed(&http_check(SHORT, |_| ()), halfway),
        Failure::Closed | Failure::NoAnswer(_)
    );
}

#[test]
#[ignore = "takes long"]
fn only_the_expected_status_passes() {
    for (answer, expected, passes) in [
        (FINE, 200, true),
        (FINE, 204, false),
        ("HTTP/1.1 204 No Content\r\n\r\n", 204, true),
        ("HTTP/1.0 201 Created\r\n\r\n", 201, true),
        (
            "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
            404,
            true,
        ),
        ("HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n", 200, false),
        ("HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n", 503, true),
    ] {
        let (address, _requests) = answering(answer);
        let check = http_check(PLENTY, |http| http.statuses = expected.into());
        let outcome = run(&check, address);
        assert_eq!(outcome == Outcome::Passed, passes, "{answer}: {outcome:?}");
        if !passes {
            let shown = failed(&check, address).to_string();
            assert!(shown.starts_with("answered "), "{shown}");
        }
    }
}

#[test]
fn interim_responses_count_only_if_they_are_expected() {
    const HINTS: &str = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n";
    const UPGRADE: &str = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n\x01\x02";
    let continued = format!("HTTP/1.1 100 Continue\r\n\r\n{HINTS}{FINE}");
    let hinted = format!("{HINTS}{FINE}");
    let failed = format!("{HINTS}HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n");
    for (answer, expected, found) in [
        (UPGRADE, 101, None),
        (UPGRADE, 200, Some(101)),
        (FINE, 101, Some(200)),
        (&continued, 100, None),
        (&continued, 103, None),
        (&continued, 200, None),
        (&continued, 102, Some(200)),
        (&hinted, 103, None),
        (&hinted, 200, None),
        (&hinted, 100, Some(200)),
        (&failed, 200, Some(503)),
        (&failed, 103, None),
    ] {
        let answer: &'static str = answer.to_owned().leak();
        let (address, _requests) = answering(answer);
        let begun = Instant::now();
        let outcome = run(
            &http_check(PLENTY, |http| http.statuses = expected.into()),
            address,
        );
        let expected = match found {
            None => Outcome::Passed,
            Some(found) => Outcome::Failed(Failure::Status { found, expected }),
        };
        assert_eq!(outcome, expected, "{answer}");
        assert!(begun.elapsed() < PLENTY, "it did not wait for more");
    }
}

#[test]
fn endless_interim_responses_end_the_check() {
    let address = server(|mut stream| {
        read_request(&mut stream);
        let some = b"HTTP/1.1 102 Processing\r\n\r\n".repeat(100);
        while stream.write_all(&some).is_ok() {}
    });
    let check = http_check(PLENTY, |_| ());
    assert_eq!(failed(&check, address), Failure::LargeHeaders);
}

#[test]
fn with_expect_100_the_body_waits_for_the_server_but_not_forever() {
    for sends_100 in [true, false] {
        let (sender, waited) = channel();
        let address = server(move |mut stream| {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                stream.read_exact(&mut byte).unwrap();
                head.push(byte[0]);
            }
            stream.set_read_timeout(Some(SHORT / 3)).unwrap();
            let mut body = [0; 5];
            let comes_at_once = stream.read(&mut body).is_ok();
            sender.send(!comes_at_once).unwrap();
            if sends_100 {
                stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap();
            }
            stream.set_read_timeout(Some(PLENTY)).unwrap();
            stream.read_exact(&mut body).unwrap();
            assert_eq!(&body, b"hello");
            stream.write_all(FINE.as_bytes()).unwrap();
        });
        let check = http_check(PLENTY, |http| {
            http.method = HttpMethod::Post;
            http.body = Some("hello".to_owned());
            http.headers
                .insert("Expect".to_owned(), "100-continue".to_owned());
            http.statuses = if sends_100 { 100 } else { 200 }.into();
        });
        assert_eq!(run(&check, address), Outcome::Passed);
        assert!(waited.recv_timeout(PLENTY).unwrap());
    }
}

/// The request's body is too large for the socket buffers, so the server closes the connection
/// while the check is still sending.
#[test]
fn an_answer_counts_even_if_the_server_did_not_read_the_whole_request() {
    for (answer, expected) in [
        (FINE, Outcome::Passed),
        ("", Outcome::Failed(Failure::Reset)),
    ] {
        let address = server(move |mut stream| {
            stream.read_exact(&mut [0; 100]).unwrap();
            stream.write_all(answer.as_bytes()).unwrap();
        });
        let check = http_check(PLENTY, |http| {
            http.method = HttpMethod::Post;
            http.body = Some("x".repeat(32 << 20));
        });
        assert_eq!(run(&check, address), expected, "{answer:?}");
    }
}

#[test]
fn closing_within_the_answer_ends_the_wait_for_100_continue() {
    let address = server(|mut stream| {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            head.push(byte[0]);
        }
        stream.write_all(b"HTTP/1.1 2").unwrap();
    });
    let check = http_check(PLENTY, |http| {
        http.method = HttpMethod::Post;
        http.body = Some("hello".to_owned());
        http.headers
            .insert("Expect".to_owned(), "100-continue".to_owned());
    });
    assert_eq!(failed(&check, address), Failure::Closed);
}

#[test]
fn a_check_ends_with_the_last_chunk() {
    let (address, _requests) =
        answering("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n");
    let begun = Instant::now();
    assert_eq!(run(&http_check(PLENTY, |_| ()), address), Outcome::Passed);
    assert!(begun.elapsed() < PLENTY);
}

#[test]
fn a_malformed_chunk_is_reported_if_it_hides_the_expected_text() {
    let expecting = |text: &str| {
        http_check(PLENTY, |http| {
            http.expect = Some(Pattern::Bytes(text.into()))
        })
    };
    let (malformed, _requests) =
        answering("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0x5\r\nready\r\n0\r\n\r\n");
    let why = failed(&expecting("ready"), malformed).to_string();
    assert!(
        why.starts_with("cannot read the body: ") && why.contains("chunk"),
        "{why}"
    );
    assert_eq!(run(&http_check(PLENTY, |_| ()), malformed), Outcome::Passed);

    let (whole, _requests) = answering(FINE);
    let why = failed(&expecting("ready"), whole).to_string();
    assert_eq!(why, r#"the body lacks "ready": received "ok""#);
}

#[test]
fn a_program_is_judged_by_its_real_output_and_quoted_without_secrets() {
    let check = |expected: &str| {
        check_with(&format!(
            "command = ['/bin/echo', 'status', '--password=open sesame', 'http://${{TARGET_HOST}}/?t=hunter2&n=1']\n\
             steps = [{{ expect = '{expected}' }}]"
        ))
    };
    let target = "127.0.0.1:1".parse().unwrap();
    assert_eq!(run(&check("hunter2"), target), Outcome::Passed);
    assert_eq!(
        failed(&check("up"), target).to_string(),
        r#"did not print "up": "status --password=*********** http://127.0.0.1/?t=***********""#
    );
}

#[test]
fn an_unusual_transfer_encoding_takes_no_server_out() {
    const CHUNKS: &str = "\r\n\r\n3\r\nrea\r\n2\r\ndy\r\n0\r\n\r\n";
    const PLAIN: &str = "\r\nContent-Length: 5\r\n\r\nready";
    const HINTS: &str = "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1";
    for (begin, encoding, rest) in [
        ("HTTP/1.1", "chunked", CHUNKS),
        ("HTTP/1.1", "Chunked, chunked", CHUNKS),
        ("HTTP/1.1", "chunked\r\ntransfer-encoding: chunked", CHUNKS),
        (HINTS, "identity, chunked", CHUNKS),
        ("HTTP/1.1", "identity", PLAIN),
        ("HTTP/1.1", "", PLAIN),
        ("HTTP/1.0", "chunked", PLAIN),
    ] {
        let answer = format!("{begin} 200 OK\r\nTransfer-Encoding: {encoding}{rest}");
        for piece in [answer.len(), 7] {
            let bytes = answer.clone().into_bytes();
            let address = server(move |mut stream| {
                read_request(&mut stream);
                stream.set_nodelay(true).unwrap();
                for piece in bytes.chunks(piece) {
                    stream.write_all(piece).unwrap();
                    thread::sleep(Duration::from_millis(1)); // lets the check read each piece alone
                }
            });
            for (expected, passes) in [("ready", true), ("other", false)] {
                let pattern = Pattern::Bytes(expected.into());
                let check = http_check(PLENTY, |http| http.expect = Some(pattern));
                let outcome = run(&check, address);
                assert_eq!(
                    outcome == Outcome::Passed,
                    passes,
                    "{answer:?}: {outcome:?}"
                );
            }
        }
    }
}

#[test]
fn an_answer_that_is_not_http_has_its_own_reason() {
    for answer in ["SSH-2.0-OpenSSH_9.2\r\n\r\n\r\n", "\0\0\0\0\r\n\r\n"] {
        let (address, _requests) = answering(answer);
        let failure = failed(&http_check(PLENTY, |_| ()), address);
        assert!(matches!(failure, Failure::NotHttp(_)), "{failure:?}");
        assert!(!failure.to_string().contains('\n'));
    }
}

#[test]
fn options_may_ask_about_the_whole_server() {
    let (address, requests) = answering(FINE);
    let check = http_check(PLENTY, |http| {
        (http.method, http.target) = (HttpMethod::Options, "*".to_owned());
    });
    assert_eq!(run(&check, address), Outcome::Passed);
    let (request, _) = requests.recv_timeout(PLENTY).unwrap();
    assert!(request.starts_with("OPTIONS * HTTP/1.1\r\n"), "{request}");
}

#[test]
fn requests_are_sent_as_configured() {
    let (address, requests) = answering(FINE);
    let post = http_check(PLENTY, |http| {
        http.target = "/health?deep=1".to_owned();
        http.method = HttpMethod::Post;
        http.body = Some("Hello, World!".to_owned());
        http.headers
            .insert("Content-Type".to_owned(), "text/plain".to_owned());
        http.headers
            .insert("X-Name".to_owned(), "na\u{ef}ve".to_owned());
    });
    assert_eq!(run(&post, address), Outcome::Passed);
    let (request, rest) = requests.recv_timeout(PLENTY).unwrap();
    assert_eq!(rest, b"", "nothing follows, and the connection is closed");
    assert!(
        request.starts_with("POST /health?deep=1 HTTP/1.1\r\n"),
        "{request}"
    );
    assert!(request.ends_with("\r\n\r\nHello, World!"), "{request}");
    let lower = request.to_lowercase();
    for line in [
        "content-type: text/plain",
        "content-length: 13",
        "connection: close",
        &format!("host: {address}"),
        concat!("user-agent: tcpffee/", env!("CARGO_PKG_VERSION")),
    ] {
        assert_eq!(
            lower.matches(&format!("\r\n{line}\r\n")).count(),
            1,
            "{line}: {request}"
        );
    }
    let get = http_check(PLENTY, |http| http.body = Some("why not".to_owned()));
    assert_eq!(run(&get, address), Outcome::Passed);
    let (request, _) = requests.recv_timeout(PLENTY).unwrap();
    assert!(request.starts_with("GET /health HTTP/1.1\r\n"), "{request}");
    assert!(request.ends_with("\r\n\r\nwhy not"), "{request}");
    let empty = http_check(PLENTY, |http| http.method = HttpMethod::Post);
    assert_eq!(run(&empty, address), Outcome::Passed);
    let (request, _) = requests.recv_timeout(PLENTY).unwrap();
    assert!(
        request.to_lowercase().contains("\r\ncontent-length: 0\r\n"),
        "{request}"
    );
}

#[test]
fn configured_headers_replace_the_defaults() {
    let (address, requests) = answering(FINE);
    let check = http_check(PLENTY, |http| {
        for (name, value) in [
            ("host", "example.test"),
            ("user-agent", "probe"),
            ("accept", "x/y"),
        ] {
            http.headers.insert(name.to_owned(), value.to_owned());
        }
    });
    assert_eq!(run(&check, address), Outcome::Passed);
    let (request, _) = requests.recv_timeout(PLENTY).unwrap();
    let lower = request.to_lowercase();
    for name in ["host", "user-agent", "accept"] {
        assert_eq!(
            lower.matches(&format!("\r\n{name}: ")).count(),
            1,
            "{request}"
        );
    }
    assert!(lower.contains("\r\nhost: example.test\r\n"), "{request}");
}

#[test]
fn the_host_header_is_the_target_as_configured() {
    let name = |port| TargetAddr::Name {
        host: "server.test".to_owned(),
        port,
    };
    let socket = |text: &str| TargetAddr::Socket(text.parse().unwrap());
    for (target, port, expected) in [
        (name(8080), None, "server.test:8080"),
        (name(80), None, "server.test"),
        (name(80), Some(81), "server.test:81"),
        (socket("192.0.2.1:5280"), None, "192.0.2.1:5280"),
        (socket("192.0.2.1:5280"), Some(80), "192.0.2.1"),
        (socket("[2001:db8::1]:5280"), None, "[2001:db8::1]:5280"),
    ] {
        let mut check = http_check(PLENTY, |_| {});
        check.port = port;
        assert_eq!(http::host(&check, &target), expected);
    }
}

#[test]
#[ignore = "needs IPv6"]
fn ipv6_targets_are_checked_like_others() {
    let listener = TcpListener::bind("[::1]:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut bytes = [0; 4096];
            if stream.read(&mut bytes).is_ok_and(|count| count > 0) {
                let _ = stream.write_all(FINE.as_bytes());
            }
        }
    });
    for check in [tcp_check(PLENTY), http_check(PLENTY, |_| ())] {
        assert_eq!(run(&check, address), Outcome::Passed);
    }
}

#[test]
fn each_run_opens_a_new_connection() {
    let (address, requests) = answering(FINE);
    let probe = Probe::new(
        &http_check(PLENTY, |_| ()),
        &TargetAddr::Socket(address),
        None,
    );
    for _ in 0..5 {
        assert_eq!(
            probe.run(
                &[address.into()],
                &SourceAddresses::default(),
                Clock::start()
            ),
            Outcome::Passed
        );
        // The server reports the request only after the check has closed the connection.
        let (_, rest) = requests.recv_timeout(PLENTY).unwrap();
        assert_eq!(rest, b"");
    }
}

#[test]
fn errors_of_this_host_do_not_fail_the_target() {
    for errno in [
        Errno::MFILE,
        Errno::NFILE,
        Errno::NOBUFS,
        Errno::ADDRNOTAVAIL,
    ] {
        assert_eq!(
            connection::outcome_of(Fault::of(errno), PLENTY),
            Outcome::NotRun(NotRun::Local(errno))
        );
    }
    let failure = Outcome::Failed(Failure::Connect(Errno::HOSTUNREACH));
    let closed = Fault::of(Errno::HOSTUNREACH);
    assert_eq!(connection::outcome_of(closed, PLENTY), failure);
}

#[test]
fn timeouts_of_a_few_milliseconds_hold() {
    let (address, _requests) = answering(FINE);
    for timeout_ms in [1, 5, 20] {
        let timeout = Duration::from_millis(timeout_ms);
        for check in [tcp_check(timeout), http_check(timeout, |_| ())] {
            let begun = Instant::now();
            // With such a short timeout the check may pass or fail. Only its duration is tested.
            run(&check, address);
            assert!(begun.elapsed() < SLACK);
        }
    }
}
