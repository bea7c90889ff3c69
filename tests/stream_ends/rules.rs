//! The rules of the relay, each with its opposite case. The kernel's timers are shortened.

use std::io::{ErrorKind, Read, Write};
use std::thread::{scope, sleep};
use std::time::Duration;

use rustix::process::Signal;
use socket2::Socket;

use super::{LARGE, Leaving, PAUSE, Rig, SEED, SMALL, Transfer, Way, vanish};
use crate::support::client::{self, StreamEnd};
use crate::support::netns::{in_new_namespace, sysctl};
use crate::support::proxy::binary;
use crate::support::rng::Rng;
use crate::support::{bulk, eventually, http, scaled};

/// With `tcp_keepalive = 1`, a silent peer is given up after 10 s. This pause lasts 7 s longer.
const PAUSE_AFTER_LOSS: Duration = Duration::from_secs(17);

fn finished_transfers(rig: &Rig) -> Vec<Transfer> {
    let leavings = [Leaving::Closes, Leaving::ResetsAfterFin];
    leavings.iter().flat_map(|&it| rig.transfers(it)).collect()
}

#[test]
#[ignore = "takes long, needs root"]
fn a_finished_stream_outlasts_a_pause_however_its_sender_leaves() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.set("tcp_keepalive", 1));
        let mut transfers = finished_transfers(&rig);
        transfers.extend(rig.transfers(Leaving::VanishesAfterFin));
        transfers.push(rig.transfer(Way::UnixDownload, SMALL, Leaving::Closes));
        sleep(PAUSE_AFTER_LOSS);
        transfers.iter().for_each(Transfer::expect_whole);
        let count = transfers.len();
        drop(transfers);
        rig.ends(count);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_finished_stream_outlasts_a_pause_at_max_buffered_bytes() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.set("max_buffered_bytes", 65_536));
        let mut transfers = finished_transfers(&rig);
        transfers.extend(finished_transfers(&rig));
        sleep(PAUSE);
        transfers.iter().for_each(Transfer::expect_whole);
        let metrics = http::get(rig.proxy.statistics(), "/metrics").text();
        assert!(metrics.contains("\ntcpffee_held_bytes_bound_met_total "));
        assert!(!metrics.contains("\ntcpffee_held_bytes_bound_met_total 0"));
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_finished_stream_outlasts_a_pause_with_a_reload_and_upgrades() {
    in_new_namespace(|| {
        let mut rig = Rig::start(|it, _| it);
        let transfers = finished_transfers(&rig);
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
        let ways = [Way::Download, Way::Upload];
        let start = |size| ways.map(|way| rig.transfer(way, size, Leaving::Closes));
        let (stalled, slow) = ([start(SMALL), start(LARGE)], start(200_000));
        // The slow receivers take 14 s for bytes that the proxy has written at once.
        let mut patterns = [(); 2].map(|()| bulk::Pattern::new(SEED));
        for _ in 0..7 {
            for (transfer, pattern) in slow.iter().zip(&mut patterns) {
                let mut piece = vec![0; 200_000 / 8];
                (&transfer.receiver).read_exact(&mut piece).unwrap();
                pattern.check(&piece);
            }
            sleep(Duration::from_secs(2));
        }
        for transfer in &slow {
            let rest = (&transfer.receiver).read_to_end(&mut Vec::new());
            assert_eq!(rest.unwrap(), 200_000 / 8);
        }
        let log = &rig.proxy.log;
        log.wait_sessions(4, "the stalled sessions time out", |it| it.end == key);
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
    crate::support::wait::eventually_some("the stream ends", || {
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
            receiver.send(b"?").unwrap();
            { sender }.read_exact(&mut [0]).unwrap();
        }
        rig.proxy.pause();
        let transfers = waiting.into_iter().map(|(ends, leaving, writes)| {
            if writes {
                ends[1].send(b"?").unwrap();
            }
            (Transfer::start(ends, SMALL, leaving), leaving)
        });
        let transfers = Vec::from_iter(transfers);
        rig.proxy.signal(Signal::CONT);
        sleep(PAUSE);
        for (transfer, leaving) in transfers {
            if leaving == Leaving::ResetsWithoutFin {
                eventually("the receiver is reset", || transfer.is_reset());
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
fn a_receiver_that_is_blocked_in_a_write_is_reset_but_not_one_that_writes_little() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it);
        let blocked = [Way::Download, Way::Upload, Way::UnixUpload]
            .map(|way| rig.transfer(way, LARGE, Leaving::Closes));
        let talkative = rig.transfers(Leaving::Closes);
        let waking = rig.transfers(Leaving::Closes);
        // With small buffers, a writer is blocked after few bytes.
        sysctl("net.ipv4.tcp_rmem", "4096 16384 16384");
        let tight_rig = Rig::of_program(binary(), |it, _| it);
        let tight = tight_rig.transfer(Way::Upload, SMALL, Leaving::ResetsAfterFin);
        scope(|scope| {
            for transfer in blocked.iter().chain([&tight]) {
                scope.spawn(|| {
                    let error = bulk::send(&transfer.receiver, SEED, 1 << 30).unwrap_err();
                    assert!(client::is_reset(&error), "{}: {error}", transfer.name);
                });
            }
            // So many small writes fill a Unix socket, although they are few bytes.
            for transfer in talkative.iter().filter(|it| it.size == LARGE) {
                for _ in 0..2_000 {
                    transfer.receiver.send(b".").unwrap();
                }
            }
            sleep(PAUSE);
        });
        talkative.iter().for_each(Transfer::expect_whole);
        for transfer in &waking {
            let is_tcp = transfer.receiver.local_addr().unwrap().is_ipv4();
            // A small upload to a Unix socket is complete, and that socket is closed.
            if is_tcp || transfer.size == LARGE {
                bulk::send(&transfer.receiver, SEED, 20_000).unwrap();
            }
        }
        sleep(PAUSE / 10);
        waking.iter().for_each(Transfer::expect_whole);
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
