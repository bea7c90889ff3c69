//! What happens between moves: a thread looks for trouble, and the supervisor follows the addresses.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::routes::{self, Trials};
use super::{Evacuation, Shared};
use crate::proxy::Proxy;

/// Between two rounds of the thread.
const INTERVAL: Duration = Duration::from_secs(5);
/// An address may come back within this time, and its quiet connections then go on.
const RETURNS_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct Watch {
    /// Begins a round at once. Dropping it ends the thread.
    wake: Sender<()>,
    /// From each round: the addresses that other nodes have.
    elsewhere: Receiver<Vec<IpAddr>>,
    held: Vec<IpAddr>,
    /// Those that may still have sessions here.
    lost_at: BTreeMap<IpAddr, Instant>,
}

impl Watch {
    pub fn start(shared: &Arc<Shared>) -> Watch {
        let ((wake, woken), (found, elsewhere)) = (bounded(1), bounded(1));
        let weak = Arc::downgrade(shared);
        let thread = std::thread::Builder::new().name("move-watch".to_owned());
        if let Err(error) = thread.spawn(move || look_for_trouble(&weak, &woken, &found)) {
            log::error!("cannot watch whether connections could move: {error}");
        }
        // The process before an upgrade may have lost any of them.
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

fn look_for_trouble(shared: &Weak<Shared>, woken: &Receiver<()>, found: &Sender<Vec<IpAddr>>) {
    let (mut trials, mut logged) = (Trials::default(), Vec::new());
    while let Some(shared) = shared.upgrade() {
        trials.run(&shared);
        let forecast = shared.forecast(0, true);
        let answers = || forecast.others.iter().map(|(_, answer)| answer.as_ref());
        if answers().any(|it| it.is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)) {
            shared.standby.end_return(); // a refusal shows that the network works
        }
        let _ = found.try_send(answers().flatten().flat_map(|it| it.held.clone()).collect());
        // The addresses may have moved meanwhile.
        if woken.is_empty() && !shared.block.is_on() {
            let findings = forecast
                .faults()
                .into_iter()
                .chain(routes::warnings(&shared));
            let warnings = Vec::from_iter(findings.map(|it| format!("evacuation: {it}")));
            let before = std::mem::replace(&mut shared.notices.state().warnings, warnings.clone());
            // Only what lasts is logged: keepalived may start a moment later.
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

    /// Acts on addresses that have come or gone without a move.
    pub fn follow_addresses(&mut self, proxy: &Proxy) {
        let (shared, Some(watch)) = (&self.shared, &mut self.watch) else {
            return;
        };
        let held = shared.held();
        shared.notices.state().has_addresses = !held.is_empty();
        shared
            .standby
            .follow_return(|| shared.cluster.as_ref().is_some_and(|it| it.hears_a_peer()));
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
        for ip in watch.elsewhere.try_recv().unwrap_or_default() {
            if watch
                .lost_at
                .get(&ip)
                .is_some_and(|at| at.elapsed() >= RETURNS_WITHIN)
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

    /// The host of a node that would serve better. This one stays ready until [`Evacuation::give_up_traffic`].
    pub fn better_node(&self) -> Option<String> {
        let state = self.shared.notices.state();
        state
            .better_node
            .as_ref()
            .filter(|it| !it.was_tried)
            .map(|it| it.host.clone())
    }

    pub fn give_up_traffic(&self) {
        if let Some(node) = &mut self.shared.notices.state().better_node {
            node.was_tried = true;
        }
    }
}
