//! Raft for tcpffee: a replicated log, and the state machine that it drives.
//!
//! The crate is generic: it knows nothing about stick tables or health checks. It follows the Raft
//! paper (Ongaro and Ousterhout, extended version, 2014), Ongaro's thesis (2014) with his correction
//! of single-server membership changes (2015), and etcd/raft: pre-vote with check-quorum, the
//! follower states probe, replicate and snapshot, and asynchronous writes.
//!
//! # Overview
//!
//! ```text
//!   proposals ─▶ driver ◀─▶ transport ◀─▶ peers      one thread: core and sockets
//!                  │  ▲
//!          input   ▼  │   output
//!                  core                                no I/O, clock or threads
//!                  │  │
//!           writes ▼  ▼ committed entries
//!               store  applier ─▶ sessions ─▶ StateMachine
//! ```
//!
//! - [`core`] is the Raft algorithm, a deterministic state machine. It takes messages and ticks, and
//!   returns messages, writes, committed entries and events. It holds back each message that depends
//!   on a term or vote that is not on disk yet. So its owner can do each part of the output at its
//!   own pace.
//! - [`store`] is the disk: a segmented write-ahead log, and snapshots. It uses a small layer of file
//!   operations, which tests replace.
//! - [`wire`] encodes and decodes messages, without sockets. [`transport`] sends them, encrypted with
//!   Noise if the nodes share a secret.
//! - [`driver`] runs a node: it connects the core with the clock, the network, the disk and the state
//!   machine.
//! - [`proposals`] is the client that repeats a command until it is answered. [`sessions`] is the
//!   part of the replicated state that applies such a command only once.
//! - [`lease`] lets a node answer from its own copy of the state. [`bootstrap`] creates a cluster.
//!
//! # Invariants
//!
//! | invariant | ensured by | checked by |
//! | --- | --- | --- |
//! | A term has at most one leader | one vote per term, on disk before it is sent (`core/election.rs`, `core/persistence.rs`); one voter is added or removed at a time ([`membership::Membership::may_become`]) | simulation, model check; scenarios `elections`, `membership` |
//! | A leader only appends to its log | `core/leader.rs` never truncates | an assertion in `core/persistence.rs`; simulation |
//! | Logs with the same entry are equal up to it | a follower checks the entry before the new ones (`core/replication.rs`) | simulation, model check; scenarios `replication` |
//! | A leader has all committed entries | only an up-to-date log gets votes (`core/election.rs`); a leader counts only entries of its own term (`core/commit.rs`) | simulation, model check; scenarios `commitment` |
//! | Committed entries are never replaced | assertions in `core/persistence.rs` and `core/replication.rs`: the node halts instead | simulation; scenario `a_follower_halts_if_...` |
//! | All nodes apply the same entries in the same order | `core/commit.rs` releases committed entries that are on disk, in order | simulation, with a digest at each index; linearizability test |
//! | Acknowledged entries are on disk | acknowledgements wait for [`core::Core::persisted`]; the store syncs before it reports | simulation with disks that lose unsynced data; a build whose disk lies is detected |
//! | A node whose disk hangs neither leads nor starts elections | `core/persistence.rs`, `core/leader.rs`, `core/election.rs` | simulation; scenarios `slow_disks` |
//! | Votes and acknowledgements count only from a disk that remembers them | the log records each member's incarnation (`core/incarnation.rs`) | simulation with wiped and restored disks; scenarios `incarnations` |
//! | A snapshot is the exact state at one index, and never takes a log back | `core/snapshot.rs`; the applier takes it between two batches | simulation; scenarios `snapshots`; driver tests |
//! | Log time never goes back, and is the same in every log | `core/lease.rs`, `core/leader.rs` | simulation; scenarios `leases` |
//! | No node answers from its own copy after the cluster has decided otherwise | leases that a later round of heartbeats confirms, and the fence (`core/lease.rs`) | simulation; scenarios `leases` |
//! | A command is applied only once | [`sessions`] | its model tests; simulation; linearizability test |
//! | An unfinished write at the end of the log is cut off; earlier damage stops the node | `store/recovery` | damage at every byte, random crashes against a model, fuzzing |
//! | Nothing from the network exceeds its limits or causes a panic | [`wire`], [`transport`] | property tests, fuzzing, hostile peers |
//! | A node never belongs to two clusters | [`bootstrap`] | its exhaustive and simulated tests |
//!
//! # Tests
//!
//! - `tests/scenarios` reads like the Raft paper: each test checks one guarantee.
//! - `tests/simulation` runs whole clusters from a seed, with faults of network, disk and clock.
//!   `RAFT_SEED=n` repeats a run.
//! - `tests/model_check` explores all orders of events for three cores, to a limited depth.
//! - `tests/simulation/mutations.rs` puts faults into the core, and names the test that finds each.
//! - `tests/linearizability` runs and kills real processes.
//!
//! # Limits
//!
//! Nodes that lie are not tolerated. Clocks may drift by up to three per cent.
//!
//! A restored copy of a disk is detected by the voters that have the incarnation after the copy on
//! record. It is not detected if a majority of the voters that the copy itself knows lacks this
//! record, for example if the node was the only voter at that time. A copy that was taken after the
//! record looks like a restart.

#[macro_use]
pub mod mutation; // deliberate faults, for tests

pub mod core; // the Raft algorithm
pub mod driver; // runs a node: threads, clock, disk and network
pub mod store; // the disk: log, snapshots, identity
pub mod transport; // connections between nodes
pub mod wire; // the protocol between nodes, as bytes

pub mod bootstrap; // creates a cluster
pub mod lease; // how long a node may answer from its own copy
pub mod proposals; // commands on their way to the leader, and the replies
pub mod sessions; // applies repeated commands only once

pub mod codec; // entries and memberships as bytes
pub mod durable; // what is stored on disk
pub mod entry; // log entries
pub mod ids; // ids and numbers
pub mod machine; // the interface to the state machine
pub mod membership; // the members of a cluster
pub mod message; // Raft messages
pub mod random; // random numbers from a seed
pub mod settings; // timeouts and limits
