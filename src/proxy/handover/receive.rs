//! Gives the sessions received in an upgrade or evacuation to the workers of this process.

use std::io;
use std::sync::Arc;

use crossbeam_channel::Receiver;

use super::{HandedSessions, result_of};
use crate::config::{ServiceId, ServiceSettings};
use crate::groups::SlotResult;
use crate::net::channel::{Incoming, invalid};
use crate::proxy::Proxy;
use crate::proxy::generation::Generation;
use crate::proxy::service::Service;
use crate::proxy::session::{Queued, Timeouts};
use crate::proxy::sockets::udp_ports::UdpPortsByKey;

/// Installs sessions from another process in the workers of a paused proxy.
pub struct Adoption<'a> {
    proxy: &'a Proxy,
    generation: Arc<Generation>,
    /// The current services, followed by modified copies for sessions that still have timeouts from
    /// before a reload.
    services: Vec<Arc<Service>>,
    udp_ports: Arc<UdpPortsByKey>,
    jobs: Vec<Receiver<io::Result<Vec<Queued>>>>,
    /// Whether the sessions come from another machine. That machine's counters are not transferred,
    /// so the sessions are counted as new here.
    pub(super) is_arrival: bool,
}

impl<'a> Adoption<'a> {
    /// Begins to take over sessions. The proxy must be paused.
    pub(crate) fn new(proxy: &'a Proxy) -> Adoption<'a> {
        let generation = proxy.generation();
        Adoption {
            proxy,
            services: generation.services.clone(),
            generation,
            udp_ports: Arc::new(proxy.udp_ports.iter().map(|it| (it.key(), it)).collect()),
            jobs: Vec::new(),
            is_arrival: false,
        }
    }

    /// Passes the sessions of one message to the worker that will own them.
    pub fn add(&mut self, handed: HandedSessions, mut attached: Incoming) -> io::Result<()> {
        if handed.worker >= self.proxy.workers() {
            return Err(invalid("sessions of a worker that does not exist"));
        }
        let sessions = handed.sessions.into_iter();
        let sessions: Vec<_> = sessions
            .map(|it| (self.service_with(it.service, it.timeouts), it))
            .collect();
        let (udp_ports, is_arrival) = (Arc::clone(&self.udp_ports), self.is_arrival);
        self.jobs
            .push(self.proxy.on_worker(handed.worker, move |worker| {
                let mut queued = Vec::new();
                for (service, session) in sessions {
                    let (id, waits) = worker.adopt(&session, service, &udp_ports, &mut attached)?;
                    queued.extend(waits);
                    if let Some(session) = worker.sessions().0.get(id).filter(|_| is_arrival) {
                        session.count_arrival();
                    }
                }
                Ok(queued)
            }));
        Ok(())
    }

    /// Returns the service `id`, adjusted to the timeouts that an adopted session has had so far.
    /// If the configuration no longer has the service, returns a substitute with the top-level
    /// settings and no ports.
    fn service_with(&mut self, id: ServiceId, timeouts: Timeouts) -> Arc<Service> {
        let is_same =
            |it: &&Arc<Service>| it.config.id == id && Timeouts::of(&it.config) == timeouts;
        if let Some(same) = self.services.iter().find(is_same) {
            return Arc::clone(same);
        }
        let file = &self.generation.config;
        let stand_in = || ServiceSettings {
            id,
            ports: Vec::new(),
            udp_ports: Vec::new(),
            ..file.top_level().clone()
        };
        let config = file.service(id).map_or_else(stand_in, |it| (**it).clone());
        let service = Arc::new(Service::new(
            file,
            Arc::new(timeouts.applied_to(config)),
            self.proxy.shared.registry.load_of(id),
        ));
        self.services.push(Arc::clone(&service));
        service
    }

    /// Waits until the workers have installed all sessions. Then puts the sessions that were
    /// waiting at a group's `max_connections` back into that group's queue, in their previous
    /// order.
    pub fn finish(mut self) -> io::Result<()> {
        for worker in 0..self.proxy.workers() {
            self.jobs.push(self.proxy.on_worker(worker, |worker| {
                worker.count_open_sessions();
                Ok(Vec::new())
            }));
        }
        let mut queued = Vec::new();
        for job in &self.jobs {
            queued.extend(result_of(job)?);
        }
        queued.sort_by_key(|queued| queued.place);
        for Queued { waiter, group, .. } in queued {
            match group.slots.request(waiter) {
                SlotResult::Queued => continue,
                SlotResult::Taken => {}
                // The session cannot be queued again, because the new configuration has changed or
                // removed the group's `max_connections`. Let it connect regardless of the limit.
                SlotResult::NotNeeded => group.slots.count_existing(),
            }
            self.proxy.shared.pass_slot(waiter, &group);
        }
        // Make the workers apply the groups' statuses to the new sessions, so that running
        // `drain_timeout`s continue.
        self.proxy.statuses().enforce();
        Ok(())
    }
}
