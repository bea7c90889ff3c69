//! A stream whose FIN has arrived is delivered whole, however long its receiver pauses. A cut stream
//! never looks complete.

mod groups; // queues, drains, dead servers and leases
mod real_timers; // compared with direct connections, for minutes
mod rules;

use std::net::{Shutdown, SocketAddr};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, SockAddr, SockFilter, Socket, Type};
use tempfile::TempDir;

use crate::support::client::{self, StreamEnd};
use crate::support::proxy::{ProxyFiles, binary};
use crate::support::{AddressBlock, Proxy, Settings, bulk, eventually, netns, process};

/// The proxy's ports for a server on TCP, and for one on a Unix socket.
const TCP_PORT: u16 = 5280;
const UNIX_PORT: u16 = 5281;
const SEED: u64 = 7;
/// The receive buffer of clients and servers. A transfer is larger, so it waits in the proxy.
const RECEIVE_BUFFER: usize = 16 * 1024;
/// A transfer of this size fits into the proxy's send buffer.
pub const SMALL: u64 = 60_000;
/// Most of a transfer of this size waits in the proxy's receive buffer.
pub const LARGE: u64 = 800_000;
/// A pause that outlasts the reset of a closed sender under [`shorten_timers`], and the 5 s for
/// which a receiver may pause in a cut stream.
pub const PAUSE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Download,
    Upload,
    UnixDownload,
    UnixUpload,
}

/// How a sender leaves after its last byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leaving {
    Closes,
    ResetsAfterFin,
    VanishesAfterFin,
    ResetsWithoutFin,
}

/// A sender has sent `size` bytes and has left. The receiver has read nothing yet.
pub struct Transfer {
    name: String,
    pub receiver: Socket,
    size: u64,
    /// The socket of a vanished sender stays open, because a close would send packets.
    _vanished: Option<Socket>,
}

impl Transfer {
    pub fn start([sender, receiver]: [Socket; 2], size: u64, leaving: Leaving) -> Transfer {
        let addresses = [&sender, &receiver].map(|it| it.local_addr().unwrap().as_socket());
        bulk::send(&sender, SEED, size).unwrap();
        if leaving != Leaving::ResetsWithoutFin {
            sender.shutdown(Shutdown::Write).unwrap();
        }
        wait_acknowledged(&sender);
        match leaving {
            Leaving::Closes => {}
            Leaving::VanishesAfterFin => vanish(&sender),
            Leaving::ResetsAfterFin | Leaving::ResetsWithoutFin => {
                sender.set_linger(Some(Duration::ZERO)).unwrap();
            }
        }
        Transfer {
            name: format!("{size} bytes, {leaving:?}, {addresses:?}"),
            receiver,
            size,
            _vanished: (leaving == Leaving::VanishesAfterFin).then_some(sender),
        }
    }

    fn receive(&self) -> (u64, StreamEnd) {
        bulk::receive_to_end(&self.receiver, SEED)
    }

    #[track_caller]
    pub fn expect_whole(&self) {
        let whole = (self.size, StreamEnd::Finished);
        assert_eq!(self.receive(), whole, "{}", self.name);
    }

    #[track_caller]
    fn expect_cut(&self) {
        assert_eq!(self.receive().1, StreamEnd::Reset, "{}", self.name);
    }

    /// Returns whether a reset has reached the receiver.
    pub fn is_reset(&self) -> bool {
        let mut polled = [PollFd::new(&self.receiver, PollFlags::empty())];
        poll(&mut polled, Some(&Timespec::default())).unwrap();
        polled[0].revents().contains(PollFlags::ERR)
    }
}

/// Waits until the peer has acknowledged all bytes and the FIN. Returns at once for a Unix socket.
fn wait_acknowledged(socket: &Socket) {
    let address = |end: std::io::Result<SockAddr>| end.ok()?.as_socket();
    if let Some((local, peer)) = address(socket.local_addr()).zip(address(socket.peer_addr())) {
        eventually("the proxy has acknowledged everything", || {
            process::queues(local, peer).is_none_or(|(unsent, _)| unsent == 0)
        });
    }
}

/// Drops every packet that arrives for this socket, as if its host had lost power.
fn vanish(socket: &Socket) {
    let drop_all = SockFilter::new(libc::BPF_RET as u16, 0, 0, 0);
    socket.attach_filter(&[drop_all]).unwrap();
}

/// Makes the calling thread's network namespace forget a closed connection after 1 s, and gives its
/// sockets the buffers that [`SMALL`] and [`LARGE`] expect.
pub fn shorten_timers() {
    netns::sysctl("net.ipv4.tcp_fin_timeout", "1");
    netns::sysctl("net.ipv4.tcp_rmem", "4096 4194304 4194304");
    netns::sysctl("net.ipv4.tcp_wmem", "4096 262144 262144");
}

/// A proxy in the calling thread's network namespace. The test has both ends of each connection.
pub struct Rig {
    block: AddressBlock,
    settings: Settings,
    pub proxy: Proxy,
    tcp_server: Socket,
    unix_server: Socket,
    _directory: TempDir,
}

impl Rig {
    /// Starts a proxy whose first keep-alive probe finds a closed connection forgotten.
    fn start(change: impl FnOnce(Settings, &AddressBlock) -> Settings) -> Rig {
        shorten_timers();
        Rig::of_program(binary(), |it, block| {
            change(it.set("tcp_keepalive", 2), block)
        })
    }

    pub fn of_program(
        program: &Path,
        change: impl FnOnce(Settings, &AddressBlock) -> Settings,
    ) -> Rig {
        let (block, directory) = (AddressBlock::claim(), tempfile::tempdir().unwrap());
        let address = SocketAddr::from((block.backend(0), TCP_PORT));
        let tcp_server = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        tcp_server.set_recv_buffer_size(RECEIVE_BUFFER).unwrap();
        tcp_server.bind(&address.into()).unwrap();
        tcp_server.listen(128).unwrap();
        let path = directory.path().join("server");
        let unix_server = UnixListener::bind(&path).unwrap().into();
        let portmap = [
            (TCP_PORT, address.to_string()),
            (UNIX_PORT, format!("unix:{}", path.display())),
        ];
        let settings = Settings::new(&block).ports(&[TCP_PORT, UNIX_PORT]);
        let settings = change(settings.group_ports(0, &portmap), &block);
        let files = ProxyFiles::new();
        let installed = files.install(program);
        let builder = Proxy::builder(&settings).state(&files);
        let proxy = builder.program(&installed).start();
        Rig {
            block,
            settings,
            proxy,
            tcp_server,
            unix_server,
            _directory: directory,
        }
    }

    fn connect_to(&self, address: SocketAddr) -> Socket {
        let small = |socket: &Socket| socket.set_recv_buffer_size(RECEIVE_BUFFER);
        let stream = client::connect_with(self.block.client(0), address, small);
        stream.unwrap().into()
    }

    /// Connects through the proxy. Returns the sender's end, and the receiver's end.
    pub fn connect(&self, way: Way) -> [Socket; 2] {
        let (port, listener) = match way {
            Way::Download | Way::Upload => (TCP_PORT, &self.tcp_server),
            Way::UnixDownload | Way::UnixUpload => (UNIX_PORT, &self.unix_server),
        };
        let client = self.connect_to(self.block.listener(port));
        way.ends(client, accept(listener))
    }

    pub fn transfer(&self, way: Way, size: u64, leaving: Leaving) -> Transfer {
        Transfer::start(self.connect(way), size, leaving)
    }

    /// Starts a small and a large transfer in each way in which a sender can reset.
    pub fn transfers(&self, leaving: Leaving) -> Vec<Transfer> {
        let ways = [Way::Download, Way::Upload, Way::UnixUpload];
        let cases = ways.iter().flat_map(|&it| [(it, SMALL), (it, LARGE)]);
        Vec::from_iter(cases.map(|(way, size)| self.transfer(way, size, leaving)))
    }

    /// Waits until `count` sessions have ended, and returns their end reasons, sorted.
    fn ends(&self, count: usize) -> Vec<String> {
        let sessions = self.proxy.log.wait_sessions(count, "all ended", |_| true);
        let mut ends = Vec::from_iter(sessions.into_iter().map(|it| it.end));
        ends.sort();
        ends
    }
}

impl Way {
    /// Returns the sender's end, and the receiver's end.
    fn ends(self, client: Socket, server: Socket) -> [Socket; 2] {
        match self {
            Way::Download | Way::UnixDownload => [server, client],
            Way::Upload | Way::UnixUpload => [client, server],
        }
    }
}

fn accept(listener: &Socket) -> Socket {
    listener.set_read_timeout(Some(client::STALL)).unwrap();
    let (server, _) = listener.accept().unwrap();
    server.set_read_timeout(Some(client::STALL)).unwrap();
    server.set_write_timeout(Some(client::STALL)).unwrap();
    server
}
