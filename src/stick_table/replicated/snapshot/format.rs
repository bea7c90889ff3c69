//! Encodes and decodes the header and the pages of a snapshot. Numbers are encoded as in
//! [`codec`](crate::stick_table::replicated::codec).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use tcpffee_raft::codec::MAX_NUMBER;
use tcpffee_raft::ids::{Index, LogTime};
use tcpffee_raft::membership::MAX_MEMBERS;

use crate::groups::saved_groups::Label;
use crate::stick_table::listing::ListedEntry;
use crate::stick_table::replicated::agreed::AgreedGroup;
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::codec::{Compact, PerGroup, details, get_key, put_key};
use crate::stick_table::replicated::entry::{Entry, EntryState};
use crate::stick_table::replicated::idle_checks::LaggingNodes;
use crate::stick_table::replicated::ops::{GroupOrder, Logged, LoggedOrder};
use crate::stick_table::replicated::state::TableState;
use crate::stick_table::replicated::state::agreement::{
    Agreement, Group, Member, Settings, Unusable,
};
use crate::stick_table::replicated::state::servers::MAX_ADDRESSES;
use crate::stick_table::store::{PAGE_SLOTS, StoredEntry};
use crate::stick_table::{Counts, Key, Visits};
use crate::util::bytes::{Malformed, Reader, put_varint};
use crate::util::layout::{
    Content, Fixed, Layout, List, Map, Maybe, Result, Text, Transfer, layouts,
};

/// The first snapshot format, which every release can read.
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
#[derive(Debug, Default)]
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

/// Returns the snapshot format for `state`. The format has the same number as the newest command
/// version that the state has applied.
pub(super) fn of(state: &TableState) -> u8 {
    u8::try_from(state.rules).expect("there are few versions")
}

/// Appends the snapshot header for `state` to `out`.
pub(super) fn put_header(out: &mut Vec<u8>, state: &TableState) {
    let header = Header {
        time: state.time,
        index: state.index,
        changed_at: state.agreement.agreed.index,
        counts: state.entries.counts,
        agreement: state.agreement.clone(),
        rules: state.rules,
        lagging: state.lagging,
        evictions_due: state.entries.evictions_due,
    };
    header.put(out);
}

/// Appends the snapshot header of an empty state, as it is before the first log entry.
pub(in super::super) fn put_first_header(out: &mut Vec<u8>) {
    let header = Header {
        rules: FORMAT.into(),
        ..Header::default()
    };
    header.put(out);
}

/// Decodes a snapshot header. `bytes` is the header without its length prefix.
pub(super) fn get_header(bytes: &[u8], format: u8) -> Result<Header> {
    let mut reader = Reader::new(bytes);
    let mut header = Header {
        rules: format.into(),
        ..Header::default()
    };
    header.transfer(&mut reader)?;
    reader.finish().map(|()| header)
}

impl Header {
    fn put(mut self, out: &mut Vec<u8>) {
        put_framed(out, |out| self.transfer(out).expect("writing cannot fail"));
    }

    /// Writes or reads the header: the fields of the first format, and then those that each later
    /// format has added, up to the format in `rules`.
    fn transfer(&mut self, io: &mut impl Transfer) -> Result<()> {
        io.field::<Compact, _>(&mut self.time)?;
        io.field::<Compact, _>(&mut self.index)?;
        io.field::<Compact, _>(&mut self.changed_at)?;
        io.field::<Compact, _>(&mut self.counts)?;
        io.field::<Compact, _>(&mut self.agreement)?;
        let agreement = &mut self.agreement;
        if Capability::IdleChecks.is_in(self.rules) {
            io.field::<Compact, _>(&mut self.lagging)?;
            for member in agreement.members.values_mut() {
                io.field::<Compact, _>(&mut member.checked)?;
            }
        }
        if Capability::StatusHistory.is_in(self.rules) {
            for group in agreement.groups.values_mut() {
                io.field::<DisabledAt, _>(&mut group.disabled_at)?;
            }
            io.field::<Compact, _>(&mut self.evictions_due)?;
            for member in agreement.members.values_mut() {
                io.field::<Compact, _>(&mut member.is_witness)?;
                io.field::<Compact, _>(&mut member.has_claims)?;
                io.field::<PerGroup<Compact>, _>(&mut member.discovered)?;
                io.field::<PerGroup<(Compact, Fixed)>, _>(&mut member.service_keys)?;
            }
            io.field::<Compact, _>(&mut agreement.orders)?;
            io.field::<LoggedMap<{ MAX_HEADER_BYTES as usize }>, _>(&mut agreement.labels)?;
            io.field::<LoggedMap<MAX_ADDRESSES>, _>(&mut agreement.addresses)?;
        }
        if Capability::AppliedOrders.is_in(self.rules) {
            for member in agreement.members.values_mut() {
                io.field::<Compact, _>(&mut member.is_starting)?;
                if let Some(config) = &mut member.config {
                    details(io, Arc::make_mut(config))?;
                }
            }
            for logged in agreement.orders.values_mut() {
                io.field::<Compact, _>(&mut logged.order.is_hold)?;
            }
            io.field::<Compact, _>(&mut agreement.service_expirations)?;
        }
        Ok(())
    }
}

/// The layout of a shared map whose values each have the log index of their last change.
type LoggedMap<const MAX: usize> = Content<Map<Compact, Compact, MAX>>;

// `Counts::entries`, `Counts::hits` and `Agreement::agreed` are never stored. `Header::transfer`
// stores the other fields that get a default here, in the formats that have them.
layouts! { Compact:
    struct Counts {
        assignments, reassignments, moves, expiries, evictions, refusals;
        entries = 0, hits = 0
    } require |it| {
        let counts =
            [it.assignments, it.reassignments, it.moves, it.expiries, it.evictions, it.refusals];
        counts.iter().all(|&count| count <= MAX_NUMBER)
    } => OutOfRange;
    struct Agreement {
        has_membership, settings, expiration_fence: Maybe<Self>,
        members: Map<Self, Self, MAX_MEMBERS>, health_statuses: PerGroup<Self>,
        groups: Map<Self, Self, MAX_GROUPS>;
        service_expirations = Arc::default(), orders = BTreeMap::new(), labels = Arc::default(),
        addresses = Arc::default(), agreed = Arc::default()
    } require |it| {
        let slots = it.members.values().fold(0_u64, |slots, member| slots | 1 << member.slot);
        slots.count_ones() as usize == it.members.len()
    } => Disorder;
    struct Settings { expiration_ms: Maybe<Self>, max_entries: Maybe<Self>, full: Maybe<Self> };
    struct Member {
        boot: Fixed, slot, voter, present, is_registered, unregistered_at,
        config: Maybe<Content<Self>>;
        checked = Index(0), is_witness = false, has_claims = false, is_starting = false,
        discovered = Arc::default(), service_keys = Arc::default()
    } require |it| usize::from(it.slot) < MAX_MEMBERS => OutOfRange;
    struct Group { agreed, unusable: Maybe<Self>; disabled_at = Index(0) }
        require |it| it.agreed.status.is_usable() == it.unusable.is_none() => Disorder;
    struct AgreedGroup { status, takes_new, weight, backup, reason: Text<MAX_REASON_BYTES> };
    struct Unusable { since, passed };
    struct LaggingNodes { overdue, latest_check: Maybe<(Self, Self)> };
    struct GroupOrder { group: Fixed, status: Maybe<Self>, kept: Maybe<Self>; is_hold = false };
    struct LoggedOrder { order, by, at };
    struct Logged<Label> { value, at };
    struct Logged<IpAddr> { value, at };
}

/// The layout of [`Group::disabled_at`]. The format follows that index with the start of the
/// group's current drain, and with a list of its past drains. Both are written empty, and skipped
/// when read. A version that uses them then counts `drain_timeout` from what it has seen itself.
pub(super) struct DisabledAt;

type DrainsLayout = (Maybe<Compact>, List<(Compact, (Compact, Compact)), 16>);
type Drains = (Option<LogTime>, Vec<(LogTime, (LogTime, Index))>);

impl Layout<Index> for DisabledAt {
    fn put(out: &mut Vec<u8>, index: &Index) {
        Compact::put(out, index);
        DrainsLayout::put(out, &Drains::default());
    }

    fn get(reader: &mut Reader<'_>) -> Result<Index> {
        let index = Compact::get(reader)?;
        let _: Drains = DrainsLayout::get(reader)?;
        Ok(index)
    }
}

/// The orders are stored as a list without keys, because each order names its group.
impl Layout<BTreeMap<u64, LoggedOrder>> for Compact {
    fn put(out: &mut Vec<u8>, orders: &BTreeMap<u64, LoggedOrder>) {
        List::<Self, MAX_GROUPS>::put(out, &Vec::from_iter(orders.values().copied()));
    }

    fn get(reader: &mut Reader<'_>) -> Result<BTreeMap<u64, LoggedOrder>> {
        let list: Vec<LoggedOrder> = List::<Self, MAX_GROUPS>::get(reader)?;
        let orders = BTreeMap::from_iter(list.iter().map(|it| (it.order.group, *it)));
        let are_distinct = orders.len() == list.len();
        are_distinct.then_some(orders).ok_or(Malformed::Disorder)
    }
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
        EntryState::Dropping => 9,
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
        9 if Capability::HangUps.is_in(format.into()) => EntryState::Dropping,
        _ => return Err(Malformed::UnknownKind(kind)),
    };
    let maker = reader.u8()?;
    let entry = Entry {
        ip,
        slice,
        group: Compact::get(reader)?,
        version: Compact::get(reader)?,
        serial: reader.varint()?,
        expires: Compact::get(reader)?,
        nodes: reader.varint()?,
        marked_at: Compact::get(reader)?,
        state,
        visits,
        maker,
        hints: Default::default(),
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
