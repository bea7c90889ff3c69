//! Tests of health checks that connect from the addresses of `bind_source`.

use std::net::IpAddr;

use super::*;
use crate::config::valid;

/// An address reserved for documentation, so this host does not have it.
const NOT_HERE: &str = "192.0.2.7";

fn sources(list: &[&str]) -> SourceAddresses {
    let text = format!(
        "ports = [1000]\nexpiration = 10\nbind_source = {list:?}\n\
         [groups.0]\nportmap = \"192.0.2.1\"\n"
    );
    let config = valid(&text);
    SourceAddresses::new(&config, config.top_level())
}

/// Starts a server that answers HTTP requests. The returned receiver yields the source address of
/// each connection.
fn peers() -> (SocketAddr, Receiver<IpAddr>) {
    let (sender, peers) = channel();
    let address = server(move |mut stream| {
        sender.send(stream.peer_addr().unwrap().ip()).unwrap();
        let mut piece = [0; 4096];
        if stream.read(&mut piece).is_ok_and(|count| count > 0) {
            let _ = stream.write_all(FINE.as_bytes());
        }
    });
    (address, peers)
}

/// Prepares `check` so that it sends a PROXY protocol header. A plain TCP check without a header
/// resets the connection during the handshake, so the test server would never see it.
fn probe(check: &HealthCheck, address: SocketAddr) -> Probe {
    Probe::new(check, &TargetAddr::Socket(address), Some(ProxyHeader::V2))
}

#[test]
fn each_run_uses_the_next_source_address() {
    let (address, peers) = peers();
    let list = ["127.0.0.2", "127.0.0.3-127.0.0.4"];
    let in_order = [
        "127.0.0.2",
        "127.0.0.3",
        "127.0.0.4",
        "127.0.0.2",
        "127.0.0.3",
    ];
    for check in [tcp_check(PLENTY), http_check(PLENTY, |_| ())] {
        let probe = probe(&check, address);
        for expected in in_order {
            let outcome = probe.run(&[address.into()], &sources(&list), Clock::start());
            assert_eq!(outcome, Outcome::Passed);
            assert_eq!(peers.recv_timeout(PLENTY).unwrap().to_string(), expected);
        }
        // A new list of source addresses takes effect at the next run.
        probe.run(&[address.into()], &sources(&["127.0.0.9"]), Clock::start());
        assert_eq!(peers.recv_timeout(PLENTY).unwrap().to_string(), "127.0.0.9");
    }
}

#[test]
fn a_source_address_of_another_host_is_skipped_and_does_not_fail_the_target() {
    let (address, peers) = peers();
    let not_here: IpAddr = NOT_HERE.parse().unwrap();
    for check in [tcp_check(PLENTY), http_check(PLENTY, |_| ())] {
        let probe = probe(&check, address);
        let outcome = probe.run(&[address.into()], &sources(&[NOT_HERE]), Clock::start());
        assert_eq!(outcome, Outcome::NotRun(NotRun::NotHere(not_here)));
        for _ in 0..3 {
            let outcome = probe.run(
                &[address.into()],
                &sources(&[NOT_HERE, "127.0.0.2"]),
                Clock::start(),
            );
            assert_eq!(outcome, Outcome::Passed);
            assert_eq!(peers.recv_timeout(PLENTY).unwrap().to_string(), "127.0.0.2");
        }
    }
    let shown = NotRun::NotHere(not_here).to_string();
    assert!(
        shown.contains("bind_source") && shown.contains(NOT_HERE),
        "{shown}"
    );
}

#[test]
fn a_refused_connection_fails_the_target_with_bind_source_too() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    for check in [tcp_check(PLENTY), http_check(PLENTY, |_| ())] {
        let outcome =
            probe(&check, address).run(&[address.into()], &sources(&["127.0.0.2"]), Clock::start());
        assert_eq!(outcome, Outcome::Failed(Failure::Refused));
    }
}

#[test]
fn for_targets_of_another_ip_family_the_kernel_chooses_the_source() {
    let (address, peers) = peers();
    let probe = probe(&tcp_check(PLENTY), address);
    let outcome = probe.run(
        &[address.into()],
        &sources(&["2001:db8::7"]),
        Clock::start(),
    );
    assert_eq!(outcome, Outcome::Passed);
    assert_eq!(peers.recv_timeout(PLENTY).unwrap().to_string(), "127.0.0.1");
}

#[test]
#[ignore = "needs IPv6"]
fn an_unreachable_address_does_not_hide_the_result_of_another() {
    let list = sources(&[NOT_HERE, "::1"]);
    let out_of_reach: SocketAddr = "192.0.2.1:9".parse().unwrap();
    let listener = TcpListener::bind("[::1]:0").unwrap();
    let there = listener.local_addr().unwrap();
    let probe = probe(&tcp_check(PLENTY), there);
    let run =
        |addresses: [SocketAddr; 2]| probe.run(&addresses.map(Endpoint::Ip), &list, Clock::start());
    assert_eq!(run([out_of_reach, there]), Outcome::Passed);
    drop(listener);
    for addresses in [[out_of_reach, there], [there, out_of_reach]] {
        assert_eq!(run(addresses), Outcome::Failed(Failure::Refused));
    }
}

#[test]
fn if_all_source_addresses_had_no_port_only_one_is_tried_for_a_while() {
    let not_here = Outcome::NotRun(NotRun::NotHere(NOT_HERE.parse().unwrap()));
    // Repeat the scenario if the machine was too slow, because a lack of local ports is remembered
    // only briefly.
    let list = loop {
        let (address, peers) = peers();
        let list = sources(&[NOT_HERE, "127.0.0.2"]);
        let begun = Instant::now();
        let found = list.connect(address, 0, |source| Err::<(), _>(Fault::NoPort(source)));
        found.unwrap_err();
        let probe = probe(&tcp_check(PLENTY), address);
        let first = probe.run(&[address.into()], &list, Clock::start());
        if begun.elapsed() < Duration::from_millis(400) {
            assert_eq!(first, not_here, "the second was tried too");
            assert_eq!(
                probe.run(&[address.into()], &list, Clock::start()),
                Outcome::Passed
            );
            assert_eq!(peers.recv_timeout(PLENTY).unwrap().to_string(), "127.0.0.2");
            break list;
        }
    };
    // The lack of ports is remembered per target, so a check of another target still tries all
    // source addresses.
    let (other, peers) = peers();
    let outcome = probe(&tcp_check(PLENTY), other).run(&[other.into()], &list, Clock::start());
    assert_eq!(outcome, Outcome::Passed);
    assert_eq!(peers.recv_timeout(PLENTY).unwrap().to_string(), "127.0.0.2");
}

/// A check must not block its local port, because a reload may add a listener on that port.
#[test]
fn a_listener_can_use_the_local_port_of_a_check() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let connect =
        |source| Socket::from(connection::begin_connect(address, Protocol::Tcp, source).unwrap());
    // Connect from an address that no other test uses. The kernel shares a local port among
    // connections to different targets, so another test's connection could block the listener.
    let check = connect(Some(IpAddr::from([127, 0, 0, 88])));
    TcpListener::bind(check.local_addr().unwrap().as_socket().unwrap()).unwrap();
    // Without `bind_source`, the check shares 127.0.0.1 with other tests, so test only the option.
    assert!(connect(None).reuse_address().unwrap());
}
