//! Predicts whether moving the connections to another node would succeed now, without changing
//! anything. Each node reports its own [`Condition`].

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::conntrack::Conntrack;
use super::leave::{Report, is_unreachable};
use super::{
    Evacuation, FromLeaving, FromOther, Offer, Peer, Shared, check_rights, routes, with_each,
};
use crate::cluster;
use crate::cluster::side_link::{ANSWER_TIMEOUT, explain, out_of_order};
use crate::config::NoQuorum;
use crate::net::channel::is_closed;
use crate::proxy::Proxy;
use crate::util::counted;

/// How long `/api/v1/ready` must have reported a node as ready before the node can receive an
/// evacuation. keepalived's check script has to pass twice before keepalived gives the node a
/// virtual IP.
const READY_FOR: Duration = Duration::from_secs(3);
/// How long an evacuation waits for a node that is still joining the cluster or becoming ready.
const JOINS_WITHIN: Duration = Duration::from_secs(30);
/// How long an evacuation waits for a node whose machine is up, but whose tcpffee is stopping or
/// not running.
const STARTS_WITHIN: Duration = Duration::from_secs(5);

const STOPPING: &str = "it is stopping";
pub(super) const CANNOT_STAND_ASIDE: &str =
    "it has movable addresses of its own, and cannot stand aside";

/// A node's report on whether it could take part in an evacuation now.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    /// The virtual IPs that the reporting node currently has.
    pub held: Vec<IpAddr>,
    /// An obstacle to a move that an operator has to fix.
    fault: Option<String>,
    /// An obstacle to a move that will probably disappear by itself.
    delay: Option<String>,
}

pub(crate) struct Forecast {
    own: Condition,
    /// The other nodes, each with its reported condition, sorted with the preferred receiver first.
    pub(super) others: Vec<(Peer, io::Result<Condition>)>,
}

impl Shared {
    /// Reports whether this node could take part in an evacuation now. If `offer` is given, the
    /// node is judged as the receiver of those connections. `is_thorough` also checks keepalived
    /// and conntrack, which can take a second.
    pub(super) fn condition(&self, offer: Option<&Offer>, is_thorough: bool) -> Condition {
        let check = || {
            offer
                .map_or(Ok(()), |it| self.check(it))
                .map_err(io::Error::other)?;
            check_rights()?;
            if is_thorough {
                self.standby.check()?;
                Conntrack::open()?;
            }
            io::Result::Ok(())
        };
        let ready = self.notices.state().ready.clone();
        let delay = match ready {
            _ if self.proxy.is_stopping() => Some(STOPPING.to_owned()),
            _ if !self.await_steady_table(Duration::ZERO) => {
                Some("no leader of the cluster answers it".to_owned())
            }
            _ if self.standby.is_on() => Some("it stands aside".to_owned()),
            _ if offer.is_none() => None,
            Some(Ok(since)) if since.elapsed() >= READY_FOR => None,
            Some(Err(reason)) => Some(format!("it is not ready, and says: {reason}")),
            _ => Some("it has only just become ready".to_owned()),
        };
        Condition {
            held: self.held(),
            fault: check().err().map(|it| it.to_string()),
            delay,
        }
    }

    /// Asks all other nodes whether they could receive `sessions` sessions. Returns their replies
    /// together with this node's own condition.
    pub(super) fn forecast(&self, sessions: usize, is_thorough: bool) -> Forecast {
        let own = self.condition(None, is_thorough);
        let question = FromLeaving::Ask {
            offer: self.offer(0, &own.held, sessions),
            is_thorough,
        };
        let ask = |peer: &Peer| {
            let mut link = cluster::notes::connect(peer.address, &self.proxy.generation().config)?;
            link.send(&question)?;
            match link.answer(ANSWER_TIMEOUT) {
                Ok(FromOther::Condition(condition)) => Ok(condition),
                Ok(_) => Err(out_of_order()),
                // The peer closed the connection because its version does not support `Ask`. Assume
                // that nothing prevents a move; only a real attempt can tell.
                Err(error) if is_closed(&error) => Ok(Condition::default()),
                Err(error) => Err(error),
            }
        };
        let mut others = with_each(self.peers(), ask);
        // Prefer a receiver that already has virtual IPs. All other peers must give up their
        // virtual IPs during a move, and such a peer refuses to do that.
        others.sort_by_key(|(_, it)| !it.as_ref().is_ok_and(|it| !it.held.is_empty()));
        Forecast { own, others }
    }
}

impl Condition {
    fn obstacle(&self) -> Option<&String> {
        self.fault.as_ref().or(self.delay.as_ref())
    }
}

impl Forecast {
    fn proxies<'a>(
        &'a self,
        to: Option<&'a str>,
    ) -> impl Iterator<Item = &'a (Peer, io::Result<Condition>)> {
        self.others
            .iter()
            .filter(move |(peer, _)| peer.is_candidate(to))
    }

    /// Returns the node that would receive the connections, or the reasons why a move would fail.
    /// `to` is the value of `--to`.
    pub(super) fn receiver<'a>(&'a self, to: Option<&'a str>) -> Result<&'a Peer, Vec<String>> {
        let mut reasons = Vec::from_iter(self.own.obstacle().map(|it| format!("this node: {it}")));
        let obstacle = |answer: &io::Result<Condition>| {
            answer
                .as_ref()
                .map_or_else(|it| Some(explain(it)), |it| it.obstacle().cloned())
        };
        let Some((receiver, _)) = self.proxies(to).find(|(_, it)| obstacle(it).is_none()) else {
            reasons.extend(
                self.proxies(to)
                    .filter_map(|(peer, it)| Some(format!("{}: {}", peer.host, obstacle(it)?))),
            );
            return Err(reasons);
        };
        for (peer, answer) in self
            .others
            .iter()
            .filter(|(it, _)| it.address != receiver.address)
        {
            let reason = match answer {
                Ok(it) if !it.held.is_empty() => CANNOT_STAND_ASIDE.to_owned(),
                Err(error) if !is_unreachable(error) => explain(error),
                _ => continue,
            };
            reasons.push(format!(
                "{}: {reason}; it might take the address",
                peer.host
            ));
        }
        if reasons.is_empty() {
            Ok(receiver)
        } else {
            Err(reasons)
        }
    }

    /// Returns how long to wait, and the current obstacles, if a move is impossible now but may
    /// soon be possible. Returns `None` if no wait is needed or waiting would not help.
    pub fn delay(&self, to: Option<&str>) -> Option<(Duration, String)> {
        let reasons = self
            .receiver(to)
            .err()
            .filter(|_| self.own.fault.is_none() && !self.own.held.is_empty())?;
        let limits = self.proxies(to).filter_map(|(_, answer)| match answer {
            Ok(it) if it.delay.as_deref() == Some(STOPPING) => Some(STARTS_WITHIN),
            Ok(it) => (it.fault.is_none() && (it.delay.is_some() || self.own.delay.is_some()))
                .then_some(JOINS_WITHIN),
            Err(error) => (error.kind() == ErrorKind::ConnectionRefused || is_closed(error))
                .then_some(STARTS_WITHIN),
        });
        Some((limits.max()?, reasons.join("; ")))
    }

    /// Returns the obstacles to a move that an operator has to fix, on any node. Unreachable nodes
    /// are left out, because another warning covers them.
    pub(super) fn faults(&self) -> Vec<String> {
        let of_others = self
            .proxies(None)
            .filter_map(|(peer, it)| Some((&*peer.host, it.as_ref().ok()?)));
        let all = Vec::from_iter(std::iter::once(("this node", &self.own)).chain(of_others));
        let mut lines = Vec::from_iter(
            all.iter()
                .filter_map(|(node, it)| Some(format!("{node}: {}", it.fault.as_ref()?))),
        );
        if all.iter().filter(|(_, it)| !it.held.is_empty()).count() > 2 {
            lines.push(
                "more than two nodes have movable addresses, so none can stand aside".to_owned(),
            );
        }
        lines
    }

    pub(super) fn majority_warning(&self, shared: &Shared) -> Option<String> {
        let members = self.others.len() + 1;
        let away = Vec::from_iter(
            self.others
                .iter()
                .filter(|(_, it)| it.as_ref().is_err_and(is_unreachable))
                .map(|(peer, _)| &*peer.host),
        );
        let then = match shared.proxy.generation().config.no_quorum {
            // No warning: a pair of nodes is designed to run on with one node.
            NoQuorum::Assign if members == 2 => return None,
            NoQuorum::Assign => "each node then serves alone",
            NoQuorum::Refuse => "clients are then refused",
        };
        let why = if away.is_empty() {
            String::new()
        } else {
            format!(" (no answer from {})", away.join(", "))
        };
        (self.others.len() - away.len() <= members / 2).then(|| {
            format!("warning: without this node the cluster loses its majority{why}; {then}")
        })
    }
}

impl Evacuation {
    /// Asks all nodes whether they could take part in an evacuation that is about to begin. Skips
    /// the slow checks of keepalived and conntrack.
    pub fn forecast(&self) -> Forecast {
        self.shared.forecast(0, false)
    }

    /// Carries out `tcpffee evacuate --dry-run`: reports what a move would do. Returns `Err` if the
    /// move would fail.
    pub fn dry_run(&self, proxy: &Proxy, to: Option<&str>) -> Result<Report, Report> {
        let (shared, fails) = (&*self.shared, |reasons| {
            ("a move would fail".to_owned(), reasons)
        });
        shared.check_name(to).map_err(fails)?;
        let departure = proxy
            .foresee_departure(&shared.held())
            .map_err(|it| fails(vec![it.to_string()]))?;
        let forecast = shared.forecast(departure.moving(), true);
        let mut lines = departure.losses(
            "could not move, and would end",
            "could not move, and would stay here",
        );
        lines.extend(
            routes::warnings(shared)
                .iter()
                .map(|it| format!("warning: {it}")),
        );
        lines.extend(forecast.majority_warning(shared));
        if forecast.own.held.is_empty() {
            lines.extend(forecast.faults().iter().map(|it| format!("warning: {it}")));
            return Ok((super::leave::NOTHING_TO_MOVE.to_owned(), lines));
        }
        match forecast.receiver(to) {
            Ok(peer) => Ok((
                format!(
                    "would move {} to {}",
                    counted(departure.moving() as u64, "connection"),
                    peer.host
                ),
                lines,
            )),
            Err(reasons) => Err(fails([reasons, lines].concat())),
        }
    }
}
