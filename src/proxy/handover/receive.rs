//! The new process gives the sessions to its workers.

use std::io;
use std::sync::Arc;

use crossbeam_channel::Receiver;

use super::{HandedSessions, result_of};
use crate::config::ServiceId;
use crate::groups::SlotResult;
use crate::net::channel::{Incoming, invalid};
use crate::proxy::Proxy;
use crate::proxy::generation::{Generation, Lookup};
use crate::proxy::session::{Queued, Timeouts};
use crate::proxy::sockets::udp_ports::UdpPortsByKey;

/// Gives the sessions of the old process to the workers of a paused proxy.
pub struct Adoption<'a> {
    proxy: &'a Proxy,
    lookup: Lookup<'a>,
    /// The generation in force, then its copies for sessions with timeouts from before a reload.
    generations: Vec<Arc<Generation>>,
    udp_ports: Arc<UdpPortsByKey>,
    jobs: Vec<Receiver<io::Result<Vec<Queued>>>>,
    /// The sessions come from another machine, whose counters stay there.
    pub(super) is_arrival: bool,
}

impl<'a> Adoption<'a> {
    /// No session yet.
    pub fn new(proxy: &'a Proxy, lookup: Lookup<'a>) -> Adoption<'a> {
        Adoption {
            proxy,
            lookup,
            generations: vec![proxy.generation()],
            udp_ports: Arc::new(proxy.udp_ports.iter().map(|it| (it.key(), it)).collect()),
            jobs: Vec::new(),
            is_arrival: false,
        }
    }

    /// Passes the sessions of one message on to their worker.
    pub fn add(&mut self, handed: HandedSessions, mut attached: Incoming) -> io::Result<()> {
        if handed.worker >= self.proxy.workers() {
            return Err(invalid("sessions of a worker that does not exist"));
        }
        let sessions = handed.sessions.into_iter();
        let sessions: Vec<_> = sessions
            .map(|it| (self.generation_with(it.service, it.timeouts), it))
            .collect();
        let (udp_ports, is_arrival) = (Arc::clone(&self.udp_ports), self.is_arrival);
        self.jobs
            .push(self.proxy.on_worker(handed.worker, move |worker| {
                let mut queued = Vec::new();
                for (generation, session) in sessions {
                    let (id, waits) =
                        worker.adopt(&session, generation, &udp_ports, &mut attached)?;
                    queued.extend(waits);
                    if let Some(session) = worker.sessions().0.get(id).filter(|_| is_arrival) {
                        session.count_arrival();
                    }
                }
                Ok(queued)
            }));
        Ok(())
    }

    fn generation_with(&mut self, service: ServiceId, timeouts: Timeouts) -> Arc<Generation> {
        let mut known = self.generations.iter();
        if let Some(same) = known.find(|it| Timeouts::of(it.config.of_service(service)) == timeouts)
        {
            return Arc::clone(same);
        }
        let (in_force, registry) = (&self.generations[0], &self.proxy.shared.registry);
        let config = timeouts.applied_to(&in_force.config, service);
        let copy = Arc::new(in_force.rebuilt(in_force.number, config, registry, self.lookup));
        self.generations.push(Arc::clone(&copy));
        copy
    }

    /// Waits until the workers have all sessions, and puts those that wait for a slot back in line.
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
                // The limit has changed in the configuration file.
                SlotResult::NotNeeded | SlotResult::QueueFull => group.slots.count_existing(),
            }
            self.proxy.shared.pass_slot(waiter, &group);
        }
        self.proxy.statuses().enforce(); // `drain_timeout` goes on
        Ok(())
    }
}
