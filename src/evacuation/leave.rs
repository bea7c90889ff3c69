//! The node that the connections leave.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tcpffee_raft::wire::secrets::Secrets;

use super::block::{Block, OUTBOUND};
use super::forecast::Forecast;
use super::link::{ANSWER_TIMEOUT, Link, explain, out_of_order};
use super::standby::Hold;
use super::{
    Evacuation, FromLeaving, FromOther, Peer, Shared, check_rights, held_of, netlink, with_each,
};
use crate::cluster;
use crate::proxy::{Departure, Proxy};
use crate::util::counted;
use crate::util::wait_until;

/// How long to wait for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// After a failed move, the next node is tried only within this time from the beginning.
const ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(25);
/// How long handshakes may take to end. The kernel repeats an unanswered SYN-ACK after 1 and 3 s.
const HANDSHAKES_TIMEOUT: Duration = Duration::from_millis(3_700);
/// The wait for them if the kernel does not list them.
const HANDSHAKES_GUESS: Duration = Duration::from_millis(300);
/// The longest pause for sending the sessions.
const COPY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long keepalived may take to give up the address here.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the other node may take to get it after that. With `advert_int 1` and a lost advertisement
/// that is 3.6 s.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(4);
/// After a failure: how long the address may take to come back, and how long it has to stay. keepalived
/// may not have acted on the standby yet.
const RETURN_TIMEOUT: Duration = Duration::from_secs(15);
const RETURN_SETTLES: Duration = Duration::from_millis(300);
const ABORT_POLL: Duration = Duration::from_millis(20);

/// If the other node refuses more than so many sessions, and more than it takes, the fault is not theirs.
const FEW_REFUSED: usize = 10;

pub(super) const NOTHING_TO_MOVE: &str =
    "this node does not have the movable addresses; nothing has to move";
const STILL_OPEN: &str = "could not move, and still open here";

/// For the operator: a summary, and details.
pub(crate) type Report = (String, Vec<String>);

/// One attempt to leave.
struct Leaving<'a> {
    shared: &'a Shared,
    proxy: &'a Proxy,
    secrets: Secrets,
    id: u64,
    /// The movable addresses that this node has.
    moving: Vec<IpAddr>,
    /// The nodes that are on standby for it.
    aside: Vec<Link>,
    /// While the proxy is paused.
    blocks: Vec<Arc<Block>>,
    departure: Departure,
}

/// The node that has agreed to take the connections.
struct Receiver {
    peer: Peer,
    link: Link,
    workers: usize,
}

/// How a move has ended for the sessions.
enum Outcome<'a> {
    /// With the time for which they stood still.
    Moved(Option<Hold<'a>>, Duration),
    Stay(String),
    /// The other node may have them, and this one does not have their address.
    Unknown(String),
}

/// A move that has not succeeded.
enum Failure {
    /// The sessions go on here, so another node can be tried.
    Stayed(String),
    Lost(Report),
}

impl Evacuation {
    /// Moves the addresses and their connections to another node: the first that can take them, or the
    /// one named `to`. `is_last`: the node stays on standby afterwards.
    ///
    /// # Errors
    /// Why they have not moved, and what has become of them.
    pub fn leave(
        &self,
        proxy: &Proxy,
        forecast: &Forecast,
        to: Option<&str>,
        is_last: bool,
    ) -> Result<Report, Report> {
        let then = if is_last { "" } else { "; this node goes on" };
        let warning = Vec::from_iter(forecast.majority_warning(&self.shared));
        let stays = |reasons| {
            (
                format!("nothing has moved{then}"),
                [reasons, warning.clone()].concat(),
            )
        };
        self.shared.check_name(to).map_err(stays)?;
        if !self.has_addresses() {
            let departure = proxy.foresee_departure(&[]).unwrap_or_default();
            return Ok((
                NOTHING_TO_MOVE.to_owned(),
                [departure.losses(STILL_OPEN, STILL_OPEN), warning].concat(),
            ));
        }
        let mut peers = Vec::from_iter(forecast.others.iter().map(|(peer, _)| peer.clone()));
        // If there is a choice, it is worth a closer look.
        if peers.iter().filter(|it| it.is_candidate(to)).count() > 1
            && let Ok(best) = self.shared.forecast(0, true).receiver(to)
        {
            peers.sort_by_key(|it| it.address != best.address);
        }
        let mut candidates = peers.iter().filter(|it| it.is_candidate(to));
        let (deadline, mut reasons) = (Instant::now() + ATTEMPTS_TIMEOUT, Vec::new());
        while candidates.clone().next().is_some() && Instant::now() < deadline {
            let agreed = Leaving::new(&self.shared, proxy)
                .map_err(|reason| reasons.push(reason))
                .ok()
                .and_then(|mut it| Some((it.agree(&peers, &mut candidates, &mut reasons)?, it)));
            let Some((receiver, leaving)) = agreed else {
                break;
            };
            match leaving.move_to(receiver, is_last) {
                Ok((text, lines)) => return Ok((text, [lines, reasons, warning].concat())),
                Err(Failure::Lost(report)) => return Err(report),
                Err(Failure::Stayed(reason)) => reasons.push(reason),
            }
        }
        Err(stays(reasons))
    }
}

/// Before any connection is touched.
impl<'a> Leaving<'a> {
    fn new(shared: &'a Shared, proxy: &'a Proxy) -> Result<Leaving<'a>, String> {
        check_rights().map_err(|error| error.to_string())?;
        if shared.standby.is_on() {
            return Err("this node stands aside for another move".to_owned());
        }
        let secrets = cluster::secrets(&proxy.in_force().config);
        if !shared.await_agreed_table(LEADER_TIMEOUT) {
            return Err("no leader of the cluster answers".to_owned());
        }
        Ok(Leaving {
            shared,
            proxy,
            moving: shared.held(),
            secrets: secrets.map_err(|error| error.to_string())?,
            id: cluster::random_number().map_err(|error| error.to_string())?,
            aside: Vec::new(),
            blocks: Vec::new(),
            departure: Departure::default(),
        })
    }

    /// Finds the receiver, and has all other nodes stand aside. Adds to `reasons` what stands in the
    /// way.
    fn agree<'p>(
        &mut self,
        peers: &[Peer],
        candidates: &mut impl Iterator<Item = &'p Peer>,
        reasons: &mut Vec<String>,
    ) -> Option<Receiver> {
        let about = |peer: &Peer, error| format!("{}: {}", peer.host, explain(&error));
        let receiver = candidates.find_map(|peer| {
            self.offer(peer)
                .map_err(|error| reasons.push(about(peer, error)))
                .ok()
        })?;
        let others = peers
            .iter()
            .filter(|peer| peer.address != receiver.peer.address);
        let (secrets, addresses) = (&self.secrets, &self.shared.addresses);
        let answers = with_each(others.cloned().collect(), |peer| {
            let mut link = Link::connect(peer.address, secrets, addresses)?;
            link.send(&FromLeaving::StandAside)?;
            link.answer(ANSWER_TIMEOUT).map(|_| link)
        });
        let before = reasons.len();
        for (peer, answer) in answers {
            match answer {
                Ok(link) => self.aside.push(link),
                Err(error) if is_away(&error) => {}
                Err(error) => reasons.push(about(&peer, error) + "; it might take the address"),
            }
        }
        (reasons.len() == before).then_some(receiver)
    }

    fn offer(&self, peer: &Peer) -> io::Result<Receiver> {
        let sessions = self.proxy.foresee_departure(&self.moving)?.moving();
        let mut link = Link::connect(peer.address, &self.secrets, &self.shared.addresses)?;
        link.send(&FromLeaving::Offer(self.shared.offer(
            self.id,
            &self.moving,
            sessions,
        )))?;
        let FromOther::Ready {
            workers: workers @ 1..,
        } = link.answer(ANSWER_TIMEOUT)?
        else {
            return Err(out_of_order());
        };
        let peer = peer.clone();
        Ok(Receiver {
            peer,
            link,
            workers,
        })
    }
}

/// Whether a node cannot be reached at all. One that has stopped is on standby anyway.
pub(super) fn is_away(error: &io::Error) -> bool {
    use ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(
        error.kind(),
        ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut
    )
}

/// The move.
impl<'a> Leaving<'a> {
    fn move_to(mut self, mut receiver: Receiver, is_last: bool) -> Result<Report, Failure> {
        let (proxy, host) = (self.proxy, receiver.peer.host.clone());
        let ended = self.end_handshakes();
        let paused_at = Instant::now();
        proxy.pause();
        let outcome = match ended.and_then(|()| self.send_sessions(&mut receiver, is_last)) {
            Ok(hold) => self.await_decision(receiver, hold, paused_at),
            Err(error) => Outcome::Stay(explain(&error)),
        };
        let departure = std::mem::take(&mut self.departure);
        let result = match outcome {
            Outcome::Moved(_hold, pause) => {
                if is_last {
                    self.shared.standby.stay();
                }
                self.close(&departure);
                Ok(moved(&departure, &host, pause))
            }
            Outcome::Unknown(reason) => {
                self.close(&departure);
                let text = format!(
                    "the address has left this node, but {host} does not tell whether it has the \
                     connections; see `tcpffee status` there"
                );
                Err(Failure::Lost((text, vec![reason])))
            }
            Outcome::Stay(reason) => {
                self.blocks.clear();
                proxy.cancel_departure(&departure, paused_at.elapsed());
                Err(Failure::Stayed(format!(
                    "the move to {host} has failed: {reason}"
                )))
            }
        };
        // It cannot fail.
        let _ = proxy.hold_back_handshakes(false);
        proxy.resume();
        if !matches!(result, Err(Failure::Stayed(_))) {
            self.shared.standby.note_leaving();
        }
        result
    }

    /// Lets no new handshake begin, and waits for those under way: they cannot move.
    fn end_handshakes(&self) -> io::Result<()> {
        self.proxy.hold_back_handshakes(true)?;
        wait_until(HANDSHAKES_TIMEOUT, || {
            let found = netlink::has_handshakes(&self.moving);
            !found
                .inspect_err(|_| sleep(HANDSHAKES_GUESS))
                .unwrap_or(false)
        });
        Ok(())
    }

    /// Stops the sessions, and copies them. At the end this node is on standby.
    fn send_sessions(&mut self, receiver: &mut Receiver, is_last: bool) -> io::Result<Hold<'a>> {
        let (shared, link) = (self.shared, &mut receiver.link);
        let deadline = Instant::now() + COPY_TIMEOUT;
        self.blocks.push(shared.block.hold(&self.moving)?);
        // Its new connects would fail if packets could not leave.
        self.departure = self.proxy.plan_departure(&self.moving)?;
        self.blocks
            .push(Arc::new(Block::start(&self.moving, OUTBOUND)?));
        self.proxy
            .copy_departure(&mut self.departure, receiver.workers, |some, bytes| {
                if Instant::now() > deadline {
                    return Err(io::Error::other(
                        "the connections hold more data than can be sent in time",
                    ));
                }
                link.send_with(&FromLeaving::Sessions(some), bytes)
            })?;
        link.send(&FromLeaving::Complete(self.proxy.client_rates()))?;
        let refused = match link.answer(ANSWER_TIMEOUT)? {
            FromOther::Accepted => Vec::new(),
            FromOther::AcceptedExcept(refused) => refused,
            _ => return Err(out_of_order()),
        };
        if !is_last && refused.len() > FEW_REFUSED.max(self.departure.moving() / 2) {
            return Err(io::Error::other(format!(
                "most connections would end ({})",
                refused[0].1
            )));
        }
        self.departure.note_refused(refused);
        if !self.blocks.iter().all(|block| block.has_held()) {
            return Err(io::Error::other("this process was paused for too long"));
        }
        shared.standby.hold()
    }

    fn await_decision(
        &mut self,
        mut receiver: Receiver,
        hold: Hold<'a>,
        paused_at: Instant,
    ) -> Outcome<'a> {
        let shared = self.shared;
        let link = &mut receiver.link;
        let has_left = || held_of(&self.moving).is_empty() || link.has_news(Duration::ZERO);
        let reason = if !wait_until(RELEASE_TIMEOUT, has_left) {
            let path = shared.standby.path().display();
            format!("the address has not left this node; keepalived has to track {path}")
        } else if !link.has_news(TAKE_OVER_TIMEOUT) {
            format!(
                "the address has not arrived at {}; check keepalived there",
                receiver.peer.host
            )
        } else {
            match link.answer(ANSWER_TIMEOUT) {
                Ok(FromOther::Running) => return Outcome::Moved(Some(hold), paused_at.elapsed()),
                Ok(_) => explain(&out_of_order()),
                Err(error) => explain(&error),
            }
        };
        drop(hold);
        self.abort(&receiver.peer, reason, paused_at)
    }

    /// Asks the receiver not to commit, and waits until the address is back.
    fn abort(&mut self, peer: &Peer, reason: String, paused_at: Instant) -> Outcome<'a> {
        let deadline = Instant::now() + RETURN_TIMEOUT;
        let mut is_aborted = false;
        while Instant::now() < deadline {
            if !is_aborted {
                match self.ask_to_abort(peer) {
                    Ok(Some(link)) => {
                        self.aside.push(link);
                        is_aborted = true;
                    }
                    Ok(None) => return Outcome::Moved(None, paused_at.elapsed()),
                    Err(error) => log::debug!("cannot abort the move: {}", explain(&error)),
                }
            }
            if !wait_until(RETURN_SETTLES, || held_of(&self.moving) != self.moving) {
                return Outcome::Stay(reason);
            }
            sleep(ABORT_POLL);
        }
        if is_aborted {
            Outcome::Stay(reason + "; the address has not come back")
        } else {
            Outcome::Unknown(reason)
        }
    }

    /// Returns the link if the receiver stands aside, and `None` if it has committed.
    fn ask_to_abort(&self, peer: &Peer) -> io::Result<Option<Link>> {
        let mut link = Link::connect(peer.address, &self.secrets, &self.shared.addresses)?;
        link.send(&FromLeaving::Abort(self.id))?;
        match link.answer(ANSWER_TIMEOUT)? {
            FromOther::Aside => Ok(Some(link)),
            FromOther::Running => Ok(None),
            _ => Err(out_of_order()),
        }
    }

    /// Closes the sessions that have lost their address.
    fn close(&mut self, departure: &Departure) {
        self.proxy.close_moved(departure);
        // While the address is here, the kernel would answer their packets with resets.
        wait_until(RELEASE_TIMEOUT, || held_of(&self.moving).is_empty());
        self.blocks.clear();
        self.proxy.reset_stranded(departure);
    }
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        for link in &mut self.aside {
            // A node that does not get it ends its standby by itself.
            let _ = link.send(&FromLeaving::Done);
        }
    }
}

fn moved(departure: &Departure, host: &str, pause: Duration) -> Report {
    let count = counted(departure.moving() as u64, "connection");
    let text = format!(
        "moved {count} to {host}, paused for {} ms",
        pause.as_millis()
    );
    (
        text,
        departure.losses("could not move, and ended", STILL_OPEN),
    )
}
