//! Connections in every state. Each checks all of its bytes.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use super::{
    BOTH_ENDS, BOTH_ENDS_6, CLIENT_6, ECHO, Ends, ONE_SLOT, Scene, VIRTUAL, VIRTUAL_6, server_of,
};
use crate::support::bulk::{self, Pattern};
use crate::support::client::{self, StreamEnd};
use crate::support::host::Host;
use crate::support::traffic::{Traffic, rest};
use crate::support::wait::{eventually, eventually_some};

const PIECE: usize = 64 * 1024;

/// Goes on until [`Load::finish`].
#[derive(Default)]
pub struct Load {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    /// How many pieces each busy side has sent.
    pieces: Vec<Arc<AtomicU64>>,
    /// What the waiting connections do at the end.
    checks: Vec<Check>,
    short: Traffic,
}

type Check = Box<dyn FnOnce(&Scene)>;

impl Load {
    /// All kinds: by IPv4 from this client, by IPv6, and from one family to the other.
    pub fn mixed(scene: &Scene, from: (&Host, IpAddr)) -> Load {
        let mut load = Load::waiting(scene, from);
        let six = (&scene.cluster.network.clients, CLIENT_6);
        load.add_waiting(scene, six, BOTH_ENDS_6);
        load.idle(scene.open_from(six, BOTH_ENDS));
        load.busy(scene.open_from(from, BOTH_ENDS));
        load.busy(scene.open_from(six, BOTH_ENDS_6));
        let (host, ip) = from;
        load.short = host.run(move || {
            let mut traffic = Traffic::new();
            traffic.spawn(move || {
                // A client's first packets may all fall into pauses. Once connected, it is served.
                let served = client::talk(ip, (VIRTUAL, ECHO).into());
                assert!(
                    !served
                        .as_ref()
                        .is_err_and(|it| it.kind() != ErrorKind::TimedOut),
                    "{served:?}"
                );
                rest();
            });
            traffic
        });
        load
    }

    /// Those that take no CPU time.
    pub fn waiting(scene: &Scene, from: (&Host, IpAddr)) -> Load {
        let mut load = Load::default();
        load.add_waiting(scene, from, BOTH_ENDS);
        load.queued(scene, from);
        load
    }

    fn add_waiting(&mut self, scene: &Scene, from: (&Host, IpAddr), port: u16) {
        let open = || scene.open_from(from, port);
        self.idle(open());
        self.stalled(open());
        for is_client_first in [true, false] {
            self.half_closed(open(), is_client_first);
        }
        for is_upload in [true, false] {
            self.closed_with_unread_bytes(open(), is_upload);
        }
        for _ in 0..4 {
            self.udp(scene, from, port); // for both workers
        }
    }

    fn at_the_end(&mut self, check: impl FnOnce() + 'static) {
        self.checks.push(Box::new(|_| check()));
    }

    fn idle(&mut self, Ends { client, server }: Ends) {
        self.at_the_end(move || {
            send_and_end(&client, &server);
            send_and_end(&server, &client);
        });
    }

    fn busy(&mut self, Ends { client, server }: Ends) {
        for (from, to) in [(&client, &server), (&server, &client)] {
            let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
            let (is_over, pieces) = (Arc::clone(&self.is_over), Arc::<AtomicU64>::default());
            self.pieces.push(Arc::clone(&pieces));
            self.threads.push(spawn(move || {
                let reader = spawn(move || bulk::receive_to_end(&to, 1));
                let mut pattern = Pattern::new(1);
                while !is_over.load(Ordering::Relaxed) {
                    bulk::send_on(&from, &mut pattern, PIECE as u64).unwrap();
                    pieces.fetch_add(1, Ordering::Relaxed);
                    rest();
                }
                from.shutdown(Shutdown::Write).unwrap();
                assert_eq!(
                    reader.join().unwrap(),
                    (pattern.position(), StreamEnd::Finished)
                );
            }));
        }
    }

    /// Nobody reads, and all buffers are full.
    fn stalled(&mut self, Ends { client, server }: Ends) {
        let sent = [fill(&client), fill(&server)];
        self.at_the_end(move || {
            client.shutdown(Shutdown::Write).unwrap();
            server.shutdown(Shutdown::Write).unwrap();
            assert_gets(&server, sent[0]);
            assert_gets(&client, sent[1]);
        });
    }

    fn half_closed(&mut self, Ends { client, server }: Ends, is_client_first: bool) {
        let (first, second) = if is_client_first {
            (client, server)
        } else {
            (server, client)
        };
        send_and_end(&first, &second);
        self.at_the_end(move || send_and_end(&second, &first));
    }

    /// Both have ended their streams, but one has not read all: the proxy has it.
    fn closed_with_unread_bytes(&mut self, Ends { client, server }: Ends, is_upload: bool) {
        let (reader, writer) = if is_upload {
            (server, client)
        } else {
            (client, server)
        };
        send_and_end(&reader, &writer);
        bulk::send(&writer, 1, 300_000).unwrap();
        drop(writer);
        self.at_the_end(move || assert_gets(&reader, 300_000));
    }

    /// The second client waits for the only slot.
    fn queued(&mut self, scene: &Scene, from: (&Host, IpAddr)) {
        let first = scene.open_from(from, ONE_SLOT);
        let second = scene.connect_from(from, ONE_SLOT);
        bulk::send(&second, 1, 100).unwrap();
        second.shutdown(Shutdown::Write).unwrap();
        self.checks.push(Box::new(move |scene| {
            let listener = scene.listeners.last().unwrap();
            assert!(listener.accept().is_err(), "the limit still holds");
            send_and_end(&first.client, &first.server);
            send_and_end(&first.server, &first.client);
            let server = scene.accept(ONE_SLOT);
            assert_gets(&server, 100);
            send_and_end(&server, &second);
        }));
    }

    fn udp(&mut self, scene: &Scene, (host, ip): (&Host, IpAddr), port: u16) {
        let server = scene.cluster.network.servers.run(move || {
            let socket = socket2::Socket::new(
                socket2::Domain::for_address(server_of(port)),
                socket2::Type::DGRAM,
                None,
            )
            .unwrap();
            socket.set_reuse_address(true).unwrap();
            socket.bind(&server_of(port).into()).unwrap();
            UdpSocket::from(socket)
        });
        let client = host.run(move || UdpSocket::bind((ip, 0))).unwrap();
        client
            .connect((if ip.is_ipv4() { VIRTUAL } else { VIRTUAL_6 }, port))
            .unwrap();
        // From now on this socket gets only this session, and only from its port.
        server.connect(deliver(&client, &server)).unwrap();
        deliver(&server, &client);
        self.at_the_end(move || {
            deliver(&server, &client);
            deliver(&client, &server);
        });
    }

    /// Waits until all busy and short connections go on. A sender doubles its wait each time that a
    /// repeated packet meets another pause.
    pub fn await_progress(&self) {
        let counts = || {
            let pieces = self.pieces.iter().map(|it| it.load(Ordering::Relaxed));
            Vec::from_iter(pieces.chain([self.short.exchanges()]))
        };
        let before = counts();
        eventually("all connections go on", || {
            counts()
                .iter()
                .zip(&before)
                .all(|(now, before)| *now >= before + 3)
        });
    }

    /// Ends all connections; panics if one of them was harmed.
    pub fn finish(mut self, scene: &Scene) {
        self.is_over.store(true, Ordering::Relaxed);
        std::mem::take(&mut self.short).finish();
        self.threads.drain(..).for_each(|it| it.join().unwrap());
        self.checks.drain(..).for_each(|check| check(scene));
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// Sends datagrams until one arrives. Returns its source.
fn deliver(from: &UdpSocket, to: &UdpSocket) -> SocketAddr {
    to.set_read_timeout(Some(Duration::from_millis(300)))
        .unwrap();
    eventually_some("a datagram arrives", || {
        from.send(b"datagram").ok()?;
        to.recv_from(&mut [0; 8]).ok().map(|(_, source)| source)
    })
}

pub fn send_and_end(from: &TcpStream, to: &TcpStream) {
    bulk::send(from, 1, 5_000).unwrap();
    from.shutdown(Shutdown::Write).unwrap();
    assert_gets(to, 5_000);
}

fn assert_gets(mut stream: &TcpStream, length: u64) {
    bulk::receive(stream, 1, length).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
}

/// Writes until nothing more is taken. Returns how much.
fn fill(mut stream: &TcpStream) -> u64 {
    let (mut pattern, mut piece, mut refusals) = (Pattern::new(1), &[][..], 0);
    stream.set_nonblocking(true).unwrap();
    while refusals < 5 {
        if piece.is_empty() {
            piece = pattern.take(PIECE);
        }
        match stream.write(piece) {
            Ok(length) => (piece, refusals) = (&piece[length..], 0),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::WouldBlock);
                refusals += 1;
                sleep(Duration::from_millis(20));
            }
        }
    }
    stream.set_nonblocking(false).unwrap();
    pattern.position() - piece.len() as u64
}
