//! Plans the moves that give each group its share of a service's clients.
//!
//! The group with the most clients for its weight gives its idlest client to the group with the fewest,
//! until no move brings two groups closer. So no group both gets and gives clients. A client that may
//! not move yet still takes its place in the plan, so that no other group falls below its share.
//!
//! With `--group` or `--host`, the plan is the same, but keeps only the moves in its [`Scope`].

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};
use std::time::Duration;

use crate::groups::{Group, Groups, PARTS, Status, StickId};
use crate::stick_table::{Key, KeyRef, first_choice, pool_id};
use crate::supervisor::receivers::Receivers;
use crate::util::clock::Millis;

pub(super) struct Client {
    pub key: Key,
    /// The time since the client's last connection ended; zero while it has one.
    pub idle: Duration,
    pub connections: u32,
    pub may_move: bool,
}

pub(super) struct Move {
    pub client: Client,
    pub from: StickId,
    pub to: StickId,
}

#[derive(Default)]
pub(super) struct Plan {
    /// The moves, with the client that has been idle longest at the end.
    pub moves: Vec<Move>,
    /// The number of clients that should move, but may not.
    pub busy: u64,
    /// The number of clients that should leave their group, but that no group can take.
    pub unplaced: u64,
}

/// The moves that a rebalance makes, and counts in its report.
pub(super) enum Scope {
    All,
    /// The moves that leave or enter these groups. The clients of another drained group stay, because
    /// its own maintenance may have other rules, such as a longer `--idle`.
    Groups(HashSet<StickId>),
}

impl Scope {
    /// Returns whether the scope includes a move from `from` to one of the groups `to`.
    fn includes(&self, from: &Group, to: &[StickId]) -> bool {
        match self {
            Scope::All => true,
            Scope::Groups(chosen) => {
                chosen.contains(&from.stick_id)
                    || (to.iter().any(|it| chosen.contains(it)) && !is_drained(from))
            }
        }
    }
}

/// Returns whether an operator or the configuration has taken the group out, on any node.
fn is_drained(group: &Group) -> bool {
    let state = group.state();
    state.is_out_on_purpose || (state.status != Status::Up && !state.may_be_dead && !state.is_held)
}

/// Returns how heavily the client with this number (from 1) loads a group with a weight of `parts`.
/// Counting half a client rounds the shares without favouring large or small groups (Sainte-Laguë).
fn burden(client: u64, parts: u64) -> u128 {
    (u128::from(2 * client).saturating_sub(1) << 64) / u128::from(parts.max(1))
}

struct Load<'g> {
    group: &'g Group,
    sticks: u64,
    /// The number of connections that the group's `max_connections` still allows.
    room: u64,
}

/// The groups that new clients with the same entry in `clients` get.
struct Takers {
    all: Vec<StickId>,
    /// The groups that can receive clients, each with a lower bound for the burden of one more.
    lightest: BinaryHeap<Reverse<(u128, StickId)>>,
}

struct Planner<'g> {
    groups: &'g Groups,
    receivers: &'g Receivers,
    scope: &'g Scope,
    now: Millis,
    loads: HashMap<StickId, Load<'g>>,
    takers: Vec<Takers>,
    by_members: HashMap<Vec<StickId>, usize>,
    plan: Plan,
}

/// Evens out the connected clients and the others, each by themselves. Otherwise the sticks of departed
/// clients would fill a new server's share, and all connections would stay where they are.
pub(super) fn plan_apart(
    groups: &Groups,
    receivers: &Receivers,
    scope: &Scope,
    mut clients: HashMap<StickId, Vec<Client>>,
    now: Millis,
) -> Plan {
    let connected = clients
        .iter_mut()
        .map(|(&id, all)| (id, all.extract_if(.., |it| it.connections > 0).collect()));
    let mut both = plan(groups, receivers, scope, connected.collect(), now);
    let of_others = plan(groups, receivers, scope, clients, now);
    both.moves.extend(of_others.moves);
    both.unplaced += of_others.unplaced;
    both
}

pub(super) fn plan(
    groups: &Groups,
    receivers: &Receivers,
    scope: &Scope,
    mut clients: HashMap<StickId, Vec<Client>>,
    now: Millis,
) -> Plan {
    let load = |group| load_of(group, &clients);
    let mut planner = Planner {
        groups,
        receivers,
        scope,
        now,
        loads: groups.iter().map(load).collect(),
        takers: Vec::new(),
        by_members: HashMap::new(),
        plan: Plan::default(),
    };
    let (mut staying, mut heaviest) = (HashMap::new(), BinaryHeap::new());
    for group in groups.iter() {
        if let Some(clients) = clients.remove(&group.stick_id)
            && (is_drained(group) || group.status() == Status::Up)
        {
            staying.insert(group.stick_id, planner.move_misplaced(group, clients));
        }
    }
    // Of equally heavy groups, the one with the idlest client gives first.
    let next_of =
        |clients: &[(Client, usize)]| clients.last().map(|(it, _)| (it.may_move, it.idle));
    heaviest.extend(
        staying
            .iter()
            .map(|(&id, it)| (planner.last_burden(id), next_of(it), id)),
    );
    while let Some((burden, _, from)) = heaviest.pop() {
        if let Some((client, takers)) = staying.get_mut(&from).and_then(Vec::pop) {
            planner.move_below(burden, client, from, takers);
            heaviest.push((planner.last_burden(from), next_of(&staying[&from]), from));
        }
    }
    let mut plan = planner.plan;
    plan.moves.reverse();
    plan.moves.sort_by_key(|it| it.client.idle);
    plan
}

fn load_of<'g>(group: &'g Group, clients: &HashMap<StickId, Vec<Client>>) -> (StickId, Load<'g>) {
    let own = clients.get(&group.stick_id).map_or(&[][..], Vec::as_slice);
    // The sticks also show the connections through other nodes, which this node's slots do not.
    let open = own.iter().map(|it| u64::from(it.connections)).sum();
    let room = group
        .settings
        .max_connections
        .unwrap_or(u64::MAX)
        .saturating_sub(open);
    let load = Load {
        group,
        sticks: own.len() as u64,
        room: room.min(group.counters.slots.free()),
    };
    (group.stick_id, load)
}

impl Planner<'_> {
    /// Moves the clients for which `from` takes no new clients, because it is drained or a backup, or
    /// because of `clients`. Returns the others with their takers; the first to move comes last.
    fn move_misplaced(&mut self, from: &Group, mut clients: Vec<Client>) -> Vec<(Client, usize)> {
        clients.sort_unstable_by_key(|it| (!it.may_move, Reverse(it.idle), it.connections));
        let (mut by_pool, mut staying) = (HashMap::new(), Vec::new());
        let may_be_emptied = is_drained(from) || from.passes_here();
        for client in clients {
            let key = client.key.as_ref();
            let takers = match pool_id(self.groups, key) {
                Some(pool) => *by_pool
                    .entry(pool)
                    .or_insert_with(|| self.takers_for(from, key)),
                None => self.takers_for(from, key),
            };
            if self.takers[takers]
                .all
                .binary_search(&from.stick_id)
                .is_ok()
            {
                staying.push((client, takers));
            } else if may_be_emptied
                && !self.move_below(u128::MAX, client, from.stick_id, takers)
                && self.scope.includes(from, &self.takers[takers].all)
            {
                self.plan.unplaced += 1;
            }
        }
        staying.reverse();
        staying
    }

    /// Returns the index in `takers` of the groups that this client of `from` may get. They must serve
    /// all ports that `from` does, because the table does not record which ports a client uses.
    fn takers_for(&mut self, from: &Group, key: KeyRef<'_>) -> usize {
        let first_port = from.targets.firsts().next().map(|it| it.0);
        let mut takers = first_port.map_or_else(Vec::new, |it| first_choice(self.groups, it, key));
        takers.retain(|it| it.id == from.id || it.targets.covers(&from.targets));
        let mut all = Vec::from_iter(takers.iter().map(|it| it.stick_id));
        all.sort_unstable();
        *self.by_members.entry(all).or_insert_with_key(|all| {
            let able = takers
                .iter()
                .filter(|it| self.receivers.obstacle(it, self.now).is_none());
            let lightest = able.map(|it| Reverse((0, it.stick_id))).collect();
            self.takers.push(Takers {
                all: all.clone(),
                lightest,
            });
            self.takers.len() - 1
        })
    }

    /// Returns the burden of a group's last client. A slow start is no reason to give up clients.
    fn last_burden(&self, id: StickId) -> u128 {
        let load = &self.loads[&id];
        burden(load.sticks, u64::from(load.group.share()) * PARTS)
    }

    /// Plans to move a client to the lightest of its takers, if its burden there is below `limit`.
    fn move_below(&mut self, limit: u128, client: Client, from: StickId, takers: usize) -> bool {
        let lightest = &mut self.takers[takers].lightest;
        let needed = u64::from(client.connections);
        let to = loop {
            let Some(&Reverse((known, id))) = lightest.peek().filter(|it| it.0.0 < limit) else {
                return false;
            };
            let load = &self.loads[&id];
            let burden = burden(load.sticks + 1, load.group.parts(self.now));
            let has_room = load.room >= needed.max(1);
            if has_room && burden == known {
                break id;
            }
            lightest.pop();
            lightest.extend(has_room.then_some(Reverse((burden, id))));
        };
        let is_included = self.scope.includes(self.loads[&from].group, &[to]);
        self.loads.entry(from).and_modify(|it| it.sticks -= 1);
        self.loads.entry(to).and_modify(|it| {
            it.sticks += 1;
            it.room -= if is_included && client.may_move {
                needed
            } else {
                0
            };
        });
        if is_included && client.may_move {
            self.plan.moves.push(Move { client, from, to });
        } else if is_included {
            self.plan.busy += 1;
        }
        true
    }
}
