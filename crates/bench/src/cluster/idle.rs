//! How often a node with an empty table wakes up, and how much it writes.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context;

use crate::raft::report::Goal;

use super::Setup;
use super::node_addresses::{NODES, NodeAddresses};
use super::proxies::ProxyKind;

const SETTLED: Duration = Duration::from_secs(5);

pub(super) fn measure(setup: &mut Setup<'_>) -> anyhow::Result<()> {
    let mut cluster = setup.proxies(ProxyKind::Tcpffee, NodeAddresses::choose()?, 3_600)?;
    (0..NODES).try_for_each(|node| cluster.spawn(node))?;
    cluster.leader()?;
    sleep(SETTLED);
    let read_all = || -> anyhow::Result<Vec<[u64; 2]>> {
        (0..NODES)
            .map(|node| wake_ups_and_bytes(cluster.tree(node)?.pids()[0]))
            .collect()
    };
    let (before, seconds) = (read_all()?, setup.amount(30));
    sleep(Duration::from_secs(seconds));
    let after = read_all()?;
    let [wake_ups, bytes] = [0, 1].map(|at| {
        let grown = after
            .iter()
            .zip(&before)
            .map(|(after, before)| after[at].saturating_sub(before[at]));
        grown.max().unwrap_or(0) as f64 / seconds as f64
    });
    setup.report.add(
        "busiest idle node: wake-ups per second",
        wake_ups,
        Goal::AtMost(100.0),
    );
    setup.report.add(
        "  MB written per hour",
        bytes * 3_600.0 / 1e6,
        Goal::AtMost(1.0),
    );
    Ok(())
}

fn wake_ups_and_bytes(pid: u32) -> anyhow::Result<[u64; 2]> {
    let field = |path: &Path, name: &str| -> Option<u64> {
        fs::read_to_string(path)
            .ok()?
            .lines()
            .find_map(|it| it.strip_prefix(name)?.trim().parse().ok())
    };
    let process = Path::new("/proc").join(pid.to_string());
    let threads = fs::read_dir(process.join("task"))
        .context("list a node's threads")?
        .flatten();
    let wake_ups =
        threads.filter_map(|it| field(&it.path().join("status"), "voluntary_ctxt_switches:"));
    Ok([
        wake_ups.sum(),
        field(&process.join("io"), "write_bytes:").context("read how much a node has written")?,
    ])
}
