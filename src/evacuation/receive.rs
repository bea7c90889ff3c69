//! The node that gets the connections, and those that stand aside meanwhile.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tcpffee_raft::transport::SideStreamHandler;

use super::conntrack::Conntrack;
use super::forecast::CANNOT_STAND_ASIDE;
use super::link::{ANSWER_TIMEOUT, Link, explain, out_of_order};
use super::{Evacuation, FORMAT, FromLeaving, FromOther, Offer, Shared, held_of};
use crate::config::Protocol;
use crate::proxy::{Arrival, HandedRates, Proxy};
use crate::util::clock::Clock;
use crate::util::{counted, wait_until};

/// The most links at a time. Any host that reaches the ports of Raft can begin one.
const MAX_LINKS: usize = 16;
/// How long an offer waits for the supervisor, and then for the stick table.
const BUSY_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Until the first sessions: the leaving node asks the other nodes, and ends its handshakes.
const SESSIONS_TIMEOUT: Duration = Duration::from_secs(12);
/// How long the sockets wait for the address. The leaving node gives up earlier.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a node that cannot stand aside still waits for it after an `Abort`.
const LATE_ADDRESS: Duration = Duration::from_secs(3);
/// The longest time on standby for another node.
const ASIDE_TIMEOUT: Duration = Duration::from_secs(60);
/// If the leaving node is lost, the receiving one has so long to get the address.
const ASIDE_AFTER_LOSS: Duration = Duration::from_secs(2);
/// How long the end of a move may take to become known here.
const ASIDE_ENDS: Duration = Duration::from_millis(300);

/// An offer that waits for the supervisor.
#[derive(Debug)]
pub(crate) struct OfferedMove {
    link: Link,
    offer: Offer,
}

/// Answers each link on a thread of its own.
pub(super) fn handler(shared: Weak<Shared>) -> SideStreamHandler {
    let links = Arc::new(());
    Box::new(move |socket, secrets| {
        if Arc::strong_count(&links) > MAX_LINKS {
            return;
        }
        let (Some(shared), counted) = (shared.upgrade(), Arc::clone(&links)) else {
            return;
        };
        let answer = move || {
            let _counted = counted;
            if let Err(error) = Link::accept(socket, &secrets).and_then(|link| shared.answer(link))
            {
                log::debug!("a link for moving connections has ended: {error}");
            }
        };
        // Without a thread the link is closed, and the other node reports that.
        let _ = std::thread::Builder::new()
            .name("evacuation".to_owned())
            .spawn(answer);
    })
}

impl Shared {
    fn answer(&self, mut link: Link) -> io::Result<()> {
        let failed = |reason: &str| FromOther::Failed(reason.to_owned());
        match link.receive(ANSWER_TIMEOUT)?.0 {
            FromLeaving::Ask { offer, is_thorough } => link.send(&FromOther::Condition(
                self.condition(Some(&offer), is_thorough),
            )),
            FromLeaving::StandAside if self.is_witness => link.send(&FromOther::Aside),
            _ if self.is_witness => link.send(&failed("it is a witness")),
            _ if self.addresses.is_empty() => link.send(&failed("it has no movable_addresses")),
            // It may just have stood aside for a move that has failed.
            FromLeaving::Offer(_) if !wait_until(ASIDE_ENDS, || !self.standby.is_on()) => {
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
                // If the address comes here late, its packets must not be answered with resets.
                let coming = self.coming().clone();
                let block = self.block.hold(&coming)?;
                // The standby would take this node's own addresses too. So a late address would stay here.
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

    fn coming(&self) -> MutexGuard<'_, Vec<IpAddr>> {
        self.coming.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stays on standby until the other node is done, or for `after_loss` after it is gone.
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
    /// Takes the connections of another node. Returns what to log.
    pub fn receive(
        &self,
        OfferedMove { mut link, offer }: OfferedMove,
        proxy: &Proxy,
    ) -> Result<String, String> {
        let from = link.peer();
        match self.take_connections(&mut link, &offer, proxy) {
            Ok(count) => {
                // If the link is broken, the other node asks again.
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
        if !shared.await_agreed_table(BUSY_TIMEOUT) {
            return Err(io::Error::other("no leader of the cluster answers it"));
        }
        shared.coming().clone_from(&offer.addresses);
        let block = shared.block.hold(&offer.addresses)?;
        link.send(&FromOther::Ready {
            workers: proxy.workers(),
        })?;
        let (arrival, rates) = receive_sessions(link)?;
        if offer.knows_exceptions {
            link.send(&FromOther::AcceptedExcept(arrival.refused.clone()))?;
        } else {
            if !arrival.refused.is_empty() {
                log::warn!(
                    "cannot make the sockets of {}",
                    counted(arrival.refused.len() as u64, "connection")
                );
            }
            link.send(&FromOther::Accepted)?;
        }
        // The link is not needed for this: if the other node dies now, its connections are saved.
        wait_until(ADDRESS_TIMEOUT, || {
            has_arrived() || shared.decisions.is_decided(offer.id)
        });
        if !block.has_held() {
            return Err(io::Error::other("it was paused for too long"));
        }
        if !shared.decisions.decide(offer.id, has_arrived()) {
            return Err(io::Error::other("the address has not arrived"));
        }
        let count = arrival.sessions();
        if let Err(error) = proxy.welcome(arrival, (rates, link.behind_ms), || drop(block)) {
            log::error!("some connections from another node are lost: {error}");
        }
        Ok(count)
    }
}

impl Shared {
    /// Checks that this node could serve the connections. The error is for the other node's operator.
    pub(super) fn check(&self, offer: &Offer) -> Result<(), String> {
        let config = &self.proxy.in_force().config;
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
    // Most firewalls pick the connections up without it.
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
