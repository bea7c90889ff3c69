//! Detects conflicts between listening ports and the local ports of this host's outgoing
//! connections.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

/// The files in which the kernel lists the TCP sockets of this network namespace. Each file lists
/// listeners first (proc_pid_net(5)).
const TABLES: [&str; 2] = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"];
const LISTENS: &str = "0A";

/// Finds an outgoing connection whose local port conflicts with `address`, and returns its remote
/// address. Returns `None` if there is none, if a listener uses the port, or if /proc cannot be
/// read.
pub fn outgoing_connection(address: SocketAddr) -> Option<SocketAddr> {
    let tables = TABLES.into_iter().filter_map(|path| File::open(path).ok());
    let lines = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    find(address, lines)
}

/// Returns the kernel's port range for outgoing connections (`ip_local_port_range`), or `None` if
/// it cannot be read.
pub fn range() -> Option<RangeInclusive<u16>> {
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut bounds = text.split_whitespace().map(str::parse::<u16>);
    Some(bounds.next()?.ok()?..=bounds.next()?.ok()?)
}

/// Returns the kernel's port range for outgoing connections if `ports` covers that whole range, and
/// otherwise `None`. Listening on all those ports would prevent outgoing connections. `ports` must
/// be sorted.
pub fn whole_range_in(ports: &[u16]) -> Option<RangeInclusive<u16>> {
    let range = range()?;
    let is_taken = |port: u16| ports.binary_search(&port).is_ok();
    range.clone().all(is_taken).then_some(range)
}

fn find(address: SocketAddr, lines: impl Iterator<Item = String>) -> Option<SocketAddr> {
    let mut found = None;
    for line in lines {
        let mut fields = line.split_whitespace().skip(1);
        let (local, peer) = (fields.next(), fields.next());
        let (Some(local), Some(peer)) = (local.and_then(parse), peer.and_then(parse)) else {
            continue; // skip the line with the column headings
        };
        if !overlap(local, address) {
            continue;
        }
        if fields.next() == Some(LISTENS) {
            return None;
        }
        found.get_or_insert(peer);
    }
    found
}

/// Returns whether two bind addresses conflict: they have the same port, and either the same IP
/// address or a wildcard.
pub fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let any = one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() == other.port() && (any || one.ip() == other.ip())
}

/// Parses an address from /proc/net/tcp, such as `0100007F:14A0`. The IP address is written as
/// 32-bit words in the machine's byte order, followed by the port. Both are hexadecimal.
pub fn parse(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let word = |at: usize| {
        let word = u32::from_str_radix(ip.get(at * 8..at * 8 + 8)?, 16).ok()?;
        Some(word.to_ne_bytes())
    };
    let ip = match ip.len() {
        8 => IpAddr::V4(Ipv4Addr::from(word(0)?)),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            let octets = <[u8; 16]>::try_from(words.concat()).ok()?;
            Ipv6Addr::from(octets).to_canonical()
        }
        _ => return None,
    };
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use socket2::{Domain, Socket, Type};

    use super::*;

    /// Connects from a local port that no other socket uses. Without an explicit bind, connect(2)
    /// may choose a port that other connections share.
    fn connect_from_own_port(server: SocketAddr) -> TcpStream {
        let bound = |address: SocketAddr| {
            let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).ok()?;
            socket.bind(&address.into()).ok().map(|()| socket)
        };
        let client = (0..100).find_map(|_| {
            let free = bound((Ipv6Addr::UNSPECIFIED, 0).into())?
                .local_addr()
                .ok()?;
            bound((server.ip(), free.as_socket()?.port()).into())
        });
        let client = client.expect("a free port");
        client.connect(&server.into()).expect("connect");
        client.into()
    }

    #[test]
    #[ignore = "needs IPv6"]
    fn outgoing_connections_are_found_and_listeners_are_not() {
        for ip in [
            IpAddr::from(Ipv4Addr::LOCALHOST),
            Ipv6Addr::LOCALHOST.into(),
        ] {
            let listener = TcpListener::bind((ip, 0)).expect("bind");
            let server = listener.local_addr().expect("address");
            let client = connect_from_own_port(server);
            let port = client.local_addr().expect("address").port();
            assert_eq!(outgoing_connection(SocketAddr::new(ip, port)), Some(server));
            assert_eq!(outgoing_connection(server), None, "a listener");
        }
    }

    /// Uses a made-up table line instead of /proc, because another program might use the same port
    /// at another address.
    #[test]
    fn a_connection_from_one_address_occupies_the_port_of_all_addresses() {
        let host = format!("{:08X}", u32::from_ne_bytes([192, 0, 2, 1]));
        let peer_of = |address: &str| {
            let line = format!("0: {host}:14A0 {host}:0050 01");
            find(address.parse().expect("an address"), [line].into_iter())
        };
        let peer = "192.0.2.1:80".parse().ok();
        assert_eq!(peer_of("0.0.0.0:5280"), peer);
        assert_eq!(peer_of("[::]:5280"), peer);
        assert_eq!(peer_of("192.0.2.2:5280"), None);
        assert_eq!(peer_of("0.0.0.0:5281"), None);
    }
}
