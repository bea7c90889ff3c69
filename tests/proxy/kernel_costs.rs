//! Costs that arise in the kernel: the buffers of transfers, and the search for a local port.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::far_link::FarLink;
use crate::support::host::Host;
use crate::support::{Proxy, client, eventually, netns, process, real};

const MIB: usize = 1 << 20;

/// Returns a host with a proxy at port 5280, whose server is at port 5281 of `server`.
fn proxy_for(server: &str) -> (Proxy, Host) {
    let host = Host::new().unwrap();
    host.ip("link set lo mtu 1500");
    let text = format!(
        "ports = 5280\nexpiration = 60\nworkers = 1\ngroups.0.portmap.5280 = '{server}:5281'"
    );
    (host.run(|| Proxy::builder_from_text(text).start()), host)
}

/// Returns both ends of a connection from `host` to the address `to`, which leads to `server`.
fn connect(host: &Host, to: &'static str, server: &TcpListener) -> [TcpStream; 2] {
    let client = host.run(move || TcpStream::connect(to)).unwrap();
    client.set_read_timeout(Some(client::STALL)).unwrap();
    [client, server.accept().unwrap().0]
}

/// Returns the server's listener. Its accepts, and the reads of its connections, fail after `client::STALL`.
fn listen(host: &Host) -> TcpListener {
    let server = host.run(|| TcpListener::bind("0.0.0.0:5281")).unwrap();
    socket2::SockRef::from(&server)
        .set_read_timeout(Some(client::STALL))
        .unwrap();
    server
}

/// Sends until the other end is closed.
fn flood(mut stream: TcpStream) {
    let bytes = vec![0; MIB];
    std::thread::spawn(move || while stream.write_all(&bytes).is_ok() {});
}

fn receive(stream: &TcpStream, bytes: usize) {
    assert_eq!(
        std::io::copy(&mut stream.take(bytes as u64), &mut std::io::sink()).unwrap(),
        bytes as u64
    );
}

/// Returns the sum of these fields of `ss -m` for the proxy's sockets.
fn socket_bytes(host: &Host, fields: &[&str]) -> usize {
    let mut command = Command::new("ss");
    command.args(["-tmnH", "sport = 5280 or dport = 5281"]);
    let value = |word: &str| {
        fields
            .iter()
            .find_map(|it| word.strip_prefix(it)?.parse::<usize>().ok())
    };
    host.run(|| real::run(command))
        .split(['(', ','])
        .filter_map(value)
        .sum()
}

fn kernel_is_at_least(version: [u32; 2]) -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    release
        .split('.')
        .map_while(|it| it.parse::<u32>().ok())
        .ge(version)
}

#[test]
#[ignore = "needs root"]
fn a_slow_receiver_costs_little_memory_until_it_becomes_fast() {
    for is_upload in [false, true] {
        let (_proxy, host) = proxy_for("127.0.0.1");
        let mut ends = connect(&host, "127.0.0.1:5280", &listen(&host));
        ends.rotate_left(is_upload.into());
        let [receiver, sender] = ends;
        socket2::SockRef::from(&receiver)
            .set_recv_buffer_size(64 * 1024)
            .unwrap();
        flood(sender);
        for _ in 0..20 {
            receive(&receiver, 12_500);
            std::thread::sleep(Duration::from_millis(100)); // 1 Mbit/s
        }
        let queues: &[_] = if kernel_is_at_least([5, 14]) {
            &["r", "w"]
        } else {
            &["w"]
        };
        let queued = socket_bytes(&host, queues);
        assert!((1..3 * MIB / 2).contains(&queued), "{queued} bytes");
        receive(&receiver, 32 * MIB);
        assert!(socket_bytes(&host, &["rb"]) > MIB);
    }
}

#[test]
#[ignore = "needs root"]
fn large_first_messages_do_not_inflate_the_receive_buffer() {
    for is_upload in [false, true] {
        let buffers_after = |messages: &[usize]| {
            let (_proxy, host) = proxy_for("127.0.0.1");
            let mut ends = connect(&host, "127.0.0.1:5280", &listen(&host));
            ends.rotate_left(is_upload.into());
            let [receiver, mut sender] = ends;
            sender.set_nodelay(true).unwrap();
            for &bytes in messages {
                // The kernel measures the sender only across ticks of its clock.
                std::thread::sleep(Duration::from_millis(3));
                sender.write_all(&vec![0; bytes]).unwrap();
                receive(&receiver, bytes);
            }
            socket_bytes(&host, &["rb"])
        };
        let usual = buffers_after(&[5_000; 20]);
        for messages in [[12_000, 52_000], [60_000, 65_000]] {
            let found = buffers_after(&messages);
            assert!(
                found < 2 * usual || !kernel_is_at_least([5, 14]),
                "{found} bytes after {messages:?}, {usual} after small messages"
            );
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_large_message_before_the_accept_does_not_inflate_the_receive_buffer() {
    let buffers_after = |bytes: usize| {
        let (proxy, host) = proxy_for("127.0.0.1");
        let server = listen(&host);
        proxy.pause();
        let mut sender = host.run(|| TcpStream::connect("127.0.0.1:5280")).unwrap();
        sender.set_nodelay(true).unwrap();
        for piece in vec![0; bytes].chunks(5_000) {
            sender.write_all(piece).unwrap();
            // The kernel measures the sender only across ticks of its clock.
            std::thread::sleep(Duration::from_millis(3));
        }
        let (local, peer) = (sender.peer_addr().unwrap(), sender.local_addr().unwrap());
        eventually("the whole message waits in the proxy's socket", || {
            host.run(move || process::queues(local, peer)) == Some((0, bytes as u64))
        });
        proxy.signal(Signal::CONT);
        let receiver = server.accept().unwrap().0;
        receive(&receiver, bytes);
        socket_bytes(&host, &["rb"])
    };
    let [usual, found] = [15_000, 60_000].map(buffers_after);
    assert!(
        found < 2 * usual || !kernel_is_at_least([5, 14]),
        "{found} bytes after a large message, {usual} after a small one"
    );
}

/// Links two hosts as 10.0.0.1 and 10.0.0.2.
fn link(near: &Host, far: &Host, round_trip: Duration) -> FarLink {
    let link = FarLink::new([near, far], round_trip / 2, 0);
    for (host, last) in [(near, 1), (far, 2)] {
        host.ip("link set far mtu 9000 txqueuelen 10000");
        host.ip(format!("address add 10.0.0.{last}/24 dev far"));
    }
    link
}

/// Returns how many sockets of the proxy have a receive buffer that the kernel may not enlarge.
fn locked_buffers(proxy: &Proxy) -> usize {
    let lock = |socket: &OwnedFd| {
        let (mut bits, mut size) = (0_i32, 4);
        let (level, option) = (libc::SOL_SOCKET, libc::SO_BUF_LOCK);
        // SAFETY: `bits` has `size` bytes. It stays 0 for a descriptor that is no socket.
        unsafe {
            libc::getsockopt(
                socket.as_raw_fd(),
                level,
                option,
                (&raw mut bits).cast(),
                &raw mut size,
            )
        };
        bits
    };
    let sockets = process::copy_descriptors(proxy.pid());
    sockets.iter().filter(|&it| lock(it) & 2 != 0).count()
}

#[test]
#[ignore = "needs root"]
fn only_a_sender_within_half_a_millisecond_gets_a_locked_buffer() {
    for is_server_far in [false, true] {
        let (proxy, near) = proxy_for(if is_server_far {
            "10.0.0.2"
        } else {
            "10.0.0.1"
        });
        let far = Host::new().unwrap();
        let _link = link(&near, &far, Duration::from_millis(1));
        let mut hosts = [&far, &near];
        hosts.rotate_left(is_server_far.into());
        let mut ends = connect(hosts[0], "10.0.0.1:5280", &listen(hosts[1]));
        ends.rotate_left(is_server_far.into());
        // The far end sends first, and then the near end.
        for locked in [0, kernel_is_at_least([5, 14]).into()] {
            for _ in 0..20 {
                ends[0].write_all(&[0; 10_000]).unwrap();
                receive(&ends[1], 10_000);
            }
            assert_eq!(locked_buffers(&proxy), locked);
            ends.reverse();
        }
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_download_fills_a_link_with_a_round_trip_of_100_ms_on_either_side() {
    for is_server_far in [false, true] {
        let ((_proxy, near), far) = (
            proxy_for(if is_server_far {
                "10.0.0.2"
            } else {
                "10.0.0.1"
            }),
            Host::new().unwrap(),
        );
        let _link = link(&near, &far, Duration::from_millis(100));
        let (clients, server, direct) = if is_server_far {
            (&near, listen(&far), "10.0.0.2:5281")
        } else {
            (&far, listen(&near), "10.0.0.1:5281")
        };
        let [direct, proxied] = [direct, "10.0.0.1:5280"].map(|to| {
            let ([receiver, sender], began) = (connect(clients, to, &server), Instant::now());
            flood(sender);
            receive(&receiver, 48 * MIB);
            began.elapsed()
        });
        println!("direct: {direct:?}, through the proxy: {proxied:?}");
        assert!(proxied < direct * 3 / 2);
    }
}

#[test]
#[ignore = "needs root"]
fn ports_of_both_parities_are_used_well_before_one_parity_runs_out() {
    let (_proxy, host) = proxy_for("127.0.0.1");
    host.run(|| netns::sysctl("net.ipv4.ip_local_port_range", "40000 40799"));
    let server = listen(&host);
    // The client closes first, so each port stays in TIME_WAIT.
    let is_odd = |_| {
        let [client, accepted] = connect(&host, "127.0.0.1:5280", &server);
        drop(client);
        client::drain(&accepted);
        accepted.peer_addr().unwrap().port() % 2 == 1
    };
    let odd = Vec::from_iter((0..300).map(is_odd));
    assert!(
        !odd[..150].contains(&true),
        "few connections need no option"
    );
    assert!(odd.contains(&true) || !kernel_is_at_least([6, 8]));
}
