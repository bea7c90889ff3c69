//! Encodes and decodes the header and the pages of a snapshot. Numbers are encoded as in
//! [`codec`](crate::stick_table::replicated::codec).

use std::collections::BTreeMap;
use std::sync::Arc;

use tcpffee_raft::codec::MAX_NUMBER;
use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::membership::MAX_MEMBERS;

use crate::stick_table::listing::ListedEntry;
use crate::stick_table::replicated::agreed::AgreedGroup;
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::codec::{
    get_address, get_details, get_discovered, get_expirations, get_full, get_group_id,
    get_health_statuses, get_index, get_key, get_label, get_member_config, get_order,
    get_service_keys, get_status, get_time, put_address, put_details, put_discovered,
    put_expirations, put_full, put_health_statuses, put_key, put_label, put_member_config,
    put_order, put_service_keys,
};
use crate::stick_table::replicated::entry::{Entry, EntryState};
use crate::stick_table::replicated::history::{Drain, MAX_DRAINS, StatusHistory};
use crate::stick_table::replicated::idle_checks::LaggingNodes;
use crate::stick_table::replicated::ops::{Logged, LoggedOrder};
use crate::stick_table::replicated::state::TableState;
use crate::stick_table::replicated::state::agreement::{
    Agreement, Group, Member, Settings, Unusable,
};
use crate::stick_table::replicated::state::servers::MAX_ADDRESSES;
use crate::stick_table::store::{PAGE_SLOTS, StoredEntry};
use crate::stick_table::{Counts, Key, Visits};
use crate::util::bytes::{Malformed, Reader, put_option, put_text, put_varint};

type Result<T> = std::result::Result<T, Malformed>;

/// The first snapshot format, which every release can read. A format has the number of the command
/// version whose state it can hold.
pub(in super::super) const FORMAT: u8 = 1;

/// The maximum size of a snapshot's header.
pub(in super::super) const MAX_HEADER_BYTES: u32 = 64 * 1024 * 1024;

/// The maximum size of one page of sticks in a snapshot.
pub(in super::super) const MAX_PAGE_BYTES: u32 = 8 * 1024 * 1024;

/// The maximum number of groups in a snapshot, including removed groups that still have sticks.
const MAX_GROUPS: usize = 1 << 20;

/// The maximum length of the reason text for a group's status in a snapshot.
const MAX_REASON_BYTES: usize = 1024;

/// The contents of a snapshot other than the sticks.
#[derive(Debug)]
pub(super) struct Header {
    pub time: LogTime,
    pub index: Index,
    /// The log index at which the agreed settings, groups or members last changed.
    pub changed_at: Index,
    pub counts: Counts,
    pub agreement: Agreement,
    /// The newest command version that the state had applied. It is derived from the snapshot's
    /// format number.
    pub rules: u16,
    pub lagging: LaggingNodes,
    pub evictions_due: u64,
}

/// Returns the snapshot format for `state`, which depends on the newest command version that it has
/// applied.
pub(super) fn of(state: &TableState) -> u8 {
    u8::try_from(state.rules).expect("there are few versions")
}

/// Appends the snapshot header for `state` to `out`.
pub(super) fn put_header(out: &mut Vec<u8>, state: &TableState) {
    put_header_parts(
        out,
        (state.time, state.index),
        &state.entries.counts,
        &state.agreement,
        &state.lagging,
        state.entries.evictions_due,
        of(state),
    );
}

/// Appends the snapshot header of an empty state, as it is before the first log entry.
pub(in super::super) fn put_first_header(out: &mut Vec<u8>) {
    let at = (LogTime(0), Index(0));
    put_header_parts(
        out,
        at,
        &Counts::default(),
        &Agreement::default(),
        &LaggingNodes::default(),
        0,
        FORMAT,
    );
}

fn put_header_parts(
    out: &mut Vec<u8>,
    (time, index): (LogTime, Index),
    counts: &Counts,
    agreement: &Agreement,
    lagging: &LaggingNodes,
    evictions_due: u64,
    format: u8,
) {
    put_framed(out, |out| {
        put_varint(out, time.0);
        put_varint(out, index.0);
        put_varint(out, agreement.agreed.index.0);
        put_counts(out, counts);
        put_agreement(out, agreement);
        if Capability::IdleChecks.is_in(format.into()) {
            put_checks(out, lagging, agreement);
        }
        if Capability::StatusHistory.is_in(format.into()) {
            for group in agreement.groups.values() {
                put_history(out, &group.history);
            }
            put_varint(out, evictions_due);
            put_roles(out, agreement);
        }
        if Capability::AppliedOrders.is_in(format.into()) {
            for member in agreement.members.values() {
                out.push(member.is_starting.into());
                if let Some(config) = &member.config {
                    put_details(out, config);
                }
            }
            out.extend(
                agreement
                    .orders
                    .values()
                    .map(|it| u8::from(it.order.is_hold)),
            );
            put_expirations(out, &agreement.service_expirations);
        }
    });
}

/// Decodes a snapshot header. `bytes` is the header without its length prefix.
pub(super) fn get_header(bytes: &[u8], format: u8) -> Result<Header> {
    let mut reader = Reader::new(bytes);
    let mut header = Header {
        time: get_time(&mut reader)?,
        index: get_index(&mut reader)?,
        changed_at: get_index(&mut reader)?,
        counts: get_counts(&mut reader)?,
        agreement: get_agreement(&mut reader)?,
        rules: format.into(),
        lagging: LaggingNodes::default(),
        evictions_due: 0,
    };
    if Capability::IdleChecks.is_in(format.into()) {
        header.lagging = get_checks(&mut reader, &mut header.agreement)?;
    }
    if Capability::StatusHistory.is_in(format.into()) {
        for group in header.agreement.groups.values_mut() {
            group.history = get_history(&mut reader)?;
        }
        header.evictions_due = reader.varint()?;
        get_roles(&mut reader, &mut header.agreement)?;
    }
    if Capability::AppliedOrders.is_in(format.into()) {
        for member in header.agreement.members.values_mut() {
            member.is_starting = reader.flag()?;
            if let Some(config) = &mut member.config {
                get_details(&mut reader, Arc::make_mut(config))?;
            }
        }
        for logged in header.agreement.orders.values_mut() {
            logged.order.is_hold = reader.flag()?;
        }
        header.agreement.service_expirations = get_expirations(&mut reader)?;
    }
    reader.finish()?;
    Ok(header)
}

fn put_roles(out: &mut Vec<u8>, agreement: &Agreement) {
    for member in agreement.members.values() {
        out.push(member.is_witness.into());
        out.push(member.has_claims.into());
        put_discovered(out, &member.discovered);
        put_service_keys(out, &member.service_keys);
    }
    put_varint(out, agreement.orders.len() as u64);
    for logged in agreement.orders.values() {
        put_order(out, logged.order);
        out.extend_from_slice(&logged.by.0.to_le_bytes());
        put_varint(out, logged.at.0);
    }
    put_varint(out, agreement.labels.len() as u64);
    for (&id, logged) in agreement.labels.iter() {
        put_label(out, id, logged.value);
        put_varint(out, logged.at.0);
    }
    put_varint(out, agreement.addresses.len() as u64);
    for (&name, logged) in agreement.addresses.iter() {
        put_address(out, name, logged.value);
        put_varint(out, logged.at.0);
    }
}

fn get_roles(reader: &mut Reader<'_>, agreement: &mut Agreement) -> Result<()> {
    for member in agreement.members.values_mut() {
        member.is_witness = reader.flag()?;
        member.has_claims = reader.flag()?;
        member.discovered = get_discovered(reader)?.into();
        member.service_keys = get_service_keys(reader)?.into();
    }
    for _ in 0..reader.varint_count(MAX_GROUPS)? {
        let order = get_order(reader)?;
        let (by, at) = (NodeId(reader.u64()?), get_index(reader)?);
        let logged = LoggedOrder { order, by, at };
        if agreement.orders.insert(order.group, logged).is_some() {
            return Err(Malformed::Disorder);
        }
    }
    agreement.labels = get_logged(reader, MAX_HEADER_BYTES as usize, get_label)?;
    agreement.addresses = get_logged(reader, MAX_ADDRESSES, get_address)?;
    Ok(())
}

/// Decodes a map of at most `limit` items, each with a key, a value and a log index. The keys must
/// be in ascending order.
fn get_logged<K: Ord, V>(
    reader: &mut Reader<'_>,
    limit: usize,
    get: fn(&mut Reader<'_>) -> Result<(K, V)>,
) -> Result<Arc<BTreeMap<K, Logged<V>>>> {
    let mut map = BTreeMap::new();
    for _ in 0..reader.varint_count(limit)? {
        let ((key, value), at) = (get(reader)?, get_index(reader)?);
        if map.last_key_value().is_some_and(|(last, _)| *last >= key) {
            return Err(Malformed::Disorder);
        }
        map.insert(key, Logged { value, at });
    }
    Ok(Arc::new(map))
}

fn put_history(out: &mut Vec<u8>, history: &StatusHistory) {
    put_varint(out, history.disabled_at.0);
    put_option(out, history.draining_since.map(|time| time.0), put_varint);
    put_varint(out, history.drains.len() as u64);
    for drain in &history.drains {
        put_varint(out, drain.from.0);
        put_varint(out, drain.to.0);
        put_varint(out, drain.ended_at.0);
    }
}

fn get_history(reader: &mut Reader<'_>) -> Result<StatusHistory> {
    let mut history = StatusHistory {
        disabled_at: get_index(reader)?,
        draining_since: reader.option(get_time)?,
        drains: Vec::new(),
    };
    for _ in 0..reader.varint_count(MAX_DRAINS)? {
        history.drains.push(Drain {
            from: get_time(reader)?,
            to: get_time(reader)?,
            ended_at: get_index(reader)?,
        });
    }
    Ok(history)
}

fn put_checks(out: &mut Vec<u8>, lagging: &LaggingNodes, agreement: &Agreement) {
    put_varint(out, lagging.overdue.0);
    put_option(out, lagging.latest_check, |out, (index, time)| {
        put_varint(out, index.0);
        put_varint(out, time.0);
    });
    for member in agreement.members.values() {
        put_varint(out, member.checked.0);
    }
}

fn get_checks(reader: &mut Reader<'_>, agreement: &mut Agreement) -> Result<LaggingNodes> {
    let overdue = get_index(reader)?;
    let latest_check = reader.option(|reader| Ok((get_index(reader)?, get_time(reader)?)))?;
    for member in agreement.members.values_mut() {
        member.checked = get_index(reader)?;
    }
    Ok(LaggingNodes {
        overdue,
        latest_check,
    })
}

fn put_counts(out: &mut Vec<u8>, counts: &Counts) {
    put_varint(out, counts.assignments);
    put_varint(out, counts.reassignments);
    put_varint(out, counts.moves);
    put_varint(out, counts.expiries);
    put_varint(out, counts.evictions);
    put_varint(out, counts.refusals);
}

/// Decodes the table's statistics. The field `entries` is not stored and is left at 0; the sticks
/// are counted as they are restored.
fn get_counts(reader: &mut Reader<'_>) -> Result<Counts> {
    let mut count = || match reader.varint()? {
        count if count <= MAX_NUMBER => Ok(count),
        _ => Err(Malformed::OutOfRange),
    };
    Ok(Counts {
        entries: 0,
        hits: 0,
        assignments: count()?,
        reassignments: count()?,
        moves: count()?,
        expiries: count()?,
        evictions: count()?,
        refusals: count()?,
    })
}

fn put_agreement(out: &mut Vec<u8>, agreement: &Agreement) {
    out.push(agreement.has_membership.into());
    put_option(out, agreement.settings.expiration_ms, put_varint);
    put_option(out, agreement.settings.max_entries, put_varint);
    put_option(out, agreement.settings.full, put_full);
    put_option(out, agreement.expiration_fence, |out, at| {
        put_varint(out, at.0);
    });
    put_varint(out, agreement.members.len() as u64);
    for (node, member) in &agreement.members {
        put_member(out, *node, member);
    }
    put_health_statuses(out, &agreement.health_statuses);
    put_varint(out, agreement.groups.len() as u64);
    for (id, group) in &agreement.groups {
        put_varint(out, id.0.into());
        put_group(out, group);
    }
}

fn get_agreement(reader: &mut Reader<'_>) -> Result<Agreement> {
    let has_membership = reader.flag()?;
    let settings = Settings {
        expiration_ms: reader.option(Reader::varint)?,
        max_entries: reader.option(Reader::varint)?,
        full: reader.option(get_full)?,
    };
    let expiration_fence = reader.option(get_index)?;
    let mut members = BTreeMap::new();
    let mut slots = 0_u64;
    for _ in 0..reader.varint_count(MAX_MEMBERS)? {
        let (node, member) = get_member(reader)?;
        let bit = 1 << member.slot;
        if slots & bit != 0 || members.insert(node, member).is_some() {
            return Err(Malformed::Disorder);
        }
        slots |= bit;
    }
    let health_statuses = get_health_statuses(reader)?;
    let mut groups = BTreeMap::new();
    for _ in 0..reader.varint_count(MAX_GROUPS)? {
        let id = get_group_id(reader)?;
        if groups.insert(id, get_group(reader)?).is_some() {
            return Err(Malformed::Disorder);
        }
    }
    Ok(Agreement {
        has_membership,
        members,
        health_statuses,
        settings,
        service_expirations: Arc::default(),
        expiration_fence,
        groups,
        orders: BTreeMap::new(),
        labels: Arc::default(),
        addresses: Arc::default(),
        agreed: Arc::default(),
    })
}

fn put_member(out: &mut Vec<u8>, node: NodeId, member: &Member) {
    out.extend_from_slice(&node.0.to_le_bytes());
    out.extend_from_slice(&member.boot.to_le_bytes());
    out.push(member.slot);
    out.push(member.voter.into());
    out.push(member.present.into());
    out.push(member.is_registered.into());
    put_varint(out, member.unregistered_at.0);
    put_option(out, member.config.as_deref(), put_member_config);
}

fn get_member(reader: &mut Reader<'_>) -> Result<(NodeId, Member)> {
    let node = NodeId(reader.u64()?);
    let member = Member {
        boot: reader.u64()?,
        slot: reader.u8()?,
        voter: reader.flag()?,
        present: reader.flag()?,
        is_registered: reader.flag()?,
        unregistered_at: get_index(reader)?,
        config: reader.option(get_member_config)?.map(Arc::new),
        checked: Index(0),
        is_witness: false,
        has_claims: false,
        is_starting: false,
        discovered: Arc::default(),
        service_keys: Arc::default(),
    };
    match usize::from(member.slot) < MAX_MEMBERS {
        true => Ok((node, member)),
        false => Err(Malformed::OutOfRange),
    }
}

fn put_group(out: &mut Vec<u8>, group: &Group) {
    let agreed = &group.agreed;
    out.push(agreed.status as u8);
    out.push(agreed.takes_new.into());
    put_varint(out, agreed.weight.into());
    out.push(agreed.backup.into());
    put_text(out, &agreed.reason, MAX_REASON_BYTES);
    put_option(out, group.unusable, |out, unusable| {
        put_varint(out, unusable.since.0);
        out.push(unusable.passed.into());
    });
}

fn get_group(reader: &mut Reader<'_>) -> Result<Group> {
    let agreed = AgreedGroup {
        status: get_status(reader)?,
        takes_new: reader.flag()?,
        weight: reader.varint32()?,
        backup: reader.flag()?,
        reason: reader.text(MAX_REASON_BYTES)?,
    };
    let unusable = reader.option(|reader| {
        Ok(Unusable {
            since: get_index(reader)?,
            passed: reader.flag()?,
        })
    })?;
    if agreed.status.is_usable() != unusable.is_none() {
        return Err(Malformed::Disorder);
    }
    Ok(Group {
        agreed,
        unusable,
        history: StatusHistory::default(),
    })
}

/// The code for [`Visits::Once`] in the upper three bits of a stick's state byte. The following
/// constants are the codes for the other eviction ranks; `Regular` has no bit set. Formats without
/// [`Capability::StatusHistory`] have only `Once` and `Regular`.
const ONCE: u8 = 0x80;
const UNANSWERED: u8 = 0x40;
const CONNECTED: u8 = 0xc0;
const RECONNECTED: u8 = 0xa0;
const TWICE: u8 = 0x20;
const VISITS: u8 = 0xe0;

/// Appends the sticks of one page to `out`, with a length prefix. Appends nothing if the page has
/// no sticks.
pub(in super::super) fn put_page(entries: &[Entry], out: &mut Vec<u8>) {
    let used = || entries.iter().filter(|entry| entry.next_free().is_none());
    let count = used().count();
    if count > 0 {
        put_framed(out, |out| {
            put_varint(out, count as u64);
            used().for_each(|entry| put_entry(out, entry));
        });
    }
}

/// Decodes the sticks of one page. `members` is the bit mask of all members; a stick with any other
/// bit in `nodes` is an error.
pub(super) fn get_page(bytes: &[u8], members: u64, format: u8) -> Result<Vec<Entry>> {
    let mut reader = Reader::new(bytes);
    let count = reader.varint_count(PAGE_SLOTS)?;
    let entries = (0..count)
        .map(|_| get_entry(&mut reader, members, format))
        .collect::<Result<_>>()?;
    reader.finish()?;
    Ok(entries)
}

fn put_entry(out: &mut Vec<u8>, entry: &Entry) {
    put_key(out, entry.key());
    let state = match entry.state {
        EntryState::Free => 0,
        EntryState::Provisional => 1,
        EntryState::Pinned => 2,
        EntryState::Active => 3,
        EntryState::Evicting => 4,
        EntryState::Stranded => 5,
        EntryState::Leaving => 6,
        EntryState::Placing => 7,
        EntryState::Arriving => 8,
    };
    out.push(match entry.visits {
        Visits::Unanswered => state | UNANSWERED,
        Visits::Connected => state | CONNECTED,
        Visits::Reconnected => state | RECONNECTED,
        Visits::Once => state | ONCE,
        Visits::Twice => state | TWICE,
        Visits::Regular => state,
    });
    out.push(entry.maker);
    put_varint(out, entry.group.0.into());
    put_varint(out, entry.version.0);
    put_varint(out, entry.serial);
    put_varint(out, entry.expires.0);
    put_varint(out, entry.nodes);
    put_varint(out, entry.marked_at.0);
}

fn get_entry(reader: &mut Reader<'_>, members: u64, format: u8) -> Result<Entry> {
    let Key { ip, slice } = get_key(reader)?;
    let kind = reader.u8()?;
    let visits = match kind & VISITS {
        0 => Visits::Regular,
        ONCE => Visits::Once,
        _ if !Capability::StatusHistory.is_in(format.into()) => {
            return Err(Malformed::UnknownKind(kind));
        }
        UNANSWERED => Visits::Unanswered,
        CONNECTED => Visits::Connected,
        RECONNECTED => Visits::Reconnected,
        TWICE => Visits::Twice,
        _ => return Err(Malformed::UnknownKind(kind)),
    };
    let state = match kind & !VISITS {
        1 => EntryState::Provisional,
        2 => EntryState::Pinned,
        3 => EntryState::Active,
        4 => EntryState::Evicting,
        5 => EntryState::Stranded,
        6 => EntryState::Leaving,
        7 => EntryState::Placing,
        8 => EntryState::Arriving,
        _ => return Err(Malformed::UnknownKind(kind)),
    };
    let maker = reader.u8()?;
    let entry = Entry {
        ip,
        slice,
        group: get_group_id(reader)?,
        version: get_index(reader)?,
        serial: reader.varint()?,
        expires: get_time(reader)?,
        nodes: reader.varint()?,
        marked_at: get_index(reader)?,
        state,
        visits,
        maker,
        restored: 0,
    };
    let is_of_members = entry.nodes & !members == 0;
    let has_maker = u32::from(maker) < u64::BITS && entry.nodes & 1 << maker != 0;
    let is_possible = match entry.is_under_idle_check() {
        true => entry.nodes == 0 && entry.marked_at != Index(0),
        false => !entry.is_provisional() || has_maker,
    };
    let has_limits = entry.expires < LogTime(u64::MAX) && entry.version < Index(u64::MAX);
    match is_of_members && is_possible && has_limits {
        true => Ok(entry),
        false => Err(Malformed::Disorder),
    }
}

/// Appends the end marker of a snapshot: an empty page, followed by the serial for the next new
/// stick.
pub(in super::super) fn put_end(out: &mut Vec<u8>, next_serial: u64) {
    out.extend_from_slice(&0_u32.to_le_bytes());
    out.extend_from_slice(&next_serial.to_le_bytes());
}

/// Appends the bytes that `put` writes, prefixed with their length as a `u32`.
fn put_framed(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let begin = out.len();
    out.extend_from_slice(&[0; 4]);
    put(out);
    let length = (out.len() - begin - 4) as u32;
    out[begin..begin + 4].copy_from_slice(&length.to_le_bytes());
}
