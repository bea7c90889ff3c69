//! A client behind a link with a round trip of 40 ms that loses 1 % of its packets in each direction.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::Scene;
use crate::support::host::Host;
use crate::support::netns;
use crate::support::random::Random;

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 79, 0, 1));
const DELAY: Duration = Duration::from_millis(20);

pub struct FarClient {
    host: Host,
    is_gone: Arc<AtomicBool>,
}

impl FarClient {
    /// The host of the other clients is its router.
    pub fn new(scene: &Scene) -> FarClient {
        let (host, router) = (Host::new().unwrap(), &scene.cluster.network.clients);
        let ends = [tunnel(&host), tunnel(router)];
        host.ip(format!("address add {ADDRESS}/32 dev far"));
        host.ip("route add default dev far");
        router.ip(format!("route add {ADDRESS} dev far"));
        router.run(|| netns::sysctl("net.ipv4.ip_forward", "1"));
        for &node in &scene.nodes {
            scene
                .host(node)
                .ip(format!("route add {ADDRESS} via 10.77.0.254"));
        }
        let is_gone = Arc::new(AtomicBool::new(false));
        for (from, to) in [(0, 1), (1, 0)] {
            let [from, to] = [from, to].map(|at| ends[at].try_clone().unwrap());
            let is_gone = Arc::clone(&is_gone);
            spawn(move || carry(from, to, &is_gone));
        }
        FarClient { host, is_gone }
    }

    pub fn place(&self) -> (&Host, IpAddr) {
        (&self.host, ADDRESS)
    }
}

impl Drop for FarClient {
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

fn carry(mut from: File, mut to: File, is_gone: &AtomicBool) {
    let (line, packets) = std::sync::mpsc::channel::<(Instant, Vec<u8>)>();
    spawn(move || {
        for (due, packet) in packets {
            sleep(due.saturating_duration_since(Instant::now()));
            let _ = to.write(&packet); // lost, if the host is gone
        }
    });
    let (mut random, mut buffer) = (Random::new(1), [0; 2_000]);
    let wait = Timespec::try_from(Duration::from_millis(100)).unwrap();
    while !is_gone.load(Ordering::Relaxed) {
        if poll(&mut [PollFd::new(&from, PollFlags::IN)], Some(&wait)) == Ok(1)
            && let Ok(length) = from.read(&mut buffer)
            && random.below(100) != 0
        {
            line.send((Instant::now() + DELAY, buffer[..length].to_vec()))
                .unwrap();
        }
    }
}
