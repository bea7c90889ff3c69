//! Bulk transfer in one direction, with blocking threads.
//!
//! A client's request has nine bytes: the direction and the length. Then the server sends that many
//! bytes, or the client does and gets their number back in eight bytes. All bytes are counted, and
//! the ends of each piece that is read are compared with the expected bytes.

use std::io::{PipeReader, Read, Write};
use std::net::{Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::event::{PollFd, PollFlags, poll};
use socket2::{Domain, Socket, Type};

use crate::addresses::{self, Addresses};

/// Concurrent transfers.
const FLOWS: u64 = 4;
/// Most bytes of one write or read.
const PIECE_BYTES: usize = 256 * 1024;
/// The stream repeats after this many bytes. A prime, so that lost or repeated buffers are noticed.
const PERIOD_BYTES: usize = 65_521;
/// Bytes that are compared at each end of a piece.
const COMPARED_BYTES: usize = 32;
/// A transfer without progress for this long hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(15);

/// One period of the stream plus one piece, so that a piece can start anywhere in the period.
static STREAM: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut state = 0x9e37_79b9_u32;
    let mut period = Vec::with_capacity(PERIOD_BYTES);
    for _ in 0..PERIOD_BYTES {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        period.push((state >> 24) as u8);
    }
    let bytes = period.iter().copied().cycle();
    bytes.take(PERIOD_BYTES + PIECE_BYTES).collect()
});

/// The direction of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Server to client.
    Download,
    /// Client to server.
    Upload,
}

/// Listening servers of bulk transfers.
#[derive(Debug)]
pub struct Bulk<'a> {
    addresses: &'a Addresses,
    listeners: Vec<TcpListener>,
}

impl<'a> Bulk<'a> {
    /// Starts a server at each target.
    pub fn listen(addresses: &'a Addresses) -> anyhow::Result<Bulk<'a>> {
        Ok(Bulk {
            addresses,
            listeners: listeners(addresses)?,
        })
    }

    /// Transfers `bytes` over several connections at once. Returns how many of them failed.
    pub fn transfer(&self, direction: Direction, bytes: u64) -> anyhow::Result<u64> {
        let (stop, keep_serving) = std::io::pipe().context("create a pipe")?;
        thread::scope(|scope| {
            let servers = scope.spawn(|| serve(&self.listeners, &stop, serve_one));
            let flows: Vec<_> = (0..FLOWS)
                .map(|nth| {
                    let share = bytes / FLOWS + u64::from(nth < bytes % FLOWS);
                    scope.spawn(move || self.flow(nth, direction, share))
                })
                .collect();
            let mut failed = 0;
            for flow in flows {
                if let Err(error) = flow.join().expect("a flow's thread does not panic") {
                    eprintln!("error: {error:#}");
                    failed += 1;
                }
            }
            drop(keep_serving);
            servers
                .join()
                .expect("the servers' thread does not panic")?;
            Ok(failed)
        })
    }

    fn flow(&self, nth: u64, direction: Direction, bytes: u64) -> anyhow::Result<()> {
        let from = SocketAddrV4::new(self.addresses.client(nth), 0);
        let to = self.addresses.listen(nth);
        let mut stream = connect(from, to).with_context(|| format!("connect {from} to {to}"))?;
        let mut request = [0; 9];
        request[0] = u8::from(direction == Direction::Upload);
        request[1..].copy_from_slice(&bytes.to_le_bytes());
        stream.write_all(&request).context("send a request")?;
        match direction {
            Direction::Download => {
                let got = receive(&stream).context("download")?;
                ensure!(got == bytes, "{got} of {bytes} bytes were downloaded");
            }
            Direction::Upload => {
                send(&stream, bytes).context("upload")?;
                stream.shutdown(Shutdown::Write).context("end an upload")?;
                let mut receipt = [0; 8];
                stream.read_exact(&mut receipt).context("read a receipt")?;
                let got = u64::from_le_bytes(receipt);
                ensure!(got == bytes, "{got} of {bytes} bytes were uploaded");
            }
        }
        Ok(())
    }
}

/// Opens a listener at each target.
pub fn listeners(addresses: &Addresses) -> anyhow::Result<Vec<TcpListener>> {
    addresses.backends().map(addresses::listener).collect()
}

/// Accepts and serves connections until the other end of the pipe `stop` is closed.
///
/// The pipe wakes this thread at once. A timer would round up the measured time of each transfer.
pub fn serve(
    listeners: &[TcpListener],
    stop: &PipeReader,
    handle: fn(&TcpStream) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut watched = vec![PollFd::new(stop, PollFlags::IN)];
    watched.extend(listeners.iter().map(|it| PollFd::new(it, PollFlags::IN)));
    thread::scope(|scope| {
        while watched[0].revents().is_empty() {
            poll(&mut watched, None).context("wait for connections")?;
            for listener in listeners {
                // Some connections only test whether the balancer listens, and send nothing.
                while let Ok((stream, _)) = listener.accept() {
                    scope.spawn(move || {
                        if let Err(error) = handle(&stream) {
                            eprintln!("error: a server: {error:#}");
                        }
                    });
                }
            }
        }
        Ok(())
    })
}

pub fn connect(from: SocketAddrV4, to: SocketAddrV4) -> std::io::Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&from.into())?;
    socket.connect(&to.into())?;
    let stream: TcpStream = socket.into();
    bound_waiting(&stream)?;
    Ok(stream)
}

fn bound_waiting(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_read_timeout(Some(HANG_TIMEOUT))?;
    stream.set_write_timeout(Some(HANG_TIMEOUT))
}

fn serve_one(mut stream: &TcpStream) -> anyhow::Result<()> {
    stream.set_nonblocking(false).context("make it blocking")?;
    bound_waiting(stream).context("set time-outs")?;
    let mut request = [0; 9];
    match stream.read(&mut request) {
        // The empty connections by which the balancer's start was awaited.
        Ok(0) => return Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return Ok(()),
        read => read
            .and_then(|length| stream.read_exact(&mut request[length..]))
            .context("read a request")?,
    }
    let (kind, length) = request.split_first().context("a request has nine bytes")?;
    if *kind == 0 {
        let length = <[u8; 8]>::try_from(length).context("a request has nine bytes")?;
        send(stream, u64::from_le_bytes(length)).context("serve a download")?;
    } else {
        let got = receive(stream).context("serve an upload")?;
        stream
            .write_all(&got.to_le_bytes())
            .context("send a receipt")?;
    }
    stream.shutdown(Shutdown::Write).context("end a reply")
}

pub fn send(mut stream: &TcpStream, bytes: u64) -> std::io::Result<()> {
    let mut sent = 0;
    while sent < bytes {
        let left = usize::try_from(bytes - sent).unwrap_or(usize::MAX);
        let from = (sent % PERIOD_BYTES as u64) as usize;
        let piece = &STREAM[from..from + left.min(PIECE_BYTES)];
        sent += stream.write(piece)? as u64;
    }
    Ok(())
}

/// Reads to the end of the stream. Returns the number of bytes.
pub fn receive(mut stream: impl Read) -> anyhow::Result<u64> {
    let mut buffer = vec![0; PIECE_BYTES];
    let mut got = 0;
    loop {
        let length = stream.read(&mut buffer).context("read")?;
        if length == 0 {
            return Ok(got);
        }
        let from = (got % PERIOD_BYTES as u64) as usize;
        let expected = &STREAM[from..from + length];
        let compared = length.min(COMPARED_BYTES);
        ensure!(
            buffer[..compared] == expected[..compared]
                && buffer[length - compared..length] == expected[length - compared..],
            "wrong bytes near byte {got} of the stream"
        );
        got += length as u64;
    }
}
