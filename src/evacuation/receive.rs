//! The steps of an evacuation on the node that receives the connections, and on the uninvolved
//! nodes, which must not take the virtual IPs meanwhile.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tcpffee_raft::transport::SideStreamHandler;

use super::conntrack::Conntrack;
use super::forecast::CANNOT_STAND_ASIDE;
use super::{Evacuation, FORMAT, FromLeaving, FromOther, Offer, Shared, held_of};
use crate::cluster::side_link::{ANSWER_TIMEOUT, Link, explain, out_of_order};
use crate::config::Protocol;
use crate::proxy::{Arrival, HandedRates, Proxy};
use crate::util::clock::Clock;
use crate::util::locks::Lock;
use crate::util::{counted, threads, wait_until};

/// The maximum number of simultaneous incoming links, apart from one session list for each peer. The limit is needed because any
/// host that reaches Raft's ports can open a link.
const MAX_LINKS: usize = 16;
/// How long another node's request to take over its connections waits for the supervisor thread to
/// be free. The same limit then applies to the wait for the stick table to be ready.
const BUSY_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long the receiving node waits for each batch of sessions. The first batch can be late: the
/// leaving node first contacts the other nodes, and lets TCP handshakes complete.
const SESSIONS_TIMEOUT: Duration = Duration::from_secs(12);
/// How long the receiving node waits for keepalived to assign the virtual IP, once it has rebuilt
/// the sockets. The leaving node's own timeouts are shorter.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(8);
/// After an `Abort`, how long the receiving node still waits for the moving virtual IP. This
/// applies only if the node has other virtual IPs. It then cannot refuse a late address, because it
/// would lose the others too.
const LATE_ADDRESS: Duration = Duration::from_secs(3);
/// The longest time for which this node refuses the virtual IPs because of another node's
/// evacuation.
const ASIDE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an uninvolved node keeps refusing the virtual IPs after losing its link to the leaving
/// node. This gives the receiving node time to get them.
const ASIDE_AFTER_LOSS: Duration = Duration::from_secs(2);
/// How long a request to take over connections waits while this node still refuses the virtual IPs
/// because of an earlier evacuation.
const STANDBY_END_TIMEOUT: Duration = Duration::from_millis(300);

/// Another node's request that this node takes over its connections. The supervisor has yet to
/// handle it.
#[derive(Debug)]
pub(crate) struct OfferedMove {
    link: Link,
    offer: Offer,
}

/// Returns the handler for incoming evacuation links. It serves each link in a thread of its own.
pub(super) fn handler(shared: Weak<Shared>) -> SideStreamHandler {
    let links = Arc::new(());
    Box::new(move |socket, secrets| {
        let has_room = |it: &Arc<Shared>| {
            Arc::strong_count(&links) <= MAX_LINKS + it.proxy.generation().config.peers.len()
        };
        let (Some(shared), counted) = (shared.upgrade().filter(has_room), Arc::clone(&links))
        else {
            return;
        };
        let answer = move || {
            let _counted = counted;
            if let Err(error) = Link::accept(socket, &secrets).and_then(|link| shared.answer(link))
            {
                log::debug!("a link for moving connections has ended: {error}");
            }
        };
        // Ignore a failure to spawn the thread: the link is then closed, and the other node reports
        // the error.
        let _ = threads::spawn_new("evacuation", answer);
    })
}

impl Shared {
    fn answer(self: Arc<Self>, mut link: Link) -> io::Result<()> {
        let failed = |reason: &str| FromOther::Failed(reason.to_owned());
        let (message, bytes) = link.receive(ANSWER_TIMEOUT)?;
        match message {
            FromLeaving::SessionList(update) => {
                // Release the evacuation's state, because this link may last longer than that state should.
                let recovery = Arc::clone(&self.recovery);
                drop(self);
                recovery.receive_list(link, update, bytes)
            }
            FromLeaving::Ask { offer, is_thorough } => link.send(&FromOther::Condition(
                self.condition(Some(&offer), is_thorough),
            )),
            FromLeaving::Note(note) => self
                .cluster
                .as_ref()
                .ok_or_else(out_of_order)?
                .notes
                .receive(link, note),
            FromLeaving::StandAside if self.is_witness => link.send(&FromOther::Aside),
            _ if self.is_witness => link.send(&failed("it is a witness")),
            _ if self.addresses.is_empty() => link.send(&failed("it has no movable_addresses")),
            // Wait briefly before rejecting the request. This node may still be refusing the
            // virtual IPs because of a move that has just failed.
            FromLeaving::Offer(_) if !wait_until(STANDBY_END_TIMEOUT, || !self.standby.is_on()) => {
                link.send(&failed("it is stopping, or stands aside for another move"))
            }
            FromLeaving::Offer(offer) => {
                link.behind_ms = Clock::start()
                    .now()
                    .0
                    .wrapping_sub(offer.now.0)
                    .cast_signed();
                match self
                    .offers
                    .send_timeout(OfferedMove { link, offer }, BUSY_TIMEOUT)
                {
                    Ok(()) => Ok(()),
                    Err(error) => error
                        .into_inner()
                        .link
                        .send(&failed("it is busy with another command")),
                }
            }
            FromLeaving::StandAside if !self.held().is_empty() => {
                link.send(&failed(CANNOT_STAND_ASIDE))
            }
            FromLeaving::StandAside => self.stand_aside(link, ASIDE_AFTER_LOSS),
            FromLeaving::Abort(id) => {
                // Block inbound packets. If the virtual IP still arrives here, the kernel must not
                // reply to its packets with resets.
                let coming = self.coming.locked().clone();
                let block = self.block.hold(&coming)?;
                // A node with other virtual IPs cannot refuse the moving one, because keepalived
                // would take away all of them. An address that arrives late would stay here, so
                // give the move more time to succeed.
                let has_others = self.held().iter().any(|it| !coming.contains(it));
                wait_until(LATE_ADDRESS, || {
                    !has_others || self.decisions.is_decided(id)
                });
                if self.decisions.decide(id, false) {
                    drop(block);
                    return link.send(&FromOther::Running);
                }
                if has_others {
                    link.send(&FromOther::Aside)?;
                    return link.receive::<FromLeaving>(ASIDE_TIMEOUT).map(drop);
                }
                self.stand_aside(link, Duration::ZERO)
            }
            _ => Err(out_of_order()),
        }
    }

    /// Makes keepalived keep the virtual IPs off this node until the leaving node sends `Done`. If
    /// the link fails or times out instead, waits another `after_loss`.
    fn stand_aside(&self, mut link: Link, after_loss: Duration) -> io::Result<()> {
        let _hold = match self.standby.hold() {
            Ok(hold) => hold,
            Err(error) => return link.send(&FromOther::Failed(error.to_string())),
        };
        link.send(&FromOther::Aside)?;
        if link.receive::<FromLeaving>(ASIDE_TIMEOUT).is_err() {
            std::thread::sleep(after_loss);
        }
        Ok(())
    }
}

impl Evacuation {
    /// Takes over the connections that another node has offered. Returns the line to log, for
    /// success or for failure.
    pub fn receive(
        &self,
        OfferedMove { mut link, offer }: OfferedMove,
        proxy: &Proxy,
    ) -> Result<String, String> {
        let from = link.peer();
        match self.take_connections(&mut link, &offer, proxy) {
            Ok(count) => {
                // Ignore a send error: the leaving node then learns the outcome through an `Abort`
                // on a new link.
                let _ = link.send(&FromOther::Running);
                Ok(format!(
                    "took over {} from {from}",
                    counted(count as u64, "connection")
                ))
            }
            Err(error) => {
                self.shared.decisions.decide(offer.id, false);
                let _ = link.send(&FromOther::Failed(error.to_string()));
                Err(format!(
                    "took no connections from {from}: {}",
                    explain(&error)
                ))
            }
        }
    }

    fn take_connections(&self, link: &mut Link, offer: &Offer, proxy: &Proxy) -> io::Result<usize> {
        let (shared, has_arrived) = (&self.shared, || {
            held_of(&offer.addresses) == offer.addresses
        });
        shared.check(offer).map_err(io::Error::other)?;
        if !shared.await_steady_table(BUSY_TIMEOUT) {
            return Err(io::Error::other("no leader of the cluster answers it"));
        }
        shared.coming.locked().clone_from(&offer.addresses);
        let block = shared.block.hold(&offer.addresses)?;
        link.send(&FromOther::Ready {
            workers: proxy.workers(),
        })?;
        let (arrival, rates) = receive_sessions(link)?;
        link.send(&FromOther::AcceptedExcept(arrival.refused.clone()))?;
        // Wait for the virtual IP without using the link. If the leaving node dies now, its
        // connections still continue here.
        wait_until(ADDRESS_TIMEOUT, || {
            has_arrived() || shared.decisions.is_decided(offer.id)
        });
        if !block.has_never_lapsed() {
            return Err(io::Error::other("it was paused for too long"));
        }
        if !shared.decisions.decide(offer.id, has_arrived()) {
            return Err(io::Error::other("the address has not arrived"));
        }
        shared.recovery.note_taken_over(&offer.addresses);
        let count = arrival.sessions();
        if let Err(error) = proxy.welcome(arrival, (rates, link.behind_ms), || drop(block)) {
            log::error!("some connections from another node are lost: {error}");
        }
        Ok(count)
    }
}

impl Shared {
    /// Checks that this node could serve the offered connections. The error text is shown on the
    /// leaving node, so "it" in the text is this node.
    pub(super) fn check(&self, offer: &Offer) -> Result<(), String> {
        let config = &self.proxy.generation().config;
        if self.is_witness {
            return Err("it is a witness".to_owned());
        }
        if self.addresses.is_empty() {
            return Err("it has no movable_addresses".to_owned());
        }

        if offer.format != FORMAT {
            return Err(format!(
                "its version reads the format {FORMAT}, not {}",
                offer.format
            ));
        }
        if !offer.addresses.iter().all(|it| self.addresses.contains(it)) {
            return Err(format!(
                "it has other movable_addresses: {:?}",
                self.addresses
            ));
        }
        if !held_of(&offer.addresses).is_empty() {
            return Err("it has the address too; check keepalived".to_owned());
        }
        for (protocol, listeners) in [Protocol::Tcp, Protocol::Udp]
            .into_iter()
            .zip(&offer.listeners)
        {
            if let Some(at) = listeners
                .iter()
                .find(|&&at| config.service_at(protocol, at).is_none())
            {
                return Err(format!("it does not listen on {at} ({protocol})"));
            }
        }
        let room = self
            .proxy
            .max_connections()
            .saturating_sub(self.proxy.connections()) as usize;
        if room < offer.sessions {
            return Err(format!(
                "it has room for {room} of {} connections (max_connections)",
                offer.sessions
            ));
        }
        Ok(())
    }
}

fn receive_sessions(link: &mut Link) -> io::Result<(Arrival, HandedRates)> {
    let mut arrival = Arrival::default();
    // Continue with a warning if conntrack is unavailable, because most firewalls pick up
    // established connections by themselves.
    let mut conntrack = Conntrack::open()
        .inspect_err(|error| log::warn!("{error}"))
        .unwrap_or_default();
    let mut tracked = Ok(());
    loop {
        match link.receive(SESSIONS_TIMEOUT)? {
            (FromLeaving::Sessions(some), bytes) => {
                for flow in arrival.add(some, bytes) {
                    tracked = tracked.and(conntrack.as_mut().map_or(Ok(()), |it| it.replace(flow)));
                }
            }
            (FromLeaving::Complete(rates), _) => {
                if let Err(error) = tracked {
                    log::warn!("cannot tell the firewall about all moved connections: {error}");
                }
                return Ok((arrival, rates));
            }
            _ => return Err(out_of_order()),
        }
    }
}
