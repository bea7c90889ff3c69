//! UDP servers behind the proxy, and clients in front of it.

use std::net::{IpAddr, Shutdown, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::net::{RecvFlags, recvfrom};
use socket2::SockRef;

use super::PATIENCE;

/// A server answers this with its name.
pub const WHO: &[u8] = b"who";
/// A server does not answer a datagram that begins with this. It echoes all others.
pub const ONE_WAY: &[u8] = b"one-way";

/// The sender and the bytes of a datagram.
pub type Arrival = (SocketAddr, Vec<u8>);

/// A server on some ports. They are closed at drop.
#[derive(Debug)]
pub struct UdpServer {
    arrivals: Arc<Mutex<Vec<Arrival>>>,
    is_frozen: Arc<AtomicBool>,
    sockets: Vec<(Arc<UdpSocket>, JoinHandle<()>)>,
}

impl UdpServer {
    pub fn start(name: &str, ip: impl Into<IpAddr>, ports: &[u16]) -> UdpServer {
        let (ip, arrivals) = (ip.into(), Arc::<Mutex<Vec<Arrival>>>::default());
        let is_frozen = Arc::<AtomicBool>::default();
        let serve = |&port: &u16| {
            let socket = Arc::new(bind(ip, port));
            let (name, arrivals, own) = (name.to_owned(), arrivals.clone(), socket.clone());
            let is_frozen = Arc::clone(&is_frozen);
            let thread = std::thread::spawn(move || {
                while let Some((sender, bytes)) = receive(&own) {
                    arrivals.lock().unwrap().push((sender, bytes.clone()));
                    if !bytes.starts_with(ONE_WAY) && !is_frozen.load(Ordering::Relaxed) {
                        let answer = if bytes == WHO {
                            name.as_bytes()
                        } else {
                            &bytes
                        };
                        own.send_to(answer, sender).unwrap();
                    }
                }
            });
            (socket, thread)
        };
        let sockets = ports.iter().map(serve).collect();
        UdpServer {
            arrivals,
            is_frozen,
            sockets,
        }
    }

    /// From now on it answers nothing. Its ports stay open.
    pub fn freeze(&self) {
        self.is_frozen.store(true, Ordering::Relaxed);
    }

    /// How often these bytes have arrived.
    pub fn count(&self, bytes: &[u8]) -> usize {
        let arrivals = self.arrivals.lock().unwrap();
        arrivals.iter().filter(|(_, got)| got == bytes).count()
    }

    /// All datagrams so far.
    pub fn arrivals(&self) -> Vec<Arrival> {
        self.arrivals.lock().unwrap().clone()
    }

    /// The addresses that they came from, in the order of their first datagrams.
    pub fn senders(&self) -> Vec<SocketAddr> {
        let mut seen = std::collections::HashSet::new();
        let all = self.arrivals().into_iter().map(|(sender, _)| sender);
        all.filter(|&sender| seen.insert(sender)).collect()
    }

    /// Sends a datagram from its first port.
    pub fn send_to(&self, bytes: &[u8], to: SocketAddr) {
        self.sockets[0].0.send_to(bytes, to).unwrap();
    }
}

impl Drop for UdpServer {
    fn drop(&mut self) {
        for (socket, thread) in self.sockets.drain(..) {
            // It reports that the socket is not connected, and wakes the reader all the same.
            let _ = SockRef::from(&*socket).shutdown(Shutdown::Read);
            let _ = thread.join();
        }
    }
}

/// One session. It receives only from the address that it writes to.
#[derive(Debug)]
pub struct UdpClient(pub UdpSocket);

impl UdpClient {
    pub fn new(from: impl Into<IpAddr>, to: impl Into<SocketAddr>) -> UdpClient {
        let socket = bind(from.into(), 0);
        socket.connect(to.into()).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        UdpClient(socket)
    }

    pub fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    #[track_caller]
    pub fn send(&self, bytes: &[u8]) {
        self.0.send(bytes).unwrap();
    }

    #[track_caller]
    pub fn receive(&self) -> Vec<u8> {
        self.try_receive().expect("a datagram arrives")
    }

    /// The next datagram, or `None` after a timeout or an error.
    pub fn try_receive(&self) -> Option<Vec<u8>> {
        Some(receive(&self.0)?.1)
    }

    /// The name of its server.
    #[track_caller]
    pub fn ask(&self) -> String {
        self.send(WHO);
        String::from_utf8(self.receive()).unwrap()
    }

    /// The same, if an answer comes soon.
    pub fn try_ask(&self) -> Option<String> {
        self.0
            .set_read_timeout(Some(Duration::from_millis(200)))
            .unwrap();
        let answer = self.0.send(WHO).ok().and_then(|_| self.try_receive());
        self.0.set_read_timeout(Some(PATIENCE)).unwrap();
        answer.map(|name| String::from_utf8(name).unwrap())
    }
}

fn bind(ip: IpAddr, port: u16) -> UdpSocket {
    let socket = UdpSocket::bind((ip, port)).unwrap();
    SockRef::from(&socket)
        .set_recv_buffer_size(1 << 20)
        .unwrap();
    socket
}

fn receive(socket: &UdpSocket) -> Option<Arrival> {
    let mut buffer = vec![0; 65_536];
    let read = || recvfrom(socket, &mut buffer[..], RecvFlags::empty());
    let (length, _, sender) = retry_on_intr(read).ok()?;
    Some((sender?.try_into().ok()?, buffer[..length].to_vec()))
}
