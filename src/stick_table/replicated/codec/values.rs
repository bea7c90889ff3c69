//! The layouts of the values that occur in both commands and snapshots.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::BufMut;
use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::membership::MAX_MEMBERS;

use super::MAX_GROUPS;
use crate::config::{BackupRank, GroupId, MAX_SLICE_END, ServiceId};
use crate::groups::saved_groups::Label;
use crate::groups::{Status, StickId};
use crate::stick_table::replicated::ops::{
    Discovered, GroupName, HealthStatus, MAX_REASON_BYTES, MemberConfig, MemberGroup,
    StickTableFull,
};
use crate::stick_table::{ClientIp, Key, KeyRef, ServiceExpirations};
use crate::util::bytes::{Malformed, Reader, put_bytes};
use crate::util::layout::{
    Content, Fixed, Layout, List, Map, Maybe, Result, Text, Transfer, Varint, layouts,
};

/// The usual layout of each value in the stick table's commands and snapshots. Numbers are varints.
pub(in super::super) struct Compact;

/// The layout of a list of at most 4096 items, which is the most groups that a file may have.
pub(in super::super) type PerGroup<L> = List<L, MAX_GROUPS>;

layouts! { Compact:
    use bool: Fixed;
    use u8: Fixed;
    use u32: Varint;
    use u64: Varint;
    struct Index { 0 };
    struct LogTime { 0 };
    struct NodeId { 0: Fixed };
    struct StickId { 0 };
    struct GroupId { 0 };
    struct ServiceId { 0 };
    enum IpAddr {
        0: [ip: Fixed] => (IpAddr::V4(ip)),
        1: [ip: Fixed] => (IpAddr::V6(ip)),
    };
    enum Status {
        0: [] => (Status::Up),
        1: [] => (Status::Draining),
        2: [] => (Status::Disabled),
    };
    enum StickTableFull {
        0: [] => (StickTableFull::Refuse),
        1: [] => (StickTableFull::Evict),
    };
    struct Label { number, name: Maybe<Fixed>, targets: Fixed };
    struct GroupName { group, host: Fixed };
    struct Discovered { service, ip, group, is_listed };
    struct HealthStatus { group, status, reason: Text<MAX_REASON_BYTES> };
    struct MemberGroup {
        id, status, weight, backup;
        identity = None, backup_rank = BackupRank::default()
    };
    struct MemberConfig {
        expiration_ms, max_entries, full, groups: PerGroup<Self>;
        service_expirations = Arc::default()
    } require |it| it.groups.is_sorted_by(|one, next| one.id < next.id) => Disorder;
    // Allow `MAX_GROUPS` services per member, because each member may have different services.
    use ServiceExpirations: Content<Map<Self, Self, { MAX_GROUPS * MAX_MEMBERS }>>;
}

/// Writes or reads the fields of a member's configuration that command version 4 has added.
pub(in super::super) fn details(io: &mut impl Transfer, config: &mut MemberConfig) -> Result<()> {
    for group in &mut config.groups {
        io.field::<Maybe<Fixed>, _>(&mut group.identity)?;
        if group.identity.is_some() {
            io.field::<Fixed, _>(&mut group.backup_rank.0)?;
        }
    }
    io.field::<Compact, _>(&mut config.service_expirations)
}

/// The layout of a member's configuration that is followed by its [`details`].
pub(super) struct WithDetails;

impl Layout<MemberConfig> for WithDetails {
    fn put(out: &mut Vec<u8>, config: &MemberConfig) {
        Compact::put(out, config);
        details(out, &mut config.clone()).expect("writing cannot fail");
    }

    /// Rejects a configuration without details, because that is always encoded as another kind.
    fn get(reader: &mut Reader<'_>) -> Result<MemberConfig> {
        let mut config = Compact::get(reader)?;
        details(reader, &mut config)?;
        let has_details = config.has_details();
        has_details.then_some(config).ok_or(Malformed::OutOfRange)
    }
}

impl Layout<Key> for Compact {
    fn put(out: &mut Vec<u8>, key: &Key) {
        put_key(out, key.as_ref());
    }

    fn get(reader: &mut Reader<'_>) -> Result<Key> {
        get_key(reader)
    }
}

/// A client's address is encoded as a key with only its address part.
impl Layout<ClientIp> for Compact {
    fn put(out: &mut Vec<u8>, &ip: &ClientIp) {
        put_key(out, KeyRef { ip, slice: None });
    }

    fn get(reader: &mut Reader<'_>) -> Result<ClientIp> {
        match get_key(reader)? {
            Key { ip, slice: None } => Ok(ip),
            Key { .. } => Err(Malformed::UnknownKind(SLICE)),
        }
    }
}

/// The bit in the flags byte of an encoded key that is set if the address is an IPv4 address.
const IPV4: u8 = 1;
const SLICE: u8 = 2;

pub(in crate::stick_table) fn put_key(out: &mut Vec<u8>, key: KeyRef<'_>) {
    let slice = if key.slice.is_some() { SLICE } else { 0 };
    match key.ip.ipv4_octets() {
        Some(ipv4) => {
            out.put_u8(slice | IPV4);
            out.put_slice(&ipv4);
        }
        None => {
            out.put_u8(slice);
            out.put_slice(&key.ip.octets());
        }
    }
    if let Some(slice) = key.slice {
        put_bytes(out, slice);
    }
}

pub(in crate::stick_table) fn get_key(reader: &mut Reader<'_>) -> Result<Key> {
    let flags = reader.u8()?;
    if flags & !(IPV4 | SLICE) != 0 {
        return Err(Malformed::UnknownKind(flags));
    }
    let ip = match flags & IPV4 != 0 {
        true => ClientIp::from_ipv4_octets(reader.array()?),
        false => ClientIp::from_octets(reader.array()?),
    };
    let slice = match flags & SLICE != 0 {
        true => Some(get_slice(reader)?),
        false => None,
    };
    Ok(Key { ip, slice })
}

pub(super) fn get_slice(reader: &mut Reader<'_>) -> Result<Box<[u8]>> {
    let length = reader.varint_count(MAX_SLICE_END)?;
    reader.take(length).map(Box::from)
}
