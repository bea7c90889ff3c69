//! Benchmarks that print timings and memory use. Run each in its own process, so that the memory
//! figures are correct:
//!
//! `cargo test --release --lib -- --ignored --nocapture a_million_addresses`, and likewise
//! `a_million_slices`.

use std::time::{Duration, Instant};

use super::fixtures::*;
use crate::groups::StickId;
use crate::stick_table::replicated::ops::*;

const ENTRIES: u32 = 1_000_000;
const BATCH: u32 = 256;

fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    let resident = pages.split_whitespace().nth(1).unwrap();
    resident.parse::<u64>().unwrap() * 4096
}

fn assigns(log: &mut TestLog, keys: std::ops::Range<u32>, is_sliced: bool) -> Duration {
    let begin = Instant::now();
    for from in keys.clone().step_by(BATCH as usize) {
        let assign = |number| Op::Assign {
            client: ClientKey::Key(match is_sliced {
                true => sliced(number, "0123456789abcdef"),
                false => key(number),
            }),
            group: Some(StickId(1 + number % 3)),
        };
        let ops = (from..keys.end.min(from + BATCH)).map(assign).collect();
        log.batch(A, 1, ops);
        log.time += 1;
    }
    begin.elapsed()
}

fn per_second(count: u32, took: Duration) -> f64 {
    f64::from(count) / took.as_secs_f64()
}

#[test]
#[ignore = "a measurement"]
fn a_million_addresses() {
    measure(false);
}

#[test]
#[ignore = "a measurement"]
fn a_million_slices() {
    measure(true);
}

fn measure(is_sliced: bool) {
    let mut log = TestLog::empty();
    log.membership(&[A, B, C]);
    let statement = MemberConfig {
        expiration_ms: 3_600_000,
        max_entries: 2_000_000,
        ..config_of(&[1, 2, 3])
    };
    for node in [A, B, C] {
        log.set_config(node, &statement);
    }
    let before = resident_bytes();
    let took = assigns(&mut log, 0..ENTRIES, is_sliced);
    let used = resident_bytes().saturating_sub(before);
    println!("  bytes per entry    {}", used / u64::from(ENTRIES));
    println!("  new keys           {:.0}/s", per_second(ENTRIES, took));
    let took = assigns(&mut log, 0..ENTRIES, is_sliced);
    println!("  known keys         {:.0}/s", per_second(ENTRIES, took));

    let begin = Instant::now();
    let mut source = log.state.snapshot();
    println!("  mark               {:?}", begin.elapsed());
    // Measure the slowest assignment during a snapshot, when each page is copied before its first
    // change.
    let mut worst = Duration::ZERO;
    for number in (0..ENTRIES).step_by(97) {
        let begin = Instant::now();
        assigns(&mut log, number..number + 1, is_sliced);
        worst = worst.max(begin.elapsed());
    }
    let kept = log.state.entries.replica.snapshot_bytes();
    println!("  worst assign after {worst:?}");
    println!("  kept for it        {} KiB", kept / 1024);
    let begin = Instant::now();
    let bytes = try_read(&mut *source).unwrap();
    println!(
        "  read               {:?}, {} bytes",
        begin.elapsed(),
        bytes.len()
    );
    let source = log.state.snapshot();
    drop(source);
    let mut source = log.state.snapshot();
    let mut worst = Duration::ZERO;
    loop {
        let mut piece = Vec::new();
        let begin = Instant::now();
        source.next_piece(&mut piece).unwrap();
        worst = worst.max(begin.elapsed());
        if piece.is_empty() {
            break;
        }
    }
    println!("  worst piece        {worst:?}, several holds");
    let begin = Instant::now();
    let mut other = TestLog::empty();
    other.state.restore(&mut &bytes[..]).unwrap();
    println!("  restored           {:?}", begin.elapsed());
    let given = log.given(A, &key(1), 1);
    log.retain_stick(A, &key(1), given.version);
    let begin = Instant::now();
    log.op(B, Op::Unregister { node: A, boot: 1 });
    println!("  unregister a node  {:?}", begin.elapsed());
    log.time += 3_600_000;
    let begin = Instant::now();
    log.pass(0);
    println!("  purge of 4,096     {:?}", begin.elapsed());
}
