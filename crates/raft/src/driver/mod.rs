//! Runs a Raft node: connects the core with threads, the clock, the disk and the network.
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
//! Each Raft group has one thread, the node's thread, that runs the core and the transport. Three
//! worker threads do the slow work and report their results, so a slow disk delays acknowledgements
//! but not heartbeats. The node's thread waits for the disk only when it creates or joins a
//! cluster, replaces its store, or stops. The module `node` has the event loop; each other module
//! handles one kind of input or output.
//!
//! - **Batches.** Each iteration of the loop handles all input that has arrived, and then takes the
//!   core's output once. The log writer appends all queued writes, and then syncs once.
//! - **Order.** Each worker runs its jobs in the order of its queue. A snapshot to restore goes
//!   through the applier's queue, so it stays in order with the entries.
//! - **Failures.** A failed log write is never retried: the node does not lead, vote or acknowledge
//!   until it is restarted. With a slow, hanging or failed disk, it still applies what the other
//!   voters commit. A panic in any thread ends the process. A failed snapshot is retried later.
//! - **Pauses.** Time in which the process did not run is excluded from timeouts. All received
//!   messages are read before a peer is considered to have timed out.
//! - **Limits.** The queue of proposals is bounded, the core's settings bound its output, and the
//!   transport bounds incoming messages. Only the queue of control requests from the application is
//!   unbounded. Such requests are rare, and may come from the node's own thread, which would
//!   deadlock on a full queue.

mod node; // the event loop, and the state of the node

mod bootstrap; // creates or joins a cluster
mod disk; // detects a disk that hangs or is nearly full
mod handle; // the application's interface: proposals, requests and status
mod output; // carries out the core's output
mod peers; // handles messages from peers, and connections that fail from misconfiguration
mod proposals; // passes commands to the leader, and their results back
mod snapshots; // schedules snapshots, and writes and reads them on a worker thread
mod status; // the node's status, for statistics and operators

mod applier; // the thread that applies committed entries
mod instance; // opens the store, and starts the core and the worker threads
mod log_writer; // the thread that writes the log to disk
mod preload; // loads the state machine from disk before the node starts
mod workers; // the worker threads and their reports

mod config; // the configuration with which a node is started
mod queue; // the queues that carry input to the node's thread
mod system; // access to the clock, threads and random numbers

pub use config::{
    Config, MakeMachine, Network, NodeEvent, Notify, ProposalLimits, SNAPSHOT_AFTER_BYTES, Seed,
    StartError,
};
pub use handle::{Handle, RequestError};
pub use node::{StartOptions, start};
pub use peers::Conflict;
pub use preload::{Preloaded, replay};
pub use status::{Counters, Status, Trouble};
pub use system::{Spawner, THREADS, boot_time, set_spawner};
