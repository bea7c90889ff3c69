//! A hashed timer wheel with one timer for each session.
//!
//! Each slot of the wheel is a linked list. Each timer has a preallocated list node, so arming,
//! moving and cancelling a timer costs only a few stores. A timer never fires early. It fires at
//! most one tick late, plus the rest of the current turn of the event loop. A timer beyond the
//! wheel's range is put into the last slot, and is inserted again when that slot is reached.

use std::time::Duration;

use crate::util::clock::Millis;

/// The time span that one slot of the timer wheel covers, in milliseconds.
pub const TICK_MS: u64 = 16;
const SLOTS: usize = 512;
const NONE: u32 = u32::MAX;

/// A timer's node in the linked list of one slot of the wheel.
#[derive(Clone, Copy, Debug)]
struct Link {
    previous: u32,
    next: u32,
    slot: u32,
    deadline: Millis,
}

impl Link {
    /// The node of a timer that is not armed.
    const IDLE: Link = Link {
        previous: NONE,
        next: NONE,
        slot: NONE,
        deadline: Millis(0),
    };
}

/// The timers of one worker.
#[derive(Debug)]
pub struct Timers {
    /// The list node of each timer, by timer index.
    links: Vec<Link>,
    heads: Box<[u32]>,
    occupied: [u64; SLOTS / 64],
    /// The next tick to process. All earlier ticks have been processed.
    tick: u64,
}

impl Timers {
    pub fn new(now: Millis) -> Timers {
        Timers {
            links: Vec::new(),
            heads: vec![NONE; SLOTS].into_boxed_slice(),
            occupied: [0; SLOTS / 64],
            tick: now.0 / TICK_MS,
        }
    }

    /// Returns the deadline of the timer `index`, or `None` if it is not armed.
    pub fn deadline(&self, index: u32) -> Option<Millis> {
        let link = self.links.get(index as usize)?;
        (link.slot != NONE).then_some(link.deadline)
    }

    /// Sets the timer `index` to fire at `deadline`, replacing any earlier setting.
    pub fn arm(&mut self, index: u32, deadline: Millis) {
        if self.links.len() <= index as usize {
            self.links.resize(index as usize + 1, Link::IDLE);
        }
        self.cancel(index);
        let due = deadline.0.div_ceil(TICK_MS);
        let tick = due.clamp(self.tick, self.tick + SLOTS as u64 - 1);
        let slot = (tick % SLOTS as u64) as usize;
        let head = self.heads[slot];
        self.links[index as usize] = Link {
            previous: NONE,
            next: head,
            slot: slot as u32,
            deadline,
        };
        if head != NONE {
            self.links[head as usize].previous = index;
        }
        self.heads[slot] = index;
        self.occupied[slot / 64] |= 1 << (slot % 64);
    }

    /// Disarms the timer `index` if it is armed.
    pub fn cancel(&mut self, index: u32) {
        if self.deadline(index).is_none() {
            return;
        }
        let link = std::mem::replace(&mut self.links[index as usize], Link::IDLE);
        let slot = link.slot as usize;
        if link.next != NONE {
            self.links[link.next as usize].previous = link.previous;
        }
        if link.previous != NONE {
            self.links[link.previous as usize].next = link.next;
        } else {
            self.heads[slot] = link.next;
            if link.next == NONE {
                self.occupied[slot / 64] &= !(1 << (slot % 64));
            }
        }
    }

    /// Disarms every timer that is due and adds its index to `due`.
    pub fn expire(&mut self, now: Millis, due: &mut Vec<u32>) {
        let last = now.0 / TICK_MS;
        if last < self.tick {
            return;
        }
        let first = self.tick.max((last + 1).saturating_sub(SLOTS as u64));
        self.tick = last + 1;
        for tick in first..=last {
            let mut at = self.heads[(tick % SLOTS as u64) as usize];
            while at != NONE {
                let Link { next, deadline, .. } = self.links[at as usize];
                if deadline <= now {
                    self.cancel(at);
                    due.push(at);
                } else {
                    self.arm(at, deadline);
                }
                at = next;
            }
        }
    }

    /// Returns the time until the next occupied slot of the wheel is due, or `None` if no timer is
    /// armed.
    pub fn next_wakeup(&self, now: Millis) -> Option<Duration> {
        let start = (self.tick % SLOTS as u64) as usize;
        let distance = self.next_occupied(start)?;
        let due = Millis((self.tick + distance as u64) * TICK_MS);
        Some(due.since(now))
    }

    /// Returns the number of slots from `start` to the next slot that has a timer, wrapping around
    /// the wheel. Returns `None` if all slots are empty.
    fn next_occupied(&self, start: usize) -> Option<usize> {
        let words = self.occupied.len();
        for step in 0..=words {
            let word = (start / 64 + step) % words;
            let mut bits = self.occupied[word];
            if step == 0 {
                bits &= u64::MAX << (start % 64);
            }
            if bits != 0 {
                let slot = word * 64 + bits.trailing_zeros() as usize;
                return Some((slot + SLOTS - start) % SLOTS);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_timer_beyond_the_horizon_fires_at_its_own_time() {
        let mut timers = Timers::new(Millis(0));
        timers.arm(0, Millis(100_000));
        let (mut now, mut due) = (Millis(0), Vec::new());
        while due.is_empty() {
            let wait = timers.next_wakeup(now).expect("armed");
            now = now + wait.max(Duration::from_millis(1));
            timers.expire(now, &mut due);
        }
        assert!(
            (100_000..100_000 + 2 * TICK_MS).contains(&now.0),
            "fired at {now:?}"
        );
        assert_eq!(timers.next_wakeup(now), None);
    }

    proptest! {
        #[test]
        fn timers_fire_once_and_never_early(
            steps in proptest::collection::vec((0u32..20, 0u64..20_000, 0u64..3_000, any::<bool>()), 1..200)
        ) {
            let mut timers = Timers::new(Millis(1_000));
            let mut now = Millis(1_000);
            let mut model = std::collections::BTreeMap::new();
            for (index, after, advance, cancel) in steps {
                if cancel {
                    timers.cancel(index);
                    model.remove(&index);
                } else {
                    let deadline = Millis(now.0 + after);
                    timers.arm(index, deadline);
                    model.insert(index, deadline);
                }
                now = Millis(now.0 + advance);
                let mut due = Vec::new();
                timers.expire(now, &mut due);
                for index in due {
                    let deadline = model.remove(&index);
                    prop_assert!(deadline.is_some_and(|deadline| deadline <= now));
                }
                for deadline in model.values() {
                    prop_assert!(deadline.0 + TICK_MS > now.0, "{deadline:?} missed at {now:?}");
                }
                if let Some(earliest) = model.values().min() {
                    let wait = timers.next_wakeup(now).expect("timers are armed");
                    prop_assert!((now + wait).0 < earliest.0.max(now.0) + TICK_MS + 1);
                } else {
                    prop_assert!(timers.next_wakeup(now).is_none());
                }
            }
        }
    }
}
