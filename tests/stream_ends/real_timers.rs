//! Streams end with the default timers of the kernel and of the proxy. Each case runs directly and
//! through the proxy, and all run at the same time.

use std::io::Read;
use std::net::Shutdown;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use socket2::Socket;

use super::{Leaving, Rig, SEED, TCP_PORT, Transfer, Way, accept};
use crate::support::client::StreamEnd;
use crate::support::netns::in_new_namespace;
use crate::support::proxy::binary;
use crate::support::{bulk, netns};

/// This is longer than the 195 s after which a vanished sender is given up.
const LONGEST: Duration = Duration::from_secs(240);
const SIZES: [u64; 3] = [1_000, 100_000, 500_000];

#[derive(Clone, Copy, Debug)]
enum Reader {
    Prompt,
    Pauses(Duration),
    HalfClosesAndPauses(Duration),
    /// The receiver reads steadily, and needs [`LONGEST`] for all bytes.
    Slow,
}

const READERS: [Reader; 6] = [
    Reader::Prompt,
    Reader::Pauses(Duration::from_secs(10)),
    Reader::Pauses(Duration::from_secs(80)),
    Reader::Pauses(LONGEST),
    Reader::HalfClosesAndPauses(Duration::from_secs(150)),
    Reader::Slow,
];

/// A socket that is read no faster than one byte in `per_byte`.
struct Throttled<'a> {
    socket: &'a Socket,
    per_byte: Duration,
    next_read: Instant,
}

impl Read for Throttled<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        sleep(self.next_read.saturating_duration_since(Instant::now()));
        let length = buffer.len().min(2_000);
        let read = self.socket.read(&mut buffer[..length])?;
        self.next_read += self.per_byte * read as u32;
        Ok(read)
    }
}

fn receive(transfer: &Transfer, reader: Reader) -> (u64, StreamEnd) {
    let (pause, duration) = match reader {
        Reader::Prompt => (Duration::ZERO, Duration::ZERO),
        Reader::Pauses(pause) => (pause, Duration::ZERO),
        Reader::HalfClosesAndPauses(pause) => {
            // Ignore the result: the shutdown fails if the sender's reset has arrived. The read
            // then still finds the FIN.
            let _ = transfer.receiver.shutdown(Shutdown::Write);
            (pause, Duration::ZERO)
        }
        Reader::Slow => (Duration::ZERO, LONGEST),
    };
    let throttled = Throttled {
        socket: &transfer.receiver,
        per_byte: duration / transfer.size as u32,
        next_read: Instant::now() + pause,
    };
    bulk::receive_to_end(throttled, SEED)
}

/// Connects past the proxy. The receiver's buffer takes a whole transfer, so that its FIN arrives.
fn connect_directly(rig: &Rig, listener: &Socket) -> [Socket; 2] {
    let address = listener.local_addr().unwrap().as_socket().unwrap();
    [rig.connect_to(0, address), accept(listener)]
}

#[test]
#[ignore = "takes very long, needs root"]
fn streams_end_as_on_a_direct_connection_under_the_real_timers() {
    in_new_namespace(|| {
        // The large buffers let each FIN arrive at once, whatever the receiver does.
        netns::sysctl("net.ipv4.tcp_rmem", "4096 4194304 4194304");
        let rig = Rig::of_program(binary(), |it, _| it);
        let direct = std::net::TcpListener::bind((rig.block.backend(1), TCP_PORT));
        let direct = direct.unwrap().into();
        let mut cases = Vec::new();
        for way in [Way::Download, Way::Upload, Way::UnixUpload] {
            for leaving in [
                Leaving::Closes,
                Leaving::ResetsAfterFin,
                Leaving::VanishesAfterFin,
            ] {
                let with_size = |size| READERS.map(|reader| (way, leaving, size, reader));
                cases.extend(SIZES.into_iter().flat_map(with_size));
            }
        }
        scope(|scope| {
            for case @ (way, leaving, size, reader) in cases.iter().copied() {
                let proxied = rig.transfer(way, size, leaving);
                let direct = Transfer::start(connect_directly(&rig, &direct), size, leaving);
                let direct = scope.spawn(move || receive(&direct, reader));
                scope.spawn(move || {
                    let proxied = receive(&proxied, reader);
                    let whole = (size, StreamEnd::Finished);
                    assert_eq!([direct.join().unwrap(), proxied], [whole; 2], "{case:?}");
                });
            }
        });
        rig.ends(cases.len());
    });
}

#[test]
#[ignore = "takes very long, needs root"]
fn a_stream_outlasts_the_kernels_patience_after_both_fins() {
    in_new_namespace(|| {
        let rig = Rig::of_program(binary(), |it, _| it);
        let transfers = [Way::Download, Way::Upload]
            .map(|way| Transfer::after_receivers_fin(rig.connect(way), 100_000));
        sleep(Duration::from_secs(400));
        transfers.iter().for_each(Transfer::expect_whole);
    });
}
