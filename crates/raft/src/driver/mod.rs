//! Runs a node: threads, clock, disk and network around the core.
//!
//! ```text
//!       callers (handle)                       peers
//!              │                                 │
//! ┌────────────▼─────────────────────────────────▼───────────────┐
//! │        node's thread: core, transport, own proposals         │
//! └───┬──────▲──────────────┬────────▲────────────┬────────▲─────┘
//!  writes  on disk      committed  results     pieces of  done
//!     │      │           entries     │         snapshots   │
//! ┌───▼──────┴───┐  ┌───────▼────────┴───┐  ┌─────▼────────┴─────┐
//! │ log writer:  │  │ applier: sessions, │  │ snapshots: write,  │
//! │ append, sync │  │ state machine      │  │ receive, send      │
//! └──────────────┘  └────────────────────┘  └────────────────────┘
//! ```
//!
//! Each Raft group has one thread that runs core and transport. It never waits for the disk, the
//! state machine or another thread, so a slow disk delays acknowledgements, but not heartbeats.
//! Three worker threads do the slow work, and report back. `node` has the loop; each of the other
//! files handles one kind of input or output.
//!
//! - **Batches.** One turn of the loop handles everything that has arrived, and then asks the core
//!   once what to do. The log writer appends all queued writes, and syncs once.
//! - **Order.** Each worker does its jobs in the order of its queue. Restoring a snapshot goes
//!   through the applier's queue like entries do.
//! - **Failures.** A failed write is never repeated: the node neither leads, votes nor acknowledges
//!   until it is restarted. While a write hangs, it does not lead. A panic in any thread ends the
//!   process. A failed snapshot is repeated later.
//! - **Pauses.** Time in which the process did not run counts for no timeout. Everything that has
//!   arrived is read before a peer counts as silent.
//! - **Limits.** The queue for proposals is limited, the settings of the core limit what it hands
//!   out, and the transport limits what arrives. Only requests from the node's owner have no limit:
//!   they are few, and may come from the node's own thread, which cannot wait for itself.

mod node; // the loop, and the state of the node

mod bootstrap; // joining a cluster
mod disk; // a disk that hangs or is nearly full
mod handle; // for callers: proposals, requests, status
mod output; // what the core asks for
mod peers; // messages from peers, and conflicts with them
mod proposals; // commands on their way to the leader, and their results
mod snapshots; // when they are taken, and the thread that writes and reads them
mod status; // for statistics and operators

mod applier; // applies committed entries
mod instance; // store, core and workers
mod log_writer; // writes the log
mod preload; // builds the state machine before the start
mod workers; // the worker threads and their reports

mod config; // what a node is started with
mod queue; // queues into the node's thread
mod system; // clock, threads, random numbers

pub use config::{
    Config, MakeMachine, Network, NodeEvent, Notify, ProposalLimits, SNAPSHOT_AFTER_BYTES, Seed,
    StartError,
};
pub use handle::{Handle, RequestError};
pub use node::{start, start_preloaded, start_with_lease};
pub use peers::Conflict;
pub use preload::Preloaded;
pub use status::{Counters, Status, Trouble};
pub use system::{Spawner, THREADS, boot_time, set_spawner};
