//! Finds this node's own entry among the `[[peers]]`.

use mac_address::{MacAddressError, MacAddressIterator};

use super::environment::Environment;
use super::mac_address::MacAddress;
use super::table::{Entry, Table};

/// Returns the MAC addresses of this host's network interfaces, in ascending order.
pub(crate) fn interface_macs() -> Result<Vec<MacAddress>, MacAddressError> {
    let all = MacAddressIterator::new()?.map(|mac| MacAddress(mac.bytes()));
    // Skip the all-zero address, which loopback and some tunnel interfaces have.
    let mut found: Vec<MacAddress> = all.filter(|mac| mac.0 != [0; 6]).collect();
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

/// Returns the elements of `[[peers]]` that are tables. Other elements are skipped here, and
/// reported when the peers' settings are read.
pub(super) fn tables<'a>(top: &Table<'a>) -> Vec<Table<'a>> {
    let peers = top.get("peers").and_then(|entry| entry.elements());
    peers.iter().flatten().filter_map(Entry::as_table).collect()
}

/// Returns whether this node's own `[[peers]]` entry has `witness = true`.
///
/// An entry without `mac_address` is matched to this node only later during startup, by its `host`.
/// Until `env` has this node's id, such a witness entry is assumed to be this node's if the file
/// has no ports.
pub(super) fn is_witness(top: &Table<'_>, env: &Environment) -> bool {
    let has_ports = ["ports", "udp_ports", "services"]
        .iter()
        .any(|key| top.get(key).is_some());
    let is_own = |mac: MacAddress| match env.own_id() {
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
