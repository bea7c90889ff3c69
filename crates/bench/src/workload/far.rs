//! Pooled connections that fetch large answers from servers 3 ms away, with pauses between them.
//!
//! If the balancer keeps its receive buffer small, an answer takes several round trips instead of one.
//! Loopback hides that, and so does a steady download, for which the balancer soon enlarges the buffer.

use std::fs::File;
use std::io::{PipeWriter, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, ensure};
use socket2::SockRef;
use tcpffee_test_support::far_link::FarLink;
use tcpffee_test_support::host::Host;
use tcpffee_test_support::netns;

use super::{Traffic, bulk};
use crate::addresses::Addresses;
use crate::balancer::{Balancer, Running};
use crate::cores::Cores;
use crate::sample::{Measurement, Sample, median};

const ROUND_TRIP: Duration = Duration::from_millis(3);
const ANSWER_BYTES: u64 = 1_500_000;
/// Small answers on a new connection, as in a login. They let the kernel measure the true round trip,
/// which the handshake alone overestimates on a busy machine.
const LOGIN_BYTES: [u64; 8] = [100; 8];
/// The pause between a connection's answers. It is well above `FAST` in `src/proxy/sockets/pace.rs`,
/// so tcpffee does not count the client as fast.
const PAUSE: Duration = Duration::from_millis(600);
/// Answers on each connection that are not measured, because TCP's windows must grow first.
const WARM_UP_ANSWERS: usize = 3;
/// A server closes a connection without requests after this time. It covers the warm-up of all balancers.
const SERVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Fails if this process cannot create the link.
pub fn check_link() -> anyhow::Result<()> {
    Host::new().map_err(Error::msg)?;
    let tun = File::options().read(true).write(true).open("/dev/net/tun");
    tun.map(drop).context("open /dev/net/tun")
}

/// Two linked network namespaces: one for the clients and the balancer, and one for the servers.
pub struct Far {
    pool: Vec<TcpStream>,
    next_fetch: Instant,
    _keep_serving: PipeWriter,
    _link: FarLink,
    hosts: [Host; 2],
}

impl Far {
    /// Creates the link, and starts a server at each target behind it.
    pub fn listen(addresses: Addresses) -> anyhow::Result<Far> {
        let host = || Host::new().map_err(Error::msg);
        let (near, far) = (host()?, host()?);
        let link = FarLink::new([&near, &far], ROUND_TRIP / 2, 0);
        for host in [&near, &far] {
            // Large packets stand in for segmentation offload. Small ones would measure the link's threads.
            host.ip("link set far mtu 65000 txqueuelen 10000");
            host.run(|| {
                // The servers keep their addresses in 127/8, so the configurations stay the same.
                netns::sysctl("net.ipv4.conf.far.route_localnet", "1");
                // Only the receiver limits a sender: Reno does not pace, and its window survives pauses.
                netns::sysctl("net.ipv4.tcp_congestion_control", "reno");
                netns::sysctl("net.ipv4.tcp_slow_start_after_idle", "0");
            });
        }
        near.ip("address add 10.0.0.1/24 dev far");
        far.ip("address add 10.0.0.2/24 dev far");
        for server in addresses.groups() {
            near.ip(format!("route add {server} dev far table local"));
        }
        let listeners = far.run(move || bulk::listeners(&addresses))?;
        let (stop, keep_serving) = std::io::pipe().context("create a pipe")?;
        spawn(move || bulk::serve(&listeners, &stop, answer_requests));
        Ok(Far {
            pool: Vec::new(),
            next_fetch: Instant::now(),
            _keep_serving: keep_serving,
            _link: link,
            hosts: [near, far],
        })
    }

    /// Starts the balancer, opens the connections through it, and warms them up.
    pub fn start(
        &mut self,
        balancer: Balancer,
        addresses: Addresses,
        cores: Cores,
        connections: u64,
    ) -> anyhow::Result<Running> {
        let [near, _] = &self.hosts;
        let running = near.run(move || balancer.start(&addresses, cores, Traffic::Tcp))?;
        for nth in 0..connections {
            let from = SocketAddrV4::new(addresses.client(nth), 0);
            let stream = near.run(move || bulk::connect(from, addresses.listen(nth)));
            let stream = stream.context("connect to the balancer")?;
            // End with a reset, so that the balancer does not wait for a server when the link is gone.
            SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
            for bytes in LOGIN_BYTES {
                fetch(&stream, bytes)?;
            }
            self.pool.push(stream);
        }
        for _ in 0..WARM_UP_ANSWERS {
            self.measure(&running)?;
        }
        Ok(running)
    }

    /// Waits for the end of the pause, then fetches one answer on each connection. The cost is the median time.
    pub fn measure(&mut self, running: &Running) -> anyhow::Result<Sample> {
        sleep(self.next_fetch.saturating_duration_since(Instant::now()));
        let measurement = Measurement::start(running)?;
        let times = self.pool.iter().map(|stream| fetch(stream, ANSWER_BYTES));
        let times: Vec<_> = times.collect::<Result<_, _>>()?;
        self.next_fetch = Instant::now() + PAUSE;
        Ok(Sample {
            cost: median(times.iter().map(|time| time.as_nanos() as f64)),
            ..measurement.end(times.len() as f64, 0)?
        })
    }
}

/// Requests an answer of this size. Returns the time until the whole answer has arrived.
fn fetch(mut stream: &TcpStream, bytes: u64) -> anyhow::Result<Duration> {
    let start = Instant::now();
    stream
        .write_all(&bytes.to_le_bytes())
        .context("send a request")?;
    let got = bulk::receive(stream.take(bytes)).context("fetch an answer")?;
    ensure!(got == bytes, "{got} of {bytes} bytes arrived");
    Ok(start.elapsed())
}

fn answer_requests(mut stream: &TcpStream) -> anyhow::Result<()> {
    // The client's reset may be lost with the link, so the thread needs a timeout to end.
    stream.set_read_timeout(Some(SERVER_TIMEOUT))?;
    let mut size = [0; 8];
    while stream.read_exact(&mut size).is_ok() {
        bulk::send(stream, u64::from_le_bytes(size)).context("send an answer")?;
    }
    Ok(())
}
