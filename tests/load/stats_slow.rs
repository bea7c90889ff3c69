//! Slow, silent and hostile clients of the statistics server don't disturb others.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::support::{Fleet, Proxy, client, eventually, http, parallel, process, scaled, traffic};
use socket2::{Domain, Protocol, Socket, Type};

const PORT: u16 = 5280;
/// Most descriptors of the server, with some reserve.
const MAX_DESCRIPTORS: usize = 256 + 32;

/// How a bad client behaves.
#[derive(Clone, Copy)]
enum Behaviour {
    /// Sends nothing.
    Silent,
    /// Sends a byte now and then.
    Dripping,
    /// Requests a large file and reads nothing for a long time.
    NotReading,
}

/// A file that does not fit into the buffers of a connection.
const LARGE: &str = "/ui/v1/swagger-ui.js";
/// For how many steps such a client reads nothing.
const NOT_READING_STEPS: u32 = 30;

/// A bad client, which connects again whenever it is disconnected.
struct BadClient {
    behaviour: Behaviour,
    from: IpAddr,
    stream: Option<TcpStream>,
    /// Steps since it connected.
    steps: u32,
}

impl BadClient {
    fn step(&mut self, server: SocketAddr, connected: &AtomicU64) {
        match &mut self.stream {
            None => {
                (self.stream, self.steps) = (self.connect(server), 0);
                if self.stream.is_some() {
                    connected.fetch_add(1, Ordering::Relaxed);
                }
            }
            Some(stream) => {
                self.steps += 1;
                let is_gone = match self.behaviour {
                    // Finds out whether it was disconnected.
                    Behaviour::Silent => is_closed(stream.read(&mut [0])),
                    Behaviour::Dripping => is_closed(stream.write(b"x")),
                    Behaviour::NotReading => self.steps > NOT_READING_STEPS && has_ended(stream),
                };
                if is_gone {
                    self.stream = None;
                }
            }
        }
    }

    fn connect(&self, server: SocketAddr) -> Option<TcpStream> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP)).ok()?;
        if matches!(self.behaviour, Behaviour::NotReading) {
            shrink_buffers(&socket).ok()?;
        }
        socket.bind(&SocketAddr::new(self.from, 0).into()).ok()?;
        socket
            .connect_timeout(&server.into(), Duration::from_millis(500))
            .ok()?;
        let mut stream = TcpStream::from(socket);
        stream.set_nonblocking(true).ok()?;
        let first: &[u8] = match self.behaviour {
            Behaviour::Silent => b"",
            Behaviour::Dripping => b"GET / HTTP/1.1\r\nHost: x\r\nA: ",
            Behaviour::NotReading => return request_large_file(stream),
        };
        stream.write_all(first).ok()?;
        Some(stream)
    }
}

/// Makes the buffers of both sides small. The sender's buffer grows with its segments, which are large on
/// the loopback interface.
fn shrink_buffers(socket: &Socket) -> std::io::Result<()> {
    socket.set_tcp_mss(536)?;
    socket.set_recv_buffer_size(2_048)
}

fn request_large_file(mut stream: TcpStream) -> Option<TcpStream> {
    let request = format!("GET {LARGE} HTTP/1.1\r\nHost: x\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    Some(stream)
}

/// Reads what has arrived, and returns whether the connection has ended.
fn has_ended(stream: &mut TcpStream) -> bool {
    let mut buffer = vec![0; 64 * 1_024];
    loop {
        match stream.read(&mut buffer) {
            Ok(count) if count > 0 => {}
            outcome => return is_closed(outcome),
        }
    }
}

/// The size of the large file.
fn large_file_size(server: SocketAddr) -> usize {
    let answer = http::get(server, LARGE);
    assert_eq!(answer.status, 200, "{LARGE}");
    assert!(answer.body.len() > 1_000_000, "{}", answer.body.len());
    answer.body.len()
}

fn is_closed(outcome: std::io::Result<usize>) -> bool {
    match outcome {
        Ok(count) => count == 0,
        Err(error) => error.kind() != ErrorKind::WouldBlock,
    }
}

/// The value that `percent` of the values do not exceed.
fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)]
}

/// Measures GETs of the health for this time, and counts those that were told to come back.
fn measure_health(server: SocketAddr, from: IpAddr, lasting: Duration) -> (Vec<Duration>, usize) {
    let begun = Instant::now();
    let (mut times, mut busy) = (Vec::new(), 0);
    while begun.elapsed() < lasting {
        let asked = Instant::now();
        let request = b"GET /api/v1/health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        let answer = http::ask_from(from, server, request);
        let answer = answer.unwrap_or_else(|error| panic!("after {:?}: {error}", asked.elapsed()));
        match answer.status {
            200 => {}
            503 if answer.header("retry-after") == "1" => busy += 1,
            _ => panic!("{answer:?}"),
        }
        times.push(asked.elapsed());
        std::thread::sleep(Duration::from_millis(20));
    }
    times.sort();
    (times, busy)
}

#[test]
#[ignore = "takes long"]
fn a_crowd_of_slow_clients_does_not_delay_others_or_the_proxy() {
    let _turn = crate::wait_for_turn();
    let fleet = Fleet::on_ports(1, &[PORT]);
    let proxy = Proxy::start(&fleet.settings);
    let (server, to) = (proxy.statistics(), fleet.listener(PORT));
    large_file_size(server);
    let before = proxy.settled_descriptors();
    let lasting = Duration::from_secs(scaled(6, 60));
    // A health request waits in the listen backlog behind all bad clients that have no place. Only the
    // optimised build of a long run accepts 2,000 of them in well under a second.
    let crowd: u32 = scaled(500, 2_000);
    let quiet = traffic::round_trips(fleet.block.client(1), to, 2_000, || false);
    let (stop, connected) = (AtomicBool::new(false), AtomicU64::new(0));
    let ((times, busy), loud, most) = std::thread::scope(|scope| {
        for thread in 0..4_u32 {
            let (stop, connected, block) = (&stop, &connected, &fleet.block);
            scope.spawn(move || {
                let bad_client = |number: u32| BadClient {
                    behaviour: match number % 10 {
                        0..4 => Behaviour::Silent,
                        4..9 => Behaviour::Dripping,
                        _ => Behaviour::NotReading,
                    },
                    from: block.client(1_000 + thread * crowd / 4 + number),
                    stream: None,
                    steps: 0,
                };
                let mut clients: Vec<BadClient> = (0..crowd / 4).map(bad_client).collect();
                while !stop.load(Ordering::Relaxed) {
                    for bad_client in &mut clients {
                        bad_client.step(server, connected);
                    }
                    std::thread::sleep(Duration::from_millis(100));
                }
            });
        }
        let full = || proxy.descriptors() > before + 200;
        eventually("all places are taken", full);
        let asking = scope.spawn(|| measure_health(server, fleet.block.client(2), lasting));
        let is_asking = || !asking.is_finished();
        let loud = traffic::round_trips(fleet.block.client(3), to, 2_000, is_asking);
        let most = proxy.descriptors();
        let times = asking.join();
        stop.store(true, Ordering::Relaxed);
        (
            times.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            loud,
            most,
        )
    });
    println!(
        "{} bad clients connected; {} health requests ({busy} told to come back): \
         median {:?}, p99 {:?}, slowest {:?}; round trips \
         through the proxy: p99 {:?} without them, {:?} with them; {before} descriptors, at most {most}",
        connected.load(Ordering::Relaxed),
        times.len(),
        percentile(&times, 50),
        percentile(&times, 99),
        times[times.len() - 1],
        percentile(&quiet, 99),
        percentile(&loud, 99),
    );
    assert!(
        connected.load(Ordering::Relaxed) > u64::from(crowd),
        "they connect again"
    );
    // One thread is reserved for the health.
    assert_eq!(busy, 0, "of {}", times.len());
    assert!(percentile(&times, 99) < Duration::from_secs(1));
    assert!(times[times.len() - 1] < Duration::from_secs(5));
    let bound = (percentile(&quiet, 99) * 10).max(Duration::from_millis(250));
    assert!(
        percentile(&loud, 99) < bound,
        "p99 {:?}",
        percentile(&loud, 99)
    );
    assert!(most <= before + MAX_DESCRIPTORS);
    eventually("all descriptors are closed", || {
        proxy.descriptors() <= before + 1
    });
    assert_eq!(fleet.served_by(9, PORT), "g0");
    let threads = process::thread_names(proxy.pid());
    assert!(
        threads.len() < 40,
        "a bounded number of threads: {threads:?}"
    );
}

/// How long a connection lasts that sends `first` and then `more` again and again.
fn lasts(server: SocketAddr, first: &[u8], more: &[u8]) -> Duration {
    let mut stream = client::connect(server.ip(), server).unwrap();
    let begun = Instant::now();
    stream.write_all(first).unwrap();
    if first.ends_with(b"\r\n\r\n") {
        assert_eq!(http::read_answer(&mut stream, false).unwrap().status, 200);
    }
    stream.set_nonblocking(true).unwrap();
    eventually("it is closed", || {
        std::thread::sleep(Duration::from_millis(50));
        is_closed(stream.read(&mut [0])) || is_closed(stream.write(more).map(|_| 1))
    });
    begun.elapsed()
}

#[test]
#[ignore = "takes long"]
fn slow_clients_are_closed_after_a_few_seconds_even_if_there_is_room() {
    const LIMIT: Duration = Duration::from_secs(5);
    let fleet = Fleet::on_ports(1, &[PORT]);
    let proxy = Proxy::start(&fleet.settings);
    let server = proxy.statistics();
    let whole = large_file_size(server);
    let before = proxy.settled_descriptors();
    let not_reading = client::connect_with(server.ip(), server, shrink_buffers).unwrap();
    let mut not_reading = request_large_file(not_reading).unwrap();
    let idle = b"GET /api/v1/health HTTP/1.1\r\nHost: x\r\n\r\n";
    let dripping = b"GET / HTTP/1.1\r\nHost: x\r\nA: ";
    std::thread::scope(|scope| {
        for (name, first, more) in [
            ("silent", &b""[..], &b""[..]),
            ("dripping", dripping, b"x"),
            ("idle", idle, b""),
        ] {
            scope.spawn(move || {
                let lasted = lasts(server, first, more);
                println!("{name}: closed after {lasted:?}");
                assert!(
                    lasted > LIMIT / 2 && lasted < LIMIT * 4,
                    "{name}: {lasted:?}"
                );
            });
        }
    });
    eventually("the client that does not read is closed", || {
        proxy.descriptors() <= before
    });
    let mut read = Vec::new();
    // The stream ends early, in order or with a reset.
    let _ = not_reading.read_to_end(&mut read);
    assert!(!read.is_empty() && read.len() < whole, "{}", read.len());
}

/// Sends requests until five are answered. Returns how often it was told to come back, and how often it was
/// disconnected without a response.
fn five_responses(server: SocketAddr, from: IpAddr) -> (u32, u32) {
    let (mut answered, mut busy, mut dropped) = (0, 0, 0);
    eventually("five requests are answered", || {
        let request = b"GET /api/v1/ HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        match http::ask_from(from, server, request) {
            Ok(answer) if answer.status == 200 => answered += 1,
            Ok(answer) => {
                assert_eq!((answer.status, answer.header("retry-after")), (503, "1"));
                busy += 1;
                std::thread::sleep(Duration::from_secs(1));
            }
            Err(_) => dropped += 1,
        }
        answered == 5
    });
    (busy, dropped)
}

#[test]
#[ignore = "takes long"]
fn hundreds_of_clients_at_once_are_answered_even_with_few_descriptors() {
    let _turn = crate::wait_for_turn();
    for (limit, clients) in [(8_192, 240), (512, 40)] {
        let fleet = Fleet::on_ports(1, &[PORT]);
        let proxy = Proxy::builder(&fleet.settings).descriptors(limit).start();
        let server = proxy.statistics();
        let five = |number| five_responses(server, fleet.block.client(number % 20));
        let threads = usize::try_from(clients).unwrap();
        let outcomes = parallel(threads, clients, five);
        let busy: u32 = outcomes.iter().map(|(busy, _)| busy).sum();
        let dropped: u32 = outcomes.iter().map(|(_, dropped)| dropped).sum();
        println!("{clients} with {limit} descriptors: {busy} told to come back, {dropped} dropped");
        // If all places are taken, a client without a complete request may be dropped.
        assert!(dropped <= clients, "{dropped} of {clients}");
        assert!(!proxy.log.text().contains("ERROR"), "{}", proxy.log.text());
    }
}

/// A random generator with the same numbers in every run.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % limit as u64).unwrap()
    }
}

/// A request with some bytes changed, inserted or removed.
fn mutated(number: u32) -> Vec<u8> {
    let good = [
        "GET /api/v1/stick_table?limit=10&ip=10.0.0.1 HTTP/1.1\r\nHost: 127.0.0.1\r\nAccept: */*\r\n\r\n",
        "GET /api/v1/stick_table/10.0.0.1%2F%00 HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n",
        "HEAD / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
        "POST /api/v1/ HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
    ];
    let mut random = Random(u64::from(number) * 0x9e37_79b9 + 88_172_645_463_325_252);
    let mut bytes = good[random.below(good.len())].as_bytes().to_vec();
    for _ in 0..=random.below(8) {
        let at = random.below(bytes.len());
        let byte = u8::try_from(random.below(256)).unwrap();
        match random.below(4) {
            0 => bytes[at] = byte,
            1 => bytes.insert(at, byte),
            2 if bytes.len() > 1 => drop(bytes.remove(at)),
            _ => {
                let run = vec![byte; random.below(9_000)];
                bytes.splice(at..at, run);
            }
        }
    }
    bytes
}

#[test]
fn hundreds_of_malformed_requests_disturb_nobody() {
    let _turn = crate::wait_for_turn();
    let fleet = Fleet::on_ports(1, &[PORT]);
    let proxy = Proxy::start(&fleet.settings);
    let server = proxy.statistics();
    let statuses = parallel(8, scaled(600, 20_000), |number| {
        let mut stream = client::connect(fleet.block.client(number % 1_000), server).unwrap();
        let _ = stream.write_all(&mutated(number));
        // An incomplete request gets no response; the end of this side ends the wait.
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let answer = http::read_answer(&mut stream, false);
        answer.map_or(0, |answer| answer.status)
    });
    let mut counts = std::collections::BTreeMap::new();
    for status in statuses {
        *counts.entry(status).or_insert(0) += 1;
    }
    println!("statuses: {counts:?}");
    let expected = [0, 200, 308, 400, 404, 405, 413, 414, 421, 431, 505];
    assert!(
        counts.keys().all(|status| expected.contains(status)),
        "{counts:?}"
    );
    assert!(counts.contains_key(&400), "{counts:?}");
    assert_eq!(http::get(server, "/api/v1/health").status, 200);
    assert_eq!(fleet.served_by(0, PORT), "g0");
    assert!(!proxy.log.text().contains("ERROR"), "{}", proxy.log.text());
}
