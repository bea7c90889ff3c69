//! Monitoring between evacuations. A thread looks for obstacles to a future move, and the
//! supervisor reacts when virtual IPs arrive or leave.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::routes::{self, Trials};
use super::{Evacuation, Shared};
use crate::proxy::Proxy;

/// The pause between two rounds of the thread that looks for obstacles to a move.
const INTERVAL: Duration = Duration::from_secs(5);
/// The minimum time for which sessions are kept after their virtual IP has left this node without
/// an evacuation. If the address returns in that time, idle connections continue. A longer
/// `reset_lost_after` extends the time.
const RETURNS_WITHIN: Duration = Duration::from_secs(15);

pub(super) struct Watch {
    /// Sending a message makes the monitoring thread begin a round at once. Dropping the sender
    /// ends the thread.
    wake: Sender<()>,
    /// Receives, after each round of the monitoring thread, the virtual IPs that other nodes have.
    elsewhere: Receiver<Vec<IpAddr>>,
    held: Vec<IpAddr>,
    /// The virtual IPs that have left this node, each with the time when it left. Sessions on them
    /// may still exist here.
    lost_at: BTreeMap<IpAddr, Instant>,
}

impl Watch {
    pub fn start(shared: &Arc<Shared>) -> Watch {
        let ((wake, woken), (found, elsewhere)) = (bounded(1), bounded(1));
        let weak = Arc::downgrade(shared);
        let thread = std::thread::Builder::new().name("move-watch".to_owned());
        if let Err(error) = thread.spawn(move || watch_for_obstacles(&weak, &woken, &found)) {
            log::error!("cannot watch whether connections could move: {error}");
        }
        // Treat all virtual IPs as just lost. After an upgrade, this process may have inherited
        // sessions on an address that the old process had lost.
        let lost_at = shared
            .addresses
            .iter()
            .map(|&ip| (ip, Instant::now()))
            .collect();
        Watch {
            wake,
            elsewhere,
            held: shared.held(),
            lost_at,
        }
    }
}

fn watch_for_obstacles(shared: &Weak<Shared>, woken: &Receiver<()>, found: &Sender<Vec<IpAddr>>) {
    let (mut trials, mut logged) = (Trials::default(), Vec::new());
    while let Some(shared) = shared.upgrade() {
        trials.run(&shared);
        let forecast = shared.forecast(0, true);
        let answers = || forecast.others.iter().map(|(_, answer)| answer.as_ref());
        if answers().any(|it| it.is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)) {
            // A refused connect proves that the network works. So a node that has restarted after
            // an evacuation may stop waiting for a peer, and take the virtual IPs.
            shared.standby.end_return();
        }
        let _ = found.try_send(answers().flatten().flat_map(|it| it.held.clone()).collect());
        // Discard this round's findings if this node's virtual IPs have changed meanwhile, or a
        // move is in progress.
        if woken.is_empty() && !shared.block.is_on() {
            let findings = forecast
                .faults()
                .into_iter()
                .chain(routes::warnings(&shared));
            let warnings = Vec::from_iter(findings.map(|it| format!("evacuation: {it}")));
            let before = std::mem::replace(&mut shared.notices.state().warnings, warnings.clone());
            // Log a warning only if it appears in two rounds in a row, because keepalived may start
            // slightly later than tcpffee.
            let lasting = Vec::from_iter(warnings.into_iter().filter(|it| before.contains(it)));
            lasting
                .iter()
                .filter(|it| !logged.contains(*it))
                .for_each(|it| log::warn!("{it}"));
            logged = lasting;
        }
        drop(shared);
        if woken.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

impl Evacuation {
    pub fn needs_polling(&self) -> bool {
        self.watch.is_some()
    }

    /// Reacts to virtual IPs that have arrived or left. Resets the connections of an address that
    /// has gone to another node without an evacuation.
    pub fn follow_addresses(&mut self, proxy: &Proxy) {
        let (shared, Some(watch)) = (&self.shared, &mut self.watch) else {
            return;
        };
        let held = shared.held();
        shared.notices.state().has_addresses = !held.is_empty();
        shared.standby.follow_return(|| {
            shared
                .cluster
                .as_ref()
                .is_some_and(|it| it.is_connected_to_a_peer())
        });
        shared.notices.state().returning = shared.standby.warning();
        if held != watch.held {
            let before = std::mem::replace(&mut watch.held, held.clone());
            if before.is_empty() {
                shared.standby.forget_leaving();
            }
            watch
                .lost_at
                .extend(before.into_iter().map(|ip| (ip, Instant::now())));
            let _ = watch.wake.try_send(());
        }
        watch.lost_at.retain(|ip, _| !held.contains(ip));
        let reset_after = proxy.generation().config.reset_lost_after.0;
        let patience = reset_after.unwrap_or(Duration::MAX).max(RETURNS_WITHIN);
        for ip in watch.elsewhere.try_recv().unwrap_or_default() {
            if watch
                .lost_at
                .get(&ip)
                .is_some_and(|at| at.elapsed() >= patience)
            {
                watch.lost_at.remove(&ip);
                if let Ok(count @ 1..) = proxy.reset_at(ip) {
                    log::warn!(
                        "{ip} has gone to another node without an evacuation; connections reset: {count}"
                    );
                }
            }
        }
    }

    /// Returns the host of a node that reaches more servers than this node, if an evacuation to it
    /// has not been tried yet. `/api/v1/ready` keeps reporting ready until
    /// [`Evacuation::mark_better_node_tried`] is called or a timeout passes.
    pub fn better_node(&self) -> Option<String> {
        let state = self.shared.notices.state();
        state
            .better_node
            .as_ref()
            .filter(|it| !it.was_tried)
            .map(|it| it.host.clone())
    }

    pub fn mark_better_node_tried(&self) {
        if let Some(node) = &mut self.shared.notices.state().better_node {
            node.was_tried = true;
        }
    }
}
