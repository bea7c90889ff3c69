//! A client of the statistics server that can also send malformed requests.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};

use serde_json::Value;

use super::{client, named_service};

/// A response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status.
    pub status: u16,
    /// By name in lower case; the last one of several.
    pub headers: HashMap<String, String>,
    /// The body.
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// A header; empty if missing.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8(self.body.clone()).expect("the body is text")
    }

    /// The body as JSON.
    pub fn json(&self) -> Value {
        let parsed = serde_json::from_slice(&self.body);
        parsed.unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }
}

/// Sends a GET over a new connection.
pub fn get(server: SocketAddr, path: &str) -> HttpResponse {
    let path = named_service::path(path);
    let request = format!("GET {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\r\n");
    let answer = ask(server, request.as_bytes());
    let mut answer = answer.unwrap_or_else(|error| panic!("GET {path}: {error}"));
    if named_service::is_on()
        && let Ok(text) = str::from_utf8(&answer.body)
    {
        answer.body = named_service::output(text.to_owned()).into_bytes();
    }
    answer
}

/// Sends a GET that must succeed, and returns the JSON.
pub fn json(server: SocketAddr, path: &str) -> Value {
    let answer = get(server, path);
    assert_eq!(answer.status, 200, "GET {path}: {answer:?}");
    assert_eq!(answer.header("content-type"), "application/json", "{path}");
    answer.json()
}

/// Sends bytes over a new connection and reads the response.
pub fn ask(server: SocketAddr, request: &[u8]) -> io::Result<HttpResponse> {
    ask_from(server.ip(), server, request)
}

/// The same from a given address.
pub fn ask_from(from: IpAddr, server: SocketAddr, request: &[u8]) -> io::Result<HttpResponse> {
    let mut stream = client::connect(from, server)?;
    stream.write_all(request)?;
    let is_head = request.starts_with(b"HEAD ");
    read_answer(&mut stream, is_head)
}

/// Reads one response, and not a byte more.
pub fn read_answer(stream: &mut TcpStream, is_head: bool) -> io::Result<HttpResponse> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    let head = String::from_utf8(head).map_err(io::Error::other)?;
    let mut lines = head.lines();
    let status = lines
        .next()
        .and_then(|line| line.split(' ').nth(1)?.parse().ok());
    let headers: HashMap<String, String> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let length = headers
        .get("content-length")
        .and_then(|length| length.parse().ok());
    let length: usize = if is_head { 0 } else { length.unwrap_or(0) };
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok(HttpResponse {
        status: status.ok_or(io::ErrorKind::InvalidData)?,
        headers,
        body,
    })
}
