//! Clients in the background: thousands of keys, each connecting to several nodes at the same time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::burst::{Connection, burst};
use super::config::PORTS;
use super::{ConnectionResult, Random, Timeline, network};
use crate::host::Host;
use crate::scaled;

/// A held connection is closed after this time. On a busy machine, its client's next burst can come
/// later than the end of a node's `shutdown_grace`.
const MAX_HOLD: Duration = Duration::from_secs(10);

/// What the clients do.
#[derive(Clone, Debug)]
pub struct ClientLoad {
    /// The number of clients. Each has a key of its own.
    pub keys: u32,
    /// The number of the first client.
    pub first_key: u32,
    /// The nodes that they connect to.
    pub nodes: Vec<usize>,
    /// How many of them connect at the same time.
    pub threads: u32,
    /// How long they wait for an answer.
    pub timeout: Duration,
    /// One of so many connections stays open until the client's next burst, or for about 10 s. 0: none.
    pub held_one_in: u64,
    /// The pause of a thread after each burst.
    pub pause: Duration,
}

impl ClientLoad {
    /// So many clients, at these nodes.
    pub fn new(keys: u32, nodes: &[usize]) -> ClientLoad {
        ClientLoad {
            keys,
            first_key: 0,
            nodes: nodes.to_vec(),
            threads: 12,
            timeout: Duration::from_secs(15),
            held_one_in: 40,
            pause: Duration::from_millis(10),
        }
    }

    /// Clients that keep connecting to these nodes while a test causes faults. In an everyday run, a
    /// round of all clients takes about a second, and leaves processor time for other tests.
    pub fn background(nodes: &[usize]) -> ClientLoad {
        ClientLoad {
            threads: scaled(6, 12),
            pause: Duration::from_millis(scaled(50, 10)),
            ..ClientLoad::new(ClientLoad::background_keys(), nodes)
        }
    }

    /// The number of clients in [`ClientLoad::background`].
    pub fn background_keys() -> u32 {
        scaled(120, 1_000)
    }
}

/// Running clients.
#[derive(Debug)]
pub struct Clients {
    threads: Vec<JoinHandle<Vec<ConnectionResult>>>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    load: ClientLoad,
    timeline: Arc<Timeline>,
    is_stopping: AtomicBool,
    /// How often each thread has been through its keys.
    rounds: Vec<AtomicU64>,
    /// Connections that got a group.
    served: AtomicUsize,
}

impl Clients {
    /// Starts the clients on their host.
    pub fn start(host: &Host, timeline: &Arc<Timeline>, load: ClientLoad, seed: u64) -> Clients {
        let shared = Arc::new(Shared {
            rounds: (0..load.threads).map(|_| AtomicU64::new(0)).collect(),
            load,
            timeline: Arc::clone(timeline),
            is_stopping: AtomicBool::new(false),
            served: AtomicUsize::new(0),
        });
        let own = Arc::clone(&shared);
        let threads = host.run(move || {
            let threads = 0..own.load.threads;
            threads
                .map(|number| {
                    let client = Client::new(number, seed, &own);
                    std::thread::spawn(move || client.run())
                })
                .collect()
        });
        Clients { threads, shared }
    }

    /// How often every client has connected.
    pub fn rounds(&self) -> u64 {
        let rounds = self.shared.rounds.iter();
        let rounds = rounds.map(|rounds| rounds.load(Ordering::Relaxed));
        rounds.min().unwrap_or(0)
    }

    /// How many connections got a group.
    pub fn served(&self) -> usize {
        self.shared.served.load(Ordering::Relaxed)
    }

    /// Stops the clients after their present bursts, and returns all results.
    pub fn stop(self) -> Vec<ConnectionResult> {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        let ended = self.threads.into_iter().map(JoinHandle::join);
        ended
            .flat_map(|results| results.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    }
}

/// One thread: connects every `threads`th client, in random order, again and again.
struct Client {
    number: u32,
    keys: Vec<u32>,
    held: Vec<Option<Connection>>,
    random: Random,
    results: Vec<ConnectionResult>,
    shared: Arc<Shared>,
}

impl Client {
    fn new(number: u32, seed: u64, shared: &Arc<Shared>) -> Client {
        let ClientLoad {
            keys,
            first_key,
            threads,
            ..
        } = shared.load;
        let keys: Vec<u32> = (first_key..first_key + keys)
            .filter(|key| key % threads == number)
            .collect();
        Client {
            number,
            held: keys.iter().map(|_| None).collect(),
            keys,
            random: Random::new(seed.wrapping_add(u64::from(number))),
            results: Vec::new(),
            shared: Arc::clone(shared),
        }
    }

    fn run(mut self) -> Vec<ConnectionResult> {
        let mut order: Vec<usize> = (0..self.keys.len()).collect();
        loop {
            self.random.shuffle(&mut order);
            for at in &order {
                if self.shared.is_stopping.load(Ordering::Relaxed) {
                    return self.finish();
                }
                self.close_overdue();
                self.one_burst(*at);
                std::thread::sleep(self.shared.load.pause);
            }
            let rounds = &self.shared.rounds[self.number as usize];
            rounds.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn one_burst(&mut self, at: usize) {
        let key = self.keys[at];
        let targets = self.targets();
        let shared = Arc::clone(&self.shared);
        let from = network::client(key);
        let timeout = shared.load.timeout;
        let connections = burst(key, from, &targets, &shared.timeline, timeout);
        if let Some(held) = self.held[at].take() {
            self.results.push(held.close(&shared.timeline));
        }
        for connection in connections {
            if connection.result.is_served() {
                shared.served.fetch_add(1, Ordering::Relaxed);
            }
            let one_of = shared.load.held_one_in;
            let stays_open = one_of > 0 && connection.is_open() && self.random.below(one_of) == 0;
            if stays_open && self.held[at].is_none() {
                self.held[at] = Some(connection);
            } else {
                self.results.push(connection.close(&shared.timeline));
            }
        }
    }

    /// Closes the connections that have been held for [`MAX_HOLD`].
    fn close_overdue(&mut self) {
        let timeline = &self.shared.timeline;
        let now = timeline.now();
        for held in &mut self.held {
            if let Some(connection) = held.take_if(|it| it.result.finished + MAX_HOLD <= now) {
                self.results.push(connection.close(timeline));
            }
        }
    }

    /// Two or three nodes, each on a random port.
    fn targets(&mut self) -> Vec<(usize, SocketAddr)> {
        let mut nodes = self.shared.load.nodes.clone();
        self.random.shuffle(&mut nodes);
        nodes.truncate(if self.random.below(3) == 0 { 3 } else { 2 });
        let mut target = |node: usize| {
            let port = PORTS[usize::from(self.random.below(2) == 1)];
            (node, (network::address(node), port).into())
        };
        nodes.into_iter().map(&mut target).collect()
    }

    fn finish(mut self) -> Vec<ConnectionResult> {
        let held = self.held.drain(..).flatten();
        let closed = held.map(|connection| connection.close(&self.shared.timeline));
        self.results.extend(closed);
        self.results
    }
}
