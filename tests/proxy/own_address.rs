//! The proxy listens on all addresses at the servers' own port, and never connects to itself.

use std::net::{IpAddr, SocketAddr};

use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{AddressBlock, Backend, Proxy, Settings, client, eventually, http, netns};

const PORT: u16 = 5280;
/// The port of the server that works. It differs, because the proxy has `PORT` on all addresses.
const OTHER_PORT: u16 = 5281;

/// The addresses of one IP family: the wildcard, the host's own, and one that the host gains later.
const FAMILIES: [[&str; 3]; 3] = [
    ["0.0.0.0", "127.0.0.1", "192.0.2.20"],
    ["::", "127.0.0.1", "192.0.2.20"],
    ["::", "::1", "2001:db8::20"],
];

/// Starts a proxy whose main server is at `main`, with a backup at `backup`. Then this host gains the
/// main server's address.
fn start(block: &AddressBlock, wildcard: IpAddr, main: SocketAddr, backup: SocketAddr) -> Proxy {
    let file = format!(
        "ports = {PORT}\nudp_ports = {PORT}\nexpiration = 60\nmax_connections = 100\nworkers = 2\n\
         groups.0.portmap = '{main}'\ngroups.1 = {{ portmap = '{backup}', backup = true }}"
    );
    let settings = Settings::of_file(&file).bind(&[wildcard]);
    let proxy = Proxy::start(&settings.stats(block.statistics(0)));
    let options = if main.is_ipv6() { "nodad" } else { "" };
    netns::ip(&format!("address add {} dev lo {options}", main.ip())).unwrap();
    proxy
}

fn open_connections(proxy: &Proxy) -> u64 {
    let overview = http::json(proxy.statistics(), "/api/v1/");
    overview["totals"]["connections"].as_u64().unwrap()
}

/// Runs `test` for each family in a namespace of its own, with a proxy whose main server has the
/// port `main_port`. The test gets the host's first address and the gained address.
fn in_each_family(main_port: u16, test: fn(&Proxy, IpAddr, IpAddr)) {
    for addresses in FAMILIES {
        netns::in_new_namespace(|| {
            let [wildcard, own, gained] = addresses.map(|it| it.parse().unwrap());
            let block = AddressBlock::claim();
            let _tcp = Backend::echo("backup", own, &[OTHER_PORT]);
            let _udp = UdpServer::start("backup", own, &[OTHER_PORT]);
            let (main, backup) = ((gained, main_port).into(), (own, OTHER_PORT).into());
            test(&start(&block, wildcard, main, backup), own, gained);
        });
    }
}

fn wait_warning(proxy: &Proxy, target: SocketAddr) {
    let text = format!("{target} is now a listener of this load balancer itself");
    let is_warning = |line: &str| line.contains("WARN") && line.contains(&text);
    proxy.log.wait("the warning", is_warning);
}

#[test]
#[ignore = "needs root"]
fn a_connect_to_the_address_at_which_the_client_arrived_counts_as_refused() {
    in_each_family(PORT, |proxy, own, gained| {
        let (name, stream) = client::greet(own, (gained, PORT).into()).unwrap();
        assert_eq!((&*name, open_connections(proxy)), ("backup", 1));
        wait_warning(proxy, (gained, PORT).into());
        drop(stream);
        eventually("nothing stays open", || open_connections(proxy) == 0);
    });
}

#[test]
#[ignore = "needs root"]
fn a_client_at_another_address_causes_no_loop() {
    in_each_family(PORT, |proxy, own, gained| {
        let stream = client::connect(own, (own, PORT).into()).unwrap();
        wait_warning(proxy, (gained, PORT).into());
        assert!(open_connections(proxy) <= 2);
        drop(stream);
        eventually("nothing stays open", || open_connections(proxy) == 0);
    });
}

#[test]
#[ignore = "needs root"]
fn a_datagram_causes_no_loop() {
    in_each_family(PORT, |proxy, own, gained| {
        assert_eq!(UdpClient::new(own, (gained, PORT)).ask(), "backup");
        wait_warning(proxy, (gained, PORT).into());
        assert_eq!(open_connections(proxy), 1);
    });
}

#[test]
#[ignore = "needs root"]
fn a_server_at_another_port_of_the_gained_address_gets_its_clients() {
    in_each_family(OTHER_PORT, |_, own, gained| {
        let _tcp = Backend::echo("main", gained, &[OTHER_PORT]);
        let _udp = UdpServer::start("main", gained, &[OTHER_PORT]);
        for (from, to) in [(own, own), (own, gained), (gained, gained)] {
            assert_eq!(client::ask(from, (to, PORT).into()).unwrap(), "main");
            assert_eq!(UdpClient::new(from, (to, PORT)).ask(), "main");
        }
    });
}
