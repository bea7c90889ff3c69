//! Ports that no other program uses.
//!
//! A program that listens on `0.0.0.0` or `::` takes its port on every loopback address, so an
//! [`AddressBlock`](super::AddressBlock) alone does not protect a test. Outside a network namespace, a test
//! uses only these ports, also as source ports:
//!
//! | ports | for |
//! | --- | --- |
//! | 5280 to 5297 | listeners and servers, at the block's addresses |
//! | 2340 to 2399 | statistics and Raft, at the block's addresses |
//! | [`unused`] | many ports in a row, at the block's addresses |
//! | [`AddressBlock::port`](super::AddressBlock::port) | addresses that tests share, such as `0.0.0.0` |
//! | 0 | any port that the kernel chooses |

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};

use super::process;

/// A port on which no test listens, for a connect that must be refused.
pub const CLOSED: u16 = 5297;

/// The ports between those of FlexNet and MongoDB, and those that the kernel chooses.
const SELDOM_USED: Range<u16> = 29_000..32_768;

/// Returns `count` ports in a row that no program has taken on all addresses.
pub fn unused(count: u16) -> RangeInclusive<u16> {
    unused_from(SELDOM_USED.start, count)
}

/// As [`unused`], but the ports are above `earlier`.
pub fn unused_after(earlier: &RangeInclusive<u16>, count: u16) -> RangeInclusive<u16> {
    unused_from(earlier.end() + 1, count)
}

/// Returns the ports as a configuration file has them: `"29000-29029"`.
pub fn written(ports: &RangeInclusive<u16>) -> String {
    format!("{}-{}", ports.start(), ports.end())
}

fn unused_from(lowest: u16, count: u16) -> RangeInclusive<u16> {
    let on_all_addresses = sockets().filter(|it| it.ip().is_unspecified());
    let taken = BTreeSet::from_iter(on_all_addresses.map(|it| it.port()));
    let mut rows = (lowest..=SELDOM_USED.end - count).map(|first| first..=first + count - 1);
    let found = rows.find(|row| taken.range(row.clone()).next().is_none());
    found.unwrap_or_else(|| {
        super::cannot_run(format_args!(
            "other programs leave no {count} ports in a row from {lowest} on: {taken:?}"
        ))
    })
}

/// Returns the addresses of all TCP listeners and UDP sockets in the calling thread's network namespace.
pub(crate) fn sockets() -> impl Iterator<Item = SocketAddr> {
    let thread = rustix::thread::gettid().as_raw_pid().cast_unsigned();
    let tables = ["tcp", "tcp6", "udp", "udp6"].into_iter();
    tables.flat_map(move |table| process::bound_addresses(thread, table))
}
