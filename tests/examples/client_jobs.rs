//! The jobs that trace, block, exempt or cut off clients, on a standalone node and on a pair.

use std::net::{Ipv4Addr, TcpStream};

use super::jobs::{PORTS, Site, job, loopback, proxy};
use super::page::all_examples;
use super::pair::{address, new_node};
use super::stage::Machine;
use crate::support::{client, eventually};

const SERVICES: &str = "
[services.first]
ports = 5280
servers = ['127.0.0.12', '127.0.0.11']
[services.second]
ports = 5281
sticky = false
deny = '198.51.100.1'
servers = ['127.0.0.12', '127.0.0.11']
";

/// Makes two tests of each function that takes [`Nodes`].
macro_rules! alone_and_in_a_pair {
    ($($name:ident,)*) => {$(
        mod $name {
            #[test]
            #[ignore = "needs root"]
            fn standalone() {
                super::$name(&super::Nodes::start(1));
            }

            #[test]
            #[ignore = "needs root"]
            fn in_a_pair() {
                super::$name(&super::Nodes::start(2));
            }
        }
    )*};
}

alone_and_in_a_pair! {
    the_log_leads_from_a_source_or_a_time_to_the_client,
    only_a_good_download_replaces_the_list,
    the_printed_limits_admit_a_mirror_and_a_vpn,
    everybody_leaves_one_machine,
}

/// One or two proxies. Each has its clients and servers on its own loopback interface.
struct Nodes {
    sites: Vec<Site>,
    _switch: Machine,
}

/// Returns the file of `count` nodes, with `lines` after its first settings.
fn file(count: usize, lines: &str) -> String {
    let top = "bind_addr = '127.0.0.1'\nexpiration = 300\n";
    if count == 1 {
        return format!("{top}{lines}");
    }
    let peers = [1, 2].map(|it| format!("[[peers]]\nhost = '{}'\n", address(it)));
    let cluster = "raft_bind_addr = '0.0.0.0'\npeer_secret_file = '/etc/tcpffee/peer_secret'\n";
    format!("{top}{cluster}{lines}\n{}", peers.concat())
}

impl Nodes {
    fn start(count: u8) -> Nodes {
        let switch = Machine::new();
        switch.ok("ip link add switch up type bridge");
        let file = file(count.into(), SERVICES);
        let launch = |number| Site::launch(new_node(&switch, number), &file);
        let sites = Vec::from_iter((1..=count).map(launch));
        sites.iter().for_each(Site::await_healthy);
        Nodes {
            sites,
            _switch: switch,
        }
    }

    fn reload(&self, lines: &str) {
        for site in &self.sites {
            site.machine.configure(&file(self.sites.len(), lines));
            site.run("tcpffee reload");
        }
        self.sites.iter().for_each(Site::await_healthy);
    }
}

/// Returns the client's server and its open connection, or `None` if the client is refused.
fn greet(site: &Site, from: Ipv4Addr, port: u16) -> Option<(String, TcpStream)> {
    let greet = move || client::greet(from.into(), proxy(port)).ok();
    site.machine.host().run(greet)
}

fn the_log_leads_from_a_source_or_a_time_to_the_client(nodes: &Nodes) {
    let [setting, at_a_time] = job("Record which server each client had");
    let [by_source] = job("Find the client behind a line of a server's log");
    let (while_open, afterwards) = by_source.split_once('\n').unwrap();
    let regular = Vec::from_iter(nodes.sites.iter().map(|it| it.server_of(5)));
    nodes.reload(&(setting + SERVICES));
    for (site, server) in nodes.sites.iter().zip(regular) {
        let (_, stream) = site.connect(5);
        let address = loopback(if server == "alder" { 11 } else { 12 });
        let seen = site.run(format!("ss -Htn state established src {address}"));
        let source = seen.split_whitespace().last().unwrap();
        let with_source = |command: &str| command.replace("127.0.0.1:33258", source);
        let _other = greet(site, loopback(6), PORTS[1]).unwrap();
        let wanted = stream.local_addr().unwrap().to_string();
        let listed = site.run(with_source(while_open));
        assert_eq!(listed.lines().count(), 2, "{listed}");
        assert!(
            listed.contains(&wanted) && listed.contains(source),
            "{listed}"
        );

        let expect_open = |count| {
            eventually("the log has the open connections", || {
                let open = site.run(format!("{} || true", at_a_time.trim_end()));
                let is_wanted =
                    |it: &str| it.contains(&wanted) && it.contains(&format!("target={address}:"));
                open.lines().count() == count && open.lines().any(is_wanted) == (count == 2)
            });
        };
        expect_open(2);
        drop(stream);
        expect_open(1);
        let lines = site.run(with_source(afterwards));
        assert!(lines.contains(&format!("client={wanted} ")), "{lines}");
        assert!(lines.contains(" end="), "{lines}");
    }
}

/// Returns the commands that install the printed script as `/run/job`, which downloads `/run/list`, and the
/// settings that name the list.
pub fn list_job() -> [String; 2] {
    let [_, _, script, setting] = job("Block a client now");
    let script = script.replace("https://lists.example.net/blocked.txt", "file:///run/list");
    let install = format!("cat >/run/job <<'END'\n{script}END\nchmod 755 /run/job");
    [install, setting]
}

fn only_a_good_download_replaces_the_list(nodes: &Nodes) {
    let [install, setting] = list_job();
    for site in &nodes.sites {
        site.run(&install);
        let first = site.machine.shell("echo 127.0.0.5 >/run/list; /run/job");
        assert!(first.text.contains("no deny_file"), "{}", first.text);
        let _known = site.connect(5);
        let lines = format!("{setting}{SERVICES}");
        site.machine.configure(&file(nodes.sites.len(), &lines));
        eventually("the dry run names the client", || {
            site.run("tcpffee reload --dry-run")
                .contains("include 127.0.0.5")
        });
        site.run("tcpffee reload");
        let served =
            || [5, 6].map(|last| [5280, 5281].map(|it| greet(site, loopback(last), it).is_some()));
        assert_eq!(served(), [[false; 2], [true; 2]]);
        let said = site.run("printf '127.0.0.6 ; new\\r\\n192.0.2.7/24' >/run/list; /run/job");
        assert_eq!(said, "");
        assert_eq!(served(), [[true; 2], [false; 2]]);
        for failure in [
            "echo '<p>404: not found</p>' >/run/list",
            "echo '# 429: wait' >/run/list",
            ": >/run/list",
            "echo 127.0.0.0/2 >/run/list",
            "rm /run/list",
        ] {
            let output = site.machine.shell(&format!("{failure}; /run/job"));
            assert!(!output.is_success && !output.text.is_empty(), "{failure}");
            assert_eq!(
                site.run("cd /etc/tcpffee; ls blocked*").trim(),
                "blocked.txt"
            );
            assert_eq!(served(), [[true; 2], [false; 2]]);
            let status = site.run("tcpffee status");
            assert!(!status.contains("reload"), "{status}");
            let said = site.run("tcpffee reload");
            assert!(said.contains("nothing has changed"), "{said}");
        }
        for (line, warning) in [("192.0.2.9", "in deny_file"), ("<p>", "restart would fail")] {
            site.run(format!("echo '{line}' >/etc/tcpffee/blocked.txt"));
            eventually("the status warns of the list", || {
                site.run("tcpffee status").contains(warning)
            });
        }
    }
}

fn the_printed_limits_admit_a_mirror_and_a_vpn(nodes: &Nodes) {
    let examples = all_examples("docs/SERVERS.md");
    let printed = examples.iter().find(|it| it.text.contains("per_client"));
    let printed = printed.unwrap().text.replace("10.0.0.11", "127.0.0.11");
    nodes.reload(&format!("ports = [5280, 5281]\n{printed}"));
    let (vpn, site) = (Ipv4Addr::new(192, 0, 2, 7), nodes.sites.last().unwrap());
    site.run(format!("ip address add {vpn} dev lo"));
    let crowd = |from| Vec::from_iter((0..130).filter_map(|_| greet(site, from, PORTS[0])));
    assert_eq!([vpn, loopback(5)].map(|it| crowd(it).len()), [130, 100]);
    let _control = site.connect(6);
    for file in 0..300 {
        assert!(greet(site, loopback(6), PORTS[1]).is_some(), "file {file}");
    }
}

fn everybody_leaves_one_machine(nodes: &Nodes) {
    let [commands] = job("Get everybody off a machine now");
    let (disable, close) = commands.split_once('\n').unwrap();
    let clients = || (1..=4).flat_map(|last| [5280, 5281].map(|port| (loopback(last), port)));
    let connect = |site| clients().map(move |(from, port)| greet(site, from, port).unwrap());
    let open = Vec::from_iter(nodes.sites.iter().flat_map(connect));
    assert!(open.iter().any(|it| it.0 == "birch"));
    nodes.sites[0].run(disable);
    eventually("the log names the account", || {
        let log = nodes.sites[0].run("cat /run/log");
        log.contains("127.0.0.12` received by the control socket, from uid 0")
    });
    for site in &nodes.sites {
        eventually("the node has the order", || {
            site.run("tcpffee status || true")
                .matches("Disabled")
                .count()
                >= 2
        });
        site.run(close);
    }
    for (server, stream) in open {
        let is_open = client::exchange(&stream, b"hi").is_ok();
        assert_eq!(is_open, server == "alder");
    }
    assert!(
        nodes
            .sites
            .iter()
            .flat_map(connect)
            .all(|it| it.0 == "alder")
    );
}
