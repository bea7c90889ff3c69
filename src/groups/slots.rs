//! Limits a group's simultaneous connections (`groups.N.max_connections`), and queues the excess.
//!
//! Each connection takes a slot. If no slot is free, the connection waits in the group's queue,
//! which all workers share. A released slot passes directly to the connection that has waited
//! longest. Methods that pass on a slot return that connection, and the caller must notify it.
//! Without `max_connections`, connections take no slots.

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::util::locks::Lock;

/// A connection that needs a slot (one unit of a group's `max_connections`), and may have to wait
/// for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Waiter {
    /// The index of the worker that owns the connection.
    pub worker: usize,
    /// The token that identifies the connection within its worker.
    pub token: u64,
}

/// The result of a connection's request for a slot (one unit of a group's `max_connections`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotResult {
    /// The group has no `max_connections`, so the connection is not counted against any limit.
    NotNeeded,
    /// The connection now counts against the group's `max_connections`. Call `Slots::release` when
    /// the connection ends.
    Taken,
    /// The group has reached `max_connections`, so the connection now waits in the queue.
    Queued,
}

/// Enforces one group's `max_connections`. Each connection takes one of that many slots, or waits
/// in a queue until a slot is free.
#[derive(Debug, Default)]
pub struct Slots {
    /// The group's `max_connections`, or 0 if there is no limit. Like `taken` and `queued`, it is
    /// copied from `state` so that it can be read without the lock.
    max: AtomicU64,
    taken: AtomicU64,
    queued: AtomicU64,
    state: Mutex<SlotState>,
}

#[derive(Debug, Default)]
struct SlotState {
    max: Option<u64>,
    /// The number of connections that count against `max_connections`. It exceeds `max` if the
    /// limit was set below the number of open connections.
    taken: u64,
    /// The waiting connections by their numbers, which rise in the order of arrival.
    queue: BTreeMap<usize, Waiter>,
    numbers: HashMap<Waiter, usize>,
}

impl SlotState {
    fn has_room(&self) -> bool {
        self.max.is_none_or(|max| self.taken < max)
    }

    /// Admits the first connection in the queue, and returns that connection. Returns `None` if the
    /// group has reached `max_connections` or the queue is empty.
    fn serve_next(&mut self) -> Option<Waiter> {
        if !self.has_room() {
            return None;
        }
        let (_, first) = self.queue.pop_first()?;
        self.numbers.remove(&first);
        self.taken += 1;
        Some(first)
    }
}

impl Slots {
    /// Counts `waiter` against the group's `max_connections`, or queues it if the limit is reached.
    pub fn request(&self, waiter: Waiter) -> SlotResult {
        if self.max.load(Ordering::Relaxed) == 0 {
            return SlotResult::NotNeeded;
        }
        let mut state = self.state.locked();
        let result = if state.max.is_none() {
            SlotResult::NotNeeded
        } else if state.has_room() {
            debug_assert!(state.queue.is_empty(), "no queue while there is room");
            state.taken += 1;
            SlotResult::Taken
        } else {
            let next = state.queue.last_key_value().map_or(0, |(last, _)| last + 1);
            let number = *state.numbers.entry(waiter).or_insert(next);
            state.queue.insert(number, waiter);
            SlotResult::Queued
        };
        self.publish(&state);
        result
    }

    /// Counts an already open connection against `max_connections`, even if that exceeds the limit.
    pub fn count_existing(&self) {
        let mut state = self.state.locked();
        state.taken += 1;
        self.publish(&state);
    }

    /// Stops counting a connection against `max_connections`. If a queued connection is admitted in
    /// its place, returns that connection. The caller must notify it.
    #[must_use]
    pub fn release(&self) -> Option<Waiter> {
        let mut state = self.state.locked();
        debug_assert!(state.taken > 0, "only taken slots are released");
        state.taken = state.taken.saturating_sub(1);
        let next = state.serve_next();
        self.publish(&state);
        next
    }

    /// Removes `waiter` from the queue. Returns `false` if it was no longer queued, which means
    /// that it has been admitted and is about to be notified.
    pub fn leave_queue(&self, waiter: Waiter) -> bool {
        let mut state = self.state.locked();
        let at = state.numbers.remove(&waiter);
        if let Some(at) = at {
            state.queue.remove(&at);
        }
        self.publish(&state);
        at.is_some()
    }

    /// Returns how many connections are ahead of `waiter` in the queue, or `None` if it is not
    /// queued.
    #[cfg(test)]
    pub fn place_of(&self, waiter: Waiter) -> Option<usize> {
        let state = self.state.locked();
        Some(state.queue.range(..*state.numbers.get(&waiter)?).count())
    }

    /// Returns a number that orders `waiter` among the queued connections, in constant time.
    pub(crate) fn number_of(&self, waiter: Waiter) -> Option<usize> {
        self.state.locked().numbers.get(&waiter).copied()
    }

    /// Changes the group's `max_connections`. Open connections beyond the new limit stay open.
    /// Returns the queued connections that are admitted as a result; the caller must notify them.
    #[must_use]
    pub fn set_max(&self, max: Option<u64>) -> Vec<Waiter> {
        let mut state = self.state.locked();
        state.max = max;
        let served = std::iter::from_fn(|| state.serve_next()).collect();
        self.publish(&state);
        served
    }

    /// Returns whether the group is below its `max_connections`, so that a new connection would not
    /// have to wait.
    pub fn has_room(&self) -> bool {
        self.free() > 0
    }

    /// Returns the number of connections that count against the group's `max_connections`.
    pub fn taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    /// Returns how many more connections `max_connections` allows, or `u64::MAX` if there is no
    /// limit.
    pub fn free(&self) -> u64 {
        match self.max.load(Ordering::Relaxed) {
            0 => u64::MAX,
            max => max.saturating_sub(self.taken.load(Ordering::Relaxed)),
        }
    }

    /// Returns the number of connections that are queued because the group has reached
    /// `max_connections`.
    pub fn queued(&self) -> u64 {
        self.queued.load(Ordering::Relaxed)
    }

    fn publish(&self, state: &SlotState) {
        self.max.store(state.max.unwrap_or(0), Ordering::Relaxed);
        self.taken.store(state.taken, Ordering::Relaxed);
        self.queued
            .store(state.queue.len() as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter(token: u64) -> Waiter {
        let worker = usize::from(token % 2 == 1);
        Waiter { worker, token }
    }

    fn slots(max: u64) -> Slots {
        let slots = Slots::default();
        assert_eq!(slots.set_max(Some(max)), []);
        slots
    }

    fn request(slots: &Slots, waiters: std::ops::RangeInclusive<u64>) {
        for at in waiters {
            assert!([SlotResult::Taken, SlotResult::Queued].contains(&slots.request(waiter(at))));
        }
    }

    #[test]
    fn without_a_limit_no_slot_is_needed() {
        let slots = Slots::default();
        assert_eq!(slots.request(waiter(1)), SlotResult::NotNeeded);
        assert!(slots.has_room());
    }

    #[test]
    fn connections_beyond_the_limit_wait() {
        let slots = slots(2);
        assert_eq!(
            [1, 2].map(|at| slots.request(waiter(at))),
            [SlotResult::Taken; 2]
        );
        assert!(!slots.has_room());
        assert_eq!(slots.request(waiter(3)), SlotResult::Queued);
        assert_eq!((slots.taken(), slots.queued()), (2, 1));
        assert_eq!(slots.release(), Some(waiter(3)));
        assert_eq!((slots.queued(), slots.has_room()), (0, false));
        assert_eq!([1, 2].map(|_| slots.release()), [None; 2]);
        assert_eq!((slots.taken(), slots.has_room()), (0, true));
    }

    #[test]
    fn the_queue_serves_all_workers_in_order_of_arrival() {
        let slots = slots(1);
        slots.request(waiter(0));
        (1..=5).for_each(|at| assert_eq!(slots.request(waiter(at)), SlotResult::Queued));
        for at in 1..=5 {
            assert_eq!(slots.release(), Some(waiter(at)));
        }
        assert_eq!(slots.release(), None);
    }

    #[test]
    fn new_connections_do_not_overtake_the_queue() {
        let slots = slots(1);
        slots.request(waiter(0));
        slots.request(waiter(1));
        let served = slots.release();
        assert_eq!(
            slots.request(waiter(2)),
            SlotResult::Queued,
            "the slot belongs to the first one"
        );
        assert_eq!(served, Some(waiter(1)));
    }

    #[test]
    fn a_long_queue_keeps_its_order_while_connections_leave() {
        let slots = slots(1);
        request(&slots, 0..=50_000);
        (2..50_000)
            .rev()
            .for_each(|at| assert!(slots.leave_queue(waiter(at))));
        assert_eq!(slots.place_of(waiter(50_000)), Some(1));
        assert_eq!(
            [1, 2].map(|_| slots.release()),
            [1, 50_000].map(|at| Some(waiter(at)))
        );
    }

    #[test]
    fn a_connection_that_leaves_the_queue_gets_no_slot() {
        let slots = slots(1);
        request(&slots, 0..=3);
        assert!(slots.leave_queue(waiter(1)));
        assert!(!slots.leave_queue(waiter(1)));
        assert_eq!(slots.release(), Some(waiter(2)));
        assert!(!slots.leave_queue(waiter(2)), "it has a slot already");
        assert_eq!(slots.release(), Some(waiter(3)));
    }

    #[test]
    fn a_lower_limit_keeps_open_connections_and_serves_nobody_until_enough_have_ended() {
        let slots = slots(3);
        request(&slots, 0..=2);
        assert_eq!(slots.set_max(Some(1)), []);
        assert_eq!(slots.request(waiter(3)), SlotResult::Queued);
        assert_eq!([1, 2].map(|_| slots.release()), [None; 2]);
        assert_eq!(slots.release(), Some(waiter(3)));
    }

    #[test]
    fn a_higher_limit_or_none_serves_the_queue_at_once() {
        let slots = slots(1);
        request(&slots, 0..=4);
        assert_eq!(slots.set_max(Some(3)), [waiter(1), waiter(2)]);
        assert_eq!(slots.set_max(None), [waiter(3), waiter(4)]);
        assert_eq!(slots.request(waiter(5)), SlotResult::NotNeeded);
        (0..5).for_each(|_| assert_eq!(slots.release(), None));
        assert!(slots.has_room());
    }

    #[test]
    fn connections_from_before_the_limit_count() {
        let slots = slots(2);
        (0..3).for_each(|_| slots.count_existing());
        assert_eq!(slots.request(waiter(1)), SlotResult::Queued);
        assert_eq!(slots.release(), None);
        assert_eq!(slots.release(), Some(waiter(1)));
    }

    #[test]
    fn the_limit_holds_for_all_threads_and_everybody_is_served_once() {
        const MAX: u64 = 10;
        let slots = slots(MAX);
        let (have, most) = (AtomicU64::new(0), AtomicU64::new(0));
        let (notified, served) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
        // Simulates a connection that has been admitted. When it ends, it notifies the next queued
        // connection, as a worker would.
        let connect = |token: u64| {
            let now = have.fetch_add(1, Ordering::SeqCst) + 1;
            most.fetch_max(now, Ordering::SeqCst);
            served.lock().unwrap().push(token);
            have.fetch_sub(1, Ordering::SeqCst);
            notified.lock().unwrap().extend(slots.release());
        };
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let (slots, connect, notified) = (&slots, &connect, &notified);
                scope.spawn(move || {
                    for at in 0..200 {
                        let token = thread * 1000 + at;
                        if slots.request(waiter(token)) == SlotResult::Taken {
                            connect(token);
                        }
                        let next = notified.lock().unwrap().pop();
                        if let Some(Waiter { token, .. }) = next {
                            connect(token);
                        }
                    }
                });
            }
        });
        while let Some(Waiter { token, .. }) = { notified.lock().unwrap().pop() } {
            connect(token);
        }
        assert!(most.load(Ordering::SeqCst) <= MAX);
        let mut served = served.lock().unwrap().clone();
        served.sort_unstable();
        let all: Vec<u64> = (0..4)
            .flat_map(|at| (0..200).map(move |n| at * 1000 + n))
            .collect();
        assert_eq!(served, all);
        assert_eq!((slots.taken(), slots.queued()), (0, 0));
    }
}
