//! Both ends of many connections write, read, pause, close and reset at random. `SEED` repeats the
//! choices of an earlier run.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::thread::{scope, sleep};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use socket2::Socket;

use super::{Rig, Way, greet, unacknowledged};
use crate::support::bulk::Pattern;
use crate::support::proxy::binary;
use crate::support::rng::Rng;
use crate::support::{PATIENCE, http, scaled, wait};

const CONNECTIONS_AT_ONCE: u32 = 16;
const SIZES: [usize; 5] = [1, 1_000, 40_000, 300_000, 1_000_000];

/// What one end of a connection has done and seen.
#[derive(Debug, Default)]
struct Outcome {
    is_unix: bool,
    sent: u64,
    /// The proxy had acknowledged at least this many of the sent bytes.
    acknowledged: u64,
    /// Whether the end has shut down or closed its socket, instead of resetting it.
    may_have_sent_fin: bool,
    received: u64,
    /// Whether the end has read until its stream ended.
    has_read_all: bool,
    has_seen_error: bool,
}

/// One end of a connection.
struct End {
    socket: Socket,
    outgoing: Pattern,
    incoming: Pattern,
    outcome: Outcome,
}

impl End {
    /// Returns the number of bytes that a call has moved, or `None` if it has failed or would block.
    fn note(&mut self, result: io::Result<usize>) -> Option<usize> {
        let kind = result.as_ref().err().map(io::Error::kind);
        self.outcome.has_seen_error |= kind.is_some_and(|it| it != ErrorKind::WouldBlock);
        result.ok()
    }

    fn write(&mut self, size: usize) {
        let result = (&self.socket).write(self.outgoing.clone().take(size));
        let written = self.note(result).unwrap_or(0);
        self.outgoing.take(written);
    }

    fn read(&mut self, size: usize) -> usize {
        let mut buffer = vec![0; size];
        let result = (&self.socket).read(&mut buffer);
        let read = self.note(result).unwrap_or(0);
        self.incoming.check(&buffer[..read]);
        read
    }

    fn shut_down(&mut self) {
        self.outcome.may_have_sent_fin |= self.socket.shutdown(Shutdown::Write).is_ok();
    }

    fn play(mut self, mut rng: Rng) -> Outcome {
        self.socket.set_nonblocking(true).unwrap();
        for _ in 0..rng.below(12) {
            match rng.below(12) {
                0..5 => self.write(*rng.pick(&SIZES)),
                5..8 => _ = self.read(*rng.pick(&SIZES)),
                8..11 => sleep(Duration::from_millis(rng.below(60))),
                _ => self.shut_down(),
            }
        }
        self.outcome.acknowledged = self
            .outgoing
            .position()
            .saturating_sub(unacknowledged(&self.socket));
        match rng.below(4) {
            0 => self.outcome.may_have_sent_fin = true,
            1 if !self.outcome.is_unix => self.socket.set_linger(Some(Duration::ZERO)).unwrap(),
            _ => {
                self.shut_down();
                self.socket.set_nonblocking(false).unwrap();
                while self.read(100_000) > 0 {}
                self.outcome.has_read_all = true;
            }
        }
        Outcome {
            sent: self.outgoing.position(),
            received: self.incoming.position(),
            ..self.outcome
        }
    }
}

/// Plays both ends of a connection, and checks what each has received.
fn play_connection(sockets: [Socket; 2], seed: u64) {
    let mut seeds = [seed, seed ^ 1];
    let [one, other] = scope(|scope| {
        let threads = sockets.map(|socket| {
            seeds.reverse();
            let is_unix = socket.local_addr().unwrap().is_unix();
            let end = End {
                socket,
                outgoing: Pattern::new(seeds[0]),
                incoming: Pattern::new(seeds[1]),
                outcome: Outcome {
                    is_unix,
                    ..Outcome::default()
                },
            };
            scope.spawn(move || end.play(Rng::new(seeds[0])))
        });
        threads.map(|it| it.join().unwrap())
    });
    for (sender, receiver) in [(&one, &other), (&other, &one)] {
        let case = format!("connection {seed}: from {sender:?} to {receiver:?}");
        if receiver.has_read_all {
            assert!(
                receiver.received >= sender.acknowledged,
                "bytes are lost; {case}"
            );
            let looks_complete = !receiver.has_seen_error && !receiver.is_unix;
            let is_complete = sender.may_have_sent_fin && receiver.received == sender.sent;
            assert!(is_complete || !looks_complete, "a cut is hidden; {case}");
        }
    }
}

/// Returns the series of all the proxy's gauges that are not 0, and the number of its descriptors.
/// Pipes are left out, because they stay in a pool.
fn resources(rig: &Rig) -> (BTreeSet<String>, usize) {
    let page = http::get(rig.proxy.statistics(), "/metrics").text();
    let mut is_gauge = false;
    let gauges = page.lines().filter(|line| {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            is_gauge = declared.ends_with(" gauge");
        }
        is_gauge && line.starts_with("tcpffee_") && !line.ends_with(" 0")
    });
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", rig.proxy.pid())).unwrap();
    let files = descriptors.filter_map(|it| std::fs::read_link(it.ok()?.path()).ok());
    let others = files.filter(|it| !it.to_string_lossy().starts_with("pipe:"));
    (gauges.map(str::to_owned).collect(), others.count())
}

#[test]
#[ignore = "takes long"]
fn random_ends_change_no_byte_and_leave_nothing_behind() {
    let new_seed = || {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .subsec_nanos()
            .into()
    };
    let seed = std::env::var("SEED").map_or_else(|_| new_seed(), |it| it.parse().unwrap());
    println!("SEED={seed}");
    let mut rng = Rng::new(seed);
    let rig = Rig::of_program(binary(), |it, _| {
        it.set("expiration", 1)
            .set("max_buffered_bytes", 1 << 20)
            .set("max_connections_per_client", 1_000)
            .group_set(0, "max_connections", 1_000)
    });
    rig.proxy.settled_descriptors();
    let (gauges, descriptors) = resources(&rig);
    for _ in 0..scaled(12, 200) {
        scope(|scope| {
            for client in 0..CONNECTIONS_AT_ONCE {
                let way = *rng.pick(&[Way::Download, Way::Download, Way::UnixDownload]);
                let (ends, seed) = (rig.connect_as(client, way), rng.bits());
                greet(&ends[0], &ends[1]); // a server that hangs up would count as failing
                scope.spawn(move || play_connection(ends, seed));
            }
        });
    }
    let is_back = |now: &(BTreeSet<String>, usize)| now.0 == gauges && now.1 <= descriptors;
    let has_returned = wait::holds_within(PATIENCE, || is_back(&resources(&rig)));
    assert!(
        has_returned,
        "{:?}, but {gauges:?} and {descriptors} before",
        resources(&rig)
    );
}
