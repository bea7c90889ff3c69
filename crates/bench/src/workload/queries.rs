//! UDP queries that each come from a new port, as those of DNS resolvers do. One thread is clients and
//! servers, and polls without sleeping.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddrV4, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};

use super::udp::{BURST, LAST_WAIT, MESSAGE_BYTES, START_WAIT, Side, bind, due};
use crate::addresses::Addresses;

/// Client addresses.
const RESOLVERS: u64 = 48;
/// Each of them uses this many ports in turn. They are below the listened ports, and below those
/// that the balancer's sessions get.
const CLIENT_PORTS: u64 = 16_000;
const FIRST_CLIENT_PORT: u64 = 10_000;
/// Ports in a row that other programs may have taken.
const MAX_TAKEN_PORTS: u64 = 100 * RESOLVERS;
/// Queries under way while the highest rate is measured.
const AT_ONCE: usize = 32;
/// Most that are under way at a fixed rate. Further ones count as lost.
const MAX_UNDER_WAY: usize = 4_096;

/// Whether tcpffee is told that each query has one answer. nginx always is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Responses {
    Unknown,
    /// `udp_responses = 1`
    One,
}

/// Clients and servers of one balancer.
pub struct Queries<'a> {
    addresses: &'a Addresses,
    servers: Vec<Side>,
    epoll: OwnedFd,
    events: Vec<epoll::Event>,
    /// The socket of each query, and when it was sent, by its number.
    under_way: BTreeMap<u64, (Side, Instant)>,
    next_number: u64,
}

impl<'a> Queries<'a> {
    /// Starts the servers of a running balancer. All queries go to its first port.
    pub fn listen(addresses: &'a Addresses) -> anyhow::Result<Queries<'a>> {
        let listened = addresses.listen(0);
        let server = |host| {
            let socket = bind(SocketAddrV4::new(host, listened.port()))?;
            let peer = listened.into();
            anyhow::Ok(Side { socket, peer })
        };
        let servers = addresses.groups().map(server).collect::<Result<_, _>>()?;
        std::thread::sleep(START_WAIT);
        Ok(Queries {
            addresses,
            servers,
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC).context("create an epoll set")?,
            events: Vec::with_capacity(MAX_UNDER_WAY),
            under_way: BTreeMap::new(),
            next_number: 0,
        })
    }

    /// Asks `total` queries as fast as they are answered. Returns how many were. Each lost one takes
    /// long, so after [`AT_ONCE`] of them the rest is not asked.
    pub fn answered(&mut self, total: u64) -> anyhow::Result<u64> {
        let (mut sent, mut answered) = (0, 0);
        loop {
            let lost = sent - answered - self.under_way.len() as u64;
            while sent < total && lost < AT_ONCE as u64 && self.under_way.len() < AT_ONCE {
                self.ask()?;
                sent += 1;
            }
            if self.under_way.is_empty() {
                return Ok(answered);
            }
            answered += self.poll()?;
        }
    }

    /// Asks at a fixed rate per second. Returns how many queries got no answer.
    pub fn lost_at(&mut self, rate: f64, total: u64) -> anyhow::Result<u64> {
        let start = Instant::now();
        let (mut sent, mut answered) = (0, 0);
        while sent < total || !self.under_way.is_empty() {
            for _ in 0..(due(start, rate, total) - sent).min(BURST) {
                if self.under_way.len() < MAX_UNDER_WAY {
                    self.ask()?;
                }
                sent += 1;
            }
            answered += self.poll()?;
        }
        Ok(total - answered)
    }

    fn ask(&mut self) -> anyhow::Result<()> {
        let (number, socket) = self.next_socket()?;
        let token = epoll::EventData::new_u64(number);
        epoll::add(&self.epoll, &socket, token, epoll::EventFlags::IN).context("watch a socket")?;
        let peer = self.addresses.listen(0).into();
        let client = Side { socket, peer };
        client.send(&query(number))?;
        self.under_way.insert(number, (client, Instant::now()));
        Ok(())
    }

    /// The number of the next query, and its socket.
    fn next_socket(&mut self) -> anyhow::Result<(u64, UdpSocket)> {
        let is_taken = |error: &anyhow::Error| {
            let error = error.downcast_ref::<io::Error>();
            error.is_some_and(|error| error.kind() == ErrorKind::AddrInUse)
        };
        for number in self.next_number..self.next_number + MAX_TAKEN_PORTS {
            self.next_number = number + 1;
            let host = self.addresses.client(number % RESOLVERS);
            let port = FIRST_CLIENT_PORT + number / RESOLVERS % CLIENT_PORTS;
            match bind(SocketAddrV4::new(host, port.try_into()?)) {
                Err(error) if is_taken(&error) => {}
                socket => return Ok((number, socket?)),
            }
        }
        bail!("other programs use the UDP ports of {MAX_TAKEN_PORTS} queries in a row")
    }

    /// Lets the servers answer, and gives up queries that have waited for [`LAST_WAIT`]. Returns the
    /// number of answers that have reached their clients.
    fn poll(&mut self) -> anyhow::Result<u64> {
        let began = Instant::now();
        let mut buffer = [0; MESSAGE_BYTES + 1];
        for server in &self.servers {
            while let Some(session) = server.receive(&mut buffer, MESSAGE_BYTES)? {
                let answer = buffer.map(|byte| !byte);
                let sent = server.socket.send_to(&answer[..MESSAGE_BYTES], session);
                sent.context("send an answer")?;
            }
        }
        self.events.clear();
        let at_once = Timespec::try_from(Duration::ZERO)?;
        epoll::wait(
            &self.epoll,
            spare_capacity(&mut self.events),
            Some(&at_once),
        )
        .context("look for answers")?;
        let mut answered = 0;
        for number in self.events.iter().map(|event| event.data.u64()) {
            let Some((client, _)) = self.under_way.get(&number) else {
                continue;
            };
            // The balancer whose turn came before has had the same clients, and may answer late.
            if client.receive(&mut buffer, MESSAGE_BYTES)? == Some(client.peer) {
                let is_its_own = buffer.starts_with(&query(number).map(|byte| !byte));
                ensure!(
                    is_its_own,
                    "query {number} has got the answer to another one"
                );
                self.under_way.remove(&number);
                answered += 1;
            }
        }
        while let Some(oldest) = self.under_way.first_entry()
            && oldest.get().1 + LAST_WAIT < began
        {
            oldest.remove();
        }
        Ok(answered)
    }
}

/// Its answer has the same bytes, inverted.
fn query(number: u64) -> [u8; MESSAGE_BYTES] {
    std::array::from_fn(|at| number.to_le_bytes()[at % 8])
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::net::SocketAddr;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// Runs `ask` against a balancer that passes an answer on if `passes` says so, which gets the
    /// answer's count and may change it. Also returns the clients that the balancer has seen.
    fn through<T>(
        nth: u8,
        passes: fn(usize, &mut [u8]) -> bool,
        ask: impl FnOnce(&mut Queries<'_>) -> T,
    ) -> (T, Vec<SocketAddr>) {
        let addresses = Addresses::choose().unwrap().apart(nth);
        let listener = UdpSocket::bind(addresses.listen(0)).unwrap();
        listener
            .set_read_timeout(Some(Duration::from_millis(20)))
            .unwrap();
        let upstream = UdpSocket::bind((addresses.proxy(), 0)).unwrap();
        upstream
            .connect(addresses.backends().next().unwrap())
            .unwrap();
        upstream.set_read_timeout(Some(LAST_WAIT)).unwrap();
        let mut queries = Queries::listen(&addresses).unwrap();
        let is_done = AtomicBool::new(false);
        let deadline = Instant::now() + Duration::from_secs(60);
        let relay = || {
            let (mut clients, mut message) = (Vec::new(), [0; MESSAGE_BYTES]);
            while !is_done.load(Ordering::Relaxed) && Instant::now() < deadline {
                let Ok((_, client)) = listener.recv_from(&mut message) else {
                    continue;
                };
                clients.push(client);
                upstream.send(&message).unwrap();
                if upstream.recv(&mut message).is_ok() && passes(clients.len(), &mut message) {
                    listener.send_to(&message, client).unwrap();
                }
            }
            clients
        };
        std::thread::scope(|scope| {
            let balancer = scope.spawn(relay);
            let result = ask(&mut queries);
            is_done.store(true, Ordering::Relaxed);
            (result, balancer.join().unwrap())
        })
    }

    #[test]
    fn each_query_has_its_own_port_on_one_of_a_few_addresses() {
        let ask = |queries: &mut Queries<'_>| [(); 20].map(|()| queries.answered(5).unwrap());
        let (answered, clients) = through(1, |_, _| true, ask);
        assert_eq!(answered, [5; 20]);
        assert_eq!(HashSet::<_>::from_iter(&clients).len(), 100);
        let hosts: HashSet<_> = clients.iter().map(SocketAddr::ip).collect();
        assert!((24..=48).contains(&hosts.len()), "{hosts:?}");
    }

    #[test]
    fn queries_without_an_answer_are_counted_as_lost() {
        let (lost, _) = through(2, |count, _| count % 5 != 0, |it| it.lost_at(100.0, 20));
        assert_eq!(lost.unwrap(), 4);
    }

    #[test]
    fn a_balancer_that_stops_answering_ends_the_run() {
        let (answered, clients) = through(3, |count, _| count <= 3, |it| it.answered(1_000_000));
        assert_eq!(answered.unwrap(), 3);
        assert!(clients.len() <= 3 + 2 * AT_ONCE, "{}", clients.len());
    }

    #[test]
    fn the_answer_to_another_query_is_an_error() {
        let swap = |_, answer: &mut [u8]| {
            answer.copy_from_slice(&query(1_000_000).map(|byte| !byte));
            true
        };
        let (result, _) = through(4, swap, |queries| queries.answered(1));
        let error = result.unwrap_err().to_string();
        assert!(error.contains("the answer to another one"), "{error}");
    }
}
