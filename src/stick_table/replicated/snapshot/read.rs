//! Replaces the replicated state with the contents of a snapshot, while workers continue to read
//! the replica.

use std::io::{self, Read};
use std::sync::Arc;

use tcpffee_raft::codec::MAX_NUMBER;

use super::format::{FORMAT, Header, MAX_HEADER_BYTES, MAX_PAGE_BYTES, get_header, get_page};
use super::write::next_number;
use crate::stick_table::Counts;
use crate::stick_table::listing::{Shard as _, Sharded};
use crate::stick_table::replicated::entry::Entry;
use crate::stick_table::replicated::hints::LocalHints;
use crate::stick_table::replicated::ops::{OLDEST_VERSION, VERSION};
use crate::stick_table::replicated::state::TableState;
use crate::stick_table::replicated::state::entries::Entries;
use crate::stick_table::store::{StoredEntry, shard_of};
use crate::util::bytes::Malformed;

impl TableState {
    /// Replaces the state with a snapshot. The snapshot's sticks replace those with the same keys
    /// one by one, and then all other sticks are removed. Any snapshot that is being written of the
    /// old state fails.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid snapshot. The state is then undefined.
    pub fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let [format] = read_array(state)?;
        if !(FORMAT.into()..=VERSION).contains(&u16::from(format)) {
            let text = format!(
                "the stick table's snapshot has format {format}, this build reads {FORMAT} to \
                 {VERSION}"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let header = read_framed(state, MAX_HEADER_BYTES)?;
        let header = get_header(&header, format).map_err(malformed)?;
        self.entries.occasion = None;
        next_number(&self.entries.replica);
        let slots = header.agreement.members.iter();
        let members = slots.fold(0, |members, (&node, member)| {
            self.entries.replica.set_member(member.slot, node);
            members | 1 << member.slot
        });
        self.restored = if self.restored == 1 { 2 } else { 1 };
        let mut serials = Vec::new();
        loop {
            let page = read_framed(state, MAX_PAGE_BYTES)?;
            if page.is_empty() {
                break;
            }
            for entry in get_page(&page, members, format).map_err(malformed)? {
                serials.push(entry.serial);
                restore_entry(&mut self.entries, entry, self.restored)?;
            }
        }
        let next_serial = u64::from_le_bytes(read_array(state)?);
        serials.sort_unstable();
        if !serials.is_sorted_by(|one, next| one < next) {
            // Serials must be unique, or the order of expiry could differ between nodes.
            return Err(disorder("two entries have the same serial"));
        }
        let last_serial = serials.last().copied().unwrap_or(0);
        if next_serial <= last_serial || next_serial > MAX_NUMBER {
            return Err(disorder("an entry is newer than the state"));
        }
        let restored = self.restored;
        self.entries.for_each(|entries, shard, at, slot| {
            if shard.entry(slot).hints.restore_tag() != restored {
                entries.remove(shard, at, slot);
            }
        });
        self.entries.next_serial = next_serial;
        self.set_header(header);
        Ok(())
    }

    fn set_header(&mut self, header: Header) {
        let Header {
            time,
            index,
            changed_at,
            counts,
            agreement,
            rules,
            lagging,
            evictions_due,
        } = header;
        self.rules = rules;
        self.lagging = lagging;
        self.entries.evictions_due = evictions_due;
        let replica = &self.entries.replica;
        replica.set_version(rules.max(OLDEST_VERSION));
        for (&node, member) in &agreement.members {
            replica.idle_checks.checked(node, member.checked);
        }
        self.time = time;
        self.index = index;
        let entries = self.entries.counts.entries;
        self.entries.counts = Counts { entries, ..counts };
        self.entries.fences_changed = false;
        self.agreement = agreement;
        let agreed = self.agreement.to_agreed(changed_at, &self.entries);
        self.agreement.agreed = Arc::new(agreed);
        self.publish();
        self.publish_applied();
    }
}

/// Adds a stick from a snapshot, replacing an older stick with the same key. `restored` tags the
/// stick as coming from this snapshot.
fn restore_entry(entries: &mut Entries, mut entry: Entry, restored: u8) -> io::Result<()> {
    entry.hints = LocalHints::restored_by(restored);
    let replica = Arc::clone(&entries.replica);
    let ip_hash = replica.hasher.ip(entry.ip);
    let at = shard_of(ip_hash);
    let mut shard = replica.lock(at);
    let slot = shard.store().find(ip_hash, entry.key());
    match slot {
        None => {
            entries.insert(&mut shard, at, ip_hash, entry);
        }
        Some(slot) if shard.entry(slot).hints.restore_tag() == restored => {
            return Err(disorder("two entries have the same key"));
        }
        Some(slot) => entries.change(&mut shard, at, slot, |before| *before = entry),
    }
    Ok(())
}

/// Reads a `u32` length of at most `most`, and then that many bytes.
fn read_framed(state: &mut dyn Read, most: u32) -> io::Result<Vec<u8>> {
    let length = u32::from_le_bytes(read_array(state)?);
    if length > most {
        return Err(disorder("a part is longer than allowed"));
    }
    // Let the buffer grow as bytes arrive, so that a wrong length cannot cause a large allocation.
    let mut bytes = Vec::new();
    state.take(length.into()).read_to_end(&mut bytes)?;
    match bytes.len() == length as usize {
        true => Ok(bytes),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

fn read_array<const N: usize>(state: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    state.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn disorder(what: &str) -> io::Error {
    let text = format!("the stick table's snapshot is invalid: {what}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn malformed(error: Malformed) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
