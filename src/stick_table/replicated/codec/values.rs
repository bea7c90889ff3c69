//! Encodes and decodes the values that occur in both commands and snapshots.

use std::net::IpAddr;

use bytes::BufMut;
use tcpffee_raft::ids::{Index, LogTime};
use tcpffee_raft::membership::MAX_MEMBERS;

use super::{MAX_GROUPS, Result};
use crate::config::BackupRank;
use crate::config::{MAX_SLICE_END, ServiceId};
use crate::groups::saved_groups::Label;
use crate::groups::{Status, StickId};
use crate::stick_table::ServiceExpirations;
use crate::stick_table::replicated::ops::{
    Discovered, GroupName, GroupOrder, HealthStatus, MAX_REASON_BYTES, MemberConfig, MemberGroup,
    StickTableFull,
};
use crate::stick_table::{ClientIp, Key, KeyRef};
use crate::util::bytes::{Malformed, Reader, put_bytes, put_option, put_text, put_varint};

pub(in super::super) fn put_label(out: &mut Vec<u8>, id: StickId, label: Label) {
    put_varint(out, id.0.into());
    put_varint(out, label.number.0.into());
    put_option(out, label.name, BufMut::put_u64_le);
    out.put_u64_le(label.targets);
}

pub(in super::super) fn get_label(reader: &mut Reader<'_>) -> Result<(StickId, Label)> {
    let id = get_group_id(reader)?;
    let label = Label {
        number: get_group_id(reader)?.as_number(),
        name: reader.option(Reader::u64)?,
        targets: reader.u64()?,
    };
    Ok((id, label))
}

pub(in super::super) fn put_address(out: &mut Vec<u8>, name: GroupName, ip: IpAddr) {
    put_varint(out, name.group.0.into());
    out.put_u64_le(name.host);
    put_ip_addr(out, ip);
}

pub(in super::super) fn get_address(reader: &mut Reader<'_>) -> Result<(GroupName, IpAddr)> {
    let (group, host) = (get_group_id(reader)?, reader.u64()?);
    Ok((GroupName { group, host }, get_ip_addr(reader)?))
}

pub(in super::super) fn put_discovered(out: &mut Vec<u8>, addresses: &[Discovered]) {
    put_varint(out, addresses.len() as u64);
    for address in addresses {
        put_varint(out, address.service.0.into());
        put_ip_addr(out, address.ip);
        put_varint(out, address.group.0.into());
        out.put_u8(address.is_listed.into());
    }
}

pub(in super::super) fn get_discovered(reader: &mut Reader<'_>) -> Result<Vec<Discovered>> {
    get_list(reader, MAX_GROUPS, |reader| {
        Ok(Discovered {
            service: ServiceId(reader.varint32()?),
            ip: get_ip_addr(reader)?,
            group: get_group_id(reader)?,
            is_listed: reader.flag()?,
        })
    })
}

fn put_ip_addr(out: &mut Vec<u8>, ip: IpAddr) {
    out.put_u8(ip.is_ipv6().into());
    match ip {
        IpAddr::V4(ip) => out.put_slice(&ip.octets()),
        IpAddr::V6(ip) => out.put_slice(&ip.octets()),
    }
}

fn get_ip_addr(reader: &mut Reader<'_>) -> Result<IpAddr> {
    Ok(if reader.flag()? {
        IpAddr::from(reader.array::<16>()?)
    } else {
        IpAddr::from(reader.array::<4>()?)
    })
}

pub(in super::super) fn put_order(out: &mut Vec<u8>, order: GroupOrder) {
    out.put_u64_le(order.group);
    for status in [order.status, order.lasting] {
        put_option(out, status, |out, status| out.put_u8(status as u8));
    }
}

pub(in super::super) fn get_order(reader: &mut Reader<'_>) -> Result<GroupOrder> {
    Ok(GroupOrder {
        group: reader.u64()?,
        status: reader.option(get_status)?,
        lasting: reader.option(get_status)?,
        is_hold: false,
    })
}

pub(in super::super) fn put_service_keys(out: &mut Vec<u8>, keys: &[(ServiceId, u64)]) {
    put_varint(out, keys.len() as u64);
    for (service, hash) in keys {
        put_varint(out, service.0.into());
        out.put_u64_le(*hash);
    }
}

pub(in super::super) fn get_service_keys(reader: &mut Reader<'_>) -> Result<Vec<(ServiceId, u64)>> {
    get_list(reader, MAX_GROUPS, |reader| {
        Ok((ServiceId(reader.varint32()?), reader.u64()?))
    })
}

pub(in super::super) fn put_member_config(out: &mut Vec<u8>, config: &MemberConfig) {
    put_varint(out, config.expiration_ms);
    put_varint(out, config.max_entries);
    put_full(out, config.full);
    put_varint(out, config.groups.len() as u64);
    for group in &config.groups {
        put_varint(out, group.id.0.into());
        out.put_u8(group.status as u8);
        put_varint(out, group.weight.into());
        out.put_u8(group.backup.into());
    }
}

pub(in super::super) fn get_member_config(reader: &mut Reader<'_>) -> Result<MemberConfig> {
    let expiration_ms = reader.varint()?;
    let max_entries = reader.varint()?;
    let full = get_full(reader)?;
    let groups = get_list(reader, MAX_GROUPS, |reader| {
        Ok(MemberGroup {
            id: get_group_id(reader)?,
            identity: None,
            status: get_status(reader)?,
            weight: reader.varint32()?,
            backup: reader.flag()?,
            backup_rank: BackupRank::default(),
        })
    })?;
    if !groups.is_sorted_by(|one, next| one.id < next.id) {
        return Err(Malformed::Disorder);
    }
    Ok(MemberConfig {
        expiration_ms,
        service_expirations: Default::default(),
        max_entries,
        full,
        groups,
    })
}

pub(in super::super) fn put_details(out: &mut Vec<u8>, config: &MemberConfig) {
    for group in &config.groups {
        put_option(out, group.identity, |out, identity| {
            out.put_u64_le(identity);
            out.put_u8(group.backup_rank.0);
        });
    }
    put_expirations(out, &config.service_expirations);
}

pub(in super::super) fn get_details(
    reader: &mut Reader<'_>,
    config: &mut MemberConfig,
) -> Result<()> {
    for group in &mut config.groups {
        group.identity = reader.option(Reader::u64)?;
        if group.identity.is_some() {
            group.backup_rank = BackupRank(reader.u8()?);
        }
    }
    config.service_expirations = get_expirations(reader)?;
    Ok(())
}

pub(in super::super) fn put_expirations(out: &mut Vec<u8>, expirations: &ServiceExpirations) {
    put_varint(out, expirations.len() as u64);
    for (service, &ms) in expirations.iter() {
        put_varint(out, service.0.into());
        put_varint(out, ms);
    }
}

pub(in super::super) fn get_expirations(reader: &mut Reader<'_>) -> Result<ServiceExpirations> {
    // Allow `MAX_GROUPS` services per member, because each member may have different services.
    let list = get_list(reader, MAX_GROUPS * MAX_MEMBERS, |reader| {
        Ok((ServiceId(reader.varint32()?), reader.varint()?))
    })?;
    if !list.is_sorted_by(|one, next| one.0 < next.0) {
        return Err(Malformed::Disorder);
    }
    Ok(ServiceExpirations::new(list.into_iter().collect()))
}

pub(in super::super) fn put_health_statuses(out: &mut Vec<u8>, health_statuses: &[HealthStatus]) {
    put_varint(out, health_statuses.len() as u64);
    for health in health_statuses {
        put_varint(out, health.group.0.into());
        out.put_u8(health.status as u8);
        put_text(out, &health.reason, MAX_REASON_BYTES);
    }
}

pub(in super::super) fn get_health_statuses(reader: &mut Reader<'_>) -> Result<Vec<HealthStatus>> {
    get_list(reader, MAX_GROUPS, |reader| {
        Ok(HealthStatus {
            group: get_group_id(reader)?,
            status: get_status(reader)?,
            reason: reader.text(MAX_REASON_BYTES)?,
        })
    })
}

pub(in super::super) fn put_full(out: &mut Vec<u8>, full: StickTableFull) {
    out.put_u8(match full {
        StickTableFull::Refuse => 0,
        StickTableFull::Evict => 1,
    });
}

pub(in super::super) fn get_full(reader: &mut Reader<'_>) -> Result<StickTableFull> {
    match reader.flag()? {
        false => Ok(StickTableFull::Refuse),
        true => Ok(StickTableFull::Evict),
    }
}

pub(in super::super) fn get_status(reader: &mut Reader<'_>) -> Result<Status> {
    match reader.u8()? {
        0 => Ok(Status::Up),
        1 => Ok(Status::Draining),
        2 => Ok(Status::Disabled),
        other => Err(Malformed::UnknownKind(other)),
    }
}

pub(in super::super) fn get_group_id(reader: &mut Reader<'_>) -> Result<StickId> {
    reader.varint32().map(StickId)
}

pub(in super::super) fn get_index(reader: &mut Reader<'_>) -> Result<Index> {
    reader.varint().map(Index)
}

pub(in super::super) fn get_time(reader: &mut Reader<'_>) -> Result<LogTime> {
    reader.varint().map(LogTime)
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

/// Decodes a client address, which is encoded as a key with only its address part.
pub(super) fn get_ip(reader: &mut Reader<'_>) -> Result<ClientIp> {
    match get_key(reader)? {
        Key { ip, slice: None } => Ok(ip),
        Key { .. } => Err(Malformed::UnknownKind(SLICE)),
    }
}

pub(super) fn get_slice(reader: &mut Reader<'_>) -> Result<Box<[u8]>> {
    let length = reader.varint_count(MAX_SLICE_END)?;
    reader.take(length).map(Box::from)
}

/// Decodes a list: a varint count of at most `limit`, followed by the items. Each item must take at
/// least one byte.
pub(super) fn get_list<T>(
    reader: &mut Reader<'_>,
    limit: usize,
    get: impl Fn(&mut Reader<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    let count = reader.varint_count(limit)?;
    (0..count).map(|_| get(reader)).collect()
}
