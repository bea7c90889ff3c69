//! The network: which messages are lost, duplicated, delayed or reordered, and which links are cut.

use std::collections::BTreeSet;

use super::plan::Plan;
use tcpffee_test_support::rng::Rng;

/// Links that are cut together.
pub type Links = Vec<(usize, usize)>;

pub struct Network {
    nodes: usize,
    blocked: Vec<u16>,
    newest_us: Vec<u64>,
    cuts: Vec<Option<Links>>,
    faultless: bool,
}

impl Network {
    pub fn new(nodes: usize) -> Network {
        Network {
            nodes,
            blocked: vec![0; nodes * nodes],
            newest_us: vec![0; nodes * nodes],
            cuts: Vec::new(),
            faultless: false,
        }
    }

    pub fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.blocked[from * self.nodes + to] > 0
    }

    /// Cuts links. Returns the number of the cut.
    pub fn cut(&mut self, links: Links) -> usize {
        for (from, to) in &links {
            self.blocked[from * self.nodes + to] += 1;
        }
        self.cuts.push(Some(links));
        self.cuts.len() - 1
    }

    /// Repairs a cut.
    pub fn mend(&mut self, cut: usize) {
        for (from, to) in self.cuts[cut].take().unwrap_or_default() {
            self.blocked[from * self.nodes + to] -= 1;
        }
    }

    /// Repairs everything, and loses no more messages.
    pub fn end_faults(&mut self) {
        for cut in 0..self.cuts.len() {
            self.mend(cut);
        }
        self.faultless = true;
    }

    /// The links between these nodes and all others, in both directions.
    pub fn between(&self, some: &BTreeSet<usize>) -> Links {
        let mut links = Links::new();
        for from in 0..self.nodes {
            for to in 0..self.nodes {
                if some.contains(&from) != some.contains(&to) {
                    links.push((from, to));
                }
            }
        }
        links
    }

    /// When a message arrives: never, once or twice.
    pub fn arrivals(
        &mut self,
        plan: &Plan,
        rng: &mut Rng,
        now_us: u64,
        from: usize,
        to: usize,
    ) -> (Option<u64>, Option<u64>) {
        if self.is_blocked(from, to) || (!self.faultless && rng.chance_ppm(plan.loss_ppm)) {
            return (None, None);
        }
        let first = self.arrival(plan, rng, now_us, from, to);
        let second = match !self.faultless && rng.chance_ppm(plan.duplicate_ppm) {
            true => Some(self.arrival(plan, rng, now_us, from, to)),
            false => None,
        };
        (Some(first), second)
    }

    fn arrival(&mut self, plan: &Plan, rng: &mut Rng, now_us: u64, from: usize, to: usize) -> u64 {
        let mut latency_us = plan.latency_us / 2 + rng.gap(plan.latency_us);
        if !self.faultless && rng.chance_ppm(plan.delay_ppm) {
            latency_us += rng.gap(400_000);
        }
        let newest = &mut self.newest_us[from * self.nodes + to];
        let mut at_us = now_us + latency_us;
        if !plan.reorder {
            at_us = at_us.max(*newest + 1);
        }
        *newest = at_us.max(*newest);
        at_us
    }
}
