//! Measures the CPU time that the transport needs per proposal and reply. Run it with:
//!
//! `cargo test -p tcpffee-raft --release -- --ignored --nocapture cpu_time_of_proposals`

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::network::{Network, propose};
use crate::ids::NodeId;
use crate::transport::TransportEvent;
use crate::wire::fuzz::endpoint;
use crate::wire::proposal::{ProposalOutcome, ProposalReply};

const PROPOSALS: u64 = 500_000;

fn thread_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[test]
#[ignore = "a measurement"]
fn cpu_time_of_proposals() {
    for (name, keys) in [("plain", &[][..]), ("encrypted", &[endpoint::SECRET])] {
        for batch in [50, 500] {
            let mut network =
                Network::connected(2, |config| config.secrets = endpoint::secrets(keys));
            let (start, cpu) = (Instant::now(), thread_time());
            let (mut sent, mut answered) = (0, 0);
            while answered < PROPOSALS {
                if sent < PROPOSALS {
                    let run = (sent..sent + batch).map(|id| propose(id, &[7; 64]));
                    let run = run.collect();
                    let proposed = network.node(1).transport.propose(NodeId(2), run);
                    proposed.expect("there is room");
                    sent += batch;
                }
                network.turn();
                for one in std::mem::take(&mut network.node(2).received) {
                    if let TransportEvent::Proposals {
                        connection,
                        proposals,
                        ..
                    } = one
                    {
                        let replies = proposals.into_iter().map(|one| ProposalReply {
                            id: one.id,
                            outcome: ProposalOutcome::Applied(one.command.body.slice(..8)),
                        });
                        let sent = network
                            .node(2)
                            .transport
                            .reply(connection, replies.collect());
                        sent.expect("there is room");
                    }
                }
                for one in std::mem::take(&mut network.node(1).received) {
                    if let TransportEvent::Replies { replies, .. } = one {
                        answered += replies.len() as u64;
                    }
                }
            }
            let cpu = thread_time() - cpu;
            println!(
                "{name}, {batch} per turn: {:?}, and {} ns CPU time for each proposal of 64 bytes with \
                 its reply, for both nodes and the kernel. 50,000 per second use {:.1} % of a core",
                start.elapsed(),
                cpu.as_nanos() as u64 / PROPOSALS,
                cpu.as_secs_f64() / PROPOSALS as f64 * 50_000.0 * 100.0,
            );
        }
    }
}
