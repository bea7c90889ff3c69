//! Stops the process: open connections get `shutdown_grace` to end, then the state is saved.
//!
//! If all nodes of a cluster stop at once, sticks still age during that time, although their
//! clients are refused. So `shutdown_grace` should be far below `expiration`.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, after};

use super::Supervisor;
use super::mode::Mode;
use super::systemd::{EXTEND_EVERY, STEP_TIMEOUT};
use crate::control::action::{Action, PendingAction};
use crate::control::{self, EXIT_CONNECTIONS_CUT, Reply};
use crate::proxy::End;
use crate::util::event_log::EventKind;
use crate::util::{counted, disk_watch, wait_until};

/// How often a stopping process checks whether all connections have ended.
const POLL: Duration = Duration::from_millis(20);
/// How often a stopping process cuts the connections whose local address has left this machine.
/// Such connections would never end by themselves.
const ADDRESS_POLL: Duration = Duration::from_secs(1);
/// How long a stopping process waits for the control socket to send its last responses.
const LAST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping process waits for the workers to close the connections that it has cut.
const CUT_TIMEOUT: Duration = Duration::from_secs(2);

impl Supervisor {
    /// Stops the process. First moves the connections to another node if this node has a virtual IP
    /// in `movable_addresses`. After `shutdown_delay`, refuses new clients, gives open connections
    /// `shutdown_grace` to end, and saves the state. Returns the exit code.
    pub(super) fn stop(mut self, reply: Reply, actions: Receiver<PendingAction>) -> u8 {
        // A further command or signal ends the wait for a node that can take the connections.
        self.evacuate_before_stop(&reply, || actions.is_empty());
        let mut replies = vec![reply];
        let grace = match self.serve_through_delay(&actions, &mut replies) {
            ControlFlow::Continue(()) => self.proxy.generation().config.shutdown_grace,
            ControlFlow::Break(()) => Duration::ZERO,
        };
        crate::stick_table::history::flush();
        self.mode.stop_ageing(self.clock.now());
        self.proxy.stop_accepting();
        if let Some(cluster) = self.mode.cluster() {
            cluster.share_sticks(&self.proxy.generation().config);
        }
        let open = counted(self.proxy.connections() as u64, "open connection");
        self.report_phase(
            &format!("up to {} s for {open}", grace.as_secs_f64()),
            &replies,
        );
        let unreachable = Arc::new(AtomicU64::new(0));
        let all_ended = self.await_connections(grace, &actions, &mut replies, &unreachable);
        // Exempt the supervisor from the watchdog, because its loop has ended. Each remaining step
        // has its own time limit.
        let _busy = self.watched.busy(Duration::MAX);
        let progress = self.service_manager.extend_timeout(STEP_TIMEOUT);
        // Note how many sessions have already ended with `End::Shutdown`. These are UDP sessions,
        // which must not be reported as cut.
        let cut_before = self.proxy.view().ended(End::Shutdown);
        if !all_ended {
            progress.step("stopping: cutting connections");
            self.proxy.cut_all();
            wait_until(CUT_TIMEOUT, || self.proxy.connections() == 0);
        }
        let cut = self.proxy.view().ended(End::Shutdown) - cut_before;
        let cut = cut + unreachable.load(Ordering::Acquire);
        self.evacuation.stay_on_standby();
        self.log_totals();
        if let Some(trouble) = disk_watch::trouble() {
            log::warn!("stopping: waiting for the disk, which {trouble}");
        }
        progress.step("stopping: saving the states of health checks");
        let states_saved = self.health.stop();
        self.proxy.quit();
        progress.step(match &self.mode {
            Mode::Standalone { .. } => "stopping: saving the stick table",
            Mode::Clustered(_) => "stopping: handing over the cluster's leadership",
        });
        self.groups.save_addresses();
        let table_saved = self.mode.stop();
        if let Err(error) = self.groups.saved().file().await_saved(STEP_TIMEOUT) {
            log::error!("the groups are not saved: {error}");
        }
        self.recovery.stop();
        drop(self.path_lock);
        drop(self.statistics_listener);
        drop(self.statistics_server);
        drop(progress);
        drop(self.watchdog);
        let mut text = match cut {
            0 => "stopped: every connection had ended".to_owned(),
            cut => format!("stopped: {} cut", counted(cut, "connection")),
        };
        log::info!("{text}");
        let mut exit = if cut == 0 { 0 } else { EXIT_CONNECTIONS_CUT };
        let failures = [
            table_saved.err().map(|error| error.to_string()),
            states_saved.err().map(|error| error.to_string()),
        ];
        for error in failures.into_iter().flatten() {
            log::error!("{error}");
            text = format!("{text}; {error}");
            exit = control::EXIT_FAILED;
        }
        self.service_manager.status(&text);
        for reply in replies {
            reply.done_with_exit(exit, text.clone(), Vec::new());
        }
        // Drop the commands that came too late, so that their senders get an error.
        drop(actions);
        self.control.close(LAST_RESPONSES_TIMEOUT);
        self.pid_file.release();
        exit
    }

    /// Reports "not ready", and keeps serving for `shutdown_delay`. Returns `Break` at a second stop signal.
    fn serve_through_delay(
        &mut self,
        actions: &Receiver<PendingAction>,
        replies: &mut Vec<Reply>,
    ) -> ControlFlow<()> {
        let delay = self.proxy.generation().config.shutdown_delay;
        if delay.is_zero() || self.proxy.generation().config.is_witness {
            return ControlFlow::Continue(());
        }
        self.proxy.announce_stop();
        self.report_phase(
            &format!(
                "not ready, but serving for {} s (shutdown_delay)",
                delay.as_secs_f64()
            ),
            replies,
        );
        let _extension = self.service_manager.extend_timeout(delay);
        let deadline = after(delay);
        while let Some(pending) = self.await_action(actions, &deadline) {
            answer_while_stopping(pending, replies)?;
        }
        ControlFlow::Continue(())
    }

    fn report_phase(&self, phase: &str, replies: &[Reply]) {
        let text = format!("stopping: {phase}; a second signal ends at once");
        log::info!("{text}");
        self.service_manager.stopping(&text);
        self.event_log.note(EventKind::Process, false, &*text);
        replies.iter().for_each(|reply| reply.progress(&text));
    }

    /// Waits until all connections have ended. Returns `false` if `grace` runs out or a second stop
    /// signal arrives first.
    ///
    /// The replies of further `tcpffee stop` commands are added to `replies`, to be sent at the
    /// end. `unreachable` counts the connections that are cut because their local address has left
    /// this machine.
    fn await_connections(
        &self,
        grace: Duration,
        actions: &Receiver<PendingAction>,
        replies: &mut Vec<Reply>,
        unreachable: &Arc<AtomicU64>,
    ) -> bool {
        let deadline = self.clock.now() + grace;
        let mut next_report = Instant::now();
        let mut next_look = Instant::now();
        while !self.proxy.is_quiet() {
            self.watched.alive();
            let (now, left) = (Instant::now(), deadline.since(self.clock.now()));
            if left.is_zero() {
                return false;
            }
            if now >= next_report {
                next_report = now + EXTEND_EVERY;
                self.report_progress(left);
            }
            if now >= next_look {
                next_look = now + ADDRESS_POLL;
                self.proxy.cut_unreachable(unreachable);
            }
            match actions.recv_timeout(POLL) {
                Ok(pending) => {
                    if answer_while_stopping(pending, replies).is_break() {
                        return false;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => std::thread::sleep(POLL),
            }
        }
        true
    }

    fn report_progress(&self, left: Duration) {
        let left_s = left.as_secs_f64().ceil();
        let text = match self.proxy.connections() {
            0 => "stopping: no open connections, closing the listeners".to_owned(),
            count => {
                let open = counted(count as u64, "open connection");
                format!("stopping: {open}, cut in {left_s} s unless they end before")
            }
        };
        self.service_manager.progress(&text);
    }

    fn log_totals(&self) {
        let view = self.proxy.view();
        let totals = view.totals();
        let ends: Vec<String> = End::ALL
            .iter()
            .zip(view.ends())
            .filter(|&(_, count)| count > 0)
            .map(|(end, count)| format!("{end}={count}"))
            .collect();
        log::info!(
            "{} connections served, {} bytes in, {} bytes out; {}",
            totals.accepted,
            totals.bytes_in,
            totals.bytes_out,
            if ends.is_empty() {
                "none ended".to_owned()
            } else {
                ends.join(" ")
            },
        );
        log::info!(
            "{} accept pauses, {} key slices that came too late, {} failed connects, {} moves to another \
             group, {} reads paused by the limit on buffered bytes",
            totals.accept_pauses,
            totals.slice_timeouts,
            totals.connect_failures,
            totals.moves,
            totals.buffer_pressure,
        );
    }
}

/// Refuses a command, or adds a further `tcpffee stop` to `replies`. Returns `Break` for a second stop signal.
fn answer_while_stopping(
    PendingAction { action, reply }: PendingAction,
    replies: &mut Vec<Reply>,
) -> ControlFlow<()> {
    match action {
        Action::Stop if reply.is_from_signal() => {
            log::warn!("second signal to stop: ending at once");
            return ControlFlow::Break(());
        }
        Action::Stop => replies.push(reply),
        _ => reply.failed("the process is stopping", Vec::new()),
    }
    ControlFlow::Continue(())
}
