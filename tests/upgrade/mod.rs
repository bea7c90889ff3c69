//! `tcpffee upgrade` with the real binary. Clusters are in `tests/cluster`, systemd in `tests/package`.

pub mod mediator; // stands between the two processes

mod connections; // connections in every state go on
mod crashes; // either process is killed at each step
mod failures; // the new program cannot take over
mod parents; // supervisors that cannot follow
mod resources; // threads, descriptors, memory, stored files
mod speed; // how long connections stand still
mod state; // sticks, orders, limits and statistics stay

use crate::support;

const PORT: u16 = 5280;
pub const NOTHING_BUFFERED: &str = "\ntcpffee_held_bytes 0\n";

/// The value at a JSON pointer in the response to `/api/v1/<path>`.
fn api(proxy: &support::Proxy, path: &str, pointer: &str) -> serde_json::Value {
    let response = support::http::json(proxy.statistics(), &format!("/api/v1/{path}"));
    let value = response.pointer(pointer).cloned();
    value.unwrap_or_else(|| panic!("no {pointer} in {response}"))
}

pub fn wait_connections(proxy: &support::Proxy, count: usize) {
    support::eventually(&format!("{count} connections are open"), || {
        api(proxy, "", "/totals/connections") == count
    });
}
