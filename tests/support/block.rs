//! Loopback addresses for one test, so that tests can use the same ports in parallel.
//!
//! A block is 127.N.0.0/16, for N from 1 to 250. An abstract Unix socket locks it against other
//! threads, processes and users. Every network namespace has its own blocks.
//!
//! A test's proxies and servers may outlive its `AddressBlock`, so the lock stays until the test's thread ends.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

const BLOCKS: u32 = 250;
const PORTS_OF_BLOCK: u16 = 64;
/// The number of locks that a thread keeps. Without a limit, a test with many cases would use up all blocks.
const KEPT_LOCKS: usize = 8;

static CLAIMED: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// The locks of the blocks that this thread claimed last, newest first.
    static LOCKS: RefCell<VecDeque<Arc<UnixListener>>> = RefCell::default();
}

/// 65,536 addresses.
#[derive(Debug)]
pub struct AddressBlock {
    number: u8,
    lock: Arc<UnixListener>,
}

impl AddressBlock {
    /// Claims a free block; waits while there is none.
    pub fn claim() -> AddressBlock {
        let first = std::process::id().wrapping_mul(7) + CLAIMED.fetch_add(1, Ordering::Relaxed);
        let block = super::wait::eventually_some("a free block of loopback addresses", || {
            (0..BLOCKS).find_map(|step| AddressBlock::try_claim((first + step) % BLOCKS + 1))
        });
        LOCKS.with_borrow_mut(|locks| {
            locks.push_front(Arc::clone(&block.lock));
            locks.truncate(KEPT_LOCKS);
        });
        block
    }

    /// Claims the block 127.`number`.0.0/16, unless it is locked, the proxy of an earlier test still listens in it,
    /// or a program uses one of its [ports](AddressBlock::port).
    pub fn try_claim(number: u32) -> Option<AddressBlock> {
        let name = format!("tcpffee-test-block-{number}");
        let name = net::SocketAddr::from_abstract_name(name).expect("the name is short");
        let block = match UnixListener::bind_addr(&name) {
            Ok(lock) => AddressBlock {
                number: u8::try_from(number).expect("250 fits"),
                lock: Arc::new(lock),
            },
            Err(error) if error.kind() == ErrorKind::AddrInUse => return None,
            Err(error) => panic!("lock of block {number}: {error}"),
        };
        let ports = block.port(0)..=block.port(PORTS_OF_BLOCK - 1);
        let is_in_the_way =
            |it: SocketAddr| it == block.statistics(0) || ports.contains(&it.port());
        (!super::ports::sockets().any(is_in_the_way)).then_some(block)
    }

    /// An address of the block.
    pub fn address(&self, third: u8, fourth: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.number, third, fourth)
    }

    /// The address that the proxy listens on.
    pub fn proxy(&self) -> Ipv4Addr {
        self.address(0, 1)
    }

    /// The proxy's listener for `port`.
    pub fn listener(&self, port: u16) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.proxy()), port)
    }

    /// The statistics socket of the `number`th proxy of the block.
    pub fn statistics(&self, number: u16) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.address(0, 2)), 2_340 + number * 10)
    }

    /// The address of the `number`th backend.
    pub fn backend(&self, number: u8) -> Ipv4Addr {
        self.address(1, number + 1)
    }

    /// The address of the `number`th client, up to 50,000.
    pub fn client(&self, number: u32) -> IpAddr {
        let third = u8::try_from(16 + number / 250).expect("at most 50,000 clients");
        let fourth = u8::try_from(1 + number % 250).expect("at most 250");
        IpAddr::V4(self.address(third, fourth))
    }

    /// One of 64 ports for this test, for addresses that tests share (`::1`, `0.0.0.0`). They are
    /// from 10,000 to 26,383, below the ephemeral range. No other test may listen on such a port,
    /// even at an address of its own, because that would block the port on `0.0.0.0`.
    pub fn port(&self, number: u16) -> u16 {
        assert!(number < PORTS_OF_BLOCK, "a block has no more ports");
        10_000 + u16::from(self.number) * PORTS_OF_BLOCK + number
    }
}
