//! Takes the place of systemd: receives what the process sends to `NOTIFY_SOCKET`.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use rustix::net::{RecvFlags, recv};

use super::proxy::Builder;
use super::wait::{eventually, eventually_some};

/// One datagram.
#[derive(Clone, Debug)]
pub struct Notification {
    /// When it arrived.
    pub at: Instant,
    /// Its text, with one assignment per line.
    pub text: String,
}

impl Notification {
    /// The value of an assignment.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
    }

    /// Whether it has this assignment.
    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// The status line; empty if it has none.
    pub fn status(&self) -> &str {
        self.get("STATUS").unwrap_or_default()
    }
}

/// Receives all datagrams in the background.
#[derive(Debug)]
pub struct ServiceManager {
    address: String,
    socket: Arc<UnixDatagram>,
    notifications: Arc<Mutex<Vec<Notification>>>,
}

impl ServiceManager {
    /// Listens at a path.
    pub fn at(path: &Path) -> ServiceManager {
        let socket = UnixDatagram::bind(path).expect("a socket can be made");
        let address = path.to_str().expect("paths of tests are text");
        ServiceManager::receive(socket, address.to_owned())
    }

    /// Listens at an abstract name.
    pub fn named(name: &str) -> ServiceManager {
        let address = SocketAddr::from_abstract_name(name).expect("the name is short");
        let socket = UnixDatagram::bind_addr(&address).expect("the name is free");
        ServiceManager::receive(socket, format!("@{name}"))
    }

    fn receive(socket: UnixDatagram, address: String) -> ServiceManager {
        let notifications: Arc<Mutex<Vec<Notification>>> = Arc::default();
        let received = Arc::clone(&notifications);
        let shared = Arc::new(socket);
        let socket = Arc::clone(&shared);
        // It ends with the test's process.
        std::thread::spawn(move || {
            let mut bytes = vec![0; 64 * 1024];
            // Take each datagram under the lock, so that it is always in the socket or in the list.
            while recv(&*socket, &mut [0_u8; 1], RecvFlags::PEEK).is_ok() {
                let mut received = received.lock().unwrap_or_else(PoisonError::into_inner);
                let length = socket.recv(&mut bytes).expect("a datagram is waiting");
                let notification = Notification {
                    at: Instant::now(),
                    text: String::from_utf8_lossy(&bytes[..length]).into_owned(),
                };
                received.push(notification);
            }
        });
        ServiceManager {
            address,
            socket: shared,
            notifications,
        }
    }

    /// Makes a proxy notify this service manager.
    pub fn manages(&self, builder: Builder) -> Builder {
        builder.env("NOTIFY_SOCKET", &self.address)
    }

    /// All datagrams so far.
    pub fn notifications(&self) -> Vec<Notification> {
        eventually("all sent datagrams are received", || {
            recv(
                &*self.socket,
                &mut [0_u8; 1],
                RecvFlags::PEEK | RecvFlags::DONTWAIT,
            )
            .is_err()
        });
        let notifications = self
            .notifications
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        notifications.clone()
    }

    /// The number of datagrams, as the start for [`ServiceManager::wait_after`].
    pub fn mark(&self) -> usize {
        self.notifications().len()
    }

    /// Waits for a datagram that satisfies `wanted`.
    pub fn wait(&self, what: &str, wanted: impl Fn(&Notification) -> bool) -> Notification {
        self.wait_after(0, what, wanted)
    }

    /// As [`ServiceManager::wait`], from the `mark`th datagram on.
    pub fn wait_after(
        &self,
        mark: usize,
        what: &str,
        wanted: impl Fn(&Notification) -> bool,
    ) -> Notification {
        eventually_some(what, || {
            let notifications = self.notifications();
            notifications
                .get(mark..)?
                .iter()
                .find(|one| wanted(one))
                .cloned()
        })
    }
}
