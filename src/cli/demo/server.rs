//! A small demo server. It responds to HTTP requests with its name, and echoes any other input line
//! by line.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::util::threads;

/// The maximum number of connections that one demo server serves at once. Further connections wait.
const MAX_CONNECTIONS: usize = 64;

/// A client that has sent nothing for this long after connecting gets a greeting, because it is
/// probably a person using `nc`.
const GREET_AFTER: Duration = Duration::from_millis(500);

/// An echo connection is closed after this long without data.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);

/// The timeout for each read of an HTTP request, and for each write to the client.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum size of an HTTP request line and headers together.
const MAX_HEAD_BYTES: usize = 16 * 1024;

/// The pause after a failed accept, for example when file descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A demo server that listens on one port.
#[derive(Clone, Debug)]
pub(super) struct Server {
    /// The server's name, which appears in its responses.
    pub name: String,
    /// The port of the proxy that forwards to this server.
    pub port: u16,
}

/// The protocol that a client uses, as detected from its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http,
    Lines,
    /// Too few bytes have arrived to detect the protocol.
    Unknown,
}

impl Server {
    /// Binds `address` and serves it in a new thread until the process exits.
    pub fn start(self, address: SocketAddr) -> io::Result<()> {
        let listener = TcpListener::bind(address)?;
        threads::spawn_new(&format!("demo-{}", self.name), move || {
            self.accept_all(&listener)
        })?;
        Ok(())
    }

    fn accept_all(&self, listener: &TcpListener) {
        let (slots, used) = bounded(MAX_CONNECTIONS);
        loop {
            match listener.accept() {
                Ok((stream, _)) => self.serve(stream, &slots, &used),
                Err(error) => {
                    log::debug!("{} cannot accept: {error}", self.name);
                    thread::sleep(ACCEPT_RETRY);
                }
            }
        }
    }

    /// Serves the connection in its own thread. First waits until fewer than `MAX_CONNECTIONS`
    /// connections are being served.
    fn serve(&self, stream: TcpStream, slots: &Sender<()>, used: &Receiver<()>) {
        if slots.send(()).is_err() {
            return;
        }
        let (server, slot) = (self.clone(), used.clone());
        let spawned = threads::spawn_new(&format!("demo-{}", self.name), move || {
            if let Err(error) = server.respond(&stream) {
                log::debug!("{}: a connection failed: {error}", server.name);
            }
            let _ = slot.try_recv();
        });
        if let Err(error) = spawned {
            log::warn!("{} cannot serve a connection: {error}", self.name);
            let _ = used.try_recv();
        }
    }

    fn respond(&self, stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
        let mut received = Vec::new();
        while protocol(&received) == Protocol::Unknown {
            stream.set_read_timeout(Some(if received.is_empty() {
                GREET_AFTER
            } else {
                REQUEST_TIMEOUT
            }))?;
            match receive(stream, &mut received) {
                Ok(0) => break,
                Ok(_) => {}
                Err(error) if is_timeout(&error) => break,
                Err(error) => return Err(error),
            }
        }
        match protocol(&received) {
            Protocol::Http => self.respond_http(stream, received),
            Protocol::Lines | Protocol::Unknown => self.echo(stream, &received),
        }
    }

    fn respond_http(&self, mut stream: &TcpStream, mut received: Vec<u8>) -> io::Result<()> {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let is_whole = |head: &[u8]| head.windows(4).any(|end| end == b"\r\n\r\n");
        while !is_whole(&received) {
            if received.len() > MAX_HEAD_BYTES || receive(stream, &mut received)? == 0 {
                return Ok(());
            }
        }
        stream.write_all(self.response(received.starts_with(b"HEAD ")).as_bytes())?;
        // Read and discard the rest of the request. Closing with unread bytes would reset the
        // connection, and the client could lose the response.
        stream.shutdown(Shutdown::Write)?;
        io::copy(&mut stream.take(1 << 20), &mut io::sink()).map(drop)
    }

    fn response(&self, head_only: bool) -> String {
        let body = format!("{}: hello from port {}\n", self.name, self.port);
        let length = body.len();
        format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\n\
             Content-Length: {length}\r\nServer: tcpffee-demo-{}\r\nConnection: close\r\n\r\n{}",
            self.name,
            if head_only { "" } else { &body },
        )
    }

    fn echo(&self, mut stream: &TcpStream, received: &[u8]) -> io::Result<()> {
        let (name, port) = (&self.name, self.port);
        let greeting = format!("{name}: hello from port {port}; type something\n");
        stream.write_all(greeting.as_bytes())?;
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        let mut buffer = [0; 4_096];
        let mut at_line_start = true;
        let mut piece = received.to_vec();
        loop {
            let prompt = format!("{name}> ");
            stream.write_all(&with_prompt(&piece, prompt.as_bytes(), &mut at_line_start))?;
            match (&mut stream).read(&mut buffer)? {
                0 => return Ok(()),
                count => piece = buffer[..count].to_vec(),
            }
        }
    }
}

/// Reads once and appends the bytes to `received`.
fn receive(mut stream: &TcpStream, received: &mut Vec<u8>) -> io::Result<usize> {
    let mut buffer = [0; 4_096];
    let count = stream.read(&mut buffer)?;
    received.extend_from_slice(&buffer[..count]);
    Ok(count)
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

fn protocol(received: &[u8]) -> Protocol {
    const METHODS: [&[u8]; 7] = [
        b"GET ",
        b"HEAD ",
        b"POST ",
        b"PUT ",
        b"DELETE ",
        b"OPTIONS ",
        b"PATCH ",
    ];
    if METHODS.iter().any(|method| received.starts_with(method)) {
        return Protocol::Http;
    }
    match METHODS.iter().any(|method| method.starts_with(received)) {
        true => Protocol::Unknown,
        false => Protocol::Lines,
    }
}

/// Returns `bytes` with `prompt` inserted at the start of each line. `at_line_start` tracks across
/// calls whether the next byte begins a line.
fn with_prompt(bytes: &[u8], prompt: &[u8], at_line_start: &mut bool) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes.len() + prompt.len());
    for &byte in bytes {
        if *at_line_start {
            text.extend_from_slice(prompt);
        }
        text.push(byte);
        *at_line_start = byte == b'\n';
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_bytes_show_the_protocol() {
        for (received, expected) in [
            ("", Protocol::Unknown),
            ("G", Protocol::Unknown),
            ("GET ", Protocol::Http),
            ("GET / HTTP/1.1\r\n", Protocol::Http),
            ("POST /x", Protocol::Http),
            ("GETAWAY", Protocol::Lines),
            ("hello\n", Protocol::Lines),
            ("\n", Protocol::Lines),
        ] {
            assert_eq!(protocol(received.as_bytes()), expected, "{received:?}");
        }
    }

    #[test]
    fn every_line_gets_the_prompt_however_it_is_split() {
        for cut in 0..=8 {
            let mut at_line_start = true;
            let (one, two) = b"ab\n\ncd\ne".split_at(cut);
            let mut text = with_prompt(one, b"> ", &mut at_line_start);
            text.extend(with_prompt(two, b"> ", &mut at_line_start));
            assert_eq!(text, b"> ab\n> \n> cd\n> e", "cut at {cut}");
        }
    }

    fn server() -> SocketAddr {
        let server = Server {
            name: "birch".to_owned(),
            port: 5280,
        };
        let free = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        server.start(free).unwrap();
        free
    }

    fn ask(request: &str) -> String {
        let mut stream = TcpStream::connect(server()).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    #[test]
    fn an_http_response_has_the_name() {
        let answer = ask("GET / HTTP/1.1\r\nHost: x\r\n\r\n");
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        assert!(
            head.contains(&format!("Content-Length: {}", body.len())),
            "{head}"
        );
        assert_eq!(body, "birch: hello from port 5280\n");
        assert!(ask("HEAD / HTTP/1.0\r\n\r\n").ends_with("\r\n\r\n"));
    }

    #[test]
    fn lines_are_repeated_with_the_name() {
        let answer = ask("one\ntwo\n");
        assert!(
            answer.starts_with("birch: hello from port 5280"),
            "{answer}"
        );
        assert!(answer.ends_with("\nbirch> one\nbirch> two\n"), "{answer}");
    }

    #[test]
    fn a_silent_client_gets_a_greeting() {
        let mut stream = TcpStream::connect(server()).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        let mut first = [0; 6];
        stream.read_exact(&mut first).unwrap();
        assert_eq!(&first, b"birch:");
    }
}
