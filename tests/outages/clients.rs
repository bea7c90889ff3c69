//! One request in each protocol. The result is the server that has answered it.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Mutex;
use std::time::Duration;

use crate::support::{client, real};

/// How long a client waits for an answer while a server fails.
pub const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the number of the server.
pub type Ask = fn(&Client<'_>) -> Option<usize>;

pub struct Client<'a> {
    /// Its address and its keys follow from it.
    pub id: u32,
    pub to: SocketAddr,
    pub servers: &'a [&'a str],
    pub timeout: Duration,
    /// If this is given, the client leaves its answered connection open, and puts it here.
    pub kept: Option<&'a Mutex<Vec<TcpStream>>>,
}

impl Client<'_> {
    fn address(&self) -> Ipv4Addr {
        if self.servers.contains(&&*self.to.ip().to_string()) {
            return Ipv4Addr::UNSPECIFIED; // a loopback address cannot reach a server directly
        }
        Ipv4Addr::from(u32::from(Ipv4Addr::new(127, 1, 0, 1)) + self.id)
    }

    fn server_in(&self, answer: &[u8]) -> Option<usize> {
        let answer = String::from_utf8_lossy(answer);
        self.servers.iter().position(|it| answer.contains(it))
    }

    pub fn connect(&self) -> Option<TcpStream> {
        let stream = client::connect(self.address().into(), self.to).ok()?;
        stream.set_read_timeout(Some(self.timeout)).unwrap();
        Some(stream)
    }

    pub fn over_tcp(&self, request: &[u8]) -> Option<usize> {
        let mut stream = self.connect()?;
        stream.write_all(request).ok()?;
        let (mut answer, mut length) = ([0; 4096], 0);
        while self.server_in(&answer[..length]).is_none() {
            length += stream
                .read(&mut answer[length..])
                .ok()
                .filter(|&it| it > 0)?;
        }
        if let Some(kept) = self.kept {
            kept.lock().unwrap().push(stream);
        }
        self.server_in(&answer[..length])
    }

    fn over_udp(&self, request: &[u8]) -> Option<usize> {
        let socket = UdpSocket::bind((self.address(), 0)).unwrap();
        socket.set_read_timeout(Some(self.timeout)).unwrap();
        socket.send_to(request, self.to).unwrap();
        let mut answer = [0; 512];
        let length = socket.recv(&mut answer).ok()?;
        self.server_in(&answer[..length])
    }
}

pub fn greeting(client: &Client<'_>) -> Option<usize> {
    client.over_tcp(b"")
}

pub fn http(client: &Client<'_>) -> Option<usize> {
    client.over_tcp(b"GET / HTTP/1.1\r\nHost: www.example.net\r\n\r\n")
}

/// Clients with an even id visit one site, the others another.
pub fn https(client: &Client<'_>) -> Option<usize> {
    let site = ["lab", "www"][client.id as usize % 2];
    let mut curl = real::curl(
        client.address().into(),
        &format!("https://{site}.example.net/"),
    );
    curl.args(["--insecure", "--connect-to", &format!("::{}", client.to)]);
    curl.args(["--max-time", &client.timeout.as_secs().to_string()]);
    client.server_in(&real::outcome(curl).stdout)
}

pub fn licence(client: &Client<'_>) -> Option<usize> {
    let port = std::io::read_to_string(client.connect()?)
        .ok()?
        .parse()
        .ok()?;
    greeting(&Client {
        to: (client.to.ip(), port).into(),
        ..*client
    })
}

pub fn redis_read(client: &Client<'_>) -> Option<usize> {
    client.over_tcp(b"CONFIG GET bind\r\n")
}

pub fn redis_write(client: &Client<'_>) -> Option<usize> {
    client.over_tcp(b"MULTI\r\nSET colour red\r\nCONFIG GET bind\r\nEXEC\r\n")
}

pub fn sql_read(client: &Client<'_>) -> Option<usize> {
    sql(client, "select inet_server_addr()")
}

/// Only a primary gives out transaction ids.
pub fn sql_write(client: &Client<'_>) -> Option<usize> {
    sql(client, "select txid_current(), inet_server_addr()")
}

pub fn sql(client: &Client<'_>, query: &str) -> Option<usize> {
    let login = b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0";
    let logout: &[u8] = if client.kept.is_some() {
        b""
    } else {
        b"X\0\0\0\x04"
    };
    let length = (query.len() as u32 + 5).to_be_bytes();
    client.over_tcp(&[&login[..], b"Q", &length, query.as_bytes(), b"\0", logout].concat())
}

/// Subscribes to a retained message.
pub fn mqtt(client: &Client<'_>) -> Option<usize> {
    let connect = format!("\x10\x14\0\x04MQTT\x04\x02\0\0\0\x08{:08}", client.id);
    client.over_tcp(&[connect.as_bytes(), b"\x82\x09\0\x01\0\x04name\0"].concat())
}

/// An Access-Request with User-Name and Calling-Station-Id.
pub fn radius(client: &Client<'_>) -> Option<usize> {
    client
        .over_udp(format!("\x01\x01\0\x24{0:016}\x01\x06user\x1f\x0a{0:08}", client.id).as_bytes())
}

pub fn dns(client: &Client<'_>) -> Option<usize> {
    client.over_udp(b"id\x01\0\0\x01\0\0\0\0\0\0\x03who\x04test\0\0\x10\0\x01")
}

/// A request to delete `cn=x`, which gets a referral.
pub fn ldap(client: &Client<'_>) -> Option<usize> {
    client.over_tcp(b"\x30\x09\x02\x01\x01\x4a\x04cn=x")
}
