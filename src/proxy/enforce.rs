//! What a new configuration, a group's status or `drain_timeout` does to open connections.

use std::collections::HashMap;
use std::rc::Rc;

use crate::config::{GroupId, OnDisabled};
use crate::groups::{Group, Status};
use crate::util::clock::Millis;

use super::End;
use super::worker::Worker;

impl Worker {
    /// Applies a generation just published to listeners and open connections.
    pub fn apply_generation(&mut self) {
        self.refresh_generation();
        self.update_listeners();
        self.enforce();
    }

    /// Applies the groups' statuses to open connections.
    pub fn apply_statuses(&mut self) {
        self.refresh_generation();
        self.enforce();
    }

    /// Resets connections of Draining groups whose time is over.
    pub fn check_draining(&mut self) {
        if self.next_drain_check.is_some_and(|at| at <= self.now) {
            self.apply_statuses();
        }
    }

    pub fn check_draining_at(&mut self, at: Millis) {
        let next = self.next_drain_check.map_or(at, |next| next.min(at));
        self.next_drain_check = Some(next);
    }

    /// Resets connections as the configuration says: those of Disabled groups with
    /// `on_disabled = "reset"`, and those of Draining groups after `drain_timeout`. That time counts
    /// from when the group began to drain or the connection was made, whichever is later.
    fn enforce(&mut self) {
        self.next_drain_check = None;
        self.reroute_queued();
        self.arm_udp_timers();
        let generation = Rc::clone(&self.generation);
        let concerned: HashMap<GroupId, &Group> = generation
            .groups
            .iter()
            .filter(|group| match group.status() {
                Status::Up => false,
                Status::Draining => group.drain_timeout.is_some(),
                Status::Disabled => group.on_disabled == OnDisabled::Reset,
            })
            .map(|group| (group.stick_id(), group))
            .collect();
        if concerned.is_empty() {
            return;
        }
        for id in self.sessions.ids() {
            let Some(session) = self.sessions.get_mut(id) else {
                continue;
            };
            let Some(connected) = session.connected() else {
                continue;
            };
            // By the generation that it was connected in: the number may be another group's now.
            let group = session.assigned_group();
            let Some(group) = group.and_then(|group| concerned.get(&group.stick_id())) else {
                continue;
            };
            if group.status() == Status::Disabled {
                self.close(id, End::GroupDisabled);
            } else if let Some(timeout) = group.drain_timeout
                && let Some(since) = group.counters.draining_since()
            {
                let due = since.max(connected) + timeout;
                match due <= self.now {
                    true => self.close(id, End::DrainTimeout),
                    false => self.check_draining_at(due),
                }
            }
        }
    }
}
