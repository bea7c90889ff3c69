//! Heavy clients do not starve light ones, even on one worker.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::bulk;
use crate::support::client;
use crate::support::traffic::round_trips;
use crate::support::{AddressBlock, Backend, Fleet, Proxy, Settings, scaled};

const MIB: u64 = 1024 * 1024;

/// What a person would call prompt. The benchmark has the exact figures.
const PROMPT: Duration = Duration::from_secs(1);

/// `times` is sorted.
fn assert_prompt(times: &[Duration]) {
    let p99 = times[times.len() * 99 / 100];
    println!("{} round trips, p99 {p99:?}", times.len());
    assert!(
        p99 < PROMPT,
        "p99 of {} round trips is {p99:?}",
        times.len()
    );
}

#[test]
fn short_messages_stay_prompt_beside_eight_bulk_flows_on_one_worker() {
    let _turn = crate::wait_for_turn();
    let block = AddressBlock::claim();
    let _light = Backend::echo("light", block.backend(0), &[5280]);
    let _heavy = Backend::start("heavy", block.backend(1), &[5281], |conn| {
        let _ = conn.echo();
    });
    let settings = Settings::new(&block)
        .ports(&[5280, 5281])
        .set("workers", 1)
        .group_ports(0, &[(5280, format!("{}:5280", block.backend(0)))])
        .group_ports(1, &[(5281, format!("{}:5281", block.backend(1)))]);
    let _proxy = Proxy::start(&settings);
    let size = scaled(64, 512) * MIB;
    let running = AtomicUsize::new(8);
    let times = std::thread::scope(|scope| {
        for n in 0..8_u32 {
            let (block, running) = (&block, &running);
            scope.spawn(move || {
                let stream = client::connect(block.client(n), block.listener(5281)).unwrap();
                let seed = u64::from(n);
                std::thread::scope(|scope| {
                    scope.spawn(|| bulk::send(&stream, seed, size).unwrap());
                    bulk::receive(&stream, seed, size).unwrap();
                });
                running.fetch_sub(1, Ordering::Relaxed);
            });
        }
        round_trips(block.client(100), block.listener(5280), 100, || {
            running.load(Ordering::Relaxed) > 0
        })
    });
    assert_prompt(&times);
}

#[test]
fn established_traffic_stays_prompt_during_an_accept_storm() {
    let _turn = crate::wait_for_turn();
    let fleet = Fleet::new(1);
    let _proxy = Proxy::start(&fleet.settings.clone().set("workers", 1));
    let left = AtomicUsize::new(scaled(4_000, 8_000));
    let times = std::thread::scope(|scope| {
        for n in 0..4_u32 {
            let (fleet, left) = (&fleet, &left);
            scope.spawn(move || {
                let take = |n: usize| n.checked_sub(1);
                while left
                    .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
                    .is_ok()
                {
                    let from = fleet.block.client(n);
                    drop(client::connect(from, fleet.listener(5281)).unwrap());
                }
            });
        }
        round_trips(fleet.block.client(100), fleet.listener(5280), 100, || {
            left.load(Ordering::Relaxed) > 0
        })
    });
    assert_prompt(&times);
}
