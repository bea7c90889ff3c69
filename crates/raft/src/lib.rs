//! Raft for tcpffee: a replicated log, and the state machine that it drives.
//!
//! The crate is generic: it has no code for stick tables or health checks. It follows the Raft
//! paper (Ongaro and Ousterhout, extended version, 2014), Ongaro's thesis (2014) with his
//! correction of single-server membership changes (2015), and etcd/raft: pre-vote with
//! check-quorum, the follower states probe, replicate and snapshot, and asynchronous writes.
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
//! - [`core`] is the Raft algorithm, a deterministic state machine. It takes messages and ticks,
//!   and returns messages, writes, committed entries and events. It holds back each message that
//!   depends on a term or vote that is not on disk yet. The caller can therefore send messages,
//!   write to disk and apply entries independently of each other.
//! - [`store`] keeps a segmented write-ahead log and snapshots on disk. It uses a small layer of
//!   file operations, which tests replace.
//! - [`wire`] encodes and decodes messages, without sockets. [`transport`] sends the messages,
//!   encrypted with Noise if the nodes share a secret.
//! - [`driver`] runs a node: it connects the core with the clock, the network, the disk and the
//!   state machine.
//! - [`proposals`] is the client that resends a command until it gets a reply. [`sessions`] is the
//!   part of the replicated state that applies a resent command only once.
//! - [`lease`] lets a node serve reads from its own copy of the state. [`bootstrap`] creates a
//!   cluster.
//!
//! # Invariants
//!
//! | invariant | ensured by | checked by |
//! | --- | --- | --- |
//! | A term has at most one leader | one vote per term, on disk before it is sent (`core/election.rs`, `core/persistence.rs`); one voter is added or removed at a time ([`membership::Membership::may_become`]) | simulation, model check; scenarios `elections`, `membership` |
//! | A leader only appends to its log | `core/leader.rs` never truncates | an assertion in `core/persistence.rs`; simulation |
//! | Two logs that share an entry are identical up to that entry | a follower checks the entry before the new ones (`core/replication.rs`) | simulation, model check; scenarios `replication` |
//! | A leader has all committed entries | only an up-to-date log gets votes (`core/election.rs`); a leader counts only entries of its own term (`core/commit.rs`) | simulation, model check; scenarios `commitment` |
//! | Committed entries are never replaced | assertions in `core/persistence.rs` and `core/replication.rs`: the node halts instead | simulation; scenario `a_follower_halts_if_...` |
//! | All nodes apply the same entries in the same order | `core/commit.rs` releases committed entries in order, without waiting for this node's disk | simulation, with a digest at each index; linearizability test |
//! | Acknowledged entries are on disk | acknowledgements wait for [`core::Core::persisted`]; the store syncs before it reports | simulation with disks that lose unsynced data; a disk that ignores syncs is detected |
//! | A node whose disk hangs starts no election, and hands over if the other voters can do better | `core/persistence.rs`, `core/leader.rs`, `core/election.rs` | simulation; scenarios `slow_disks` |
//! | Votes and acknowledgements from a wiped or restored disk are not counted | the log records each member's incarnation (`core/incarnation.rs`) | simulation with wiped and restored disks; scenarios `incarnations` |
//! | A snapshot is the exact state at one index, and installing it never loses committed entries | `core/snapshot.rs`; the applier takes it between two batches | simulation; scenarios `snapshots`; driver tests |
//! | Log time never decreases, and is the same in every log | `core/lease.rs`, `core/leader.rs` | simulation; scenarios `leases` |
//! | No node serves reads from its own copy after the cluster has replaced that data | leases that a later round of heartbeats confirms, and waiting for old leases to end (`core/lease.rs`) | simulation; scenarios `leases` |
//! | A command is applied only once | [`sessions`] | its model tests; simulation; linearizability test |
//! | An unfinished write at the end of the log is cut off; earlier damage stops the node | `store/recovery` | damage at every byte, random crashes against a model, fuzzing |
//! | Nothing from the network exceeds its limits or causes a panic | [`wire`], [`transport`] | property tests, fuzzing, hostile peers |
//! | A node never belongs to two clusters | [`bootstrap`] | its exhaustive and simulated tests |
//!
//! # Tests
//!
//! - `tests/scenarios` follows the Raft paper: each test checks one guarantee.
//! - `tests/simulation` runs whole clusters from a seed, with faults of network, disk and clock.
//!   `RAFT_SEED=n` repeats a run.
//! - `tests/model_check` explores all orders of events for three cores, to a limited depth.
//! - `tests/simulation/mutations.rs` injects bugs into the core, and names the test that finds each
//!   bug.
//! - `tests/linearizability` runs and kills real processes.
//!
//! # Limits
//!
//! Byzantine (malicious) nodes are not tolerated. Clocks may drift by up to three per cent.
//!
//! The log records each start of a member (its incarnation). If a node's disk is restored from a
//! backup, any voter whose log records a later start of that node detects the restore. The restore
//! goes undetected if most of the voters listed in the backup lack that record, for example if the
//! node was the only voter at the time. A backup that was taken after the last recorded start looks
//! like an ordinary restart.

#[macro_use]
pub mod mutation; // deliberately injected bugs, for tests

pub mod core; // the Raft algorithm
pub mod driver; // runs a node: threads, clock, disk and network
pub mod store; // the log, snapshots and node identity on disk
pub mod transport; // connections between nodes
pub mod wire; // the binary protocol between nodes

pub mod bootstrap; // creates a cluster
pub mod lease; // how long a node may serve reads from its own copy of the state
pub mod proposals; // sends commands to the leader, and returns the replies
pub mod sessions; // applies a resent command only once

pub mod codec; // the binary format of entries and memberships
pub mod durable; // the types of the state that is stored on disk
pub mod entry; // log entries
pub mod ids; // newtypes for ids, terms, indexes and times
pub mod machine; // the interface to the state machine
pub mod membership; // the members of a cluster
pub mod message; // Raft messages
pub mod random; // random numbers from a seed
pub mod settings; // timeouts and limits

/// Takes a lock's content even if another thread has panicked while it held the lock.
fn unpoisoned<T>(result: std::sync::LockResult<T>) -> T {
    result.unwrap_or_else(std::sync::PoisonError::into_inner)
}

#[cfg(test)]
tcpffee_test_support::prepare_at_startup!();
