//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

/// Measure tcpffee, and compare it with other TCP load balancers.
#[derive(Debug, Parser)]
#[command(version, about)]
pub struct Cli {
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the same workloads through each balancer, and print one table.
    Compare(CompareOptions),
    /// A reference proxy that only copies bytes.
    #[command(hide = true)]
    Bare(BareOptions),
    /// Measure Raft without a proxy, with three processes.
    Raft(RaftOptions),
    /// Measure a cluster of three tcpffee nodes, partly in comparison with HAProxy and its `peers`.
    Cluster(ClusterOptions),
    /// A node without a proxy, for `cluster`.
    #[command(hide = true)]
    ClusterNode(ClusterNodeOptions),
}

/// Options of `compare`.
#[derive(Args, Debug)]
pub struct CompareOptions {
    /// Rounds; each result is the median over them (5; with --quick 2).
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: Option<u32>,
    /// Do a tenth of the work: shows that everything runs, but the results are rough.
    #[arg(long)]
    pub quick: bool,
    /// Multiply the amount of work, to profile a longer run.
    #[arg(long, default_value_t = 1.0, value_parser = positive)]
    pub scale: f64,
    /// Only these workloads.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub only: Vec<WorkloadName>,
    /// The balancers to measure, in this order.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "tcpffee,haproxy,nginx"
    )]
    pub balancers: Vec<BalancerName>,
    /// Let each balancer write a line for each connection into a file.
    #[arg(long)]
    pub log: bool,
    /// The tcpffee program to measure.
    #[arg(long, default_value = "target/release/tcpffee")]
    pub tcpffee: PathBuf,
    /// A second build of tcpffee, measured as "other".
    #[arg(long)]
    pub other_tcpffee: Option<PathBuf>,
    /// Exit with 1 if a row is more than a tenth worse than with the second build, twice in a row.
    #[arg(long, requires = "other_tcpffee")]
    pub fail_on_loss: bool,
    /// The HAProxy program to measure.
    #[arg(long, default_value = "/usr/sbin/haproxy")]
    pub haproxy: PathBuf,
    /// The nginx program to measure.
    #[arg(long, default_value = "/usr/sbin/nginx")]
    pub nginx: PathBuf,
    /// nginx's stream module, if it is not built in.
    #[arg(long, default_value = "/usr/lib/nginx/modules/ngx_stream_module.so")]
    pub nginx_stream_module: PathBuf,
    /// Workers of each balancer. They get as many cores; that of the load only if no other is left.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub workers: u16,
    /// The core of the balancer [default: the first that this process may use].
    #[arg(long)]
    pub proxy_core: Option<usize>,
    /// The core of clients and servers [default: the next one].
    #[arg(long)]
    pub load_core: Option<usize>,
}

/// Options of `bare`.
#[derive(Args, Debug)]
pub struct BareOptions {
    /// Addresses to listen on.
    #[arg(long, required = true, value_delimiter = ',')]
    pub listen: Vec<SocketAddr>,
    /// Hosts to relay to, at the port that the client connected to.
    #[arg(long, required = true, value_delimiter = ',')]
    pub to: Vec<std::net::Ipv4Addr>,
}

/// Options of `raft`.
#[derive(Args, Debug)]
pub struct RaftOptions {
    /// The node to measure: the example `node` of the package tcpffee-raft.
    #[arg(long, default_value = "target/release/examples/node")]
    pub node: PathBuf,
    /// Do a tenth of the work: shows that everything runs, but the results are rough.
    #[arg(long)]
    pub quick: bool,
    /// Where the nodes' directories are created, on the disk to measure [default: the directory for
    /// temporary files].
    #[arg(long)]
    pub directory: Option<PathBuf>,
}

/// Options of `cluster`.
#[derive(Args, Debug)]
pub struct ClusterOptions {
    /// The tcpffee program to measure.
    #[arg(long, default_value = "target/release/tcpffee")]
    pub tcpffee: PathBuf,
    /// The HAProxy program to measure.
    #[arg(long, default_value = "/usr/sbin/haproxy")]
    pub haproxy: PathBuf,
    /// Do a tenth of the work: shows that everything runs, but the results are rough.
    #[arg(long)]
    pub quick: bool,
    /// Only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub only: Vec<PartName>,
    /// Where the nodes' directories are created, on the disk to measure [default: the directory for
    /// temporary files].
    #[arg(long)]
    pub directory: Option<PathBuf>,
}

/// A part of the cluster's measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PartName {
    /// The same clients at two nodes at once, while nodes are killed and restarted.
    Burst,
    /// New keys without a proxy, recovery, a node with a wiped disk.
    Agreed,
    /// New keys through real connections.
    New,
    /// A large table, beside HAProxy.
    Many,
    /// Ten million entries, made without sockets.
    Huge,
    /// Known keys: CPU time per connection.
    Known,
    /// The leader is killed.
    Leader,
    /// Idle connections.
    Held,
    /// New clients with 10 and with 4,000 servers, beside HAProxy.
    Servers,
    /// The memory of slow downloads, beside HAProxy. Needs root.
    Slow,
    /// Connects with half of the local ports in use, beside HAProxy. Needs root.
    Ports,
    /// A discovered address changes beside a large service.
    Discover,
    /// Nodes with an empty table.
    Idle,
}

/// Options of `cluster-node`: those of the example `node` of tcpffee-raft.
#[derive(Args, Debug)]
pub struct ClusterNodeOptions {
    /// This node's number.
    #[arg(long)]
    pub id: u64,
    /// The directory of log and snapshots.
    #[arg(long)]
    pub directory: PathBuf,
    /// The address to listen on for clients.
    #[arg(long)]
    pub clients: SocketAddr,
    /// NUMBER=LOGS_ADDRESS,PROPOSALS_ADDRESS for each node, this one included.
    #[arg(long, required = true)]
    pub peer: Vec<String>,
    /// Accepted for compatibility with the example: the peers always form a cluster.
    #[arg(long)]
    pub form: bool,
    /// Bytes of entries after which a snapshot is taken.
    #[arg(long)]
    pub snapshot_after_bytes: Option<usize>,
}

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum WorkloadName {
    /// Connect, 64 bytes each way, close.
    Connect,
    /// 64-byte ping-pong on 64 connections.
    Pingpong,
    /// The same on one connection: how long a round trip takes.
    Latency,
    /// The same on 100 connections among thousands of idle ones.
    Sparse,
    /// Bulk transfer, in one direction and then in the other.
    Bulk,
    /// Answers of 1.5 MB from servers that are 3 ms away. Needs root.
    Far,
    /// Idle connections.
    Idle,
    /// Ping-pong, bulk and loss with UDP, for tcpffee and nginx.
    Udp,
    /// UDP queries that each come from a new port, for tcpffee and nginx.
    Queries,
}

/// A balancer to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub enum BalancerName {
    /// tcpffee
    Tcpffee,
    /// haproxy
    Haproxy,
    /// nginx with its stream module
    Nginx,
    /// The reference proxy of this program.
    Bare,
    /// The second build of tcpffee; `--other-tcpffee` adds it.
    #[value(skip)]
    Other,
}

impl BalancerName {
    /// The name in the table.
    pub fn as_str(self) -> &'static str {
        match self {
            BalancerName::Tcpffee => "tcpffee",
            BalancerName::Haproxy => "haproxy",
            BalancerName::Nginx => "nginx",
            BalancerName::Bare => "bare",
            BalancerName::Other => "other",
        }
    }
}

fn positive(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if number.is_finite() && number > 0.0 => Ok(number),
        _ => Err(format!("expected a number above zero, found {text:?}")),
    }
}
