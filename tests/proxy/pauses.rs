//! A pause of the process counts as nobody's silence. A virtual machine pauses for a snapshot or a
//! migration.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::Write;
use std::time::Duration;

use crate::support;
use rustix::process::Signal;
use support::client;
use support::{Fleet, Proxy};

const PORT: u16 = 5280;

/// Suspends the process for `seconds`, and runs `meanwhile` at the start of the pause.
fn pause<T>(proxy: &Proxy, seconds: u64, meanwhile: impl FnOnce() -> T) -> T {
    proxy.pause();
    let done = meanwhile();
    std::thread::sleep(Duration::from_secs(seconds));
    proxy.signal(Signal::CONT);
    done
}

#[test]
#[ignore = "takes long"]
fn idle_timeout_does_not_count_a_pause() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::start(&fleet.settings.clone().set("idle_timeout", 3));
    let greet = |n| {
        let (_, stream) = client::greet(fleet.block.client(n), fleet.listener(PORT)).unwrap();
        stream
    };
    let streams: Vec<_> = (0..30).map(greet).collect();
    for _ in 0..2 {
        // Half of them send something meanwhile.
        let (speaking, silent) = streams.split_at(15);
        pause(&proxy, 5, || {
            for stream in speaking {
                (&*stream).write_all(b"x").unwrap();
            }
        });
        for stream in speaking {
            client::exchange(stream, b"").unwrap();
            let mut echo = [0];
            std::io::Read::read_exact(&mut &*stream, &mut echo).unwrap();
        }
        for stream in silent {
            client::exchange(stream, b"still here").unwrap();
        }
    }
    assert_eq!(proxy.log.sessions().len(), 0);
    proxy.log.wait("a line that explains it", |line| {
        line.contains("WARN") && line.contains("did not run for")
    });
    // Clients that are silent while the process runs are closed.
    let closed = proxy.log.wait_sessions(30, "the silent ones", |_| true);
    assert!(closed.iter().all(|session| session.end == "idle_timeout"));
}

#[test]
fn first_message_timeout_does_not_count_a_pause() {
    let fleet = Fleet::new(1);
    let settings = fleet.settings.clone().set("first_message_timeout", 2);
    let proxy = Proxy::builder(&settings).slice_key(0, 4).start();
    let connect = |n| client::connect(fleet.block.client(n), fleet.listener(PORT)).unwrap();
    let early: Vec<_> = (0..10).map(connect).collect();
    for stream in &early {
        (&*stream).write_all(b"ab").unwrap();
    }
    // The rest of their messages and new clients arrive during the pause.
    let late = pause(&proxy, 4, || {
        for stream in &early {
            (&*stream).write_all(b"cd").unwrap();
        }
        let late: Vec<_> = (10..20).map(connect).collect();
        for stream in &late {
            (&*stream).write_all(b"abcd").unwrap();
        }
        late
    });
    for stream in early.iter().chain(&late) {
        assert_eq!(client::read_line(stream).unwrap(), "g0");
    }
    drop((early, late));
    let sessions = proxy.log.wait_sessions(20, "all clients", |_| true);
    for session in sessions {
        assert!(session.key.ends_with("/abcd"), "{session:?}");
    }
}

#[test]
#[ignore = "takes long"]
fn clients_that_queued_during_a_pause_are_within_their_rate() {
    let fleet = Fleet::new(1);
    let rate = "max_new_connections_per_second_per_client";
    let proxy = Proxy::start(&fleet.settings.clone().set(rate, 2));
    let streams = pause(&proxy, 5, || {
        let connect = |_| client::connect(fleet.block.client(0), fleet.listener(PORT)).unwrap();
        (0..8).map(connect).collect::<Vec<_>>()
    });
    for stream in &streams {
        assert_eq!(client::read_line(stream).unwrap(), "g0");
    }
}

#[test]
#[ignore = "takes long"]
fn connect_timeout_does_not_count_a_pause() {
    let fleet = Fleet::new(1);
    let place = std::net::SocketAddr::new(fleet.block.backend(7).into(), PORT);
    let unresponsive = support::backend::Unresponsive::start(place);
    let settings = fleet.settings.clone().set("connect_timeout", 3);
    let proxy = Proxy::start(&settings.group(0, fleet.block.backend(7)));
    let stream = client::connect(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    super::common::wait_connecting(&proxy);
    pause(&proxy, 4, || ());
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(
        proxy.log.sessions().len(),
        0,
        "two seconds of three are over"
    );
    let session = proxy.log.wait_session("the one in vain", |_| true);
    assert_eq!(session.end, "connect_timeout");
    drop((stream, unresponsive));
}
