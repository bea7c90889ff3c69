//! Tests relaying in one direction over real sockets. There is no event loop, so both sockets are
//! always treated as ready.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use rustix::net::sockopt;

use super::*;
use crate::proxy::sockets::pipes::PIPE_BYTES;

/// Creates a TCP connection. Returns the remote peer's end, and the proxy's end as a `Stream`.
fn pair() -> (TcpStream, Stream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let far = TcpStream::connect(listener.local_addr().expect("address")).expect("connect");
    let (near, _) = listener.accept().expect("accept");
    near.set_nonblocking(true).expect("non-blocking");
    sockopt::set_socket_oobinline(&near, true).expect("out-of-band inline");
    (far, Stream::target(near.into()))
}

struct Rig {
    sender: TcpStream,
    from: Stream,
    to: Stream,
    receiver: TcpStream,
    direction: Direction,
    buffer: Vec<u8>,
    pipes: PipePool,
    buffered: BufferedBytes,
}

impl Rig {
    fn new(mode: Mode, max_buffered: u64) -> Rig {
        let (sender, from) = pair();
        let (receiver, to) = pair();
        let buffered = BufferedBytes::default();
        buffered.set_max(max_buffered);
        Rig {
            sender,
            from,
            to,
            receiver,
            direction: Direction {
                mode,
                ..Direction::default()
            },
            buffer: vec![0; BUFFER_BYTES],
            pipes: PipePool::new(4),
            buffered,
        }
    }

    /// Pumps the direction once, treating both sockets as ready.
    fn turn(&mut self) -> Pumped {
        self.from.readable = true;
        self.to.writable = true;
        let mut io = Io {
            buffer: &mut self.buffer,
            pipes: &mut self.pipes,
            buffered: &self.buffered,
            hit_limit: false,
            now: Millis(0),
        };
        let mut budget = 256 * 1024;
        self.direction
            .pump(&mut self.from, &mut self.to, &mut io, &mut budget)
    }

    /// Pumps the direction repeatedly until it ends, and returns the final result.
    fn run(&mut self) -> Pumped {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            match self.turn() {
                Pumped::Blocked | Pumped::Exhausted => {
                    assert!(Instant::now() < deadline, "the direction does not end");
                }
                step => return step,
            }
        }
    }
}

/// Spawns a thread that reads all bytes until the end of the stream or an error, and returns them.
fn receive_all(mut receiver: TcpStream) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut all = Vec::new();
        let mut part = [0; 10_000];
        while let Ok(len @ 1..) = receiver.read(&mut part) {
            all.extend_from_slice(&part[..len]);
        }
        all
    })
}

fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at * 31 + at / 251) as u8).collect()
}

const MODES: [Mode; 2] = [
    Mode::Copy { heavy_reads: 0 },
    Mode::Splice { thin_splices: 0 },
];

#[test]
fn an_urgent_byte_and_the_end_of_stream_behind_it_arrive_in_order() {
    for mode in MODES {
        let mut rig = Rig::new(mode, 1 << 20);
        rig.sender.write_all(b"before").expect("send");
        let urgent = send(&rig.sender, b"!", SendFlags::OOB).expect("urgent");
        assert_eq!(urgent, 1);
        rig.sender.write_all(b"after").expect("send");
        rig.sender
            .shutdown(std::net::Shutdown::Write)
            .expect("end of stream");
        assert_eq!(rig.run(), Pumped::Finished);
        let Rig { receiver, to, .. } = rig;
        drop(to);
        assert_eq!(
            receive_all(receiver).join().expect("received"),
            b"before!after",
            "{mode:?}"
        );
    }
}

#[test]
fn an_urgent_byte_at_the_very_end_is_delivered() {
    for mode in MODES {
        let mut rig = Rig::new(mode, 1 << 20);
        send(&rig.sender, b"!", SendFlags::OOB).expect("urgent");
        rig.sender
            .shutdown(std::net::Shutdown::Write)
            .expect("end of stream");
        assert_eq!(rig.run(), Pumped::Finished);
        assert_eq!(rig.direction.bytes, 1, "{mode:?}");
    }
}

#[test]
fn bytes_before_a_reset_are_delivered_before_the_reset() {
    for mode in MODES {
        let mut rig = Rig::new(mode, 1 << 20);
        let sent = pattern(60_000);
        rig.sender.write_all(&sent).expect("send");
        while crate::net::sys::unsent_bytes(&rig.sender).expect("queue") > 0 {
            std::thread::yield_now();
        }
        socket2::SockRef::from(&rig.sender)
            .set_linger(Some(Duration::ZERO))
            .expect("linger");
        let Rig { receiver, .. } = &rig;
        let received = receive_all(receiver.try_clone().expect("clone"));
        let (sender, _) = pair();
        drop(std::mem::replace(&mut rig.sender, sender)); // closing the old sender sends the reset
        assert_eq!(rig.run(), Pumped::Reset, "{mode:?}");
        drop(rig.to);
        assert_eq!(received.join().expect("received"), sent);
    }
}

#[test]
fn without_room_to_buffer_everything_arrives_and_nothing_is_buffered() {
    let mut rig = Rig::new(Mode::Copy { heavy_reads: 0 }, 0);
    let sent = pattern(8 << 20);
    let received = receive_all(rig.receiver.try_clone().expect("clone"));
    let mut sender = rig.sender.try_clone().expect("clone");
    let expected = sent.clone();
    let sending = std::thread::spawn(move || {
        sender.write_all(&sent).expect("send");
        sender
            .shutdown(std::net::Shutdown::Write)
            .expect("end of stream");
    });
    let deadline = Instant::now() + Duration::from_secs(20);
    while !matches!(rig.turn(), Pumped::Finished) {
        assert_eq!(rig.buffered.bytes(), 0);
        assert!(Instant::now() < deadline);
    }
    sending.join().expect("sent");
    drop(rig.to);
    assert_eq!(received.join().expect("received"), expected);
}

#[test]
fn a_receiver_that_accepts_nothing_stops_the_reading_and_its_reset_empties_the_buffer() {
    for mode in MODES {
        let mut rig = Rig::new(mode, 1 << 30);
        let mut sender = rig.sender.try_clone().expect("clone");
        let sent = pattern(64 << 10);
        let sending = std::thread::spawn(move || {
            // The write fails when the test drops the proxy's end of the connection.
            while sender.write_all(&sent).is_ok() {}
        });
        let deadline = Instant::now() + Duration::from_secs(20);
        let mut still = 0;
        while still < 200 || rig.buffered.bytes() == 0 {
            let before = rig.direction.bytes;
            rig.turn();
            still = if rig.direction.bytes == before {
                still + 1
            } else {
                0
            };
            assert!(Instant::now() < deadline);
        }
        let buffered = rig.buffered.bytes();
        assert!(
            buffered > 0 && buffered <= PIPE_BYTES as u64,
            "{buffered} bytes buffered, {mode:?}"
        );
        socket2::SockRef::from(&rig.receiver)
            .set_linger(Some(Duration::ZERO))
            .expect("linger");
        let (receiver, _) = pair();
        drop(std::mem::replace(&mut rig.receiver, receiver));
        assert_eq!(rig.run(), Pumped::ReceiverReset);
        assert_eq!(rig.buffered.bytes(), 0);
        drop(rig);
        sending.join().expect("sender ends");
    }
}

/// Creates a pair of Unix sockets. Returns the remote peer's end, and the proxy's end as a
/// `Stream`.
fn unix_pair() -> (std::os::unix::net::UnixStream, Stream) {
    let (far, near) = std::os::unix::net::UnixStream::pair().expect("a pair");
    near.set_nonblocking(true).expect("non-blocking");
    (far, Stream::unix_target(near.into()))
}

/// A read from a Unix socket stops at bytes that were sent with descriptors. Such a read is short
/// although more data is queued.
#[test]
fn reading_goes_on_after_a_short_read_of_a_unix_socket() {
    use std::io::IoSlice;
    use std::mem::MaybeUninit;
    use std::os::fd::AsFd;

    use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, sendmsg};

    for (mode, max_buffered) in [(MODES[0], 1 << 20), (MODES[1], 1 << 20), (MODES[0], 0)] {
        let mut rig = Rig::new(mode, max_buffered);
        let (mut far, near) = unix_pair();
        rig.from = near;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        let sent_along = [rig.receiver.as_fd()];
        assert!(ancillary.push(SendAncillaryMessage::ScmRights(&sent_along)));
        far.write_all(b"before ").expect("send");
        let with = [IoSlice::new(b"with ")];
        sendmsg(&far, &with, &mut ancillary, SendFlags::empty()).expect("send");
        far.write_all(b"after").expect("send");
        let step = rig.turn();
        assert_eq!(
            step,
            Pumped::Blocked,
            "{mode:?}, {max_buffered} bytes buffered at most"
        );
        assert_eq!(rig.direction.bytes, 17, "{mode:?}, {max_buffered}");
        assert!(!rig.from.readable);
        drop(far);
        assert_eq!(rig.run(), Pumped::Finished);
        drop(rig.to);
        let received = receive_all(rig.receiver).join().expect("received");
        assert_eq!(received, b"before with after", "{mode:?}, {max_buffered}");
    }
}
