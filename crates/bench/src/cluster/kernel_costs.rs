//! Costs that arise in the kernel, beside HAProxy: the buffers of slow downloads, and the search for a
//! local port. Each measurement has a network namespace of its own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpListener, TcpStream};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use socket2::{Domain, SockRef, Socket, Type};

use super::node_addresses::{self, NodeAddresses};
use super::proxies::{ProxyKind, TIMEOUT};
use super::servers::Servers;
use super::{Setup, configuration};
use crate::process::Tree;
use crate::raft::report::Goal;
use crate::sample::median;

const READERS: u16 = 20;
/// Each slow client reads this much at a time, which is 1 Mbit/s.
const READ: (usize, Duration) = (12_500, Duration::from_millis(100));
const READS: usize = 60;
/// A range of 12,000 ports, so that half of them fit into 20,000 descriptors.
const PORT_RANGE: &str = "40000 51999";

pub(super) fn slow_readers(setup: &mut Setup<'_>) -> anyhow::Result<()> {
    if let Some([[own], [other]]) = medians(setup, mib_per_reader)? {
        setup.report.add(
            "download at 1 Mbit/s: MiB with the kernel's",
            own,
            Goal::None,
        );
        setup.report.add("  HAProxy", other, Goal::None);
        setup.report.add("  ratio", own / other, Goal::AtMost(1.0));
    }
    Ok(())
}

pub(super) fn local_ports(setup: &mut Setup<'_>) -> anyhow::Result<()> {
    let rows = [
        (
            "connect, 52 % of the ports in use: CPU µs",
            Goal::AtMost(1.2),
        ),
        ("  HAProxy", Goal::None),
    ];
    for ([below, above], (label, goal)) in medians(setup, cpu_us_per_connect)?
        .into_iter()
        .flatten()
        .zip(rows)
    {
        setup.report.add(label, above, Goal::None);
        setup
            .report
            .add("    ratio to 10 % in use", above / below, goal);
    }
    Ok(())
}

/// A balancer with one server.
struct Rig {
    tree: Tree,
    front: SocketAddrV4,
    server: TcpListener,
}

type Measure<const N: usize> = fn(&Rig) -> anyhow::Result<[f64; N]>;

/// Returns the medians of tcpffee and HAProxy, which take turns. Returns `None` if this user is not root.
fn medians<const N: usize>(
    setup: &Setup<'_>,
    measure: Measure<N>,
) -> anyhow::Result<Option<[[f64; N]; 2]>> {
    if !rustix::process::geteuid().is_root() {
        eprintln!("note: skipping a part that needs root, or `unshare --map-root-user`");
        return Ok(None);
    }
    let mut results = [Vec::new(), Vec::new()];
    for which in (0..setup.rounds()).flat_map(|round| [round % 2, 1 - round % 2]) {
        let kind = [ProxyKind::StandaloneTcpffee, ProxyKind::Haproxy][which];
        let result = scope(|it| it.spawn(|| in_new_network(setup, kind, measure)).join());
        results[which].push(result.expect("a panic ends the process")?);
    }
    Ok(Some(results.map(|all| {
        std::array::from_fn(|at| median(all.iter().map(|it| it[at])))
    })))
}

fn in_new_network<const N: usize>(
    setup: &Setup<'_>,
    kind: ProxyKind,
    measure: Measure<N>,
) -> anyhow::Result<[f64; N]> {
    // SAFETY: only the network is left; the descriptor table stays shared.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.context("create a network namespace")?;
    output("ip", "link set lo up mtu 1500")?;
    fs::write("/proc/sys/net/ipv4/ip_local_port_range", PORT_RANGE)
        .context("set the port range")?;
    let node_addresses = NodeAddresses::choose()?;
    let addresses = node_addresses.addresses(0);
    let target = addresses.many_servers(1).next().context("a server")?;
    let (mut proxy, greeter) = (
        setup.proxies(kind, node_addresses, 0)?,
        Servers::at([target].into_iter())?,
    );
    // HAProxy needs less memory without splicing, which is its default.
    let text = configuration::with_servers(kind, &addresses, 1).replace("option splice-auto", "");
    proxy.spawn_with(0, &text, None)?;
    proxy.wait_until_serving(0)?;
    drop(greeter);
    let server = TcpListener::bind(target).context("listen as the server")?;
    SockRef::from(&server).set_read_timeout(Some(TIMEOUT))?;
    measure(&Rig {
        tree: proxy.tree(0)?,
        front: addresses.listen(0),
        server,
    })
}

fn output(program: &str, words: &str) -> anyhow::Result<String> {
    let done = Command::new(program).args(words.split(' ')).output();
    let done = done.with_context(|| format!("run {program} (package iproute2)"))?;
    ensure!(
        done.status.success(),
        "{program} {words}: {}",
        String::from_utf8_lossy(&done.stderr)
    );
    Ok(String::from_utf8(done.stdout)?)
}

impl Rig {
    /// Returns the client's and the server's end of a new connection.
    fn connect(&self, number: u16) -> anyhow::Result<(TcpStream, TcpStream)> {
        let client = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        // Keep the client's own buffer from growing, because a slow link would not fill it.
        client.set_recv_buffer_size(64 * 1024)?;
        client.set_read_timeout(Some(TIMEOUT))?;
        client.bind(&SocketAddrV4::new(node_addresses::client(0), 53_000 + number).into())?;
        client.connect(&self.front.into()).context("connect")?;
        Ok((client.into(), self.server.accept().context("accept")?.0))
    }

    /// Returns the bytes of the balancer's private pages, pipes and socket queues.
    fn memory(&self) -> anyhow::Result<u64> {
        let sockets = output(
            "ss",
            &format!(
                "-tmnH src {} or dst {}",
                self.front,
                self.server.local_addr()?
            ),
        )?;
        let queues = sockets
            .split(['(', ','])
            .filter_map(|it| it.strip_prefix(['r', 'w'])?.parse::<u64>().ok());
        let mut pipes = BTreeMap::new();
        for entry in fs::read_dir(format!("/proc/{}/fd", self.tree.pids()[0]))? {
            let path = entry?.path();
            if let Some(pipe) = path.metadata().ok().filter(|it| it.file_type().is_fifo()) {
                let end = File::options()
                    .read(true)
                    .custom_flags(libc::O_NONBLOCK)
                    .open(path)?;
                pipes.insert(pipe.ino(), rustix::io::ioctl_fionread(end)?);
            }
        }
        Ok(self.tree.memory()?.private_bytes + queues.chain(pipes.into_values()).sum::<u64>())
    }
}

fn mib_per_reader(rig: &Rig) -> anyhow::Result<[f64; 1]> {
    let before = rig.memory()?;
    scope(|threads| {
        let mut clients = Vec::new();
        for number in 0..READERS {
            let ((client, mut server), bytes) = (rig.connect(number)?, vec![0; 256 * 1024]);
            server.set_write_timeout(Some(TIMEOUT))?;
            threads.spawn(move || while server.write_all(&bytes).is_ok() {});
            clients.push(client);
        }
        for _ in 0..READS {
            clients
                .iter()
                .try_for_each(|mut it| it.read_exact(&mut [0; READ.0]))
                .context("download")?;
            sleep(READ.1);
        }
        Ok(
            [
                rig.memory()?.saturating_sub(before) as f64
                    / f64::from(READERS)
                    / f64::from(1 << 20),
            ],
        )
    })
}

/// Measures with 10 % and with 52 % of the local ports in use.
fn cpu_us_per_connect(rig: &Rig) -> anyhow::Result<[f64; 2]> {
    let mut open = Vec::new();
    let mut fill_to = |count: u16| {
        let (before, numbers) = (rig.tree.cpu()?.total, open.len() as u16..count);
        for number in numbers.clone() {
            open.push(rig.connect(number)?);
        }
        anyhow::Ok((rig.tree.cpu()?.total - before).as_secs_f64() * 1e6 / numbers.len() as f64)
    };
    let [_, below, _, above] = [
        fill_to(950)?,
        fill_to(1_450)?,
        fill_to(6_020)?,
        fill_to(6_520)?,
    ];
    Ok([below, above])
}
