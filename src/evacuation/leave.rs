//! The steps of an evacuation on the leaving node, which gives its connections to another node.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tcpffee_raft::wire::secrets::Secrets;

use super::block::{Block, OUTBOUND};
use super::forecast::Forecast;
use super::standby::Hold;
use super::{
    Evacuation, FromLeaving, FromOther, Peer, Shared, check_rights, held_of, netlink, with_each,
};
use crate::cluster;
use crate::cluster::side_link::{ANSWER_TIMEOUT, Link, explain, out_of_order};
use crate::logging::Program;
use crate::proxy::{Departure, Proxy};
use crate::util::{counted, random_number, wait_until};

/// How long an evacuation waits for the cluster to have a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// After a failed move, another receiver is tried only if less than this time has passed since the
/// first attempt began.
const ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a move waits for clients' TCP handshakes to complete. The kernel repeats an unanswered
/// SYN-ACK after 1 and 3 s. A handshake that takes longer than this timeout is lost.
const HANDSHAKES_TIMEOUT: Duration = Duration::from_millis(3_700);
/// The fixed wait for clients' TCP handshakes, used if the kernel cannot list the handshakes in
/// progress.
const HANDSHAKES_GUESS: Duration = Duration::from_millis(300);
/// The time limit for sending all sessions to the receiving node. The proxy is paused meanwhile.
const COPY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long keepalived may take to remove the moving virtual IP from this node.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the receiving node may take to get the virtual IP after this node has released it. With
/// `advert_int 1` and one lost VRRP advertisement, keepalived needs 3.6 s.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(4);
/// After a failed evacuation, how long this node waits for keepalived to return the virtual IP.
const RETURN_TIMEOUT: Duration = Duration::from_secs(15);
/// After a failed evacuation, how long the virtual IP must stay on this node before the sessions
/// resume. keepalived may react late to this node's earlier request to remove the address.
const RETURN_SETTLES: Duration = Duration::from_millis(300);
const ABORT_POLL: Duration = Duration::from_millis(20);

/// An evacuation is abandoned if the receiving node refuses more than this number of sessions, and
/// also more than half of all. The fault then lies with that node, not with single sessions. A node
/// that is stopping goes ahead regardless.
const TOLERATED_REFUSALS: usize = 10;

pub(super) const NOTHING_TO_MOVE: &str =
    "this node does not have the movable addresses; nothing has to move";
const STILL_OPEN: &str = "could not move, and still open here";

/// The result of an evacuation for the operator: a summary line, and lines with details.
pub(crate) type Report = (String, Vec<String>);

/// The state of one attempt to move this node's connections to another node.
struct Leaving<'a> {
    shared: &'a Shared,
    proxy: &'a Proxy,
    secrets: Secrets,
    id: u64,
    /// The virtual IPs that this node has and is giving away.
    moving: Vec<IpAddr>,
    /// The links to the other nodes that have agreed not to take the virtual IPs during this move.
    aside: Vec<Link>,
    /// The guards that block the packets of the moving virtual IPs while the proxy is paused.
    blocks: Vec<Arc<Block>>,
    departure: Departure,
}

/// The node that has agreed to take the connections.
struct Receiver {
    peer: Peer,
    link: Link,
    workers: usize,
}

/// What has happened to the sessions at the end of a move.
enum Outcome<'a> {
    /// The receiving node has the sessions. The guard, if any, makes keepalived keep the virtual
    /// IPs off this node. The duration is how long the sessions were paused.
    Moved(Option<Hold<'a>>, Duration),
    Stay(String),
    /// This node has lost the virtual IP, and cannot find out whether the receiving node has the
    /// sessions. The string is the reason.
    Unknown(String),
}

/// The way in which a move to another node has failed.
enum Failure {
    /// The sessions continue on this node, so another receiver can be tried. The string is the
    /// reason.
    Stayed(String),
    Lost(Report),
}

impl Evacuation {
    /// Moves this node's virtual IPs and their connections to the node named `to`, or else to the
    /// first node that accepts them. `is_last` means that this node is stopping, so keepalived must
    /// not give it the addresses back.
    ///
    /// # Errors
    /// The move has failed. The report gives the reasons, and what has happened to the connections.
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
        // If several nodes could receive, run the thorough checks and try the best node first.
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

/// The preparation of a move, before any connection is affected.
impl<'a> Leaving<'a> {
    fn new(shared: &'a Shared, proxy: &'a Proxy) -> Result<Leaving<'a>, String> {
        check_rights().map_err(|error| error.to_string())?;
        if shared.standby.is_on() {
            return Err("this node stands aside for another move".to_owned());
        }
        let secrets = cluster::secrets(&proxy.generation().config);
        if !shared.await_steady_table(LEADER_TIMEOUT) {
            return Err("no leader of the cluster answers".to_owned());
        }
        Ok(Leaving {
            shared,
            proxy,
            moving: shared.held(),
            secrets: secrets.map_err(|error| error.to_string())?,
            id: random_number(),
            aside: Vec::new(),
            blocks: Vec::new(),
            departure: Departure::default(),
        })
    }

    /// Finds a receiver among `candidates`, and makes all other reachable peers agree not to take
    /// the virtual IPs. Adds each obstacle to `reasons`. Returns `None` if the move cannot go
    /// ahead.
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
                Err(error) if is_unreachable(&error) => {}
                Err(error) => reasons.push(about(&peer, error) + "; it might take the address"),
            }
        }
        (reasons.len() == before).then_some(receiver)
    }

    fn offer(&self, peer: &Peer) -> io::Result<Receiver> {
        if let Some(cluster) = &self.shared.cluster {
            cluster
                .notes
                .send_sticks(peer.address, &self.proxy.generation().config)?;
        }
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

/// Returns whether `error` means that a node is unreachable or stopped. An evacuation can ignore
/// such a node: when tcpffee stops, it tells keepalived not to take the virtual IPs.
pub(super) fn is_unreachable(error: &io::Error) -> bool {
    use ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(
        error.kind(),
        ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut
    )
}

/// The steps that pause the sessions and transfer them to the receiving node.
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
                     connections; see `{} status` there",
                    Program::ThisProcess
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
        // Ignore the result: allowing handshakes again cannot fail.
        let _ = proxy.hold_back_handshakes(false);
        proxy.resume();
        if !matches!(result, Err(Failure::Stayed(_))) {
            self.shared.standby.note_leaving();
        }
        result
    }

    /// Blocks new TCP handshakes, and waits for the handshakes in progress to complete, because a
    /// half-open connection cannot be moved.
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

    /// Blocks the packets of the moving virtual IPs, and sends the sessions to the receiver. On
    /// success, tells keepalived to keep those addresses off this node until the returned guard is
    /// dropped.
    fn send_sessions(&mut self, receiver: &mut Receiver, is_last: bool) -> io::Result<Hold<'a>> {
        let (shared, link) = (self.shared, &mut receiver.link);
        let deadline = Instant::now() + COPY_TIMEOUT;
        self.blocks.push(shared.block.hold(&self.moving)?);
        // Plan the departure before blocking outbound packets. Planning accepts the queued clients
        // and connects to their servers, which would fail under the block.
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
        let FromOther::AcceptedExcept(refused) = link.answer(ANSWER_TIMEOUT)? else {
            return Err(out_of_order());
        };
        if !is_last && refused.len() > TOLERATED_REFUSALS.max(self.departure.moving() / 2) {
            return Err(io::Error::other(format!(
                "most connections would end ({})",
                refused[0].1
            )));
        }
        self.departure.note_refused(refused);
        if !self.blocks.iter().all(|block| block.has_never_lapsed()) {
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
        let has_left = || held_of(&self.moving).is_empty() || link.wait_readable(Duration::ZERO);
        let reason = if !wait_until(RELEASE_TIMEOUT, has_left) {
            let path = shared.standby.path().display();
            format!("the address has not left this node; keepalived has to track {path}")
        } else if !link.wait_readable(TAKE_OVER_TIMEOUT) {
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

    /// Asks the receiver not to take over the connections, and waits up to `RETURN_TIMEOUT` until
    /// the virtual IPs are back on this node. Returns `Moved` if the receiver has already taken
    /// over. Returns `Unknown` if it does not reply and the addresses stay away.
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

    /// Sends `Abort` to the receiver on a new link. Returns the link if the receiver has abandoned
    /// the move, and `None` if it has already taken over the connections.
    fn ask_to_abort(&self, peer: &Peer) -> io::Result<Option<Link>> {
        let mut link = Link::connect(peer.address, &self.secrets, &self.shared.addresses)?;
        link.send(&FromLeaving::Abort(self.id))?;
        match link.answer(ANSWER_TIMEOUT)? {
            FromOther::Aside => Ok(Some(link)),
            FromOther::Running => Ok(None),
            _ => Err(out_of_order()),
        }
    }

    /// Closes this node's sessions on the virtual IPs that have moved away, and stops blocking
    /// their packets.
    fn close(&mut self, departure: &Departure) {
        self.proxy.close_moved(departure);
        // Keep blocking packets until the virtual IPs have left this node. Until then, the kernel
        // would reply to packets of the closed sessions with resets.
        wait_until(RELEASE_TIMEOUT, || held_of(&self.moving).is_empty());
        self.blocks.clear();
        self.proxy.reset_stranded(departure);
    }
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        for link in &mut self.aside {
            // Ignore a failure. A node that does not receive `Done` allows itself the virtual IPs
            // again after a timeout.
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
