//! Requests that wait for a free connection to the backend.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;

use super::client::ClientId;
use super::request_head::RequestHead;
use crate::stats::request::is_probe;

/// A request that waits.
pub struct QueuedRequest {
    /// The client that waits for the response.
    pub client: ClientId,
    /// The client's address.
    pub address: IpAddr,
    /// The request.
    pub head: RequestHead,
}

/// How soon a request is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// In the order of arrival.
    Normal,
    /// Before all others. `/api/v1/ready` decides about this node's traffic, so an overload of other
    /// requests must not make the node look unhealthy.
    High,
}

/// The requests in order of arrival, by priority.
#[derive(Default)]
pub struct RequestQueue {
    high: VecDeque<QueuedRequest>,
    normal: VecDeque<QueuedRequest>,
}

impl RequestQueue {
    /// How many requests wait.
    pub fn len(&self) -> usize {
        self.high.len() + self.normal.len()
    }

    /// Adds a request.
    pub fn push(&mut self, request: QueuedRequest) {
        if is_probe(&request.head.target) {
            self.high.push_back(request);
        } else {
            self.normal.push_back(request);
        }
    }

    /// The priority of the next request; `None` if the queue is empty.
    pub fn next_priority(&self) -> Option<Priority> {
        match (self.high.is_empty(), self.normal.is_empty()) {
            (false, _) => Some(Priority::High),
            (true, false) => Some(Priority::Normal),
            (true, true) => None,
        }
    }

    /// Takes the next request.
    pub fn pop(&mut self) -> Option<QueuedRequest> {
        self.high.pop_front().or_else(|| self.normal.pop_front())
    }

    /// Removes the request of a client.
    pub fn remove(&mut self, client: ClientId) {
        self.high.retain(|request| request.client != client);
        self.normal.retain(|request| request.client != client);
    }

    /// Takes a request that is to be refused: a random one from the address with the most requests.
    /// Requests of high priority are refused only if there are no others.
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
        let random = RandomState::new().hash_one(candidates.len()) as usize;
        queue.remove(*candidates.get(random % candidates.len().max(1))?)
    }
}
