//! Measures the memory of slow downloads from a distant server beside HAProxy, for docs/PERFORMANCE.md.

use std::io::{Read, Write};
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::Duration;

use super::old::{HAPROXY, Haproxy};
use super::*;
use crate::support::far_link::FarLink;
use crate::support::host::Host;
use crate::support::{netns, scaled};

const MIB: usize = 1 << 20;
const READERS: usize = 10;
/// Each client reads this much, and then pauses for this long, which is 1 Mbit/s.
const READ: (usize, Duration) = (12_500, Duration::from_millis(100));
const READS: usize = 250;
/// The delay in each direction, so the round trip to the server is at least 1 ms.
const DELAY: Duration = Duration::from_micros(500);

/// Starts one of the two balancers on a host, until the result is dropped.
type Start = fn(&Host) -> Box<dyn Send>;

fn start_tcpffee(host: &Host) -> Box<dyn Send> {
    let server = place("alder");
    let text = format!("ports = 5280\nexpiration = 60\nworkers = 1\nservers = '{server}:5281'");
    Box::new(host.run(|| Proxy::builder_from_text(text).start()))
}

fn start_haproxy(host: &Host) -> Box<dyn Send> {
    let server = place("alder");
    let text = format!(
        "global\n nbthread 1\ndefaults\n timeout connect 5s\n timeout client 1h\n timeout server 1h
        listen downloads\n bind {BALANCER}:5280\n server alder {server}:5281\n"
    );
    Box::new(host.run(move || Haproxy::start(&text, &PORTS[..1])))
}

/// Returns the MiB in the balancer's socket queues for each download.
fn mib_per_download(start: Start, tcp_rmem_mib: usize) -> f64 {
    let [near, far] = [(); 2].map(|()| Host::new().unwrap());
    let _link = FarLink::new([&near, &far], DELAY, 0);
    near.ip("link set lo mtu 1500");
    near.ip(format!("address add {BALANCER}/24 dev far"));
    far.ip(format!("address add {}/24 dev far", place("alder")));
    let limits = format!("4096 131072 {}", tcp_rmem_mib * MIB);
    near.run(move || netns::sysctl("net.ipv4.tcp_rmem", &limits));
    let _server = far.run(|| {
        Backend::start("alder", place("alder"), &[5281], |conn| {
            let bytes = vec![0; MIB];
            while (&*conn.stream).write_all(&bytes).is_ok() {}
        })
    });
    let _balancer = start(&near);
    // Keep the client's own buffer from growing, because a slow link would not fill it.
    let connect = || {
        client::connect_with(BALANCER.into(), (BALANCER, 5280).into(), |it| {
            it.set_recv_buffer_size(64 * 1024)
        })
    };
    let clients = [(); READERS].map(|()| near.run(connect).unwrap());
    for _ in 0..READS {
        for mut stream in &clients {
            stream.read_exact(&mut [0; READ.0]).unwrap();
        }
        sleep(READ.1);
    }
    let mut command = Command::new("ss");
    command.args(["-tmnH", "sport = 5280 or dport = 5281"]);
    let sockets = near.run(|| real::run(command));
    let queue = |field: &str| field.strip_prefix(['r', 'w'])?.parse::<usize>().ok();
    let bytes: usize = sockets.split(['(', ',']).filter_map(queue).sum();
    assert!(bytes > 0, "{sockets}");
    bytes as f64 / (READERS * MIB) as f64
}

#[test]
#[ignore = "a measurement; needs root and haproxy"]
fn slow_downloads_from_a_distant_server_stay_within_the_kernels_limits() {
    real::require(HAPROXY);
    let balancers: [(&str, Start); 2] = [("tcpffee", start_tcpffee), ("HAProxy", start_haproxy)];
    scope(|threads| {
        for (turn, (tcp_rmem_mib, (name, start))) in [6, 32]
            .into_iter()
            .flat_map(|mib| balancers.map(|it| (mib, it)))
            .enumerate()
        {
            threads.spawn(move || {
                // The downloads are fast until the buffers are full, so they must not begin together.
                sleep(Duration::from_secs(3) * turn as u32);
                let round = |_| mib_per_download(start, tcp_rmem_mib);
                let mut rounds = Vec::from_iter((0..scaled(1, 6)).map(round));
                rounds.sort_by(f64::total_cmp);
                let median = rounds[(rounds.len() - 1) / 2].midpoint(rounds[rounds.len() / 2]);
                println!("{name}, tcp_rmem up to {tcp_rmem_mib} MiB: median {median:.1} MiB of {rounds:.1?}");
                // A send buffer has at most 4 MiB by default, and each queue can overshoot a little.
                assert!(median <= (tcp_rmem_mib + 5) as f64, "{name}");
            });
        }
    });
}
