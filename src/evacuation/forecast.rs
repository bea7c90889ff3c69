//! Whether a move would work now. Nothing is touched. Each node tells its own [`Condition`].

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::conntrack::Conntrack;
use super::leave::{Report, is_away};
use super::link::{ANSWER_TIMEOUT, Link, explain, out_of_order};
use super::{
    Evacuation, FromLeaving, FromOther, Offer, Peer, Shared, check_rights, routes, with_each,
};
use crate::cluster;
use crate::config::NoQuorum;
use crate::net::channel::is_closed;
use crate::proxy::Proxy;
use crate::util::counted;

/// keepalived's script has to pass twice before it lets a node take an address.
const READY_FOR: Duration = Duration::from_secs(3);
/// How long a move waits for a node that is joining, and for one whose machine runs without tcpffee.
const JOINS_WITHIN: Duration = Duration::from_secs(30);
const STARTS_WITHIN: Duration = Duration::from_secs(5);

const STOPPING: &str = "it is stopping";
pub(super) const CANNOT_STAND_ASIDE: &str =
    "it has movable addresses of its own, and cannot stand aside";

/// How far a node is prepared for a move.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    /// The movable addresses that it has.
    pub held: Vec<IpAddr>,
    /// What an operator has to mend.
    fault: Option<String>,
    /// What will probably pass by itself.
    delay: Option<String>,
}

pub(crate) struct Forecast {
    own: Condition,
    /// The first choice first.
    pub(super) others: Vec<(Peer, io::Result<Condition>)>,
}

impl Shared {
    /// This node's own, as the receiver of `offer` if there is one. `is_thorough`: also with the faults that need
    /// not stop a move. That can take a second.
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
            _ if !self.proxy.is_accepting() => Some(STOPPING.to_owned()),
            _ if !self.await_agreed_table(Duration::ZERO) => {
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

    /// Asks all nodes about a move of so many sessions.
    pub(super) fn forecast(&self, sessions: usize, is_thorough: bool) -> Forecast {
        let own = self.condition(None, is_thorough);
        let question = FromLeaving::Ask {
            offer: self.offer(0, &own.held, sessions),
            is_thorough,
        };
        let ask = |peer: &Peer| {
            let secrets =
                cluster::secrets(&self.proxy.in_force().config).map_err(io::Error::other)?;
            let mut link = Link::connect(peer.address, &secrets, &self.addresses)?;
            link.send(&question)?;
            match link.answer(ANSWER_TIMEOUT) {
                Ok(FromOther::Condition(condition)) => Ok(condition),
                Ok(_) => Err(out_of_order()),
                // Its version does not know the question. Only an offer can tell.
                Err(error) if is_closed(&error) => Ok(Condition::default()),
                Err(error) => Err(error),
            }
        };
        let mut others = with_each(self.peers(), ask);
        // One with addresses of its own cannot stand aside for another receiver.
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

    /// The node that would get the connections, or what stands in the way.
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
                Err(error) if !is_away(error) => explain(error),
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

    /// If a node is on its way: how long it is worth waiting for, and what is still missing.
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

    /// What will not pass by itself. Nodes that are away have a warning already.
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
                .filter(|(_, it)| it.as_ref().is_err_and(is_away))
                .map(|(peer, _)| &*peer.host),
        );
        let then = match shared.proxy.in_force().config.no_quorum {
            NoQuorum::Assign if members == 2 => return None, // a pair is made for that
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
    /// For a move that is about to begin.
    pub fn forecast(&self) -> Forecast {
        self.shared.forecast(0, false)
    }

    /// `tcpffee evacuate --dry-run`.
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
