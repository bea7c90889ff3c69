//! Real programs on both sides.

use std::process::{Child, Command, Stdio};

use crate::support::process;
use crate::udp::*;

/// A server's process, which is killed at drop.
struct Daemon(Child);

impl Daemon {
    /// Starts it, and waits until it listens on [`PORT`] for TCP.
    fn start(line: &str, ip: std::net::Ipv4Addr) -> Daemon {
        let child = command(line)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let daemon = Daemon(child.expect(line));
        eventually(line, || process::listens(daemon.0.id(), (ip, PORT).into()));
        daemon
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap());
    command.args(words);
    command
}

fn output(line: &str) -> String {
    let output = command(line).output().expect(line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Two groups with a server each, and the proxy.
fn start(scene: &Scene, line: impl Fn(std::net::Ipv4Addr) -> String) -> ([Daemon; 2], Proxy) {
    let ips = [0, 1].map(|group| scene.fleet.block.backend(group));
    let servers = ips.map(|ip| Daemon::start(&line(ip), ip));
    (
        servers,
        Proxy::start(&scene.settings().group(0, ips[0]).group(1, ips[1])),
    )
}

#[test]
#[ignore = "needs dnsmasq and dig"]
fn a_dns_client_has_one_server_over_udp_and_tcp() {
    let scene = Scene::new(0);
    let _running = start(&scene, |ip| {
        format!(
            "/usr/sbin/dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts \
             --bind-interfaces --listen-address={ip} --port={PORT} --address=/who.test/{ip}"
        )
    });
    let block = &scene.fleet.block;
    for number in 0..2 {
        let (from, to) = (block.client(number.into()), block.proxy());
        for how in ["+notcp", "+tcp", "+notcp"] {
            let answer = output(&format!(
                "dig -b {from} @{to} -p {PORT} +short {how} who.test"
            ));
            assert_eq!(answer.trim(), block.backend(number).to_string());
        }
    }
}

#[test]
#[ignore = "needs iperf3"]
fn iperf3_sends_datagrams_to_the_server_of_its_control_connection() {
    let scene = Scene::new(0);
    let _running = start(&scene, |ip| format!("iperf3 -s -B {ip} -p {PORT}"));
    for (number, direction) in [(0, ""), (1, "-R")] {
        let (from, to) = (scene.fleet.block.client(number), scene.fleet.block.proxy());
        let line = format!("iperf3 -J -u -b 500K -l 1200 -t 1 -B {from} -c {to} -p {PORT}");
        let report: serde_json::Value = output(&format!("{line} {direction}")).parse().unwrap();
        let sum = &report["end"]["sum"];
        assert!(
            sum["packets"].as_u64() > Some(0) && sum["lost_packets"] == 0,
            "{report}"
        );
    }
}
