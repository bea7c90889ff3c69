//! Health checks of groups with UDP targets.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::net::{TcpListener, UdpSocket};

use serde_json::{Value, json};

use crate::support::health::{changes, status_log, wait_change};
use crate::support::udp::UdpServer;
use crate::support::{AddressBlock, Proxy, Settings, eventually, http};

const PORT: u16 = 5285;

fn only_udp(block: &AddressBlock) -> Settings {
    let settings = Settings::new(block).unset("ports");
    settings
        .set("udp_ports", vec![u32::from(PORT)])
        .group(0, block.backend(0))
}

fn check(proxy: &Proxy) -> Value {
    http::json(proxy.statistics(), "/api/v1/healthchecks")[0].take()
}

fn count(proxy: &Proxy, result: &str) -> u64 {
    check(proxy)["targets"][0][result].as_u64().unwrap()
}

#[test]
fn a_default_check_follows_a_udp_server() {
    let block = AddressBlock::claim();
    let server = UdpSocket::bind((block.backend(0), PORT)).unwrap();
    let proxy = Proxy::start(&only_udp(&block).check(0, "interval = 0.1\nfall = 1"));
    eventually("it passes", || count(&proxy, "passed") >= 3);
    assert_eq!(changes(&proxy, 0), [""; 0]);
    drop(server);
    let line = wait_change(&proxy, 0, 0, "Up -> Draining");
    assert!(
        line.contains("health check UDP at") && line.ends_with("refused"),
        "{line}"
    );
    assert_eq!(check(&proxy)["kind"], "udp");
    let metrics = http::get(proxy.statistics(), "/metrics").text();
    assert!(metrics.contains("tcpffee_check_duration_seconds_count{kind=\"udp\"}"));
}

#[test]
fn steps_are_added_by_a_reload_and_keep_their_state_over_a_restart() {
    let block = AddressBlock::claim();
    let server = UdpSocket::bind((block.backend(0), PORT)).unwrap();
    server.set_nonblocking(true).unwrap();
    let keys =
        "interval = 0.2\nfall = 1\nrise = 1\nsteps = [{ send = 'ping' }, { expect = 'pong' }]";
    let settings = only_udp(&block).check(0, keys);
    let mut proxy = Proxy::start(&only_udp(&block));
    proxy.reload_ok(&settings);
    wait_change(&proxy, 0, 0, "Up -> Draining");
    assert_eq!(
        check(&proxy)["steps"],
        json!(["send 4 bytes", "expect \"pong\""])
    );
    proxy.stop();
    let proxy = proxy.start_again(&settings);
    assert!(status_log(&proxy, 0)[0].contains("is Draining: health check UDP with 2 steps"));
    eventually("it is back", || {
        while let Ok((_, from)) = server.recv_from(&mut [0; 4]) {
            server.send_to(b"pong", from).unwrap();
        }
        !changes(&proxy, 0).is_empty()
    });
}

#[test]
fn a_refused_datagram_triggers_the_next_check_of_either_protocol() {
    for protocol in ["udp", "tcp"] {
        let block = AddressBlock::claim();
        let _server = TcpListener::bind((block.backend(0), 5280)).unwrap();
        let udp_server = UdpServer::start("g0", block.backend(0), &[PORT]);
        let steps = if protocol == "udp" {
            "steps = [{ send = 'a' }, { expect = 'a' }]"
        } else {
            ""
        };
        let keys = format!("interval = 3600\nprotocol = '{protocol}'\n{steps}");
        let proxy = Proxy::start(&only_udp(&block).ports(&[5280]).check(0, &keys));
        eventually("the first check", || count(&proxy, "passed") == 1);
        drop(udp_server);
        let client = UdpSocket::bind((block.client(0), 0)).unwrap();
        eventually("the second check", || {
            client.send_to(b"hello", block.listener(PORT)).unwrap();
            count(&proxy, "passed") + count(&proxy, "failed") >= 2
        });
    }
}

#[test]
fn an_own_udp_listener_is_not_checked() {
    let block = AddressBlock::claim();
    let proxy = Proxy::start(&only_udp(&block).group(0, block.proxy()).check(0, ""));
    eventually("it is left out", || count(&proxy, "not_run") > 0);
}

#[test]
fn send_proxy_udp_says_which_datagrams_of_a_check_have_the_header() {
    for (which, second) in [("first", 1), ("every", 17)] {
        let block = AddressBlock::claim();
        let server = UdpSocket::bind((block.backend(0), PORT)).unwrap();
        server
            .set_read_timeout(Some(crate::support::PATIENCE))
            .unwrap();
        let settings = only_udp(&block).check(0, "steps = [{ send = 'a' }, { send = 'b' }]");
        let settings = settings.group_set(0, "send_proxy", "v2");
        let _proxy = Proxy::start(&settings.group_set(0, "send_proxy_udp", which));
        let lengths = [(); 2].map(|()| server.recv(&mut [0; 99]).unwrap());
        assert_eq!(lengths, [17, second]);
    }
}
