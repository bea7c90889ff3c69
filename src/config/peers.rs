//! This node's place among the `[[peers]]`.

use mac_address::{MacAddressError, MacAddressIterator};

use super::environment::Environment;
use super::mac_address::MacAddress;
use super::table::{Entry, Table};

/// The addresses of this host's network interfaces, in ascending order.
pub(crate) fn interface_macs() -> Result<Vec<MacAddress>, MacAddressError> {
    let all = MacAddressIterator::new()?.map(|mac| MacAddress(mac.bytes()));
    // Loopback and some tunnels have the address 0.
    let mut found: Vec<MacAddress> = all.filter(|mac| mac.0 != [0; 6]).collect();
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

/// The entries that are tables. Others are reported when the peers are read.
fn tables<'a>(top: &Table<'a>) -> Vec<Table<'a>> {
    let peers = top.get("peers").and_then(|entry| entry.elements());
    peers.iter().flatten().filter_map(Entry::as_table).collect()
}

/// Whether this node's own entry has `witness = true`. If it finds itself by `host`, the start gives
/// `env` its id. Until then, a file without ports counts as that of a witness.
pub(super) fn is_witness(top: &Table<'_>, env: &Environment) -> bool {
    let has_ports = ["ports", "udp_ports", "services"]
        .iter()
        .any(|key| top.get(key).is_some());
    let is_own = |mac: MacAddress| match env.mac_address {
        Some(own) => own == mac,
        None if mac.is_of_host() => !has_ports,
        None => interface_macs().is_ok_and(|own| own.contains(&mac)),
    };
    tables(top).iter().any(|peer| {
        let value = |key| peer.get(key).map(|entry| entry.value.get_ref());
        let mac = match value("mac_address") {
            Some(mac) => mac.as_str().and_then(MacAddress::parse).map(|(mac, _)| mac),
            None => value("host")
                .and_then(|it| it.as_str())
                .map(MacAddress::of_host),
        };
        value("witness").and_then(|value| value.as_bool()) == Some(true) && mac.is_some_and(is_own)
    })
}
