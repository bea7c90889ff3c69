//! Tests with a running `TableSaver` that is stopped cleanly or dropped as in a crash.

use std::sync::Arc;

use super::super::TableSaver;
use super::*;
use crate::groups::StickId;
use crate::stick_table::{Expirations, Settings};
use crate::util::clock::{Clock, in_ms};
use crate::util::watched_loops::WatchedLoops;

/// A simulated process: a stick table restored from the files, and its running saver.
struct Process {
    table: Arc<Table>,
    cluster: Cluster,
    clock: Clock,
    saver: TableSaver,
    clean: bool,
}

impl Process {
    fn start(path: &Path, settings: Settings, save_interval: Duration) -> Process {
        let cluster = Cluster::new();
        let clock = Clock::start();
        let table = Arc::new(cluster.table(settings));
        let restored = load(path, &IPS, SystemTime::now());
        table.restore_sticks(restored.entries, clock.now());
        let saver = TableSaver::start(
            Arc::clone(&table),
            path,
            IPS,
            save_interval,
            clock,
            &WatchedLoops::default(),
        )
        .unwrap();
        Process {
            table,
            cluster,
            clock,
            saver,
            clean: restored.excused_downtime.is_some(),
        }
    }

    fn visit(&self, number: u32) -> StickId {
        let groups = self.cluster.groups([up(1), up(2)]);
        visit(&self.table, key(number), &groups, self.clock.now()).group
    }

    fn active(&self) -> BTreeMap<Vec<u8>, u32> {
        active(&self.table, self.clock.now())
    }
}

fn long_lived() -> Settings {
    Settings {
        expirations: Expirations::all(100_000_000),
        ..settings()
    }
}

#[test]
fn entries_survive_a_stop_and_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let path = sticks_path(&folder);
    let first = Process::start(&path, long_lived(), NEVER);
    assert!(first.clean);
    for number in 0..100 {
        first.visit(number);
    }
    let before = first.active();
    assert_eq!(before.len(), 100);
    first.saver.stop().unwrap();
    assert_eq!(files(&folder), ["sticks"]);

    let second = Process::start(&path, long_lived(), NEVER);
    assert!(second.clean);
    assert_eq!(second.active(), before);
    wait_until("the first save", || {
        second.saver.status().counts().saves == 1
    });
    for number in 100..200 {
        second.visit(number);
    }
    wait_until("the journal", || {
        second.saver.status().counts().records >= 100
    });
    let before = second.active();
    drop(second.saver); // dropping the saver simulates `kill -9`

    let third = Process::start(&path, long_lived(), NEVER);
    assert!(!third.clean);
    assert_eq!(third.active(), before);
    wait_until("journals to go", || {
        third.saver.status().counts().saves == 1
    });
    drop(third.saver); // crash again; the third process's own save must suffice
    let fourth = Process::start(&path, long_lived(), NEVER);
    assert_eq!(fourth.active(), before);
}

#[test]
fn the_first_sticks_survive_a_crash_before_the_first_save() {
    // The visits race with the start of the save thread, so one round could pass by chance.
    for _ in 0..10 {
        let folder = tempfile::tempdir().unwrap();
        let path = sticks_path(&folder);
        fs::create_dir(Paths::new(&path).new_save()).unwrap(); // makes every full save fail
        let process = Process::start(&path, long_lived(), NEVER);
        (0..100).for_each(|number| _ = process.visit(number));
        let before = process.active();
        wait_until("the journal", || {
            groups_of(&load(&path, &IPS, SystemTime::now())) == before
        });
    }
}

#[test]
#[ignore = "takes long"]
fn nothing_is_lost_while_saves_run_under_traffic() {
    let folder = tempfile::tempdir().unwrap();
    let path = sticks_path(&folder);
    let expiration = Duration::from_millis(400);
    let settings = Settings {
        expirations: Expirations::all(in_ms(expiration)),
        ..settings()
    };
    let process = Process::start(&path, settings, Duration::from_millis(1));
    let enough = || {
        let counts = process.saver.status().counts();
        counts.saves >= 8 && counts.records >= 40_000 && process.table.counts().expiries >= 10_000
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    thread::scope(|scope| {
        for own_keys in [0, 1_000_000] {
            let (process, enough) = (&process, &enough);
            scope.spawn(move || {
                // Visit keys that come back before they expire, and keys that come back afterwards.
                for number in 0u32.. {
                    process.visit(own_keys + number % 100);
                    process.visit(own_keys + number % 40_000);
                    if number.is_multiple_of(256) {
                        if enough() || Instant::now() > deadline {
                            break;
                        }
                        thread::sleep(Duration::from_millis(5));
                    }
                }
            });
        }
    });
    assert!(enough(), "{:?}", process.saver.status().counts());

    // Visit known, expired and new keys while periodic saves still run. Then stop these saves: a
    // later full save would write a stick even if its journal record was missing, and so hide the
    // loss.
    let last_visits: Vec<(u32, Millis, StickId)> = (0..500)
        .chain(20_000..20_500)
        .chain(5_000_000..5_000_500)
        // Read the time before the visit, so that a stall cannot make a stick seem younger than it
        // is.
        .map(|number| (number, process.clock.now(), process.visit(number)))
        .collect();
    process.saver.set_save_interval(NEVER);
    process.table.apply(long_lived());
    let last_save = process.clock.now();
    let on_disk = || groups_of(&load(&path, &IPS, SystemTime::now()));
    for marker in [6_000_000, 6_000_001] {
        process.visit(marker);
        let name = key(marker).to_string().into_bytes();
        wait_until("the journal", || on_disk().contains_key(&name));
    }
    drop(process.saver);
    let found = on_disk();
    for (number, at, group) in last_visits {
        // Check only the sticks that had not expired at the last save; the others may be missing.
        if last_save < at + expiration {
            let name = key(number).to_string().into_bytes();
            assert_eq!(found.get(&name), Some(&group.0), "key {number}");
        }
    }
}

#[test]
fn expired_entries_are_removed() {
    let folder = tempfile::tempdir().unwrap();
    let settings = Settings {
        expirations: Expirations::all(100),
        ..settings()
    };
    let process = Process::start(&sticks_path(&folder), settings, NEVER);
    process.visit(1);
    wait_until("the sweep", || process.table.counts().entries == 0);
    assert_eq!(process.table.counts().expiries, 1);
}

#[test]
fn a_large_table_is_written_anew_only_when_its_journal_is_as_large() {
    let folder = tempfile::tempdir().unwrap();
    let path = sticks_path(&folder);
    let settings = Settings {
        max_entries: 3_000,
        full: crate::config::StickTableFull::Evict,
        ..long_lived()
    };
    let start = || {
        let process = Process::start(&path, settings.clone(), Duration::from_millis(1));
        wait_until("the first save", || {
            process.saver.status().counts().saves > 0
        });
        process
    };
    let first = start();
    (0..3_000).for_each(|number| _ = first.visit(number));
    first.saver.stop().unwrap();

    // Each new client evicts another client, which must not come back after a crash.
    let second = start();
    let counts = || second.saver.status().counts();
    for round in 1..=20 {
        second.visit(10_000 + round);
        // Wait for at least two journal records per round: the eviction and the new stick. There
        // may be a third, because the new stick's eviction rank changes when its connection closes.
        wait_until("two records", || counts().records >= 2 * u64::from(round));
    }
    assert_eq!(counts().saves, 1);
    let expected = second.active();
    second.saver.hand_over(); // leaves files as after a crash, but with a complete journal
    assert_eq!(load(&path, &IPS, SystemTime::now()).entries.len(), 3_000);
    let third = start();
    assert_eq!(third.active(), expected);

    (20_000..20_600).for_each(|number| _ = third.visit(number));
    wait_until("a full save", || third.saver.status().counts().saves > 1);
}

#[test]
#[ignore = "takes long"]
fn old_journals_are_deleted_after_a_save() {
    let folder = tempfile::tempdir().unwrap();
    let path = sticks_path(&folder);
    let process = Process::start(&path, long_lived(), Duration::from_millis(5));
    wait_until("the first save", || {
        process.saver.status().counts().saves == 1
    });
    for round in 1..=3 {
        process.visit(round);
        wait_until("a save of it", || {
            process.saver.status().counts().saves > u64::from(round)
        });
    }
    let paths = Paths::new(&path);
    wait_until("one journal", || paths.journals().unwrap().len() == 1);
    assert!(paths.journals().unwrap()[0] > 2);
}

#[test]
#[ignore = "takes long"]
fn a_failed_save_is_counted_and_retried() {
    let folder = tempfile::tempdir().unwrap();
    let path = sticks_path(&folder);
    let in_the_way = Paths::new(&path).new_save();
    fs::create_dir(&in_the_way).unwrap();
    let process = Process::start(&path, long_lived(), Duration::from_millis(5));
    process.visit(1);
    let watch = process.saver.status();
    wait_until("failures", || {
        process.saver.status().counts().save_failures >= 3
    });
    assert!(watch.last_error().is_some());
    assert_eq!(process.saver.status().counts().saves, 0);
    let journals = Paths::new(&path).journals().unwrap();
    assert_eq!(journals.len(), 1, "failing saves do not pile up journals");
    fs::remove_dir(&in_the_way).unwrap();
    wait_until("a save", || process.saver.status().counts().saves >= 1);
    wait_until("no error", || watch.last_error().is_none());
    process.saver.stop().unwrap();
    assert_eq!(load(&path, &IPS, SystemTime::now()).entries.len(), 1);
}

#[test]
fn without_a_journal_saves_go_on_and_the_journal_is_retried() {
    let folder = tempfile::tempdir().unwrap();
    let path = sticks_path(&folder);
    let process = Process::start(&path, long_lived(), Duration::from_millis(5));
    let counts = || process.saver.status().counts();
    wait_until("the first save", || counts().saves == 1);
    let in_the_way = Paths::new(&path).journal(2);
    fs::create_dir(&in_the_way).unwrap();
    let mut keys = 1..;
    wait_until("failures and saves", || {
        process.visit(keys.next().unwrap());
        counts().journal_failures >= 2 && counts().saves >= 3
    });
    fs::remove_dir(&in_the_way).unwrap();
    let records = counts().records;
    wait_until("journalling again", || {
        process.visit(keys.next().unwrap());
        counts().records > records
    });
    // Check only that the obstructing directory is gone. The journal file of that name need not
    // exist, because a later save may have deleted it.
    assert!(!in_the_way.is_dir());
}

#[test]
fn a_deleted_folder_is_created_again() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state/sticks");
    let process = Process::start(&path, long_lived(), Duration::from_millis(5));
    wait_until("a save", || process.saver.status().counts().saves >= 1);
    fs::remove_dir_all(folder.path().join("state")).unwrap();
    let saves = process.saver.status().counts().saves;
    for number in 0.. {
        process.visit(number);
        if process.saver.status().counts().saves > saves + 1 && path.exists() {
            break;
        }
        assert!(number < 10_000, "waited long enough for a save");
        thread::sleep(Duration::from_millis(2));
    }
    let before = process.active();
    process.saver.stop().unwrap();
    assert_eq!(groups_of(&load(&path, &IPS, SystemTime::now())), before);
}
