//! Fits the size of the relay's reads to the speed of the receiver.
//!
//! The kernel enlarges a socket's receive buffer to several times the bytes that are read in one round trip,
//! and never shrinks it. A fast sender then keeps that buffer full. So reads and that buffer stay small until the receiver has
//! proved fast. TCP_NOTSENT_LOWAT keeps the receiver's own socket from taking megabytes at once; it does not
//! limit the bytes in flight.

use std::os::fd::OwnedFd;
use std::time::Duration;

use crate::net::sys;
use crate::util::clock::Millis;

/// The size of the reads for a new or slow receiver.
const SMALLEST_READ: usize = 64 * 1024;
/// The receiver's speed is measured each time that it has taken this many full reads.
const READS_PER_SAMPLE: u64 = 8;
/// The least level after a sample that has taken no measurable time. The receiver's own buffer may have
/// taken those bytes, so they do not prove more.
const QUICK_LEVEL: u8 = 4;
/// The highest level, at which the kernel alone sizes the buffers.
const FREE_LEVEL: u8 = 6;
/// The buffer is kept small only for a sender with at most this round trip, in µs. A distant sender needs
/// a large window, and fills it only gradually.
const NEAR_US: u32 = 5_000;
/// The bit of SO_BUF_LOCK that stops the growth of the receive buffer (since Linux 5.14).
const RECEIVE_LOCK: libc::c_int = 2;
/// The size of the reads doubles after a sample that has taken less than `FAST`, and halves after one
/// that has taken more than `SLOW`.
const FAST: Duration = Duration::from_millis(400);
const SLOW: Duration = Duration::from_millis(1_600);
/// The unit of [`Pace::sampled_at`].
const TICK_MS: u64 = 128;

/// The measured speed of one socket's peer. It has only two bytes, because every connection has two.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    /// 0 until the socket has sent `SMALLEST_READ` bytes. From 1 on, each level doubles the reads.
    level: u8,
    /// The start of the current sample. It wraps after 32 s, which causes at most a step that later samples undo.
    sampled_at: u8,
}

impl Pace {
    /// Returns the most bytes to read at once for this receiver.
    pub fn read_bytes(self) -> usize {
        SMALLEST_READ << self.level.saturating_sub(1)
    }

    /// Notes that the total of sent bytes has grown from `before` to `after`. Returns whether the level has changed.
    pub fn note_sent(&mut self, before: u64, after: u64, now: Millis) -> bool {
        // Sizes are powers of two, so a sample is complete when a bit of that size or above changes.
        let is_due = match self.level {
            0 => after >= SMALLEST_READ as u64,
            _ => before ^ after >= READS_PER_SAMPLE * self.read_bytes() as u64,
        };
        if !is_due {
            return false;
        }
        let tick = (now.0 / TICK_MS) as u8;
        let ticks = tick.wrapping_sub(std::mem::replace(&mut self.sampled_at, tick));
        let took = Duration::from_millis(u64::from(ticks) * TICK_MS);
        if self.level > 0 && self.level < QUICK_LEVEL && took.is_zero() {
            self.level = QUICK_LEVEL;
        } else if self.level == 0 || took < FAST && self.level < FREE_LEVEL {
            self.level += 1;
        } else if self.level > 1 && took > SLOW {
            self.level -= 1;
        } else {
            return false;
        }
        true
    }

    /// Sets the options of the sender's socket `from` and the receiver's socket `to` for the current level.
    pub fn apply(self, from: &OwnedFd, to: &OwnedFd) {
        // Ignore errors: Unix sockets and old kernels lack these options, and then only use more memory.
        let set = |option, value| _ = sys::set_int(from, libc::SOL_SOCKET, option, value);
        if self.level > 1 {
            // Enlarge the buffer, as a side effect of SO_RCVLOWAT. SO_RCVBUF is limited to `net.core.rmem_max`, and
            // the kernel would wait for more bytes in a round trip than the small window allows.
            set(libc::SO_BUF_LOCK, 0);
            set(libc::SO_RCVLOWAT, (2 * self.read_bytes()) as libc::c_int);
            set(libc::SO_RCVLOWAT, 1);
        }
        let is_free = self.level == FREE_LEVEL;
        if !is_free && sys::tcp_info(from).is_ok_and(|it| it.tcpi_min_rtt <= NEAR_US) {
            set(libc::SO_BUF_LOCK, RECEIVE_LOCK);
        }
        // With 0, the system's default applies.
        let unsent = if is_free { 0 } else { self.read_bytes() };
        let _ = socket2::SockRef::from(to).set_tcp_notsent_lowat(unsent as u32);
    }
}

#[test]
fn reads_follow_the_speed_of_the_receiver() {
    let (mut pace, mut sent, mut now) = (Pace::default(), 0, Millis(0));
    assert!(
        !pace.note_sent(0, 10_000, now),
        "a short connection needs no option"
    );
    for (mbit_per_s, read) in [(1, SMALLEST_READ), (1_000, 2 << 20), (1, SMALLEST_READ)] {
        for _ in 0..100 {
            let bytes = pace.read_bytes() as u64;
            (sent, now.0) = (sent + bytes, now.0 + bytes / (125 * mbit_per_s));
            pace.note_sent(sent - bytes, sent, now);
        }
        assert_eq!(pace.read_bytes(), read);
    }
}
