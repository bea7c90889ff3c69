mod bench; // a measurement
mod incarnations; // two nodes with one id
mod latency; // snapshots don't delay heartbeats
mod limits; // more is sent than read
mod misbehaving_peers; // hosts that flood, stall or send garbage
mod network; // several transports in one thread
mod reconnecting; // lost connections, and changes of the configuration
mod secrets; // peer secrets
mod side_streams; // connections for the owner
mod traffic; // all that is sent arrives
mod units; // parts that need no other node
