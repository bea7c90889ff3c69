//! Counts the clients that a group still has in the whole cluster, and the connections that other
//! groups have to its machine, for `tcpffee drain --wait`.
//!
//! A node that has been removed from the cluster reports nothing. So this count, like `sticks
//! move`, overlooks the connections that such a node still has.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::api::Statistics;
use crate::cluster::ClusterView;
use crate::groups::{Group, Groups, Machine, Status, StickId};
use crate::proxy::Selection;
use crate::stick_table::question::Question;
use crate::stick_table::{Cursor, PageLimits};

/// The maximum number of example clients in `Remaining::clients`.
const MAX_EXAMPLE_CLIENTS: usize = 5;

/// The maximum number of hash table slots that are scanned to find example clients in the stick
/// table.
const MAX_SLOTS: usize = 1 << 20;

const WORKER_BUSY: &str = "a worker is too busy to answer";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remaining {
    pub stick_id: u32,
    /// Whether the group's status is Up, which means that it still gets new clients.
    pub is_up: bool,
    /// Whether the group is out although it passes its checks, and no group that could take its new
    /// clients is Up.
    pub is_last_working: bool,
    /// The number of sticks that still route clients to the group.
    pub sticks: u64,
    pub connections: u64,
    /// The number of the group's connections on each node that has any, in the form `2 on NODE`.
    pub by_node: Vec<String>,
    /// The keys of a few of the group's remaining clients, as examples.
    pub clients: BTreeSet<String>,
    /// The key of the stick that all clients share with `key = "everybody"`, if the group has that
    /// stick. It never expires.
    pub everybody: Option<String>,
    /// Reasons why the counts may be too low for now, such as a node that has not replied yet.
    pub doubts: Vec<String>,
    /// Warnings that some clients may be missing from the counts. Unlike with `doubts`, waiting
    /// does not help.
    pub warnings: Vec<String>,
}

/// The connections that reach a machine through other groups than the drained ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Neighbours {
    /// The addresses of the machine.
    pub addresses: BTreeSet<IpAddr>,
    /// The number of connections of each group that has any, by the group's name or number.
    pub connections: BTreeMap<String, u64>,
    /// See [`Remaining::doubts`].
    pub doubts: Vec<String>,
    /// See [`Remaining::warnings`].
    pub warnings: BTreeSet<String>,
}

impl Statistics {
    /// Counts the connections of other groups than `drained` to `machine`, or else to the machine of
    /// those groups. This node finds its own connections by their server's address. Other nodes can
    /// be asked only about a group, so they are asked about each group that is or was at the machine.
    pub(super) fn neighbours_of(&self, machine: Option<Machine>, drained: &[u32]) -> Neighbours {
        let (sources, generation) = (&self.sources, self.sources.proxy.generation());
        let (groups, drained) = (
            &generation.groups,
            BTreeSet::from_iter(drained.iter().copied().map(StickId)),
        );
        let machine = machine.unwrap_or_else(|| {
            Machine::of(drained.iter().filter_map(|&id| groups.by_stick_id(id)))
        });
        let mut found = Neighbours {
            addresses: machine.addresses.clone(),
            ..Neighbours::default()
        };
        let selection = Selection {
            machine: Some(machine.clone()),
            ..Selection::default()
        };
        let [Ok(at_address), Ok(all)] =
            [selection, Selection::default()].map(|it| sources.proxy.sessions_by_group(&it))
        else {
            found.doubts.push(WORKER_BUSY.to_owned());
            return found;
        };
        let mut counts = BTreeMap::from_iter(at_address);
        let configured = groups.at(&machine).map(|it| it.stick_id);
        for id in configured
            .chain(groups.removed_at(&machine))
            .filter(|id| !drained.contains(id))
        {
            let mut remaining = Remaining {
                connections: all.get(&id).copied().unwrap_or(0),
                ..Remaining::default()
            };
            // A node that does not answer would delay each further question too.
            if let Some(cluster) = sources.cluster.as_ref().filter(|_| found.doubts.is_empty()) {
                remaining.ask(cluster, id);
            }
            counts.insert(id, remaining.connections);
            found.doubts.extend(remaining.doubts);
            found.warnings.extend(remaining.warnings);
        }
        for (id, count) in counts
            .into_iter()
            .filter(|(id, count)| *count > 0 && !drained.contains(id))
        {
            let name = groups.name_of(id).and_then(|it| it.full());
            let name = name.unwrap_or_else(|| groups.number_for(id).to_string());
            *found.connections.entry(name).or_default() += count;
        }
        found
    }

    pub(super) fn remaining_in(
        &self,
        wanted: &str,
        stick_id: Option<u32>,
    ) -> Result<Remaining, String> {
        let (sources, generation) = (&self.sources, self.sources.proxy.generation());
        let id = match stick_id {
            Some(id) => StickId(id),
            None => generation.groups.find(wanted)?.stick_id,
        };
        let group = generation.groups.by_stick_id(id);
        // Count the group's sticks unless the configuration or an operator has disabled the group.
        // Ignore failing health checks, because the clients return when the checks pass again.
        let serving = group.filter(|it| it.intended_status().is_usable());
        let mut remaining = Remaining {
            stick_id: id.0,
            is_up: group.is_some_and(|it| it.status() == Status::Up),
            is_last_working: group.is_some_and(|it| is_last_working(it, &generation.groups)),
            sticks: serving.map_or(0, |it: &Group| it.counters.sticks()),
            ..Remaining::default()
        };
        if remaining.sticks > 0 {
            let limits = PageLimits {
                limit: MAX_EXAMPLE_CLIENTS.min(remaining.sticks as usize),
                slice_bytes: usize::MAX,
                slots: MAX_SLOTS,
            };
            let (entries, _) =
                sources
                    .table
                    .find(Cursor::START, limits, sources.clock.now(), |_, of| of == id);
            let keys = entries.iter().map(|it| it.key.as_ref());
            remaining.everybody = keys
                .clone()
                .find(|it| it.ip.has_endless_stick())
                .map(|it| it.to_string());
            remaining.clients.extend(keys.map(|it| it.to_string()));
        }
        let selection = Selection::from(&Question::InGroup(id));
        if remaining.clients.is_empty() {
            let page = self
                .connections_page(&selection, None, MAX_EXAMPLE_CLIENTS)
                .into_iter();
            remaining
                .clients
                .extend(page.flat_map(|it| it.entries).map(|it| it.key));
        }
        match sources.proxy.count_sessions(&selection, false) {
            Ok(connections) => remaining.connections = connections,
            Err(_) => remaining.doubts.push(WORKER_BUSY.to_owned()),
        }
        if let Some(cluster) = &sources.cluster {
            remaining.ask(cluster, id);
        }
        Ok(remaining)
    }
}

/// Returns whether `group` is out although it passes its checks, and no substitute is Up. A substitute
/// that is full, or has failed a single check, still counts, so that it does not stop a release.
/// A group that the file disables is out for good, so nobody depends on it.
fn is_last_working(group: &Group, groups: &Groups) -> bool {
    let is_substitute =
        |it: &Group| it.status() == Status::Up && it.why_no_substitute_for(group).is_none();
    let state = group.state();
    state.status != Status::Up
        && !state.may_be_dead
        && !group.settings.disabled
        && !groups.of_service(group.service).any(is_substitute)
}

impl Remaining {
    fn ask(&mut self, cluster: &ClusterView, group: StickId) {
        let node = &cluster.node;
        if node.phase().is_alone() {
            let warning =
                "this node serves alone; if other nodes still run, their clients are not counted";
            return self.warnings.push(warning.to_owned());
        }
        let answers = match node.operators().ask(Question::InGroup(group)) {
            Ok(answers) => answers,
            Err(_) => {
                return self
                    .doubts
                    .push("no leader of the cluster answers".to_owned());
            }
        };
        self.connections = self.connections.max(answers.total());
        self.by_node = cluster.busy_nodes(&answers);
        for (node, is_present) in answers.silent {
            let name = cluster.name(node);
            if is_present {
                self.doubts.push(format!(
                    "{name} does not answer, and is waited for up to 60 s"
                ));
            } else {
                self.warnings.push(format!(
                    "{name} is absent; if it still runs, its connections are not counted"
                ));
            }
        }
    }
}
