//! The supervisor's part in moving connections to another node, and in receiving them.
//! [`crate::evacuation`] implements the move itself.

use std::time::{Duration, Instant};

use super::Supervisor;
use crate::control::Reply;
use crate::evacuation::{OfferedMove, Report};
use crate::util::event_log::EventKind;

/// The time that the watchdog and systemd allow for an evacuation. It exceeds the sum of the
/// timeouts of the move's steps.
const MOVE_TIMEOUT: Duration = Duration::from_secs(150);
/// The interval at which an evacuation polls another node that is not ready to receive the
/// connections yet.
const WAIT_POLL: Duration = Duration::from_millis(200);

impl Supervisor {
    /// Carries out `tcpffee evacuate`, and sends the result to `reply`.
    pub(super) fn evacuate(&mut self, to: Option<&str>, dry_run: bool, reply: Reply) {
        if self.proxy.generation().config.movable_addresses.is_empty() {
            return reply.failed(
                "no connection can move: movable_addresses is not set",
                Vec::new(),
            );
        }
        let result = if dry_run {
            self.evacuation.dry_run(&self.proxy, to)
        } else {
            self.leave(to, false, &reply, || true)
        };
        match result {
            Ok((text, lines)) => reply.done(text, lines),
            Err((text, lines)) => reply.failed(text, lines),
        }
    }

    /// Moves this node's connections to another node, as the first step of a stop. Connections that
    /// cannot move get `shutdown_grace` as usual.
    pub(super) fn evacuate_before_stop(&mut self, reply: &Reply, may_wait: impl Fn() -> bool) {
        if !self.evacuation.has_addresses() {
            return self.evacuation.stay_on_standby();
        }
        let progress = self.service_manager.extend_timeout(MOVE_TIMEOUT);
        progress.step("stopping: moving connections to another node");
        let (Ok((text, lines)) | Err((text, lines))) = self.leave(None, true, reply, may_wait);
        std::iter::once(text)
            .chain(lines)
            .for_each(|line| reply.progress(line));
    }

    /// Reacts to virtual IPs that have arrived or left, and evacuates if another node reaches more
    /// servers than this node, or belongs to a majority that works without this node.
    pub(super) fn follow_addresses(&mut self) {
        self.evacuation.follow_addresses(&self.proxy);
        if let Some(host) = self.evacuation.better_node() {
            log::info!("evacuating to {host}, which reaches more servers or nodes");
            // Ignore the result, because `leave` has already logged it.
            let _ = self.leave(Some(&host), false, &Reply::to_nobody(), || false);
            self.evacuation.mark_better_node_tried();
        }
    }

    /// Moves this node's connections to another node, and logs the result. If the other node is not
    /// ready yet, first waits for it for a limited time, or until `may_wait` returns `false`.
    /// `is_last` means that this process is stopping.
    fn leave(
        &mut self,
        to: Option<&str>,
        is_last: bool,
        reply: &Reply,
        may_wait: impl Fn() -> bool,
    ) -> Result<Report, Report> {
        let _busy = self.watched.busy(MOVE_TIMEOUT);
        self.evacuation.set_leaving(true);
        let (began, mut forecast, mut told) =
            (Instant::now(), self.evacuation.forecast(), Duration::ZERO);
        while let Some((limit, reason)) = forecast.delay(to)
            && began.elapsed() < limit
            && may_wait()
        {
            if std::mem::replace(&mut told, limit) != limit {
                let text = format!(
                    "waiting up to {} s for the other node; {reason}",
                    limit.as_secs()
                );
                log::info!("{text}");
                reply.progress(text);
            }
            std::thread::sleep(WAIT_POLL);
            self.follow_cluster();
            forecast = self.evacuation.forecast();
        }
        let result = self.evacuation.leave(&self.proxy, &forecast, to, is_last);
        self.evacuation.set_leaving(is_last);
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
        let result = self.evacuation.receive(offer, &self.proxy);
        self.note_move(result.is_err(), result.unwrap_or_else(|text| text));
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
