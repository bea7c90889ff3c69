//! Lets the first server of a site fail and return, and records what the clients see.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::clients::{Client, TIMEOUT};
use super::rows::{Clients, Row};
use super::site::{Balancer, Machine, Site};
use crate::support::host::Host;
use crate::support::wait::{PATIENCE, holds_within};

/// Between two requests of a client.
const PAUSE: Duration = Duration::from_millis(300);
/// From the signal to the new start. The program then needs up to a second.
const RESTART: Duration = Duration::from_secs(4);
/// Service counts as restored after this long without a failed request.
const CALM: Duration = Duration::from_secs(4);
/// How long a server is away if no other one takes its clients. All checks have their verdict by then.
const AWAY: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Ends,
    Hangs,
    LosesPower,
    Restarts,
}

/// The requests of one client: when each has ended, and the server that has answered.
type History = Mutex<Vec<(Instant, Option<usize>)>>;

/// What the clients of one balancer have seen.
#[derive(Debug)]
pub struct Outcome {
    pub balancer: &'static str,
    /// Seconds from the failure until the last failed request. If the clients have to wait for their server,
    /// they count from its return.
    pub outage: f64,
    /// For each client: its servers from the failure on, without repetitions.
    pub paths: Vec<Vec<usize>>,
    /// The longest time in seconds without an answer, among the clients of the other servers.
    pub wait_of_others: f64,
    /// Whether a new client has reached the server after its return.
    pub is_used_again: bool,
    pub log: String,
}

/// A balancer and the histories of its clients.
struct Watched<'a> {
    row: &'a Row,
    balancer: &'a Balancer,
    /// A broker drops a client whose id connects through another balancer.
    first_id: usize,
    clients: Vec<History>,
}

impl Watched<'_> {
    /// Moves the calling thread to one of the nodes.
    fn ask(&self, id: usize, turn: usize) -> Option<usize> {
        let nodes = &self.balancer.nodes;
        nodes[turn % nodes.len()].enter();
        (self.row.ask)(&Client {
            id: (self.first_id + id) as u32,
            to: self.balancer.address,
            servers: self.row.servers,
            timeout: TIMEOUT,
            kept: None,
        })
    }

    fn run_client(&self, id: usize, is_over: &AtomicBool) {
        // One after the other, so that the clients are spread evenly.
        holds_within(PATIENCE, || {
            id == 0 || self.clients[id - 1].lock().unwrap().len() > 1
        });
        for turn in (0..1_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let server = self.ask(id, turn);
            self.clients[id]
                .lock()
                .unwrap()
                .push((Instant::now(), server));
            thread::sleep(PAUSE);
        }
    }

    fn last_failure(&self) -> Option<Instant> {
        let last = |it: &History| Some(it.lock().unwrap().iter().rfind(|it| it.1.is_none())?.0);
        self.clients.iter().filter_map(last).max()
    }

    fn is_calm(&self, since: Instant) -> bool {
        let since = self.last_failure().unwrap_or(since).max(since);
        self.clients.iter().all(|it| {
            it.lock()
                .unwrap()
                .last()
                .is_some_and(|it| it.0 > since + CALM)
        })
    }

    fn reaches_first_server(&self) -> bool {
        let reaches = |id| {
            thread::sleep(PAUSE);
            // Twice: in step with the other clients, one request would always get the same turn.
            (0..2).any(|_| self.ask(id, 0) == Some(0))
        };
        thread::scope(|scope| scope.spawn(|| (100..250).any(reaches)).join().unwrap())
    }

    fn outcome(&self, failed_at: Instant, counts_from: Instant, is_used_again: bool) -> Outcome {
        let (mut paths, mut wait_of_others) = (Vec::new(), Duration::ZERO);
        for history in &self.clients {
            let answers = Vec::from_iter(
                history
                    .lock()
                    .unwrap()
                    .iter()
                    .filter_map(|it| Some((it.0, it.1?))),
            );
            let answers = &answers[answers.iter().rposition(|it| it.0 < failed_at).unwrap()..];
            let mut path = Vec::from_iter(answers.iter().map(|it| it.1));
            path.dedup();
            if path[0] != 0 {
                wait_of_others = answers
                    .windows(2)
                    .map(|it| it[1].0 - it[0].0)
                    .fold(wait_of_others, Duration::max);
            }
            paths.push(path);
        }
        Outcome {
            balancer: self.balancer.name,
            outage: self
                .last_failure()
                .map_or(0.0, |it| (it - counts_from).as_secs_f64()),
            paths,
            wait_of_others: wait_of_others.as_secs_f64(),
            is_used_again,
            log: self
                .balancer
                .nodes
                .iter()
                .flat_map(|it| &it.proxy)
                .map(|it| it.log.text())
                .collect(),
        }
    }
}

/// The last outcome is that of the other balancer.
pub fn run(row: &'static Row, failure: Failure) -> Vec<Outcome> {
    let mut site = Site::start(row);
    let clients = || {
        (0..2 * row.servers.len())
            .map(|_| History::default())
            .collect()
    };
    let all = Vec::from_iter((0..).step_by(1_000).zip(&site.balancers).map(
        |(first_id, balancer)| Watched {
            first_id,
            row,
            balancer,
            clients: clients(),
        },
    ));
    let calms_within = |limit| {
        let since = Instant::now();
        holds_within(limit, || all.iter().all(|it| it.is_calm(since)))
    };
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetAtDrop(is_over);
        for watched in &all {
            for id in 0..watched.clients.len() {
                scope.spawn(move || watched.run_client(id, is_over));
            }
        }
        assert!(
            calms_within(PATIENCE),
            "{}: not all clients are served",
            row.name
        );
        let failed_at = Instant::now();
        let is_waited_for = row.waits_for_server(failure);
        fail_and_return(row, failure, (&mut site.servers[0], &site.switch), || {
            if failure == Failure::Restarts {
                thread::sleep(RESTART.saturating_sub(failed_at.elapsed()));
            } else if is_waited_for {
                thread::sleep(AWAY);
            } else {
                calms_within(PATIENCE);
            }
        });
        let counts_from = if is_waited_for {
            Instant::now()
        } else {
            failed_at
        };
        let is_used = |it: &Watched<'_>| {
            row.clients != Clients::FollowThePrimary && it.reaches_first_server()
        };
        let used = Vec::from_iter(all.iter().map(is_used));
        calms_within(PATIENCE);
        all.iter()
            .zip(used)
            .map(|(it, is_used)| it.outcome(failed_at, counts_from, is_used))
            .collect()
    })
}

fn fail_and_return(
    row: &Row,
    failure: Failure,
    (server, switch): (&mut Machine, &Host),
    stay_away: impl FnOnce(),
) {
    match failure {
        Failure::Ends | Failure::Restarts => {
            server.end_program();
            stay_away();
            server.start(row.start);
        }
        Failure::Hangs => {
            server.signal(Signal::STOP);
            stay_away();
            server.signal(Signal::CONT);
        }
        Failure::LosesPower => {
            switch.ip(format!("link set {} nomaster", row.servers[0]));
            server.kill();
            stay_away();
            switch.ip(format!("link set {} master switch", row.servers[0]));
            server.start(row.start);
        }
    }
}

/// Ends the clients, also after a failed assertion.
pub struct SetAtDrop<'a>(pub &'a AtomicBool);

impl Drop for SetAtDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
