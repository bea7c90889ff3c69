//! The release hands over sessions in every state.
//!
//! With `UPDATE_DOCS=1`, the test records the messages, each with its attached bytes, in
//! `tests/released/upgrade.jsonl`. That file is of the oldest release that hands over, and
//! `src/supervisor/upgrade/format_tests.rs` reads it.

use std::io::Write;

use super::released_program;
use crate::support::udp::UdpClient;
use crate::support::{Backend, Fleet, Proxy, Transfer, client, eventually, http};
use crate::upgrade::mediator::Mediator;
use crate::upgrade::wait_connections;

const PORT: u16 = 5280;
const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/upgrade.jsonl");

#[test]
#[ignore = "needs the released program"]
fn sessions_in_every_state_are_handed_over() {
    let fleet = Fleet::new(0);
    let (server, balancer) = (fleet.block.backend(0), fleet.block.client(0));
    let _server = Backend::bulk("bulk", server, &[PORT]);
    let settings = fleet
        .settings
        .clone()
        .ports(&[PORT])
        .udp_ports(&[PORT])
        .group(3, server)
        .group_set(3, "max_connections", 1)
        .check(3, "interval = 0.1")
        .set("accept_proxy_from", vec![balancer.to_string()])
        .set("queue_timeout", 60)
        .set("first_message_timeout", 60)
        .set("max_new_connections_per_second_per_client", 0.01);
    let mut proxy = Proxy::builder(&settings)
        .slice_key(0, 1)
        .program(&released_program())
        .installed()
        .start();
    let send = |text: &str| {
        let mut stream = client::connect(balancer, fleet.listener(PORT)).unwrap();
        stream.write_all(text.as_bytes()).unwrap();
        stream
    };
    let header = |client: u8| format!("PROXY TCP4 192.0.2.{client} 192.0.2.1 4000 21\r\n");
    let download = send(&header(7));
    Transfer {
        seed: 7,
        up: 0,
        down: 1 << 30,
        abort: false,
    }
    .request(&download)
    .unwrap();
    eventually("bytes wait in the proxy", || {
        !http::get(proxy.statistics(), "/metrics")
            .text()
            .contains(crate::upgrade::NOTHING_BUFFERED)
            && client::data_segments(&download) > 0
    });
    let _waiting = [send(&(header(8) + "8")), send(&header(9)), send("PROXY ")];
    UdpClient::new(fleet.block.client(1), fleet.listener(PORT)).send(b"u");
    wait_connections(&proxy, 5);
    let passed = Mediator::start(&proxy).finish();
    proxy.follow_upgrade();
    wait_connections(&proxy, 5);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        let lines = passed
            .iter()
            .map(|it| serde_json::to_string(it).unwrap() + "\n");
        std::fs::write(SAMPLE, lines.collect::<String>()).unwrap();
    }
}
