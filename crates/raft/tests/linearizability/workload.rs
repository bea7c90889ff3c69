//! Client threads that read and write registers on all nodes, and record the results.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::client::{Connection, Response};
use crate::history::{Call, Operation, Outcome, Value};
use tcpffee_test_support::random::Random;

/// Registers in use at a time.
const REGISTERS: u64 = 4;

/// Clients change to new registers at this interval, so that the checker has to consider only few
/// writes without a result for each register.
const EPOCH: Duration = Duration::from_secs(3);

/// The timeout of clients. Longer than the deadline of the nodes.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after a failed connection.
const RETRY: Duration = Duration::from_millis(10);

/// Running client threads.
pub struct Workload {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Vec<Operation>>>,
}

struct Shared {
    start: Instant,
    is_ending: AtomicBool,
    /// Each value is written only once, so that a read identifies the write.
    next_value: AtomicU64,
    /// Operations with a result.
    answered: AtomicU64,
}

impl Workload {
    /// Starts `clients` threads that use the nodes at `addresses`.
    pub fn start(addresses: &[SocketAddr], clients: usize, seed: u64) -> Workload {
        let shared = Arc::new(Shared {
            start: Instant::now(),
            is_ending: AtomicBool::new(false),
            next_value: AtomicU64::new(1),
            answered: AtomicU64::new(0),
        });
        let thread = |number: usize| {
            let client = Client {
                number,
                addresses: addresses.to_vec(),
                node: number % addresses.len(),
                connection: None,
                random: Random::new(seed.wrapping_add(number as u64)),
                last_seen: [None; REGISTERS as usize],
                history: Vec::new(),
                shared: Arc::clone(&shared),
            };
            std::thread::Builder::new()
                .name(format!("client {number}"))
                .spawn(move || client.run())
                .expect("a thread can be started")
        };
        Workload {
            threads: (0..clients).map(thread).collect(),
            shared,
        }
    }

    /// Operations with a result so far.
    pub fn answered(&self) -> u64 {
        self.shared.answered.load(Ordering::Relaxed)
    }

    /// Ends the threads after their present operations, and returns the history.
    pub fn end(self) -> Vec<Operation> {
        self.shared.is_ending.store(true, Ordering::Relaxed);
        let ended = self.threads.into_iter().map(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        ended.flatten().collect()
    }
}

struct Client {
    number: usize,
    addresses: Vec<SocketAddr>,
    node: usize,
    connection: Option<Connection>,
    random: Random,
    /// The last known value of each register, for `Cas`.
    last_seen: [Value; REGISTERS as usize],
    history: Vec<Operation>,
    shared: Arc<Shared>,
}

impl Client {
    fn run(mut self) -> Vec<Operation> {
        let mut epoch = 0;
        while !self.shared.is_ending.load(Ordering::Relaxed) {
            let now = self.now_ns() / u64::try_from(EPOCH.as_nanos()).expect("seconds");
            if now != epoch {
                epoch = now;
                self.last_seen = [None; REGISTERS as usize];
            }
            self.perform_operation(epoch);
        }
        self.history
    }

    fn perform_operation(&mut self, epoch: u64) {
        let Some(mut connection) = self.connection.take().or_else(|| self.connect()) else {
            return;
        };
        let register = self.random.below(REGISTERS);
        let call = self.choose_call(register);
        let key = epoch * REGISTERS + register;
        let started_ns = self.now_ns();
        let answer = connection.call(key, call);
        let ended_ns = self.now_ns();
        let outcome = match answer {
            Ok(Response::Refused) => {
                self.change_node();
                return;
            }
            Ok(Response::Outcome(outcome)) => {
                self.connection = Some(connection);
                outcome
            }
            Err(_) => {
                self.change_node();
                Outcome::Unknown
            }
        };
        self.record_value(register, call, outcome);
        self.history.push(Operation {
            client: self.number,
            key,
            call,
            outcome,
            started_ns,
            ended_ns,
        });
    }

    fn choose_call(&mut self, register: u64) -> Call {
        let new = || self.shared.next_value.fetch_add(1, Ordering::Relaxed);
        match self.random.below(100) {
            0..45 => Call::Get,
            45..75 => Call::Put(new()),
            _ => Call::Cas {
                old: self.last_seen[usize::try_from(register).expect("few")],
                new: new(),
            },
        }
    }

    fn record_value(&mut self, register: u64, call: Call, outcome: Outcome) {
        if outcome != Outcome::Unknown {
            self.shared.answered.fetch_add(1, Ordering::Relaxed);
        }
        let seen = match (call, outcome) {
            (Call::Get, Outcome::Read(value)) => value,
            (Call::Put(new) | Call::Cas { new, .. }, Outcome::Written) => Some(new),
            _ => return,
        };
        self.last_seen[usize::try_from(register).expect("few")] = seen;
    }

    fn connect(&mut self) -> Option<Connection> {
        let connection = Connection::open(self.addresses[self.node], CLIENT_TIMEOUT);
        if connection.is_err() {
            self.change_node();
        }
        connection.ok()
    }

    /// Changes to the next node after a pause, so that failed connections do not use all CPU time.
    fn change_node(&mut self) {
        self.node = (self.node + 1) % self.addresses.len();
        std::thread::sleep(RETRY);
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.shared.start.elapsed().as_nanos()).expect("centuries")
    }
}
