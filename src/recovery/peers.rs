//! Exchanges session lists with the other proxies of the cluster. Each node keeps a link to each peer,
//! and sends first its whole list, and then the changes. The updates also show that the node is alive.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{Builder, JoinHandle, sleep};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tcpffee_raft::ids::NodeId;

use super::Recovery;
use crate::cluster::notes::connect;
use crate::cluster::side_link::{ANSWER_TIMEOUT, Link, out_of_order};
use crate::proxy::lasting::Page;
use crate::util::locks::Lock;

/// The pause between two updates while sessions are listed, and otherwise.
const INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// How often missing links are opened again.
const RECONNECT: Duration = Duration::from_millis(400);
/// The maximum number of pages in one update. It keeps updates frequent on a slow link.
const PAGES_PER_UPDATE: usize = 64;

/// Counts the incoming links.
static LINKS: AtomicU64 = AtomicU64::new(1);

/// A node's state. The changed pages of its session list are attached to the message. There is no reply.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(super) from: u64,
    pub(super) addresses: BTreeSet<IpAddr>,
    /// Whether the node takes part in an evacuation.
    pub(super) is_moving: bool,
}

/// An update on a link, encoded like the first message of an evacuation, which shares the port.
#[derive(Serialize, Deserialize)]
enum Message {
    SessionList(Update),
}

/// The threads that send this node's list, one for each peer.
#[derive(Default)]
pub(super) struct Senders {
    threads: BTreeMap<(NodeId, SocketAddr), JoinHandle<()>>,
    checked_at: Option<Instant>,
}

impl Senders {
    pub fn start_missing(&mut self, recovery: &Arc<Recovery>) {
        let Some(cluster) = recovery
            .cluster
            .as_ref()
            .filter(|_| self.checked_at.is_none_or(|at| at.elapsed() >= RECONNECT))
        else {
            return;
        };
        self.checked_at = Some(Instant::now());
        self.threads.retain(|_, it| !it.is_finished());
        for peer @ (node, address) in cluster.session_list_receivers() {
            let (recovery, own) = (Arc::clone(recovery), cluster.node.identity().node);
            let send = move || {
                if let Err(error) = recovery.send_list(own, peer) {
                    log::debug!("cannot send the session list to {node} at {address}: {error}");
                }
            };
            if !self.threads.contains_key(&peer)
                && let Ok(thread) = Builder::new().name("session-sender".to_owned()).spawn(send)
            {
                self.threads.insert(peer, thread);
            }
        }
    }
}

impl Recovery {
    fn is_peer(&self, node: NodeId) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|it| it.notes.is_member(node))
    }

    fn send_list(&self, own: NodeId, (node, address): (NodeId, SocketAddr)) -> io::Result<()> {
        let mut link = connect(address, &self.proxy.generation().config)?;
        let (list, mut version) = (self.proxy.lasting(), 0);
        let mut unsent = list.changes(&mut version).into_iter();
        while self.runs() && self.is_peer(node) {
            let mut bytes = Vec::new();
            unsent
                .by_ref()
                .take(PAGES_PER_UPDATE)
                .try_for_each(|(number, page)| page.write(number, &mut bytes))?;
            let addresses = self.lists.locked().own().all.clone();
            let update = Update {
                from: own.0,
                addresses,
                is_moving: self.is_moving(),
            };
            link.send_with(&Message::SessionList(update), &bytes)?;
            if unsent.len() == 0 {
                sleep(if list.bytes() == 0 {
                    IDLE_INTERVAL
                } else {
                    INTERVAL
                });
                unsent = list.changes(&mut version).into_iter();
            }
        }
        Ok(())
    }

    /// Applies `update` and the updates that follow on `link`, until the link fails.
    pub fn receive_list(
        &self,
        mut link: Link,
        mut update: Update,
        mut bytes: Vec<u8>,
    ) -> io::Result<()> {
        let number = LINKS.fetch_add(1, Ordering::Relaxed);
        while self.runs() && self.is_peer(NodeId(update.from)) {
            let pages = Page::read_all(&bytes).collect();
            if !self
                .lists
                .locked()
                .update(number, &update, pages, self.clock.now())
            {
                return Err(out_of_order());
            }
            (Message::SessionList(update), bytes) = link.receive(ANSWER_TIMEOUT)?;
        }
        Ok(())
    }
}
