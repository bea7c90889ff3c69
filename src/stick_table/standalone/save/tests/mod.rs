//! Tests of saving the stick table: round trips, crashes at every point, and damaged or foreign
//! files.

mod bad_files;
mod files;
mod saver;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use tempfile::TempDir;

use super::KeyShape;
use super::codec::{FRAME_HEAD_BYTES, Header, PREAMBLE_BYTES, finish_frame};
use super::paths::Paths;
use super::write::{Journal, write_save};
use crate::config::KeyType;
use crate::groups::Groups;
use crate::stick_table::standalone::save::load::Restored;
use crate::stick_table::tests::fixtures::*;
use crate::stick_table::{Cursor, Key, KeyRef, Table, Visits};
use crate::util::clock::Millis;

const SLICES: KeyShape = KeyShape {
    key_type: KeyType::IpWithFirstMessageSlice { start: 0, end: 8 },
    ipv6_prefix: 128,
};

const IPS: KeyShape = KeyShape {
    key_type: KeyType::Ip,
    ipv6_prefix: 128,
};

/// A save interval that is longer than any test.
const NEVER: Duration = Duration::from_secs(100_000);

/// The wall-clock time written into the test files' headers, in seconds since 1970.
const WALL_SECS: u64 = 1_700_000_000;

fn wall(secs: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(WALL_SECS.saturating_add_signed(secs))
}

#[track_caller]
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < deadline, "waited 20 s for: {what}");
        thread::sleep(Duration::from_millis(2));
    }
}

/// Loads the save at `path` and its journals. Panics if a file is unreadable.
fn load(path: &Path, shape: &KeyShape, now: SystemTime) -> Restored {
    super::load_sticks(path, shape, now).expect("readable files")
}

fn sticks_path(folder: &TempDir) -> PathBuf {
    folder.path().join("sticks")
}

fn groups_of(restored: &Restored) -> BTreeMap<Vec<u8>, u32> {
    let entries = restored.entries.iter();
    entries
        .map(|entry| (name(&entry.key), entry.group.0))
        .collect()
}

fn name(key: &Key) -> Vec<u8> {
    key.as_ref().to_string().into_bytes()
}

/// Returns the table's sticks as a map from the key's text to the group. New sticks whose first
/// connection is still connecting are left out.
fn active(table: &Table, now: Millis) -> BTreeMap<Vec<u8>, u32> {
    let mut found = BTreeMap::new();
    let mut next = Some(Cursor::START);
    while let Some(cursor) = next {
        let (entries, after) = table.page(cursor, 1000, now);
        for entry in entries.iter().filter(|entry| !entry.provisional) {
            found.insert(name(&entry.key), entry.group.0);
        }
        next = after;
    }
    found
}

fn files(folder: &TempDir) -> Vec<String> {
    let names = fs::read_dir(folder.path()).unwrap();
    let mut names: Vec<String> = names
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// A stick table whose save and journals the test writes step by step, without a save thread.
struct ByHand {
    folder: TempDir,
    paths: Paths,
    cluster: Cluster,
    table: Table,
    groups: Groups,
    journal: Journal,
}

impl ByHand {
    fn new() -> ByHand {
        let folder = tempfile::tempdir().unwrap();
        let paths = Paths::new(&sticks_path(&folder));
        let cluster = Cluster::new();
        let table = cluster.table(settings());
        table.set_journal_queueing(true);
        ByHand {
            groups: cluster.groups([up(1).with_udp(), up(2).with_udp()]),
            journal: Journal::create(&paths, &ByHand::header(1, false)).unwrap(),
            folder,
            paths,
            cluster,
            table,
        }
    }

    fn header(sequence: u64, clean: bool) -> Header {
        Header {
            shape: SLICES,
            sequence,
            wall_ms: WALL_SECS * 1000,
            clean,
        }
    }

    fn visit(&self, key: KeyRef<'_>, now: Millis) -> u32 {
        visit(&self.table, key, &self.groups, now).group.0
    }

    fn send(&self, key: KeyRef<'_>) {
        send(&self.table, key, &self.groups, second(0));
    }

    /// Restores a new table from the files, and returns the eviction ranks of clients 1 to 4.
    fn restored_visits(&self) -> [Option<Visits>; 4] {
        let loaded = super::load_sticks(self.paths.save(), &SLICES, wall(0));
        let table = Cluster::new().table(settings());
        table.restore_sticks(loaded.unwrap().entries, second(0));
        [1, 2, 3, 4].map(|number| visits_of(&table, key(number)))
    }

    /// Rewrites the headers of the save and of journal 1 to an older format `version`.
    fn set_version(&self, version: u8) {
        const OLD_HEADER_END: usize = PREAMBLE_BYTES + FRAME_HEAD_BYTES + 28;
        for path in [self.paths.save().to_owned(), self.paths.journal(1)] {
            let mut bytes = fs::read(&path).unwrap();
            assert_eq!(bytes[8..12], 3_u32.to_le_bytes());
            bytes[8] = version;
            bytes.drain(OLD_HEADER_END..OLD_HEADER_END + 4);
            finish_frame(&mut bytes[..OLD_HEADER_END], PREAMBLE_BYTES);
            fs::write(&path, bytes).unwrap();
        }
    }

    fn journal(&mut self) -> u64 {
        self.journal.append_queued(&self.table).unwrap()
    }

    fn rotate(&mut self) {
        let next = self.journal.sequence() + 1;
        self.journal = Journal::create(&self.paths, &ByHand::header(next, false)).unwrap();
    }

    fn save(&self, now: Millis) {
        let header = ByHand::header(self.journal.sequence(), false);
        write_save(&self.table, &self.paths, &header, now).unwrap();
    }

    fn save_clean(&self, now: Millis) {
        let header = ByHand::header(self.journal.sequence() + 1, true);
        write_save(&self.table, &self.paths, &header, now).unwrap();
    }

    fn load(&self) -> Restored {
        load(self.paths.save(), &SLICES, wall(0))
    }

    /// Asserts that loading the files gives exactly the table's active sticks, with their groups.
    #[track_caller]
    fn expect_all(&self, now: Millis) {
        assert_eq!(groups_of(&self.load()), active(&self.table, now));
    }
}
