//! Carries out the commands that affect single clients: `tcpffee sticks remove`, `sticks move` and
//! `connections close`.

use super::Supervisor;
use super::mode::Mode;
use super::orders::Report;
use crate::config::MessagePart;
use crate::control::ConnectionsFilter;
use crate::groups::{Group, Status, StickId};
use crate::proxy::Selection;
use crate::proxy::generation::Generation;
use crate::stick_table::replicated::node::{Answers, NotPlaced};
use crate::stick_table::{Key, KeyParts, PageLimits, is_outranked};
use crate::util::clock::Millis;
use crate::util::counted;

impl Supervisor {
    pub(super) fn close_connections(&self, filter: &ConnectionsFilter) -> Result<Report, String> {
        if *filter == ConnectionsFilter::default() {
            return Err(
                "name the connections by --ip, --group, --service, --host or --source".to_owned(),
            );
        }
        let selection = filter
            .selection(&self.proxy.view())
            .map_err(|it| it.to_string())?;
        let closed = self.proxy.view().count_sessions(&selection, true);
        let closed = closed.map_err(|busy| busy.to_string())?;
        let text = format!("{} closed", counted(closed, "connection"));
        log::info!("{text} by `connections close{filter}`");
        let others = self
            .mode
            .cluster()
            .map(|_| "other nodes keep theirs".to_owned());
        let lines = others.into_iter().collect();
        Ok(Report { text, lines })
    }

    /// Removes the stick whose key is `text`. Fails if the key is invalid or has no stick.
    pub(super) fn remove_stick(&self, text: &str) -> Result<Report, String> {
        let generation = &self.proxy.generation();
        let key = parse_key(generation, text)?;
        let shown = key.as_ref().to_string();
        let hint = match key.as_ref().parts().address {
            Some(ip) => format!("`tcpffee sticks --ip {ip}` lists those of its address"),
            None => "`tcpffee sticks` lists them".to_owned(),
        };
        let Some(removed) = self.mode.remove_stick(key, self.clock.now())? else {
            return Err(format!("no stick entry has the key {shown}; {hint}"));
        };
        let group = title_of(generation, removed.group);
        let text = format!("{shown} is removed from the stick table; it belonged to {group}");
        log::info!("{text}");
        let is_clustered = !generation.config.peers.is_empty();
        let remaining = remaining_connections(removed.connections, is_clustered);
        let lines = remaining.into_iter().chain(self.save_sticks()).collect();
        Ok(Report { text, lines })
    }

    pub(super) fn move_stick(&self, key: &str, group: &str, close: bool) -> Result<Report, String> {
        let generation = self.proxy.generation();
        let group = generation.groups.find(group)?;
        let key = self.key_in(&generation, group, key)?;
        let (shown, title) = (key.as_ref().to_string(), group.title());
        check_destination(&generation, group, &key, self.clock.now())?;
        let before = self
            .mode
            .table_reader()
            .stick(key.as_ref(), self.clock.now());
        if before.is_none() {
            self.check_other_keys(group, &key)?;
        }
        let closed = self
            .place(&key, group.stick_id, close)
            .map_err(|why| match why {
                NotPlaced::InUse(open) => format!(
                    "{shown} is not moved: it has {}{}; add --close to end them",
                    counted(open.total(), "open connection"),
                    self.on_nodes(&open)
                ),
                NotPlaced::TableFull => {
                    "the stick table is full (stick_table_max_entries)".to_owned()
                }
                NotPlaced::Other(why) => why,
            })?;
        let text = match before.map(|it| it.group) {
            None => format!("{shown} belongs to {title} now; it had no stick"),
            Some(id) if id == group.stick_id => format!("{shown} stays with {title}"),
            Some(id) => format!(
                "{shown} is moved from {} to {title}",
                title_of(&generation, id)
            ),
        };
        log::info!("{text}");
        let mut lines = Vec::new();
        if closed.total() > 0 {
            let count = counted(closed.total(), "connection");
            lines.push(format!("{count} closed{}", self.on_nodes(&closed)));
        }
        if group.status() == Status::Draining {
            lines.push(format!("warning: {title} is Draining: {}", group.reason()));
        }
        lines.extend(self.unconfirmed_move_warnings(&closed));
        lines.extend(self.save_sticks());
        Ok(Report { text, lines })
    }

    /// Parses `text`, a client as an operator has typed it, into the key that the service of
    /// `group` uses for that client. Fails if no client of the service can have such a key.
    pub(super) fn key_in(
        &self,
        generation: &Generation,
        group: &Group,
        text: &str,
    ) -> Result<Key, String> {
        let service = &group.settings.service;
        if !service.sticky {
            return Err(format!("{} has no sticks (sticky = false)", group.title()));
        }
        let key = parse_key(generation, text)?;
        let (parts, name) = (key.as_ref().parts(), service.name.as_deref());
        if parts.service.is_some() && parts.service != name {
            return Err(format!(
                "{} belongs to another service than {text}",
                group.title()
            ));
        }
        let rule = service.client_key(self.environment.key_type);
        let is_reserved = |ip| generation.groups.has_group_reserved_for(service.id, ip);
        let fits = match (parts.address, parts.message) {
            (_, Some(_)) if rule.message.is_none() => false,
            (Some(address), _) if is_reserved(address.ip()) => true,
            (Some(_), None) => !rule.is_everybody(),
            (None, None) => rule.is_everybody(),
            (address, Some(_)) => address.is_some() == rule.has_address,
        };
        if !fits {
            let address = if rule.has_address { "ADDRESS" } else { "*" };
            let message = rule.message.as_ref().map_or("", |_| "/TEXT");
            return Err(format!(
                "no client of {} has the key {text}; expected '{address}{message}'",
                group.title()
            ));
        }
        if let (Some(MessagePart::Slice(slice)), Some(message)) = (&rule.message, parts.message)
            && message.len() > slice.len()
        {
            let most = counted(slice.len() as u64, "byte");
            return Err(format!(
                "no client has the key {text}: the slice has {most}"
            ));
        }
        let ignores_case = rule.message.as_ref().is_some_and(|it| it.ignores_case());
        let lower = parts
            .message
            .filter(|_| ignores_case)
            .map(<[u8]>::to_ascii_lowercase);
        let message = lower.as_deref().or(parts.message);
        Ok(KeyParts {
            service: name,
            message,
            ..parts
        }
        .to_key())
    }

    /// Checks a `key` that has no stick yet. Fails if the key's IP address has sticks under other
    /// keys, because the operator probably meant one of those. A new stick would also redirect the
    /// ports that use the latest stick of an address.
    ///
    /// A key with a first-message part is accepted if its service has no such ports
    /// (`first_message_ports` is unset).
    fn check_other_keys(&self, group: &Group, key: &Key) -> Result<(), String> {
        let service = &group.settings.service;
        let parts = key.as_ref().parts();
        if parts.address.is_none()
            || (parts.message.is_some() && service.first_message_ports.is_none())
        {
            return Ok(());
        }
        let limits = PageLimits {
            limit: 1,
            slice_bytes: usize::MAX,
            slots: usize::MAX,
        };
        let table = self.mode.table_reader();
        let (others, _) = table.find_of_address(key.ip, None, limits, self.clock.now(), |it, _| {
            it.ip == key.ip
        });
        others.first().map_or(Ok(()), |other| {
            Err(format!(
                "no stick has the key {}, but its address has others, such as '{}'",
                key.as_ref(),
                other.key.as_ref()
            ))
        })
    }

    pub(super) fn place(
        &self,
        key: &Key,
        group: StickId,
        close: bool,
    ) -> Result<Answers, NotPlaced> {
        let place: &dyn Fn() -> bool = match &self.mode {
            Mode::Standalone { table, .. } => {
                &|| table.place(key.as_ref(), group, self.clock.now())
            }
            Mode::Clustered(cluster) if cluster.node().phase().is_alone() => {
                &|| cluster.node().fallback().place_alone(key.as_ref(), group)
            }
            Mode::Clustered(cluster) => return cluster.node().operators().place(key, group, close),
        };
        let selection = Selection {
            elsewhere: Some((key.clone(), group)),
            ..Selection::default()
        };
        // Pause the proxy, so that no connection can start between counting the client's
        // connections and moving its stick.
        self.proxy.pause();
        let open = Answers::of_one_node(self.proxy.count_paused(&selection, false));
        let result = if open.total() > 0 && !close {
            Err(NotPlaced::InUse(open))
        } else if place() {
            Ok(Answers::of_one_node(
                self.proxy.count_paused(&selection, true),
            ))
        } else {
            Err(NotPlaced::TableFull)
        };
        self.proxy.resume();
        result
    }

    /// Returns a suffix for messages that lists connections by node, such as
    /// ` (2 on NODE, 1 on NODE)`. The suffix is empty unless `answers` covers several nodes.
    fn on_nodes(&self, answers: &Answers) -> String {
        let Some(cluster) = self
            .mode
            .cluster()
            .filter(|_| answers.connections.len() > 1)
        else {
            return String::new();
        };
        format!(" ({})", cluster.view().busy_nodes(answers).join(", "))
    }

    /// Returns warnings about cluster nodes that may not have applied the move of a stick: nodes
    /// that did not reply, or all nodes if this node has no leader.
    pub(super) fn unconfirmed_move_warnings(&self, answers: &Answers) -> Vec<String> {
        let Some(cluster) = self.mode.cluster().map(|it| it.view()) else {
            return Vec::new();
        };
        if cluster.node.phase().is_alone() {
            return vec![
                "warning: this node serves alone; if another node still serves the client, the move may be undone"
                    .to_owned(),
            ];
        }
        let doubt = |&node| {
            let name = cluster.name(node);
            format!(
                "warning: {name} has not answered; if it still runs, the client may have connections there"
            )
        };
        answers.silent.keys().map(doubt).collect()
    }

    /// Saves the stick table to disk now, unless the cluster's Raft log stores the sticks. Returns
    /// a warning if saving fails.
    pub(super) fn save_sticks(&self) -> Option<String> {
        let saved = match &self.mode {
            Mode::Standalone { saver, .. } => saver.save_now(),
            Mode::Clustered(cluster) if cluster.node().phase().is_alone() => {
                cluster.save_own_table()
            }
            Mode::Clustered(_) => Ok(()),
        };
        let error = saved.err()?;
        Some(format!(
            "warning: a crash may undo this, as the table cannot be saved: {error}"
        ))
    }
}

/// Checks that the client `key` would stay in `group` after a move. Fails if the group is disabled,
/// or if the client's next connection would go to a preferred group.
pub(super) fn check_destination(
    generation: &Generation,
    group: &Group,
    key: &Key,
    now: Millis,
) -> Result<(), String> {
    let title = group.title();
    if !group.status().is_usable() {
        return Err(format!("{title} is {}: {}", group.status(), group.reason()));
    }
    let mut ports = group.targets.firsts();
    if ports.any(|(port, _)| is_outranked(&generation.groups, group, port, key.as_ref(), now)) {
        return Err(format!(
            "the client would not stay with {title}: another group suits it better (failback, clients)"
        ));
    }
    Ok(())
}

fn parse_key(generation: &Generation, text: &str) -> Result<Key, String> {
    let key = Key::parse(text).map_err(|error| error.to_string())?;
    Ok(key.cut_to(generation.config.key_ipv6_prefix))
}

fn title_of(generation: &Generation, stick_id: StickId) -> String {
    match generation.groups.by_stick_id(stick_id) {
        Some(group) => group.title(),
        None if stick_id.as_number().may_be_derived() => {
            "a group that is not configured any more".to_owned()
        }
        None => format!("group {stick_id}, which is not configured any more"),
    }
}

/// Returns a line that tells the operator that a removed stick's open connections continue, or
/// `None` if there are none. In a cluster, `count` is a number of nodes rather than connections
/// (`EntryView::connections`).
fn remaining_connections(count: u32, is_clustered: bool) -> Option<String> {
    match (count, is_clustered) {
        (0, _) => None,
        (1, false) => Some("1 open connection stays where it is".to_owned()),
        (_, false) => Some(format!("{count} open connections stay where they are")),
        (_, true) => {
            let nodes = counted(count.into(), "node");
            Some(format!("open connections on {nodes} stay where they are"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_a_cluster_the_nodes_with_connections_are_counted() {
        let lines = [(0, true), (1, true), (3, true), (3, false)]
            .map(|(count, is_clustered)| remaining_connections(count, is_clustered));
        assert_eq!(
            lines.each_ref().map(Option::as_deref),
            [
                None,
                Some("open connections on 1 node stay where they are"),
                Some("open connections on 3 nodes stay where they are"),
                Some("3 open connections stay where they are"),
            ]
        );
    }
}
