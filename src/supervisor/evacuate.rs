//! Connections move to another node, or come from one. [`crate::evacuation`] does the work.

use std::time::Duration;

use super::Supervisor;
use crate::control::Reply;
use crate::evacuation::{OfferedMove, Parts};
use crate::util::event_log::EventKind;

/// Longer than all steps of a move together, which have their own limits.
const MOVE_TIMEOUT: Duration = Duration::from_secs(120);

impl Supervisor {
    /// `tcpffee evacuate`.
    pub(super) fn evacuate(&self, to: Option<&str>, reply: Reply) {
        if self.proxy.in_force().config.movable_addresses.is_empty() {
            return reply.failed(
                "no connection can move: movable_addresses is not set",
                Vec::new(),
            );
        }
        match self.leave(to, false) {
            Ok((text, lines)) => reply.done(text, lines),
            Err((text, lines)) => reply.failed(text, lines),
        }
    }

    /// The first step of a stop. If the connections cannot move, they get their time as usual.
    pub(super) fn evacuate_before_stop(&self, reply: &Reply) {
        if !self.evacuation.has_addresses() {
            return self.evacuation.stay_on_standby();
        }
        let progress = self.service_manager.extend_timeout(MOVE_TIMEOUT);
        progress.step("stopping: moving connections to another node");
        let (Ok((text, lines)) | Err((text, lines))) = self.leave(None, true);
        std::iter::once(text)
            .chain(lines)
            .for_each(|line| reply.progress(line));
    }

    fn leave(
        &self,
        to: Option<&str>,
        is_last: bool,
    ) -> Result<(String, Vec<String>), (String, Vec<String>)> {
        let _busy = self.watched.busy(MOVE_TIMEOUT);
        let alone = || ("this node has no cluster".to_owned(), Vec::new());
        let result = self
            .evacuation
            .leave(self.parts_for_moves().ok_or_else(alone)?, to, is_last);
        let (Ok((text, lines)) | Err((text, lines))) = &result;
        let all: Vec<_> = std::iter::once(text)
            .chain(lines)
            .map(String::as_str)
            .collect();
        self.note_move(result.is_err(), format!("evacuate: {}", all.join("; ")));
        result
    }

    pub(super) fn take_connections(&self, offer: OfferedMove) {
        let _busy = self.watched.busy(MOVE_TIMEOUT);
        if let Some(parts) = self.parts_for_moves() {
            let result = self.evacuation.receive(offer, parts);
            self.note_move(result.is_err(), result.unwrap_or_else(|text| text));
        }
    }

    fn parts_for_moves(&self) -> Option<Parts<'_>> {
        let (proxy, cluster) = (&self.proxy, self.mode.cluster()?);
        Some(Parts { proxy, cluster })
    }

    fn note_move(&self, has_failed: bool, text: String) {
        let level = if has_failed {
            log::Level::Warn
        } else {
            log::Level::Info
        };
        log::log!(level, "{text}");
        self.event_log.note(EventKind::Process, has_failed, text);
    }
}
