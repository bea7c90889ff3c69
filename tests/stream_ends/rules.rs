//! The rules of the relay, each with its opposite case. The kernel's timers are shortened.

use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::thread::{scope, sleep};
use std::time::Duration;

use rustix::net::sockopt;
use rustix::process::Signal;
use socket2::Socket;

use super::{LARGE, Leaving, PAUSE, Rig, SEED, SMALL, Transfer, Way, greet, vanish};
use crate::support::client::{self, StreamEnd};
use crate::support::netns::in_new_namespace;
use crate::support::proxy::binary;
use crate::support::rng::Rng;
use crate::support::wait::eventually_some;
use crate::support::{bulk, eventually, process, scaled};

/// With `tcp_keepalive = 1`, a silent peer is given up after 10 s. This pause lasts 7 s longer.
const PAUSE_AFTER_LOSS: Duration = Duration::from_secs(17);

fn finished_and_cut_transfers(rig: &Rig) -> Vec<Transfer> {
    let leavings = [
        Leaving::Closes,
        Leaving::ResetsAfterFin,
        Leaving::ClosesWithUnreadInput,
    ];
    leavings.iter().flat_map(|&it| rig.transfers(it)).collect()
}

#[test]
#[ignore = "takes long, needs root"]
fn a_stream_outlasts_a_pause_however_its_sender_leaves() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.set("tcp_keepalive", 1));
        let mut transfers = finished_and_cut_transfers(&rig);
        transfers.extend(rig.transfers(Leaving::VanishesAfterFin));
        transfers.extend(rig.transfers(Leaving::VanishesWithoutFin));
        transfers.extend(rig.transfers(Leaving::ResetsWithoutFin));
        for leaving in [Leaving::Closes, Leaving::ClosesWithUnreadInput] {
            transfers.push(rig.transfer(Way::UnixDownload, SMALL, leaving));
        }
        sleep(PAUSE_AFTER_LOSS);
        transfers.iter().for_each(Transfer::expect_whole);
        let count = transfers.len();
        drop(transfers);
        rig.ends(count);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_stream_outlasts_a_pause_at_max_buffered_bytes() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.set("max_buffered_bytes", 65_536));
        let mut transfers = finished_and_cut_transfers(&rig);
        transfers.extend(rig.transfers(Leaving::ResetsWithoutFin));
        sleep(PAUSE);
        transfers.iter().for_each(Transfer::expect_whole);
        assert!(rig.metric("held_bytes_bound_met_total") > 0);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_stream_outlasts_a_pause_with_a_reload_and_upgrades() {
    in_new_namespace(|| {
        let mut rig = Rig::start(|it, _| it);
        let mut transfers = finished_and_cut_transfers(&rig);
        for way in [Way::Download, Way::Upload] {
            transfers.push(Transfer::after_receivers_fin(rig.connect(way), SMALL));
        }
        rig.proxy.upgrade();
        sleep(PAUSE / 3);
        let shorter = rig.settings.clone().set("half_closed_timeout", 1);
        rig.proxy.reload_ok(&shorter); // for new connections only
        rig.proxy.upgrade();
        sleep(PAUSE);
        transfers.iter().for_each(Transfer::expect_whole);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_pause_ends_at_half_closed_timeout_or_idle_timeout_but_slow_reading_does_not() {
    let check = |key: &str| {
        let rig = Rig::start(|it, _| it.set(key, 8));
        let start = |size| {
            let cases = [Way::Download, Way::Upload].map(|way| {
                [Leaving::Closes, Leaving::ResetsWithoutFin].map(|it| rig.transfer(way, size, it))
            });
            Vec::from_iter(cases.into_iter().flatten())
        };
        let (stalled, slow) = ([start(SMALL), start(LARGE)], start(200_000));
        // The slow receivers take 14 s for bytes that the proxy has written at once.
        let mut patterns = [(); 4].map(|()| bulk::Pattern::new(SEED));
        for _ in 0..7 {
            for (transfer, pattern) in slow.iter().zip(&mut patterns) {
                let mut piece = vec![0; 200_000 / 8];
                (&transfer.receiver).read_exact(&mut piece).unwrap();
                pattern.check(&piece);
            }
            sleep(Duration::from_secs(2));
        }
        for transfer in &slow {
            let rest = client::drain(&transfer.receiver.try_clone().unwrap().into());
            assert_eq!(rest, (200_000 / 8, transfer.end), "{}", transfer.name);
        }
        let log = &rig.proxy.log;
        log.wait_sessions(8, "the stalled sessions time out", |it| it.end == key);
        stalled.iter().flatten().for_each(Transfer::expect_cut);
    };
    scope(|scope| {
        for key in ["half_closed_timeout", "idle_timeout"] {
            scope.spawn(move || in_new_namespace(|| check(key)));
        }
    });
}

/// Exchanges bytes until the stream from the other end ends, and returns how it has ended.
fn outlast(mut socket: &Socket, writes: usize) -> StreamEnd {
    let (mut buffer, bytes) = (vec![0; 1 << 20], vec![1; writes]);
    socket.set_nonblocking(true).unwrap();
    eventually_some("the stream ends", || {
        for _ in 0..100 {
            let read = socket.read(&mut buffer);
            if matches!(read, Ok(0)) {
                return Some(StreamEnd::Finished);
            }
            match read
                .err()
                .or_else(|| socket.write(&bytes).err())
                .map(|it| it.kind())
            {
                Some(ErrorKind::ConnectionReset) => return Some(StreamEnd::Reset),
                // The first write after a reset fails with EPIPE only if a FIN came first.
                Some(ErrorKind::BrokenPipe) => return Some(StreamEnd::Finished),
                _ => {}
            }
        }
        None
    })
}

#[test]
#[ignore = "takes long, needs root"]
fn a_reset_at_any_moment_cuts_a_stream_unless_a_fin_came_first() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it);
        let mut rng = Rng::new(SEED);
        for round in 0..scaled(100, 1_000) {
            let [sender, receiver] = rig.connect(*rng.pick(&[Way::Download, Way::Upload]));
            let writes = *rng.pick(&[0, 1, 100_000]);
            let bytes = vec![2; *rng.pick(&[100, 40_000, 400_000])];
            scope(|scope| {
                let end = scope.spawn(|| outlast(&receiver, writes));
                sender.set_nonblocking(true).unwrap();
                for _ in 0..rng.below(8) {
                    let _ = (&sender).write(&bytes);
                    let _ = (&sender).read(&mut [0; 60_000]);
                }
                client::reset(sender.into());
                assert_eq!(end.join().unwrap(), StreamEnd::Reset, "round {round}");
            });
        }

        // The proxy learns of the FIN and of the reset at once. With a byte from the receiver, it
        // learns of both through a failed write.
        let mut waiting = Vec::new();
        for way in [Way::Download, Way::Upload] {
            for leaving in [Leaving::ResetsAfterFin, Leaving::ResetsWithoutFin] {
                waiting.extend([false, true].map(|writes| (rig.connect(way), leaving, writes)));
            }
        }
        waiting.push((rig.connect(Way::UnixDownload), Leaving::Closes, true));
        for ([sender, receiver], ..) in &waiting {
            greet(receiver, sender);
        }
        rig.proxy.pause();
        let transfers = waiting.into_iter().map(|(ends, leaving, writes)| {
            if writes {
                ends[1].send(b"?").unwrap();
            }
            (Transfer::start(ends, SMALL, leaving), writes)
        });
        let transfers = Vec::from_iter(transfers);
        rig.proxy.signal(Signal::CONT);
        sleep(PAUSE);
        for (transfer, writes) in transfers {
            if writes && transfer.end == StreamEnd::Reset {
                transfer.expect_cut();
            } else {
                transfer.expect_whole();
            }
        }
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn the_senders_reset_is_passed_on_but_not_one_that_a_probe_has_drawn() {
    in_new_namespace(|| {
        let ways = [Way::Download, Way::Upload];
        let rig = Rig::start(|it, _| it);
        let closed = ways.map(|way| rig.transfer(way, 1_000, Leaving::Closes));
        assert_eq!(rig.ends(2), ["client_finished", "target_finished"]);

        // These senders reset by themselves, after most of the silence that precedes a probe.
        let rig = Rig::start(|it, _| it.set("tcp_keepalive", 12));
        let reset = ways.map(|way| {
            let [sender, receiver] = rig.connect(way);
            let still_open = sender.try_clone().unwrap();
            (
                Transfer::start([sender, receiver], 1_000, Leaving::ResetsAfterFin),
                still_open,
            )
        });
        sleep(Duration::from_secs(7));
        let reset = reset.map(|(transfer, _)| transfer);
        assert_eq!(rig.ends(2), ["client_reset", "target_reset"]);
        eventually("both are reset", || reset.iter().all(Transfer::is_reset));
        assert!(!closed.iter().any(Transfer::is_reset));
        closed.iter().chain(&reset).for_each(Transfer::expect_whole);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_receiver_that_writes_beyond_its_allowance_may_read_slowly_but_not_pause() {
    const ALLOWANCE: u64 = 256 * 1024;
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.set("workers", 1));
        let ways = [Way::Download, Way::Upload, Way::UnixUpload];
        // Each receiver writes so many bytes after its sender has gone.
        let start = |leaving, writes| {
            let mut cases = Vec::from(ways.map(|way| (rig.transfer(way, LARGE, leaving), writes)));
            cases.push((rig.transfer(Way::Download, SMALL, leaving), writes));
            cases
        };
        let (finished, cut) = (Leaving::ResetsAfterFin, Leaving::ResetsWithoutFin);
        let allowed = [start(finished, ALLOWANCE - 2_000), start(cut, 0)];
        let exceeding = [start(finished, ALLOWANCE + 1), start(cut, 1)];
        let flooding = [start(Leaving::Closes, 0), start(cut, 0)];
        let reading = ways.map(|way| rig.transfer(way, LARGE, cut));
        // The proxy has seen every reset once it has relayed a later byte.
        let [sender, receiver] = rig.connect(Way::Upload);
        greet(&sender, &receiver);
        scope(|scope| {
            for (transfer, _) in flooding.iter().flatten() {
                scope.spawn(|| {
                    let mut writer = &transfer.receiver;
                    let error = eventually_some("the writer is stopped", || {
                        writer.write_all(&[0; 20_000]).err()
                    });
                    assert!(client::is_reset(&error), "{}: {error}", transfer.name);
                });
            }
            for transfer in &reading {
                scope.spawn(|| read_slowly_and_answer(transfer));
            }
            for (transfer, writes) in allowed.iter().chain(&exceeding).flatten() {
                bulk::send(&transfer.receiver, SEED, *writes).unwrap();
            }
            // 2,000 small writes would fill a Unix socket, although they are few bytes.
            for (transfer, _) in &allowed[0] {
                for _ in 0..2_000 {
                    transfer.receiver.send(b".").unwrap();
                }
            }
            sleep(PAUSE);
        });
        allowed.iter().flatten().for_each(|it| it.0.expect_whole());
        for (transfer, _) in exceeding.iter().flatten() {
            assert!(transfer.receive().0 < transfer.size, "{}", transfer.name);
        }
    });
}

/// Reads a large transfer in the course of a [`PAUSE`], and answers each piece with many small writes.
fn read_slowly_and_answer(transfer: &Transfer) {
    const PIECES: u32 = 20;
    let (mut pattern, mut receiver) = (bulk::Pattern::new(SEED), &transfer.receiver);
    let mut piece = vec![0; LARGE as usize / PIECES as usize];
    for _ in 0..PIECES {
        receiver.read_exact(&mut piece).expect(&transfer.name);
        pattern.check(&piece);
        for _ in 0..100 {
            // Ignore the result: the write fails once the proxy has delivered the last byte.
            let _ = receiver.send(b"ok");
        }
        sleep(PAUSE / PIECES);
    }
}

#[test]
fn a_reset_with_nothing_to_deliver_is_passed_on_at_once() {
    let rig = Rig::of_program(binary(), |it, _| it);
    let ways = [Way::Download, Way::Upload];
    let transfers = ways.map(|way| rig.transfer(way, 1_000, Leaving::ClosesWithUnreadInput));
    assert_eq!(rig.ends(2), ["client_reset", "target_reset"]);
    eventually("both are reset", || {
        transfers.iter().all(Transfer::is_reset)
    });
    transfers.iter().for_each(Transfer::expect_whole);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_lost_peer_that_returns_gets_no_fin() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.set("tcp_keepalive", 1));
        let [lost, in_time] = [(); 2].map(|()| {
            [Way::Download, Way::Upload]
                .map(|way| rig.transfer(way, SMALL, Leaving::VanishesAfterFin))
        });
        let answer = |transfer: &Transfer| {
            let sender = transfer.vanished.as_ref().unwrap();
            sender.detach_filter().unwrap();
            transfer.receiver.send(b"answer").unwrap();
            transfer.receiver.shutdown(Shutdown::Write).unwrap();
            transfer.expect_whole();
            client::drain(&sender.try_clone().unwrap().into())
        };
        sleep(PAUSE / 4);
        assert_eq!(
            in_time.each_ref().map(answer),
            [(6, StreamEnd::Finished); 2]
        );
        // Let the proxy give up on the senders before its kernel does, so that its sockets stay open.
        for descriptor in process::copy_descriptors(rig.proxy.pid()) {
            // Ignore the result: not every descriptor is a TCP socket.
            let _ = sockopt::set_tcp_keepcnt(descriptor, 100);
        }
        sleep(PAUSE_AFTER_LOSS - PAUSE / 4);
        assert_eq!(lost.each_ref().map(answer), [(0, StreamEnd::Reset); 2]);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_session_is_freed_if_both_ends_vanish_but_not_while_its_receiver_answers() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.set("tcp_keepalive", 1));
        let mut lost = Vec::new();
        for leaving in [Leaving::ResetsAfterFin, Leaving::VanishesAfterFin] {
            for way in [Way::Download, Way::Upload] {
                lost.extend([SMALL, LARGE].map(|size| rig.transfer(way, size, leaving)));
            }
        }
        lost.iter().for_each(|it| vanish(&it.receiver));
        let living = rig.transfer(Way::Download, LARGE, Leaving::ResetsAfterFin);
        rig.ends(lost.len());
        living.expect_whole();
        rig.ends(lost.len() + 1);
    });
}
