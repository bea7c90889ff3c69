//! MAC addresses, which are the ids of a cluster's nodes.

use std::fmt;
use std::net::IpAddr;

use super::addresses::plain_name;
use crate::util::stable_hash;

/// The first byte of a node id that is derived from a peer's `host`. It has the multicast bit set,
/// so no real interface has such an address.
const OF_HOST: u8 = 0x03;

/// A MAC address. In a cluster, it serves as the id of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MacAddress(pub [u8; 6]);

impl MacAddress {
    /// Derives the node id from `host`, for a peer without `mac_address`. Nodes store this id on
    /// disk, so the derivation must never change.
    pub(super) fn of_host(host: &str) -> MacAddress {
        let address = host
            .parse::<IpAddr>()
            .map(|ip| ip.to_canonical().to_string());
        let host = address.unwrap_or_else(|_| plain_name(host));
        let [a, b, c, d, e, ..] = stable_hash(&format!("peer {host}")).to_be_bytes();
        MacAddress([OF_HOST, a, b, c, d, e])
    }

    /// Returns whether this id was derived from a peer's `host`. Such a node recognises its own
    /// `[[peers]]` entry by the host instead of by a MAC address.
    pub(crate) fn is_of_host(self) -> bool {
        self.0[0] == OF_HOST
    }

    /// Parses a MAC address. The `bool` is true if an empty part was ignored, as in
    /// `00:00:00:00:00::01`. That typo is tolerated because it appears in the example file of the
    /// original tcpffee, which this program replaces.
    pub(crate) fn parse(text: &str) -> Option<(MacAddress, bool)> {
        let separator = if text.contains(':') { ':' } else { '-' };
        let parts = || text.split(separator).filter(|part| !part.is_empty());
        if parts().count() != 6 {
            return None;
        }
        let mut bytes = [0; 6];
        for (byte, part) in bytes.iter_mut().zip(parts()) {
            let is_hex = part.len() <= 2 && part.bytes().all(|digit| digit.is_ascii_hexdigit());
            *byte = is_hex
                .then(|| u8::from_str_radix(part, 16).ok())
                .flatten()?;
        }
        Some((MacAddress(bytes), text.split(separator).count() != 6))
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

#[test]
fn the_id_of_a_host_does_not_depend_on_its_spelling() {
    let id = |host| MacAddress::of_host(host).to_string();
    assert_eq!(id("Proxy-A.example."), "03:94:05:e3:1c:07");
    assert_eq!(id("proxy-a.example"), "03:94:05:e3:1c:07");
    assert_eq!(id("2001:DB8:0::1"), id("2001:db8::1"));
}
