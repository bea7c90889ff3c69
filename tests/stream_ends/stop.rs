//! A stop leaves finished streams to the kernel, and resets all other streams.

use std::io::Read;
use std::net::Shutdown;

use super::{LARGE, Leaving, Rig, SEED, SMALL, Transfer, Way, greet, unacknowledged};
use crate::support::client::{self, StreamEnd};
use crate::support::netns::{self, in_new_namespace};
use crate::support::{bulk, eventually};

const WAYS: [Way; 2] = [Way::Download, Way::Upload];

fn start() -> Rig {
    Rig::start(|it, _| it.set("shutdown_grace", 1))
}

#[test]
#[ignore = "needs root"]
fn a_finished_stream_arrives_after_the_stop_and_an_open_or_cut_one_is_reset() {
    in_new_namespace(|| {
        let mut rig = start();
        netns::sysctl("net.ipv4.tcp_wmem", "4096 4194304 4194304");
        let (mut finished, mut cut, mut open) = (Vec::new(), Vec::new(), Vec::new());
        for way in WAYS {
            for size in [1_000, SMALL, LARGE] {
                finished.push(rig.transfer(way, size, Leaving::Closes));
                finished.push(rig.transfer(way, size, Leaving::ResetsAfterFin));
                cut.push(rig.transfer(way, size, Leaving::ResetsWithoutFin));
                let [sender, receiver] = rig.connect(way);
                bulk::send(&sender, SEED, size).unwrap();
                open.push([sender, receiver]);
            }
        }
        rig.proxy.stop();
        // A receiver may drop its unread bytes at a reset, so even a short stream must get none.
        assert!(!finished[0].is_reset());
        finished.iter().for_each(Transfer::expect_whole);
        cut.iter().for_each(Transfer::expect_cut);
        for socket in open.into_iter().flatten() {
            assert_eq!(client::drain(&socket.into()).1, StreamEnd::Reset);
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_stop_resets_a_finished_stream_that_does_not_fit_and_the_stream_opposite_a_whole_one() {
    in_new_namespace(|| {
        let mut rig = start();
        let too_long = WAYS.map(|way| rig.transfer(way, LARGE, Leaving::Closes));
        let half_closed = WAYS.map(|way| {
            let [sender, receiver] = rig.connect(way);
            greet(&receiver, &sender);
            bulk::send(&sender, SEED, SMALL).unwrap();
            sender.shutdown(Shutdown::Write).unwrap();
            eventually("the proxy has the FIN", || unacknowledged(&sender) == 0);
            [sender, receiver]
        });
        // This server only receives. Its client must learn that the upload is cut.
        let [uploader, server] = rig.connect(Way::Upload);
        server.shutdown(Shutdown::Write).unwrap();
        assert_eq!((&uploader).read(&mut [0]).unwrap(), 0);
        rig.proxy.stop();
        too_long.iter().for_each(Transfer::expect_cut);
        for [sender, receiver] in half_closed {
            let received = bulk::receive_to_end(&receiver, SEED);
            assert_eq!(received, (SMALL, StreamEnd::Finished));
            assert_eq!(client::drain(&sender.into()), (0, StreamEnd::Reset));
        }
        eventually("the uploader is reset", || {
            uploader.take_error().unwrap().is_some()
        });
    });
}
