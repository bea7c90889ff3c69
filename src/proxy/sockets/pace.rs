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

/// A socket that sends less than this needs no options. The kernel begins to enlarge buffers above ten segments.
const PACED_FROM: u64 = 12 * 1024;
/// The size of the reads until the options are set. The kernel's first enlargement grows with the square of
/// the bytes read: to about 0.5 MB after `PACED_FROM` and one such read, but to 4 MB after 128 KiB.
/// The size exceeds loopback's first segment of 32 KiB. After a first write of only one segment,
/// a local receiver's buffer stays small, and its download is a tenth slower.
pub const UNPACED_READ: usize = 33 * 1024;
/// The size of the reads for a receiver that has not proved fast. Smaller reads make short, fast transfers more expensive.
const SMALLEST_READ: usize = 256 * 1024;
/// The receiver's speed is measured each time that it has taken this many full reads. Fewer would fit into its buffers.
const READS_PER_SAMPLE: u64 = 8;
/// The highest level, at which the kernel alone sizes the buffers.
const FREE_LEVEL: u16 = 4;
/// The buffer is kept small only for a sender with at most this round trip, in µs. A distant sender needs
/// a large window, and so does a sender on an access line, whose round trip grows under load.
const NEAR_US: u32 = 500;
/// The bit of SO_BUF_LOCK that stops the growth of the receive buffer (since Linux 5.14).
const RECEIVE_LOCK: libc::c_int = 2;
/// The size of the reads doubles after a sample that has taken less than `FAST`, and halves after one
/// that has taken more than `SLOW`.
const FAST: Duration = Duration::from_millis(400);
const SLOW: Duration = Duration::from_millis(1_600);
/// The number of low bits of a [`Pace`] that hold its level.
const LEVEL_BITS: u32 = 3;
/// The unit of the time in a [`Pace`].
const TICK_MS: u64 = 128;

/// The measured speed of one socket's peer. It has only two bytes, because every connection has two.
///
/// The low bits are the level, and the others are the start of the current sample. That time wraps after 17 minutes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace(u16);

impl Pace {
    /// Returns 0 until the socket has sent `PACED_FROM` bytes. From 1 on, each level doubles the reads.
    fn level(self) -> u16 {
        self.0 % (1 << LEVEL_BITS)
    }

    /// Returns the most bytes to read at once for this receiver.
    pub fn read_bytes(self) -> usize {
        match self.level() {
            0 => UNPACED_READ,
            level => SMALLEST_READ << (level - 1),
        }
    }

    /// Notes that the total of sent bytes has grown from `before` to `after`. Returns whether the level has changed.
    pub fn note_sent(&mut self, before: u64, after: u64, now: Millis) -> bool {
        let level = self.level();
        // Sizes are powers of two, so a sample is complete when a bit of that size or above changes.
        let is_due = match level {
            0 => after >= PACED_FROM,
            _ => before ^ after >= READS_PER_SAMPLE * self.read_bytes() as u64,
        };
        if !is_due {
            return false;
        }
        let time = ((now.0 / TICK_MS) << LEVEL_BITS) as u16;
        let ticks = time.wrapping_sub(self.0 - level) >> LEVEL_BITS;
        let took = Duration::from_millis(u64::from(ticks) * TICK_MS);
        let next = if level > 0 && took.is_zero() {
            // Skip the levels between, because a very fast transfer would cost more CPU time there.
            FREE_LEVEL
        } else if level == 0 || took < FAST {
            FREE_LEVEL.min(level + 1)
        } else if level > 1 && took > SLOW {
            level - 1
        } else {
            level
        };
        self.0 = time | next;
        next != level
    }

    /// Sets the options of the sender's socket `from` and the receiver's socket `to` for the current level.
    pub fn apply(self, from: &OwnedFd, to: &OwnedFd) {
        // Ignore errors: Unix sockets and old kernels lack these options, and then only use more memory.
        let set = |option, value| _ = sys::set_int(from, libc::SOL_SOCKET, option, value);
        let mut window = self.read_bytes();
        if self.level() > 1 {
            set(libc::SO_BUF_LOCK, 0);
            window *= 2;
        }
        // Enlarge the buffer, as a side effect of SO_RCVLOWAT. SO_RCVBUF is limited to `net.core.rmem_max`, and
        // the kernel would wait for more bytes in a round trip than the small window allows.
        set(libc::SO_RCVLOWAT, window as libc::c_int);
        set(libc::SO_RCVLOWAT, 1);
        let is_free = self.level() == FREE_LEVEL;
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

#[test]
fn one_very_quick_sample_ends_all_limits() {
    let mut pace = Pace::default();
    assert!(pace.note_sent(0, PACED_FROM, Millis(0)));
    assert!(!pace.note_sent(PACED_FROM, 1 << 20, Millis(1)));
    assert!(pace.note_sent(1 << 20, 2 << 20, Millis(2)));
    assert_eq!(pace.level(), FREE_LEVEL);
}
