//! What one changed address of `discover` costs, beside a service with 10 servers and 10,000 ports.

use std::time::Duration;

use anyhow::{Context, ensure};

use crate::raft::report::Goal;
use crate::sample::median;

use super::node_addresses::NodeAddresses;
use super::proxies::ProxyKind;
use super::servers::Servers;
use super::{Setup, configuration};

/// Two lookups. Within this time the new address is added, and the old one is drained.
const WINDOW: Duration = Duration::from_secs(10);

pub(super) fn measure(setup: &mut Setup<'_>) -> anyhow::Result<()> {
    let (node_addresses, hosts) = (NodeAddresses::choose()?, setup.directory.join("hosts"));
    let addresses = node_addresses.addresses(0);
    let _servers = Servers::at(addresses.many_servers(10))?;
    let ips = Vec::from_iter(addresses.many_servers(10).map(|it| it.ip().to_string()));
    let list =
        |ip: &str| std::fs::write(&hosts, format!("{ip} web.test\n")).context("write a hosts file");
    let services = format!(
        "[services.web]\nports = {}\ndiscover = 'web.test'\n\
         [services.sip]\nudp_ports = [5060, '10000-19999']\nservers = {ips:?}\n",
        addresses.ports().0
    );
    list(&ips[0])?;
    let mut proxy = setup.proxies(ProxyKind::StandaloneTcpffee, node_addresses, 0)?;
    proxy.spawn_with(
        0,
        &configuration::tcpffee_alone(&addresses, &services),
        Some(&hosts),
    )?;
    proxy.wait_until_serving(0)?;
    std::thread::sleep(WINDOW / 5);

    let tree = proxy.tree(0)?;
    let cpu_ms = |ip: &String| {
        let before = tree.cpu()?.total;
        list(ip)?;
        std::thread::sleep(WINDOW);
        ensure!(
            *ip == ips[0] || proxy.logs().contains(&format!("web/{ip}")),
            "{ip} was not found:\n{}",
            proxy.logs()
        );
        Ok((tree.cpu()?.total - before).as_secs_f64() * 1e3)
    };
    let calm = cpu_ms(&ips[0])?;
    let changes: anyhow::Result<Vec<f64>> = ips[1..=setup.rounds()].iter().map(cpu_ms).collect();
    setup.report.add(
        "one discovered address changes: CPU ms",
        median(changes?) - calm,
        Goal::AtMost(20.0),
    );
    setup
        .report
        .add("  the same time without a change", calm, Goal::None);
    Ok(())
}
