//! Tests of health checks whose targets are Unix sockets.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::PathBuf;

use socket2::SockAddr;
use tempfile::TempDir;

use super::*;
use crate::config::UnixPath;

/// The path of a Unix socket for a test, in a temporary directory of its own.
struct TestSocket {
    directory: TempDir,
}

impl TestSocket {
    fn new() -> TestSocket {
        let directory = tempfile::tempdir().unwrap();
        TestSocket { directory }
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("app.sock")
    }

    fn run(&self, check: &HealthCheck, send_proxy: Option<ProxyHeader>) -> Outcome {
        let path = UnixPath::parse(&format!("unix:{}", self.path().display())).unwrap();
        let probe = Probe::new(check, &TargetAddr::Unix(path.clone()), send_proxy);
        outcome(&probe, &Endpoint::Unix(path))
    }

    fn failed(&self, check: &HealthCheck) -> Failure {
        match self.run(check, None) {
            Outcome::Failed(failure) => failure,
            other => panic!("{other:?}"),
        }
    }

    /// Starts a server on this socket that calls `serve` for each connection. The server runs until
    /// the test process ends.
    fn serve(&self, serve: impl Fn(UnixStream) + Send + 'static) {
        let listener = UnixListener::bind(self.path()).unwrap();
        thread::spawn(move || {
            for stream in listener.incoming() {
                serve(stream.unwrap());
            }
        });
    }

    /// Starts a server that sends `answer` in reply to each request. The returned receiver yields
    /// all bytes that the server read on each connection.
    fn answer(&self, answer: &'static str) -> Receiver<Vec<u8>> {
        let (sender, seen) = channel();
        self.serve(move |mut stream| {
            let mut bytes = Vec::new();
            let mut piece = [0; 4096];
            loop {
                match stream.read(&mut piece).unwrap() {
                    0 => break,
                    count => bytes.extend(&piece[..count]),
                }
                if bytes.ends_with(b"\r\n\r\n") {
                    stream.write_all(answer.as_bytes()).unwrap();
                }
            }
            sender.send(bytes).unwrap();
        });
        seen
    }
}

fn tcp_and_http(timeout: Duration) -> [HealthCheck; 2] {
    [tcp_check(timeout), http_check(timeout, |_| ())]
}

#[test]
fn a_unix_socket_can_have_tcp_and_http_checks() {
    let socket = TestSocket::new();
    let seen = socket.answer("HTTP/1.1 204 No Content\r\n\r\n");
    assert_eq!(socket.run(&tcp_check(PLENTY), None), Outcome::Passed);
    assert_eq!(seen.recv_timeout(PLENTY).unwrap(), b"");
    for (expected, passes) in [(204, true), (200, false)] {
        let check = http_check(PLENTY, |http| http.statuses = expected.into());
        let found = 204;
        let outcome = match passes {
            true => Outcome::Passed,
            false => Outcome::Failed(Failure::Status { found, expected }),
        };
        assert_eq!(socket.run(&check, None), outcome);
        let request = String::from_utf8(seen.recv_timeout(PLENTY).unwrap()).unwrap();
        assert!(request.starts_with("GET /health HTTP/1.1\r\n"), "{request}");
        let lower = request.to_lowercase();
        assert_eq!(
            lower.matches("\r\nhost: localhost\r\n").count(),
            1,
            "{request}"
        );
    }
}

#[test]
fn a_proxy_header_arrives_in_one_piece_with_the_request() {
    // The version 1 header uses loopback addresses, because a Unix socket has no IP addresses and
    // strict receivers reject `PROXY UNKNOWN`.
    let v1 = b"PROXY TCP4 127.0.0.1 127.0.0.1 65535 65535\r\n";
    for (version, header) in [(ProxyHeader::V1, &v1[..]), (ProxyHeader::V2, LOCAL_V2)] {
        let socket = TestSocket::new();
        let (sender, pieces) = channel();
        socket.serve(move |mut stream| {
            let mut piece = [0; 4096];
            let count = stream.read(&mut piece).unwrap();
            let _ = stream.write_all(FINE.as_bytes());
            sender.send(piece[..count].to_vec()).unwrap();
        });
        let [tcp, http] = tcp_and_http(PLENTY);
        assert_eq!(socket.run(&tcp, Some(version)), Outcome::Passed);
        assert_eq!(pieces.recv_timeout(PLENTY).unwrap(), header);
        assert_eq!(socket.run(&http, Some(version)), Outcome::Passed);
        let piece = pieces.recv_timeout(PLENTY).unwrap();
        let request = piece.strip_prefix(header).expect("a header in front");
        assert!(request.starts_with(b"GET /health") && request.ends_with(b"\r\n\r\n"));
    }
}

#[test]
fn errors_of_a_socket_path_have_their_own_reasons() {
    for check in tcp_and_http(PLENTY) {
        let missing = TestSocket::new();
        assert_eq!(missing.failed(&check), Failure::Connect(Errno::NOENT));
        let shown = missing.failed(&check).to_string();
        assert!(shown.starts_with("cannot connect: No such file"), "{shown}");

        // A socket file that a stopped server has left behind refuses the connection.
        let stale = TestSocket::new();
        drop(UnixListener::bind(stale.path()).unwrap());
        assert_eq!(stale.failed(&check), Failure::Refused);

        let other = TestSocket::new();
        let _datagrams = UnixDatagram::bind(other.path()).unwrap();
        assert_eq!(other.failed(&check), Failure::Connect(Errno::PROTOTYPE));

        let no_socket = TestSocket::new();
        std::fs::write(no_socket.path(), "").unwrap();
        assert_eq!(no_socket.failed(&check), Failure::Refused);
    }
}

#[test]
#[ignore = "needs root"]
fn a_socket_without_permission_has_its_own_reason() {
    for check in tcp_and_http(PLENTY) {
        let socket = TestSocket::new();
        socket.serve(drop);
        std::fs::set_permissions(socket.path(), Permissions::from_mode(0o600)).unwrap();
        std::fs::set_permissions(socket.directory.path(), Permissions::from_mode(0o755)).unwrap();
        let failure = thread::scope(|scope| {
            let as_nobody = scope.spawn(|| {
                const NOBODY: libc::uid_t = 65_534;
                // SAFETY: `setfsuid` only changes which files this thread may access, and the
                // thread ends right after the check.
                unsafe { libc::setfsuid(NOBODY) };
                socket.failed(&check)
            });
            as_nobody.join().unwrap()
        });
        assert_eq!(failure, Failure::Connect(Errno::ACCESS));
        let shown = failure.to_string();
        assert!(
            shown.starts_with("cannot connect: Permission denied"),
            "{shown}"
        );
    }
}

/// Creates a listener on `socket` and fills its backlog, so that further connects block. Returns
/// the listener and the queued connections.
fn fill_backlog(socket: &TestSocket) -> (Socket, Vec<UnixStream>) {
    let listener = Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
    listener
        .bind(&SockAddr::unix(socket.path()).unwrap())
        .unwrap();
    listener.listen(0).unwrap();
    let mut held = Vec::new();
    loop {
        let client = Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
        client.set_nonblocking(true).unwrap();
        match client.connect(&SockAddr::unix(socket.path()).unwrap()) {
            Ok(()) => held.push(UnixStream::from(OwnedFd::from(client))),
            Err(error) => {
                assert_eq!(Errno::from_io_error(&error), Some(Errno::AGAIN));
                return (listener, held);
            }
        }
    }
}

#[test]
fn a_backlog_that_stays_full_fails_at_the_timeout() {
    let socket = TestSocket::new();
    let (_listener, _held) = fill_backlog(&socket);
    for check in tcp_and_http(SHORT) {
        let begun = Instant::now();
        assert_eq!(socket.failed(&check), Failure::NoConnection(SHORT));
        let took = begun.elapsed();
        assert!(took + EARLY >= SHORT && took < SHORT + SLACK, "{took:?}");
    }
}

#[test]
fn a_check_waits_for_room_in_the_backlog() {
    for check in tcp_and_http(PLENTY) {
        let socket = TestSocket::new();
        let (listener, held) = fill_backlog(&socket);
        thread::spawn(move || {
            thread::sleep(SHORT / 2); // give the check time to block in its connect
            loop {
                let (stream, _) = listener.accept().unwrap();
                let _ = (&stream).write_all(FINE.as_bytes());
                let _ = (&stream).read(&mut [0; 4096]);
            }
        });
        // Close the connections that fill the backlog. Otherwise the server would block, waiting
        // for their requests.
        let ends = thread::spawn(move || {
            thread::sleep(SHORT / 2);
            drop(held);
        });
        assert_eq!(socket.run(&check, None), Outcome::Passed);
        ends.join().unwrap();
    }
}

#[test]
fn closing_resetting_and_silent_servers_have_their_own_reasons() {
    let check = http_check(PLENTY, |_| ());
    let ends = TestSocket::new();
    ends.serve(|mut stream| {
        stream.read_exact(&mut [0; 1]).unwrap();
        let _ = stream.set_nonblocking(true);
        let _ = stream.read_to_end(&mut Vec::new());
    });
    assert_eq!(ends.failed(&check), Failure::Closed);

    // This server closes with unread bytes, which resets the connection.
    let resets = TestSocket::new();
    resets.serve(|mut stream| stream.read_exact(&mut [0; 1]).unwrap());
    assert_eq!(resets.failed(&check), Failure::Reset);

    let silent = TestSocket::new();
    silent.serve(|stream| {
        thread::spawn(move || {
            thread::sleep(PLENTY);
            drop(stream);
        });
    });
    let begun = Instant::now();
    let check = http_check(SHORT, |_| ());
    assert_eq!(silent.failed(&check), Failure::NoAnswer(SHORT));
    let took = begun.elapsed();
    assert!(took + EARLY >= SHORT && took < SHORT + SLACK, "{took:?}");
    assert_eq!(silent.run(&tcp_check(SHORT), None), Outcome::Passed);
}
