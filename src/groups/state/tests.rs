//! Tests that changes of a group's state start reviews of the sessions.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::config::valid;
use crate::groups::{GroupRegistry, SharedStatus, StandingOrder};
use crate::proxy::generation::Generation;

thread_local! {
    static REVIEWS: Cell<u32> = const { Cell::new(0) };
}

/// Counts reviews for each thread, because other tests change their groups at the same time.
struct Counter;

impl Reviewer for Counter {
    fn start_review(&self) {
        REVIEWS.set(REVIEWS.get() + 1);
    }
}

fn write(group: &Group, (input, status, flag): (u8, Status, bool)) {
    let counters = &group.counters;
    match input {
        0 => group.health.set(status, ""),
        1 => group.set_ordered_status(flag.then_some(status)),
        2 => counters.cluster_status.set(status, ""),
        3 => group.set_order(StandingOrder {
            kept: Some(status).filter(|it| *it != Status::Up),
            is_hold: flag,
            ..group.order()
        }),
        _ => counters.set_fails_in_cluster(flag),
    }
}

fn writes() -> impl Strategy<Value = Vec<(u8, Status, bool)>> {
    let status = prop::sample::select(&[Status::Up, Status::Draining, Status::Disabled]);
    prop::collection::vec((0..5_u8, status, any::<bool>()), 1..40)
}

proptest! {
    #[test]
    fn each_new_state_starts_a_review_and_a_batch_starts_one(singly in writes(), batched in writes()) {
        let config = valid("expiration = 9\nports = 80\nservers = '192.0.2.1'");
        let up = |_| Arc::new(SharedStatus::up());
        let generation = Generation::new(1, config, &GroupRegistry::new(1), &up, &|_| Vec::new());
        let group = generation.groups.iter().next().unwrap();
        let counter: Arc<dyn Reviewer> = Arc::new(Counter);
        subscribe(Arc::downgrade(&counter));
        REVIEWS.set(0);
        for change in singly {
            let before = group.state();
            write(group, change);
            prop_assert!(REVIEWS.take() > 0 || group.state() == before);
            write(group, change);
            prop_assert_eq!(REVIEWS.take(), 0, "nothing has changed");
        }
        let before = group.state();
        batch(|| {
            batched.into_iter().for_each(|it| batch(|| write(group, it)));
            assert_eq!(REVIEWS.get(), 0);
        });
        prop_assert!((u32::from(group.state() != before)..=1).contains(&REVIEWS.take()));
    }
}
