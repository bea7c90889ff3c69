//! Tests the HTTP server with a handler whose responses are late or too large.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::backend_pool::MAX_RESPONSE_BYTES;
use super::*;

/// The longest time for which a test waits for a response.
const PATIENCE: Duration = Duration::from_secs(60);

/// A handler that responds to `/late` only after [`TestHandler::release`], and to `/too-large` with
/// more than `MAX_RESPONSE_BYTES`.
#[derive(Default)]
struct TestHandler {
    is_released: Mutex<bool>,
    changed: Condvar,
}

impl TestHandler {
    fn release(&self) {
        *self.is_released.lock().unwrap() = true;
        self.changed.notify_all();
    }
}

impl Handler for TestHandler {
    fn respond(&self, target: &str, _: Access) -> Response {
        match target {
            "/late" => {
                let released = self.is_released.lock().unwrap();
                let wait = self
                    .changed
                    .wait_while(released, |is_released| !*is_released);
                drop(wait);
                Response::ok("text/plain", &b"late"[..])
            }
            "/too-large" => Response::ok("text/plain", vec![b'x'; MAX_RESPONSE_BYTES + 1]),
            _ => Response::ok("text/plain", &b"well"[..]),
        }
    }

    fn accepts_host(&self, name: &str) -> bool {
        name == "known.example"
    }

    fn tick(&self) {}
}

struct TestServer {
    handler: Arc<TestHandler>,
    address: SocketAddr,
    _directory: TempDir,
    _server: Server,
}

impl TestServer {
    fn start(max_clients: usize) -> TestServer {
        let directory = tempfile::tempdir().unwrap();
        let (handler, started) = start(max_clients, directory.path().to_owned());
        let (address, server) = started.unwrap();
        TestServer {
            handler,
            address,
            _directory: directory,
            _server: server,
        }
    }

    fn send(&self, path: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        stream
    }

    fn get(&self, path: &str) -> String {
        response(self.send(path))
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        // Unblock the handler, because dropping the server waits for the handler's threads.
        self.handler.release();
    }
}

type Started = io::Result<(SocketAddr, Server)>;

fn start(max_clients: usize, directory: PathBuf) -> (Arc<TestHandler>, Started) {
    let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = listener.local_addr().unwrap();
    let handler = Arc::new(TestHandler::default());
    let descriptors = max_clients + OTHER_DESCRIPTORS;
    let watched_loops = WatchedLoops::default();
    let started =
        Server::prepare(listener, descriptors, directory, &watched_loops).map(|mut server| {
            server.serve(Arc::clone(&handler));
            (address, server)
        });
    (handler, started)
}

/// Reads the response until the server closes the connection.
fn response(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn is_refused(response: &str) -> bool {
    response.starts_with("HTTP/1.1 503 ") && response.contains("\r\nRetry-After: 1\r\n")
}

#[test]
fn the_error_of_a_backend_that_cannot_start_names_the_directory() {
    let nowhere = PathBuf::from("/nowhere/at/all");
    let error = start(4, nowhere).1.unwrap_err().to_string();
    assert!(error.contains("/nowhere/at/all"), "{error}");
}

#[test]
fn the_directory_of_the_backends_socket_may_have_a_long_path() {
    let directory = tempfile::tempdir().unwrap();
    let deep = directory.path().join("d".repeat(120));
    std::fs::create_dir(&deep).unwrap();
    let (_, started) = start(4, deep.clone());
    let (address, _server) = started.unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    assert!(response(stream).ends_with("well"));
    assert_eq!(
        std::fs::read_dir(&deep).unwrap().count(),
        0,
        "nothing is left there"
    );
}

#[test]
fn a_lost_backend_is_replaced_and_waiting_clients_are_told() {
    let server = TestServer::start(16);
    let waiting = [server.send("/too-large"), server.send("/too-large")];
    for stream in waiting {
        let response = response(stream);
        assert!(is_refused(&response), "{response}");
    }
    assert!(server.get("/").ends_with("well"));
}

#[test]
fn health_is_answered_before_all_other_requests() {
    let server = TestServer::start(64);
    let waiting: Vec<TcpStream> = (0..60).map(|_| server.send("/late")).collect();
    for target in ["/api/v1/health", "/api/v1/health?probe=1", "/api/v1/ready"] {
        assert!(server.get(target).ends_with("well"), "{target}");
    }
    server.handler.release();
    drop(waiting);
}

#[test]
#[ignore = "takes long"]
fn a_client_that_waits_too_long_is_told() {
    let server = TestServer::start(16);
    let response = server.get("/late");
    assert!(is_refused(&response), "{response}");
    server.handler.release();
    assert!(server.get("/late").ends_with("late"));
}

#[test]
fn a_newcomer_always_finds_a_place_and_is_answered_or_told_to_come_back() {
    for (max_clients, may_wait) in [(4, 3), (12, 9)] {
        let server = TestServer::start(max_clients);
        let waiting: Vec<TcpStream> = (0..may_wait).map(|_| server.send("/late")).collect();
        // Send 20 more requests than may wait. Each causes one queued request to be refused with
        // 503, and no client is closed without a response.
        let newcomers: Vec<TcpStream> = (0..20).map(|_| server.send("/late")).collect();
        let streams = waiting.into_iter().chain(newcomers);
        let responses = std::thread::scope(|scope| {
            let readers: Vec<_> = streams
                .map(|stream| scope.spawn(move || response(stream)))
                .collect();
            let is_done = |reader: &&std::thread::ScopedJoinHandle<'_, _>| reader.is_finished();
            let begun = Instant::now();
            while readers.iter().filter(is_done).count() < 20 {
                assert!(begun.elapsed() < PATIENCE);
                std::thread::sleep(Duration::from_millis(5));
            }
            server.handler.release();
            let join = |reader: std::thread::ScopedJoinHandle<'_, String>| reader.join().unwrap();
            readers.into_iter().map(join).collect::<Vec<String>>()
        });
        let refused = responses.iter().filter(|response| is_refused(response));
        let answered = responses
            .iter()
            .filter(|response| response.ends_with("late"));
        assert_eq!(
            (refused.count(), answered.count()),
            (20, may_wait),
            "{responses:?}"
        );
    }
}
