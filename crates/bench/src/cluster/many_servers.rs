//! What a new client costs with few and with thousands of servers, beside HAProxy.

use crate::raft::report::Goal;
use crate::sample::median;

use super::new_keys::connect;
use super::node_addresses::NodeAddresses;
use super::proxies::ProxyKind;
use super::servers::Servers;
use super::{Setup, configuration};

const CLIENTS: u64 = 60_000;
const TURNS: u64 = 20;
const AT_ONCE: usize = 200;

pub(super) fn measure(setup: &mut Setup<'_>) -> anyhow::Result<()> {
    for (servers, goal) in [(10, 1.0), (4_000, 0.95)] {
        let [own, other] = cpu_us_per_client(setup, servers)?;
        setup.report.add(
            &format!("new client, {servers} servers: CPU µs"),
            own,
            Goal::None,
        );
        setup.report.add("  HAProxy", other, Goal::None);
        setup.report.add("  ratio", own / other, Goal::AtMost(goal));
    }
    Ok(())
}

/// The medians of tcpffee and HAProxy, which take turns.
fn cpu_us_per_client(setup: &Setup<'_>, servers: u32) -> anyhow::Result<[f64; 2]> {
    let start = |kind| {
        let node_addresses = NodeAddresses::choose()?;
        let addresses = node_addresses.addresses(0);
        let running = Servers::at(addresses.many_servers(servers))?;
        let mut proxy = setup.proxies(kind, node_addresses, 0)?;
        proxy.spawn_with(
            0,
            &configuration::with_servers(kind, &addresses, servers),
            None,
        )?;
        proxy.wait_until_serving(0)?;
        anyhow::Ok((proxy, running, Vec::new()))
    };
    let mut both = [
        start(ProxyKind::StandaloneTcpffee)?,
        start(ProxyKind::Haproxy)?,
    ];
    let per_turn = setup.amount(CLIENTS) / TURNS;
    for turn in 0..TURNS {
        for which in [turn % 2, 1 - turn % 2] {
            let (proxy, _, costs) = &mut both[which as usize];
            let (tree, clients) = (proxy.tree(0)?, turn * per_turn..(turn + 1) * per_turn);
            let before = tree.cpu()?.total;
            let (_, failed) = connect(*proxy.node_addresses(), &[0], clients, AT_ONCE)?;
            anyhow::ensure!(
                failed == 0,
                "{failed} connections failed:\n{}",
                proxy.logs()
            );
            costs.push((tree.cpu()?.total - before).as_secs_f64() * 1e6 / per_turn as f64);
        }
    }
    Ok(both.map(|(_, _, costs)| median(costs)))
}
