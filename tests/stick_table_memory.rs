//! A stick takes at most 100 bytes, also after evictions; a long run checks that with a million. The test
//! is alone in its process, so that the process's resident memory is the table's.

#[path = "../crates/bench/src/group.rs"]
mod group;

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use tcpffee::config::{Balance, StickTableFull};
use tcpffee::groups::{GroupRegistry, Groups};
use tcpffee::stick_table::{
    Client, ClientIp, KeyRef, Route, RouteRequest, Settings, StickTable, Table, Ticket,
};
use tcpffee::util::clock::Millis;
use tcpffee_test_support::scaled;

use group::{PORT, group};

/// Resident memory of this process, in bytes.
fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").expect("Linux has it");
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    kib.and_then(|kib| kib.parse::<u64>().ok())
        .expect("VmRSS is a number of KiB")
        * 1024
}

#[test]
fn an_ipv4_entry_takes_at_most_100_bytes() {
    let entries: u32 = scaled(125_000, 1_000_000);
    let evicted = entries / 10 * 3;
    let registry = Arc::new(GroupRegistry::new(1));
    let groups = Groups::new(vec![group(1, &registry)]);
    let settings = Settings {
        expiration: Duration::from_secs(3600),
        max_entries: entries as _,
        full: StickTableFull::Evict,
        balance: Balance::LeastSticks,
    };
    let before = resident_bytes();
    let table = Table::new(settings, registry);
    let now = Millis(1 << 40);
    // The last ones come when the table is full.
    for number in 0..entries + evicted {
        let ip = ClientIp::new(IpAddr::V4(Ipv4Addr::from_bits(0x0a00_0000 | number)), 128);
        let ask = RouteRequest {
            client: Client::Key(KeyRef { ip, slice: None }),
            port: PORT,
            groups: &groups,
            slot_in: None,
            ticket: Ticket {
                worker: 0,
                token: 0,
            },
            now,
        };
        let Route::Group(answer) = table.route(&ask) else {
            panic!("no group for key {number}");
        };
        assert!(table.established(answer.stick, &groups, now).is_ok());
        if number % 2 == 0 {
            table.closed(answer.stick, now);
        }
    }
    let counts = table.counts();
    assert_eq!(
        (counts.entries, counts.evictions),
        (entries.into(), evicted.into())
    );
    let grown = resident_bytes() - before;
    println!("{entries} entries: {:.1} MB", grown as f64 / 1e6);
    assert!(grown <= 100 * u64::from(entries), "{grown} bytes");
}
