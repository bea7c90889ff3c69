mod bench; // a benchmark of the transport
mod incarnations; // tests with two processes that have the same node id
mod latency; // tests that snapshots do not delay heartbeats
mod limits; // tests in which a node sends more than its peer reads
mod misbehaving_peers; // tests with hosts that flood, stall or send garbage
mod network; // a test harness that runs several transports in one thread
mod reconnecting; // tests of lost connections and configuration changes
mod secrets; // tests of peer secrets
mod side_streams; // tests of the encrypted byte streams that share the Raft ports
mod silence; // tests of the time for which a peer has not answered
mod traffic; // tests that everything sent is delivered
mod units; // unit tests that need no second node
