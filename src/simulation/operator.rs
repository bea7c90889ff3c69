//! The operator of a simulated cluster, who edits the configuration, reloads the nodes one by one,
//! and gives drain, disable and enable orders. The orders are also recorded here, to check that the
//! nodes obey them.

use std::collections::BTreeMap;

use super::files::{File, Server};
use super::world::{HIT_LEASE_MS, World};
use crate::groups::{Group, Status};
use crate::stick_table::replicated::node::Phase;

/// The time within which every node with a lease has applied a new entry of the Raft log.
const FOLLOWED_WITHIN_MS: u64 = HIT_LEASE_MS + 500;

pub struct Operator {
    /// The configuration file that the operator is rolling out to all nodes.
    pub file: File,
    /// The servers to which the `discover` name currently resolves.
    pub listed: Vec<Server>,
    orders: BTreeMap<Server, Order>,
}

/// The operator's record of the last drain, disable or enable order for one server.
#[derive(Clone, Copy, Debug, Default)]
struct Order {
    kept: Option<Status>,
    /// The status of an order without `--keep`, if the group has no kept order.
    plain: Option<Status>,
    /// Whether a node has lacked the group since `plain` was given, so that it may have ended.
    may_have_ended: bool,
    /// The node on which the drain, disable or enable order was given. `None` once the Raft log has
    /// the order.
    unsent_on: Option<usize>,
    logged_at: u64,
}

impl Order {
    /// Returns the status that the group's order must still have.
    fn certain(self) -> Option<Status> {
        self.kept.or(self.plain.filter(|_| !self.may_have_ended))
    }
}

impl Operator {
    pub fn new() -> Operator {
        Operator {
            file: File::default(),
            listed: Server::DISCOVERED[..1].to_vec(),
            orders: BTreeMap::new(),
        }
    }

    fn name_of(&mut self, server: Server) -> String {
        if Server::IN_FILES.contains(&server) {
            self.file.group(server).name()
        } else {
            server.ip().to_string()
        }
    }

    /// Returns whether a server other than `server` certainly accepts new clients.
    fn can_spare(&self, server: Server) -> bool {
        let others = self.file.0.iter().filter(|it| it.server != server);
        let mut up = others.filter(|it| it.status == Status::Up && !it.is_removed);
        up.any(|it| {
            self.orders
                .get(&it.server)
                .is_none_or(|it| it.kept.or(it.plain).is_none())
        })
    }
}

impl World {
    /// Performs the operator's random actions for one simulation step: edits, reloads, and drain,
    /// disable or enable orders.
    pub(super) fn operate(&mut self) {
        self.edit_files();
        if self.rng.chance_ppm(self.odds.discover) {
            let all = Server::DISCOVERED;
            self.operator.listed = self.rng.pick(&[&all[..1], &all[1..], &all[..]]).to_vec();
        }
        for number in 0..self.hosts.len() {
            let (host, operator) = (&self.hosts[number], &self.operator);
            let is_outdated = self.follows_files && host.machine.file != operator.file;
            if is_outdated && self.is_up(number) && self.rng.chance_ppm(self.reload_odds) {
                self.reload(number, self.operator.file);
            }
            if self.hosts[number].proxy.answer != self.operator.listed && self.rng.chance_ppm(2_000)
            {
                self.hosts[number]
                    .proxy
                    .answer
                    .clone_from(&self.operator.listed);
            }
        }
        if self.rng.chance_ppm(self.odds.order) {
            self.give_some_order();
        }
        self.note_sent_orders();
    }

    fn edit_files(&mut self) {
        let (is_status, is_edit) = (
            self.rng.chance_ppm(self.odds.status),
            self.rng.chance_ppm(self.odds.edit),
        );
        if !is_status && !is_edit {
            return;
        }
        let server = *self.rng.pick(&Server::IN_FILES);
        let can_spare = self.operator.can_spare(server);
        // Rename or remove a group only after its previous change has reached all nodes. Otherwise
        // a drain or disable order for the group might not follow the new name.
        let wanted = *self.operator.file.group(server);
        let has_it = |host: usize| {
            let mut file = self.hosts[host].machine.file;
            self.is_current(host) && file.group(server).name() == wanted.name()
        };
        let is_settled = (0..self.hosts.len()).all(has_it);
        let is_everywhere = self
            .hosts
            .iter()
            .all(|it| it.with_group(server, |_| ()).is_some());
        let group = self.operator.file.group(server);
        match self.rng.below(4) {
            _ if is_status && can_spare => {
                group.status = *self
                    .rng
                    .pick(&[Status::Up, Status::Draining, Status::Disabled]);
            }
            _ if is_status => group.status = Status::Up,
            0 if is_everywhere && !group.is_removed => group.is_renamed ^= true,
            0 | 1 => self.operator.file.0.rotate_left(1),
            _ => group.is_removed = !group.is_removed && can_spare && is_settled,
        }
    }

    pub fn reload(&mut self, host: usize, file: File) {
        self.history
            .note(self.now, format!("node {host} reloads {file:?}"));
        self.hosts[host].reload(file);
    }

    fn give_some_order(&mut self) {
        let host = self.rng.below(self.hosts.len() as u64) as usize;
        let servers = if self.hosts[host].machine.odds.discover > 0 {
            5
        } else {
            3
        };
        let server = Server(self.rng.below(servers) as u8);
        let last = self
            .operator
            .orders
            .get(&server)
            .copied()
            .unwrap_or_default();
        // Give a drain, disable or enable order only after all nodes have the previous one for this
        // server, so that it is certain which is the latest.
        let is_settled = last.unsent_on.is_none() && self.now > last.logged_at + FOLLOWED_WITHIN_MS;
        let machine = &self.hosts[host].machine;
        if !self.is_up(host) || machine.is_witness || machine.disk.is_full() || !is_settled {
            return;
        }
        let status = match self.rng.below(4) {
            0 if self.operator.can_spare(server) => Status::Draining,
            1 | 2 if self.operator.can_spare(server) => Status::Disabled,
            _ => Status::Up,
        };
        // Always use `--keep` on a node that is behind. Whether an order without `--keep` is kept
        // depends on the node's copy of the group's order, which may be outdated.
        let keep = !self.is_current(host) || self.rng.percent(70);
        let result = self.order(host, server, status, keep);
        if let Err(error) = result
            && status == Status::Up
            && last.kept.is_some()
            && self.is_current(host)
        {
            self.history.fail(
                self.now,
                format!("node {host} cannot enable {server:?}: {error}"),
            );
        }
    }

    /// Gives a drain, disable or enable order for `server` on the node `host`. The group is
    /// addressed by its name on that node, or by its last name if the node lacks the group.
    pub fn order(
        &mut self,
        host: usize,
        server: Server,
        status: Status,
        keep: bool,
    ) -> Result<(), String> {
        let name = self.hosts[host]
            .with_group(server, |it| it.settings.name.clone())
            .flatten();
        let name = name.unwrap_or_else(|| self.operator.name_of(server));
        let result = self.hosts[host].order(&name, status, keep && status != Status::Up);
        let event = format!("node {host} sets {name} to {status}, keep {keep}: {result:?}");
        self.history.note(self.now, event);
        result?;
        let order = self.operator.orders.entry(server).or_default();
        let ordered = Some(status).filter(|it| *it != Status::Up);
        let is_kept = keep || order.kept.is_some();
        *order = Order {
            kept: ordered.filter(|_| is_kept),
            plain: ordered.filter(|_| !is_kept),
            may_have_ended: false,
            unsent_on: Some(host),
            logged_at: order.logged_at,
        };
        Ok(())
    }

    /// Returns whether a node has fully joined the cluster and serves clients by the Raft log.
    fn is_current(&self, host: usize) -> bool {
        let host = &self.hosts[host];
        host.node.phase() == Phase::Joined && host.node.is_settled()
    }

    fn note_sent_orders(&mut self) {
        for (&server, order) in &mut self.operator.orders {
            let mut proxies = self.hosts.iter().filter(|it| !it.machine.is_witness);
            order.may_have_ended |=
                order.plain.is_some() && proxies.any(|it| it.with_group(server, |_| ()).is_none());
            if order
                .unsent_on
                .is_some_and(|host| self.hosts[host].link.orders().is_queue_empty())
            {
                (order.unsent_on, order.logged_at) = (None, self.now);
            }
        }
    }

    /// Records a violation if a node has just connected to a server that an operator has
    /// disabled, although the node should know that by now, or to a server that must be held.
    pub(super) fn check_use(&mut self, host: usize, server: Server) {
        if self.held == Some(server) {
            self.history.fail(
                self.now,
                format!("node {host} uses {server:?}, which must be held"),
            );
        }
        let order = self
            .operator
            .orders
            .get(&server)
            .copied()
            .unwrap_or_default();
        let is_known = order.unsent_on.is_none() && self.now > order.logged_at + FOLLOWED_WITHIN_MS;
        let is_disabled = order.certain() == Some(Status::Disabled);
        if is_known && is_disabled && self.is_current(host) {
            self.history.fail(
                self.now,
                format!("node {host} uses {server:?}, which is disabled"),
            );
        }
    }

    /// Records in the history each server that at least one node cannot use now.
    pub(super) fn note_unusable(&mut self) {
        let proxies = self.hosts.iter().filter(|it| !it.machine.is_witness);
        let mut usable_on = [0; 5];
        for host in proxies.clone() {
            for group in host
                .generation()
                .groups
                .iter()
                // Treat a discovered address that has left DNS as unusable, because its clients are
                // moved at their first failed connect, or 30 s later.
                .filter(|it| {
                    it.intended_status().is_usable()
                        && it.health.status().is_usable()
                        && !it.settings.has_left()
                })
            {
                usable_on[usize::from(Server::of(group).0)] += 1;
            }
        }
        for (server, usable_on) in Server::all().zip(usable_on) {
            if usable_on < proxies.clone().count() {
                self.history.disabled.note(server, self.now);
            }
            if self.now < self.outages[usize::from(server.0)].until {
                self.history.dead.note(server, self.now);
            }
        }
    }

    /// Restores all groups to the configuration and reloads every node. Then checks that each group
    /// has the same id on all nodes, and exactly the order that the operator has given.
    /// Call this after [`World::calm`].
    pub fn check_groups(&mut self) {
        self.operator
            .file
            .0
            .iter_mut()
            .for_each(|it| it.is_removed = false);
        self.operator.listed = Server::DISCOVERED.to_vec();
        for host in 0..self.hosts.len() {
            self.hosts[host].proxy.answer = Server::DISCOVERED.to_vec();
            self.reload(host, self.operator.file);
            self.run(300);
        }
        self.run(FOLLOWED_WITHIN_MS);
        let discovers = self.hosts[0].machine.odds.discover > 0;
        for server in Server::all().filter(|it| discovers || Server::IN_FILES.contains(it)) {
            let order = self
                .operator
                .orders
                .get(&server)
                .copied()
                .unwrap_or_default();
            let is_left = |it: &Status| {
                self.hosts[0].with_group(server, |group| group.order().status) == Some(Some(*it))
            };
            let (kept, ordered) = (order.kept, order.certain().or(order.plain.filter(is_left)));
            let first = self.hosts[0].with_group(server, |it| it.stick_id);
            let state = |group: &Group| {
                let expected = group.configured().max(ordered.unwrap_or(Status::Up));
                let found = (Some(group.stick_id), group.order().kept, group.status());
                (found != (first, kept, expected)).then(|| format!("{found:?}: {}", group.reason()))
            };
            for (number, host) in self
                .hosts
                .iter()
                .enumerate()
                .filter(|(_, it)| !it.machine.is_witness)
            {
                if let Some(found) = host
                    .with_group(server, state)
                    .unwrap_or(Some("nothing".to_owned()))
                {
                    let text = format!(
                        "{server:?} is {first:?} with {order:?}; node {number} has {found}"
                    );
                    self.history.fail(self.now, text);
                }
            }
        }
    }
}
