//! Tests that sending a snapshot does not delay heartbeats.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::network::Network;
use crate::ids::{Index, LogTime, Position};
use crate::membership::Membership;
use crate::message::{Message, SnapshotMeta};
use crate::transport::TransportEvent;

const SNAPSHOT_BYTES: usize = 100 * 1024 * 1024;
const CHUNK_BYTES: usize = 128 * 1024;

/// The maximum amount of snapshot data that may arrive between sending a heartbeat and receiving
/// it. It allows for the chunk being written, the kernel's buffers on both sides, and one read.
const BETWEEN_BYTES: usize = 2 * 1024 * 1024;

#[test]
fn heartbeats_overtake_a_snapshot_to_a_slow_reader() {
    let mut network = Network::connected(2, |config| {
        // Queue far more snapshot data than `BETWEEN_BYTES`, so that the test fails if heartbeats
        // get no priority.
        config.limits.snapshot_queue_bytes = 32 * 1024 * 1024;
        config.limits.turn_bytes = 128 * 1024;
    });
    let meta = Arc::new(SnapshotMeta {
        last: Position::default(),
        time: LogTime(0),
        membership: Arc::new(Membership::default()),
        membership_index: Index(0),
        size_bytes: SNAPSHOT_BYTES as u64,
        checksum: 0,
    });
    let data = bytes::Bytes::from(vec![7; CHUNK_BYTES]);
    let (mut sent, mut arrived) = (0, 0);
    // For each heartbeat, record when it was sent, and how many snapshot bytes had arrived by then.
    let mut beats: Vec<(Instant, usize)> = Vec::new();
    let (mut worst, mut worst_between) = (Duration::ZERO, 0);
    let mut received_beats = 0;
    let start = Instant::now();
    let mut reads_at = start;
    while arrived < SNAPSHOT_BYTES {
        assert!(start.elapsed() < Duration::from_secs(60), "too slow");
        while sent < SNAPSHOT_BYTES && sent - arrived < 24 * 1024 * 1024 {
            let (snapshot, offset) = (meta.clone(), sent as u64);
            let data = data.clone();
            network.node(1).send(
                2,
                Message::SnapshotChunk {
                    snapshot,
                    offset,
                    data,
                },
            );
            sent += CHUNK_BYTES;
        }
        if beats
            .last()
            .is_none_or(|(at, _)| at.elapsed() > Duration::from_millis(20))
        {
            let round = beats.len() as u64;
            beats.push((Instant::now(), arrived));
            network.node(1).send(
                2,
                Message::Heartbeat {
                    round,
                    commit: Index(0),
                    time: LogTime(0),
                    lease: None,
                },
            );
        }
        network.node(1).turn();
        // Let node 2 read only every 4 ms, which limits it to about 32 MB/s.
        if Instant::now() >= reads_at {
            reads_at += Duration::from_millis(4);
            network.node(2).turn();
        }
        for event in std::mem::take(&mut network.node(2).received) {
            let TransportEvent::Message(envelope) = event else {
                continue;
            };
            match envelope.message {
                Message::SnapshotChunk { offset, data, .. } => {
                    assert_eq!(offset as usize, arrived, "pieces come in order");
                    arrived += data.len();
                }
                Message::Heartbeat { round, .. } => {
                    let (at, had_arrived) = beats[round as usize];
                    worst = worst.max(at.elapsed());
                    worst_between = worst_between.max(arrived - had_arrived);
                    received_beats += 1;
                }
                _ => {}
            }
        }
    }
    let dropped = network.node(1).status(2).outgoing[0]
        .counters
        .dropped_messages;
    assert_eq!(dropped, 0);
    println!(
        "{received_beats} heartbeats while {SNAPSHOT_BYTES} bytes took {:?}: at most {worst:?} and \
         {worst_between} bytes of the snapshot late",
        start.elapsed()
    );
    assert!(received_beats > 20);
    assert!(
        worst_between <= BETWEEN_BYTES,
        "{worst_between} bytes were sent before"
    );
}
