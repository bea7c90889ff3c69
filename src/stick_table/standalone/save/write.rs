//! Writes the stick table's full saves and journals.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use crate::stick_table::listing::{Cursor, ListedEntry, Moment, Sharded};
use crate::stick_table::standalone::Table;
use crate::stick_table::standalone::entry::{Entry, EntryState};
use crate::stick_table::store::{SHARDS, SLOTS_PER_LOCK};
use crate::util::clock::{Millis, in_ms};
use crate::util::{disk_watch, state_file};

use super::codec::{self, BLOCK_BYTES, FileKind, Header};
use super::paths::Paths;

/// Writes all active, unexpired sticks to a new file, which then replaces the previous save.
/// Returns the number of sticks written. After an error, the previous save is unchanged.
pub(super) fn write_save(
    table: &Table,
    paths: &Paths,
    header: &Header,
    now: Millis,
) -> io::Result<u64> {
    let result = write_new_save(table, paths, header, now);
    if result.is_err() {
        // Remove the partial file. If that fails too, the next save overwrites the file.
        let _ = fs::remove_file(paths.new_save());
    }
    result
}

fn write_new_save(table: &Table, paths: &Paths, header: &Header, now: Millis) -> io::Result<u64> {
    state_file::make_directory(paths.save())?;
    let mut file = state_file::create_new(paths.save())?;
    file.write_all(&codec::file_start(FileKind::Save, header))?;
    let entries = write_entries(table, &mut file, now)?;
    file.write_all(&codec::end_frame(entries))?;
    state_file::replace_by_new(paths.save(), &file)?;
    Ok(entries)
}

fn write_entries(table: &Table, file: &mut File, now: Millis) -> io::Result<u64> {
    let at = table.moment(now);
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    codec::begin_entries(&mut block);
    let empty_bytes = block.len();
    let mut entries = 0;
    let mut next = Some(Cursor::START);
    while let Some(cursor) = next {
        (_, next) = table.visit(cursor, SLOTS_PER_LOCK, |shard, slot| {
            entries += u64::from(save_entry(&mut block, &mut shard.store[slot], &at));
            until_full(&block)
        });
        if block.len() >= BLOCK_BYTES || (next.is_none() && block.len() > empty_bytes) {
            codec::finish_frame(&mut block, 0);
            file.write_all(&block)?;
            block.clear();
            codec::begin_entries(&mut block);
        }
    }
    Ok(entries)
}

/// Appends a stick to `block` if it is active and has not expired. Returns whether it was appended.
fn save_entry(block: &mut Vec<u8>, entry: &mut Entry, at: &Moment) -> bool {
    if entry.state != EntryState::Active || !entry.is_valid(at.now, &at.expirations) {
        // Mark the stick as unsaved, so that it is written to the journal if a connection makes it
        // active later.
        entry.stored = false;
        return false;
    }
    let left = entry.time_left(at);
    codec::put_entry(block, entry, in_ms(left));
    true
}

fn until_full(block: &[u8]) -> ControlFlow<()> {
    match block.len() < BLOCK_BYTES {
        true => ControlFlow::Continue(()),
        false => ControlFlow::Break(()),
    }
}

/// An open journal file. After a failed write it accepts no more records, for two reasons. Records
/// that follow a partial write could not be read back. And with some records missing, an outdated
/// record of a key could look current.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    sequence: u64,
    records: u64,
    is_broken: bool,
}

impl Journal {
    /// Creates the journal with the number `header.sequence`. An existing file is truncated.
    pub fn create(paths: &Paths, header: &Header) -> io::Result<Journal> {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(paths.journal(header.sequence))?;
        file.write_all(&codec::file_start(FileKind::Journal, header))?;
        Ok(Journal {
            file,
            sequence: header.sequence,
            records: 0,
            is_broken: false,
        })
    }

    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub fn records(&self) -> u64 {
        self.records
    }

    /// Returns a second handle to the journal file, so that another thread can sync it. Returns
    /// `None` if the file has been deleted or the handle cannot be duplicated.
    pub fn clone_file(&self) -> Option<File> {
        let exists = self.file.metadata().ok()?.nlink() > 0;
        self.file.try_clone().ok().filter(|_| exists)
    }

    /// Returns whether a write has failed, after which the journal accepts no more records.
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Makes every further write fail as on a full disk.
    #[cfg(test)]
    pub fn fail_writes(&mut self) {
        let full = OpenOptions::new().write(true).open("/dev/full");
        self.file = full.unwrap();
    }

    /// Appends the table's queued removals to the journal, then its queued sticks. Returns the
    /// number of records written.
    ///
    /// It does not call `fsync`, so the records survive a crash of the process but not yet a power
    /// loss.
    pub fn append_queued(&mut self, table: &Table) -> io::Result<u64> {
        let before = self.records;
        let mut block = Vec::new();
        let mut records = 0;
        for key in (0..SHARDS).flat_map(|shard| table.take_removed(shard)) {
            if block.is_empty() {
                codec::begin_removed(&mut block);
            }
            codec::put_removed(&mut block, key.as_ref());
            records += 1;
            if block.len() >= BLOCK_BYTES {
                self.append(&mut block, &mut records)?;
            }
        }
        self.append(&mut block, &mut records)?;
        for shard in 0..SHARDS {
            let mut has_more = true;
            while has_more {
                if block.is_empty() {
                    codec::begin_entries(&mut block);
                }
                has_more = table.take_queued(shard, |entry| {
                    codec::put_entry(&mut block, entry, 0);
                    records += 1;
                    until_full(&block)
                });
                if block.len() >= BLOCK_BYTES {
                    self.append(&mut block, &mut records)?;
                }
            }
        }
        self.append(&mut block, &mut records)?;
        Ok(self.records - before)
    }

    fn append(&mut self, block: &mut Vec<u8>, records: &mut u64) -> io::Result<()> {
        if *records > 0 && !self.is_broken {
            codec::finish_frame(block, 0);
            // Leave the journal marked as broken if the write fails, because part of the block may
            // then be in the file.
            self.is_broken = true;
            disk_watch::write(|| self.file.write_all(block))?;
            self.is_broken = false;
            self.records += *records;
        }
        *records = 0;
        block.clear();
        Ok(())
    }
}
