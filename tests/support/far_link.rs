//! A link between two hosts that delays and loses packets.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::host::Host;
use crate::random::Random;

/// The link carries packets until it is dropped.
#[derive(Debug)]
pub struct FarLink {
    is_gone: Arc<AtomicBool>,
}

impl FarLink {
    /// Gives each host an interface `far`. `delay` and `loss_percent` apply in each direction.
    pub fn new(hosts: [&Host; 2], delay: Duration, loss_percent: u64) -> FarLink {
        let ends = hosts.map(tunnel);
        let is_gone = Arc::new(AtomicBool::new(false));
        for (from, to) in [(0, 1), (1, 0)] {
            let [from, to] = [from, to].map(|at| ends[at].try_clone().unwrap());
            let is_gone = Arc::clone(&is_gone);
            spawn(move || carry(from, to, delay, loss_percent, &is_gone));
        }
        FarLink { is_gone }
    }
}

impl Drop for FarLink {
    fn drop(&mut self) {
        self.is_gone.store(true, Ordering::Relaxed);
    }
}

/// The packets of a new interface `far` of this host.
fn tunnel(host: &Host) -> File {
    let file = host.run(|| {
        let file = File::options()
            .read(true)
            .write(true)
            .open("/dev/net/tun")
            .unwrap();
        // `struct ifreq`: the name, then the flags.
        let mut request = [0; size_of::<libc::ifreq>()];
        request[..3].copy_from_slice(b"far");
        let flags = (libc::IFF_TUN | libc::IFF_NO_PI) as u16;
        request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
        // SAFETY: the request has the size that the kernel reads and writes.
        let result =
            unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
        file
    });
    host.ip("link set far up");
    file
}

fn carry(mut from: File, mut to: File, delay: Duration, loss_percent: u64, is_gone: &AtomicBool) {
    let (line, packets) = std::sync::mpsc::channel::<(Instant, Vec<u8>)>();
    spawn(move || {
        for (due, packet) in packets {
            sleep(due.saturating_duration_since(Instant::now()));
            let _ = to.write(&packet); // lost, if the host is gone
        }
    });
    let (mut random, mut buffer) = (Random::new(1), vec![0; 1 << 16]);
    let wait = Timespec::try_from(Duration::from_millis(100)).unwrap();
    while !is_gone.load(Ordering::Relaxed) {
        if poll(&mut [PollFd::new(&from, PollFlags::IN)], Some(&wait)) == Ok(1)
            && let Ok(length) = from.read(&mut buffer)
            && random.below(100) >= loss_percent
        {
            line.send((Instant::now() + delay, buffer[..length].to_vec()))
                .unwrap();
        }
    }
}
