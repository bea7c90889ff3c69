//! `idle_timeout_scope`.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use crate::support::client::{self, StreamEnd};
use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{Fleet, Proxy, Traffic};

const PORT: u16 = 5280;

#[test]
fn a_silent_connection_stays_while_its_client_moves_data_elsewhere() {
    let fleet = Fleet::new(1);
    let _udp = UdpServer::start("g0", fleet.block.backend(0), &[PORT]);
    let settings = fleet
        .settings
        .clone()
        .udp_ports(&[PORT])
        .set("idle_timeout", 1.5);
    let mut proxy = Proxy::start(&settings);
    let greet = |number| {
        client::greet(fleet.block.client(number), fleet.listener(PORT))
            .unwrap()
            .1
    };
    let mut traffic = Traffic::new();
    traffic.long(fleet.block.client(0), fleet.listener(PORT + 1));
    let media = UdpClient::new(fleet.block.client(1), fleet.listener(PORT));
    traffic.spawn(move || {
        media.ask();
        crate::support::traffic::rest();
    });
    assert_eq!(client::drain(&greet(0)).1, StreamEnd::Reset, "by default");

    proxy.reload_ok(&settings.set("idle_timeout_scope", "client"));
    assert!(
        proxy
            .subcommand(&["check"])
            .text
            .contains("the whole client is silent for 1.5 s")
    );
    let controls = [0, 1].map(greet);
    proxy.upgrade();
    for _ in 0..2 {
        assert_eq!(
            client::drain(&greet(2)).1,
            StreamEnd::Reset,
            "another client"
        );
    }
    for control in &controls {
        client::exchange(control, b"still here").unwrap();
    }
    traffic.finish();
    for control in &controls {
        assert_eq!(client::drain(control).1, StreamEnd::Reset);
    }
}
