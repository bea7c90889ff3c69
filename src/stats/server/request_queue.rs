//! Queues requests until a handler thread is free.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use super::client::ClientId;
use super::request_head::RequestHead;
use crate::stats::request::is_probe;

/// A request that waits for a free handler thread.
pub struct QueuedRequest {
    /// The client that waits for the response.
    pub client: ClientId,
    /// The client's IP address. Under overload, the address with the most queued requests is
    /// refused first.
    pub address: IpAddr,
    /// The parsed request head.
    pub head: RequestHead,
}

/// The priority of a queued request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// The priority of ordinary requests, which are handled in order of arrival.
    Normal,
    /// The priority of health and readiness requests, which are handled first. `/api/v1/ready`
    /// decides whether this node gets the traffic, so a flood of other requests must not make it
    /// time out.
    High,
}

/// The requests that wait for a handler thread, in one FIFO queue per priority.
#[derive(Default)]
pub struct RequestQueue {
    high: VecDeque<QueuedRequest>,
    normal: VecDeque<QueuedRequest>,
}

impl RequestQueue {
    /// Returns the number of queued requests of both priorities.
    pub fn len(&self) -> usize {
        self.high.len() + self.normal.len()
    }

    /// Queues a request. Requests for the health and readiness pages get high priority.
    pub fn push(&mut self, request: QueuedRequest) {
        if is_probe(&request.head.target) {
            self.high.push_back(request);
        } else {
            self.normal.push_back(request);
        }
    }

    /// Returns the priority of the request that `pop` would return, or `None` if the queue is
    /// empty.
    pub fn next_priority(&self) -> Option<Priority> {
        match (self.high.is_empty(), self.normal.is_empty()) {
            (false, _) => Some(Priority::High),
            (true, false) => Some(Priority::Normal),
            (true, true) => None,
        }
    }

    /// Removes and returns the oldest request of the highest priority.
    pub fn pop(&mut self) -> Option<QueuedRequest> {
        self.high.pop_front().or_else(|| self.normal.pop_front())
    }

    /// Removes this client's request from the queue, if it is queued.
    pub fn remove(&mut self, client: ClientId) {
        self.high.retain(|request| request.client != client);
        self.normal.retain(|request| request.client != client);
    }

    /// Removes and returns a request to refuse under overload: a random request from the IP address
    /// with the most queued requests. A high-priority request is chosen only if no normal request
    /// is queued.
    pub fn pop_to_refuse(&mut self) -> Option<QueuedRequest> {
        let queue = match self.normal.is_empty() {
            true => &mut self.high,
            false => &mut self.normal,
        };
        let mut by_address: HashMap<IpAddr, usize> = HashMap::new();
        for request in &*queue {
            *by_address.entry(request.address).or_default() += 1;
        }
        let most = by_address.values().max().copied();
        let candidates: Vec<usize> = queue
            .iter()
            .enumerate()
            .filter(|(_, request)| by_address.get(&request.address).copied() == most)
            .map(|(at, _)| at)
            .collect();
        let random = crate::util::random_number() as usize;
        queue.remove(*candidates.get(random % candidates.len().max(1))?)
    }
}
