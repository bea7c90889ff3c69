//! Every byte that the proxy has acknowledged is delivered, however long its receiver pauses. A cut
//! stream never looks complete.

mod both_fins; // a receiver that has closed its own side, and pauses
mod early_resets; // clients that reset before their server is connected
mod given_up; // clients that reset after waiting in vain for a server
mod groups; // sticks, slots, drains, dead servers and leases
mod limits; // abandoned uploads that fill a limit on connections
mod random; // both ends act at random
mod real_timers; // compared with direct connections, for minutes
mod rules;
mod stop; // streams that are still waiting at the end of `shutdown_grace`

use std::io::Read;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, SockFilter, Socket, Type};
use tempfile::TempDir;

use crate::support::client::{self, StreamEnd};
use crate::support::proxy::{ProxyFiles, binary};
use crate::support::{AddressBlock, Proxy, Settings, bulk, eventually, http, netns};

/// The proxy's ports for a server on TCP, and for one on a Unix socket.
const TCP_PORT: u16 = 5280;
const UNIX_PORT: u16 = 5281;
const CHECKED_PORT: u16 = 5282;
const SEED: u64 = 7;
/// The receive buffer of clients and servers. A transfer is larger, so it waits in the proxy.
const RECEIVE_BUFFER: usize = 16 * 1024;
/// A transfer of this size fits into the proxy's send buffer.
pub const SMALL: u64 = 60_000;
/// Most of a transfer of this size waits in the proxy's receive buffer.
pub const LARGE: u64 = 800_000;
/// A pause that outlasts the reset of a closed sender under [`shorten_timers`], and the 5 s for
/// which a receiver may pause that has written too much to a gone sender.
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
    VanishesWithoutFin,
    /// The sender closes while a greeting is unread, so that its kernel sends a reset and no FIN.
    ClosesWithUnreadInput,
}

impl Leaving {
    fn sends_fin(self) -> bool {
        matches!(
            self,
            Leaving::Closes | Leaving::ResetsAfterFin | Leaving::VanishesAfterFin
        )
    }
}

/// A sender has sent `size` bytes and has left. The receiver has read nothing yet.
pub struct Transfer {
    name: String,
    pub receiver: Socket,
    size: u64,
    /// The end that the receiver must see after the last byte.
    end: StreamEnd,
    /// The socket of a vanished sender stays open, because a close would send packets.
    vanished: Option<Socket>,
}

impl Transfer {
    pub fn start([sender, receiver]: [Socket; 2], size: u64, leaving: Leaving) -> Transfer {
        let addresses = [&sender, &receiver].map(|it| it.local_addr().unwrap().as_socket());
        if leaving == Leaving::ClosesWithUnreadInput {
            receiver.send(b"hi").unwrap();
            (&sender).read_exact(&mut [0]).unwrap();
        }
        bulk::send(&sender, SEED, size).unwrap();
        if leaving.sends_fin() {
            sender.shutdown(Shutdown::Write).unwrap();
        }
        eventually("the proxy has acknowledged everything", || {
            unacknowledged(&sender) == 0
        });
        let vanished = match leaving {
            Leaving::Closes | Leaving::ClosesWithUnreadInput => None,
            Leaving::VanishesAfterFin | Leaving::VanishesWithoutFin => {
                vanish(&sender);
                Some(sender)
            }
            Leaving::ResetsAfterFin | Leaving::ResetsWithoutFin => {
                sender.set_linger(Some(Duration::ZERO)).unwrap();
                None
            }
        };
        // A Unix socket cannot be reset.
        let end = if leaving.sends_fin() || addresses[1].is_none() {
            StreamEnd::Finished
        } else {
            StreamEnd::Reset
        };
        Transfer {
            name: format!("{size} bytes, {leaving:?}, {addresses:?}"),
            receiver,
            size,
            end,
            vanished,
        }
    }

    /// Starts a transfer whose receiver has sent its own FIN, and whose sender closes.
    pub fn after_receivers_fin([sender, receiver]: [Socket; 2], size: u64) -> Transfer {
        greet(&receiver, &sender);
        receiver.shutdown(Shutdown::Write).unwrap();
        assert_eq!((&sender).read(&mut [0]).unwrap(), 0);
        Transfer::start([sender, receiver], size, Leaving::Closes)
    }

    fn receive(&self) -> (u64, StreamEnd) {
        bulk::receive_to_end(&self.receiver, SEED)
    }

    /// Expects all bytes, and then the end with which the sender has left.
    #[track_caller]
    pub fn expect_whole(&self) {
        assert_eq!(self.receive(), (self.size, self.end), "{}", self.name);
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

/// Sends one byte, and reads it at the other end.
fn greet(from: &Socket, mut to: &Socket) {
    from.send(b"?").unwrap();
    to.read_exact(&mut [0]).unwrap();
}

/// Returns how many of the written bytes the peer has not acknowledged; a FIN counts as one. A Unix
/// socket has none, because it writes straight into its peer's queue.
fn unacknowledged(socket: &Socket) -> u64 {
    if socket.local_addr().unwrap().is_unix() {
        return 0;
    }
    let mut count: libc::c_int = 0;
    // SAFETY: TIOCOUTQ writes one int to the pointer, which is valid for the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut count) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    count.try_into().unwrap()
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
    settings: Settings,
    pub proxy: Proxy,
    tcp_server: Socket,
    unix_server: Socket,
    _directory: TempDir,
    /// The addresses come last, so that they are released only after the sockets have closed.
    block: AddressBlock,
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
        tcp_server.set_reuse_address(true).unwrap();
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

    fn connect_to(&self, client: u32, address: SocketAddr) -> Socket {
        let small = |socket: &Socket| socket.set_recv_buffer_size(RECEIVE_BUFFER);
        let stream = client::connect_with(self.block.client(client), address, small);
        stream.unwrap().into()
    }

    /// Connects through the proxy. Returns the sender's end, and the receiver's end.
    pub fn connect(&self, way: Way) -> [Socket; 2] {
        self.connect_as(0, way)
    }

    fn connect_as(&self, client: u32, way: Way) -> [Socket; 2] {
        let (port, listener) = match way {
            Way::Download | Way::Upload => (TCP_PORT, &self.tcp_server),
            Way::UnixDownload | Way::UnixUpload => (UNIX_PORT, &self.unix_server),
        };
        let client = self.connect_to(client, self.block.listener(port));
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

    /// Returns the sum of all series of the metric `tcpffee_{name}`.
    fn metric(&self, name: &str) -> u64 {
        let page = http::get(self.proxy.statistics(), "/metrics").text();
        let series = page
            .lines()
            .filter_map(|it| it.strip_prefix("tcpffee_")?.strip_prefix(name));
        let values = series.filter(|it| it.starts_with([' ', '{']));
        values
            .map(|it| it.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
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
