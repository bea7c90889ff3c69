//! The kernel gives up on a closed socket after minutes. So after both FINs, the proxy keeps a
//! session until its receiver has acknowledged all bytes.

use std::io::Read;
use std::thread::{scope, sleep};

use super::{Leaving, PAUSE, Rig, SMALL, Transfer, Way, vanish};
use crate::operators::expect;
use crate::support::netns::in_new_namespace;
use crate::support::{eventually, scaled};

fn transfers(rig: &Rig, size: u64) -> [Transfer; 2] {
    [Way::Download, Way::Upload].map(|way| Transfer::after_receivers_fin(rig.connect(way), size))
}

#[test]
#[ignore = "needs root"]
fn a_long_stream_keeps_its_session_until_it_is_read_but_a_short_one_does_not() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it);
        let (long, short) = (transfers(&rig, SMALL), transfers(&rig, 32 * 1024));
        rig.ends(2);
        sleep(PAUSE / 5);
        assert_eq!(rig.metric("open_connections"), 2);
        long.iter().chain(&short).for_each(Transfer::expect_whole);
        assert!(rig.ends(4).iter().all(|it| it.ends_with("_finished")));
    });
}

#[test]
#[ignore = "needs root"]
fn a_client_at_its_limit_may_reconnect_as_soon_as_it_sees_the_end() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.set("max_connections_per_client", 1));
        for _ in 0..scaled(30, 300) {
            Transfer::after_receivers_fin(rig.connect(Way::Download), SMALL).expect_whole();
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_stop_leaves_the_last_bytes_to_the_kernel() {
    in_new_namespace(|| {
        let mut rig = Rig::start(|it, _| it.set("shutdown_grace", 0.5));
        let waiting = transfers(&rig, SMALL);
        assert_eq!(rig.proxy.stop(), 0);
        assert_eq!(rig.ends(2), ["client_finished", "target_finished"]);
        waiting.iter().for_each(Transfer::expect_whole);
    });
}

#[test]
#[ignore = "needs root"]
fn drain_timeout_leaves_the_last_bytes_to_the_kernel() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.group_set(0, "drain_timeout", 1));
        let waiting = transfers(&rig, SMALL);
        let cut = rig.transfer(Way::Download, SMALL, Leaving::ResetsWithoutFin);
        expect(&rig.proxy.subcommand(&["drain", "0"]), 0, &[]);
        let ends = ["client_finished", "drain_timeout", "target_finished"];
        assert_eq!(rig.ends(3), ends);
        waiting.iter().for_each(Transfer::expect_whole);
        cut.expect_cut();
    });
}

#[test]
#[ignore = "needs root"]
fn a_disabled_server_gets_no_more_bytes_but_its_last_ones_arrive() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it.group_set(0, "on_disabled", "reset"));
        let [download, upload] = transfers(&rig, SMALL);
        expect(&rig.proxy.subcommand(&["disable", "0"]), 0, &[]);
        assert_eq!(rig.ends(2), ["client_finished", "group_disabled"]);
        download.expect_whole();
        upload.expect_cut();
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn the_wait_ends_at_a_timeout_or_with_a_lost_receiver_but_not_during_slow_reading() {
    let check_timeout = |key: &str| {
        let rig = Rig::start(|it, _| it.set(key, 6));
        let (stalled, slow) = (transfers(&rig, SMALL), transfers(&rig, 200_000));
        for _ in 0..5 {
            for transfer in &slow {
                (&transfer.receiver).read_exact(&mut [0; 25_000]).unwrap();
            }
            sleep(PAUSE / 5);
        }
        assert_eq!(rig.metric("open_connections"), 2, "{key}");
        stalled.iter().for_each(Transfer::expect_whole); // from the kernel
    };
    scope(|scope| {
        for key in ["half_closed_timeout", "idle_timeout"] {
            scope.spawn(move || in_new_namespace(|| check_timeout(key)));
        }
        in_new_namespace(|| {
            let rig = Rig::start(|it, _| it.set("tcp_keepalive", 1));
            let (lost, _living) = (transfers(&rig, SMALL), transfers(&rig, SMALL));
            lost.iter().for_each(|it| vanish(&it.receiver));
            eventually("only the living remain", || {
                rig.metric("open_connections") == 2
            });
            assert_eq!(rig.ends(2).len(), 2);
        });
    });
}
