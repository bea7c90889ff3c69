//! Copies the listening sockets to the new process of an upgrade. Both processes share the sockets
//! for a while, so no queued client is lost.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use serde::{Deserialize, Serialize};

use super::result_of;
use crate::net::channel::{Descriptor, Incoming, MAX_DESCRIPTORS, Outgoing};
use crate::proxy::Proxy;
use crate::proxy::sockets::listener::ListenOptions;
use crate::proxy::sockets::udp_ports::{Steering, UdpPortKey};
use crate::proxy::worker::Worker;

/// The maximum number of TCP listeners in one message. It is small because each listener needs an
/// extra descriptor while it is being sent.
const LISTENERS_PER_MESSAGE: usize = 8;

/// A batch of listening sockets, as sent to the new process of an upgrade.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedListeners(Sockets);

#[derive(Debug, Serialize, Deserialize)]
enum Sockets {
    Tcp {
        worker: usize,
        listeners: Vec<Listening<Descriptor>>,
    },
    /// Sockets of one UDP port, in worker order. Further messages for the same port continue the
    /// list.
    Udp {
        port: UdpPortKey,
        sockets: Vec<Descriptor>,
        steering: Option<Steering>,
    },
}

/// A TCP listener that is being copied to another process. `S` is the socket, or a reference to it
/// within a message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Listening<S> {
    pub address: SocketAddr,
    pub options: ListenOptions,
    pub socket: S,
}

impl<S> Listening<S> {
    fn with<T>(&self, socket: T) -> Listening<T> {
        Listening {
            address: self.address,
            options: self.options,
            socket,
        }
    }
}

/// The listening sockets received from the old process of an upgrade. Empty at a normal start.
#[derive(Debug, Default)]
pub struct InheritedListeners {
    /// The TCP listeners, each with the index of the worker that owns it.
    tcp: Vec<(usize, Listening<OwnedFd>)>,
    udp: BTreeMap<UdpPortKey, (Vec<OwnedFd>, Option<Steering>)>,
}

impl InheritedListeners {
    /// Adds the listening sockets from one message of the old process.
    pub fn add(&mut self, handed: HandedListeners, mut attached: Incoming) -> io::Result<()> {
        match handed.0 {
            Sockets::Tcp { worker, listeners } => {
                for listener in listeners {
                    let socket = attached.descriptor(listener.socket)?;
                    self.tcp.push((worker, listener.with(socket)));
                }
            }
            Sockets::Udp {
                port,
                sockets,
                steering,
            } => {
                for socket in sockets {
                    self.udp
                        .entry(port)
                        .or_insert((Vec::new(), steering))
                        .0
                        .push(attached.descriptor(socket)?);
                }
            }
        }
        Ok(())
    }

    pub(in crate::proxy) fn sockets(&self) -> usize {
        self.tcp.len() + self.udp.values().map(|it| it.0.len()).sum::<usize>()
    }

    /// Returns the distinct addresses of the TCP listeners, each with whether the listener is
    /// IPv6-only.
    pub(in crate::proxy) fn listeners(&self) -> Vec<(SocketAddr, bool)> {
        let listeners = self.tcp.iter().map(|(_, it)| {
            let v6only = || rustix::net::sockopt::ipv6_v6only(&it.socket) == Ok(true);
            (it.address, it.address.is_ipv6() && v6only())
        });
        Vec::from_iter(listeners.collect::<BTreeMap<_, _>>())
    }

    /// Applies `part` to each TCP listener's address, for example to get the port. Returns the
    /// results sorted and without duplicates.
    pub(in crate::proxy) fn distinct<T: Ord>(&self, part: fn(&SocketAddr) -> T) -> Vec<T> {
        let mut parts: Vec<T> = self.tcp.iter().map(|(_, it)| part(&it.address)).collect();
        parts.sort_unstable();
        parts.dedup();
        parts
    }
}

impl Proxy {
    /// Passes copies of all listening sockets to `send`, while the workers keep running. First
    /// waits for listeners that a reload is still closing.
    pub fn copy_listeners(
        &self,
        send: impl Fn(HandedListeners, &Outgoing<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.await_closing(|| self.shared.listeners.closing().is_empty()) {
            return Err(io::Error::other(
                "ports that a reload has removed still have clients waiting",
            ));
        }
        for worker in 0..self.workers() {
            for from in (0..).step_by(LISTENERS_PER_MESSAGE) {
                let copy = move |it: &mut Worker| it.listeners().copy(from, LISTENERS_PER_MESSAGE);
                let copies = result_of(&self.on_worker(worker, copy))?;
                if copies.is_empty() {
                    break;
                }
                let mut attached = Outgoing::default();
                let listeners = copies
                    .iter()
                    .map(|it| it.with(attached.descriptor(&it.socket)));
                let listeners = listeners.collect();
                send(
                    HandedListeners(Sockets::Tcp { worker, listeners }),
                    &attached,
                )?;
            }
        }
        for port in self.udp_ports.iter() {
            for some in port.sockets.chunks(MAX_DESCRIPTORS) {
                let mut attached = Outgoing::default();
                let sockets = some.iter().map(|it| attached.descriptor(it)).collect();
                let (port, steering) = (port.key(), port.steering);
                send(
                    HandedListeners(Sockets::Udp {
                        port,
                        sockets,
                        steering,
                    }),
                    &attached,
                )?;
            }
        }
        Ok(())
    }

    /// Gives the listeners inherited in an upgrade to the paused workers, as if an earlier
    /// configuration had opened them.
    pub(in crate::proxy) fn inherit(
        &mut self,
        InheritedListeners { tcp, udp }: InheritedListeners,
    ) {
        self.shared.listeners.opened(tcp.len());
        for (worker, it) in tcp {
            self.on_worker(worker, move |worker| {
                worker.add_listener(it.address, it.socket, it.options)
            });
        }
        let ports = udp
            .into_iter()
            .map(|(key, (sockets, steering))| self.udp_ports.add(key, sockets, steering))
            .collect();
        self.set_udp_ports(ports);
    }
}
