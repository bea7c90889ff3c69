//! Tests of the health checks' state file: its format, damaged files, and failing writes.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use proptest::prelude::*;

use super::*;
use crate::health::test_support::eventually;

fn state(group: u32, target: &str, state: CheckState) -> SavedState {
    SavedState {
        group: StickId(group),
        check: CheckId(0x0123_4567_89ab_cdef),
        target: TargetAddr::Socket(target.parse().unwrap()),
        state,
        run: 2,
    }
}

fn three_states() -> Vec<SavedState> {
    let by_name = SavedState {
        target: TargetAddr::Name {
            host: "server.test".to_owned(),
            port: 81,
        },
        ..state(3, "192.0.2.1:80", CheckState::Failing)
    };
    vec![
        state(1, "192.0.2.1:80", CheckState::Failing),
        state(2, "[2001:db8::1]:80", CheckState::Passing),
        by_name,
    ]
}

/// Returns all files in the folder of `path`, except `path` itself.
fn other_files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path.parent().unwrap()).unwrap();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|other| other != path);
    paths
}

#[test]
fn the_format_is_as_documented() {
    let text = String::from_utf8(encode(&three_states()[..1])).unwrap();
    let line = r#"{"group":1,"check":"0123456789abcdef","target":"192.0.2.1:80","state":"failing","run":2}"#;
    let body = format!("tcpffee health checks 1\n{line}\n");
    let checksum = crc32fast::hash(body.as_bytes());
    assert_eq!(text, format!("{body}crc32 {checksum:08x}\n"));
}

#[test]
fn the_newest_saved_states_are_loaded() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("deep/er/states");
    assert_eq!(load(&path), []);
    let saver = Saver::start(&path).unwrap();
    for round in 0..20 {
        let mut states = three_states();
        states[0].run = round;
        saver.save(states);
    }
    saver.stop().unwrap();
    let mut newest = three_states();
    newest[0].run = 19;
    assert_eq!(load(&path), newest);
    assert_eq!(other_files(&path), Vec::<PathBuf>::new());
}

#[test]
fn a_truncated_file_is_set_aside() {
    let whole = encode(&three_states());
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("states");
    for end in 0..whole.len() {
        fs::write(&path, &whole[..end]).unwrap();
        assert_eq!(load(&path), [], "cut at {end}");
        assert!(!path.exists());
        for aside in other_files(&path) {
            assert!(aside.to_str().unwrap().contains(".set-aside-"));
            fs::remove_file(aside).unwrap();
        }
    }
}

#[test]
fn any_flipped_bit_is_detected() {
    let whole = encode(&three_states());
    for at in 0..whole.len() * 8 {
        let mut damaged = whole.clone();
        damaged[at / 8] ^= 1 << (at % 8);
        assert!(decode(&damaged).is_err(), "bit {at}");
    }
}

#[test]
fn errors_tell_other_versions_from_foreign_files() {
    let error = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
    let text = String::from_utf8(encode(&three_states())).unwrap();
    let newer = text.replacen("checks 1", "checks 2", 1);
    assert!(error(newer.as_bytes()).contains("version 2"));
    assert!(error(b"\x7fELF").contains("not a state file"));
    assert!(error(b"").contains("not a state file"));
    let unknown = "tcpffee health checks 1\n{\"group\":1}\n";
    let checksum = crc32fast::hash(unknown.as_bytes());
    let unknown = format!("{unknown}crc32 {checksum:08x}\n");
    assert!(error(unknown.as_bytes()).starts_with("line 2 "));
}

#[test]
fn a_fifo_or_directory_does_not_block_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("states");
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mknodat(rustix::fs::CWD, &path, rustix::fs::FileType::Fifo, mode, 0).unwrap();
    assert_eq!(load(&path), []);
    fs::create_dir(&path).unwrap();
    assert_eq!(load(&path), []);
    let saver = Saver::start(&path).unwrap();
    saver.save(three_states());
    saver.stop().unwrap();
    assert_eq!(load(&path), three_states());
}

#[test]
fn a_partial_file_from_a_crash_is_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("states");
    fs::write(&path, encode(&three_states())).unwrap();
    fs::write(crate::util::state_file::new_path(&path), b"tcpffee hea").unwrap();
    assert_eq!(load(&path), three_states());
    let saver = Saver::start(&path).unwrap();
    saver.save(three_states()[..1].to_vec());
    saver.stop().unwrap();
    assert_eq!(load(&path), three_states()[..1]);
    assert_eq!(other_files(&path), Vec::<PathBuf>::new());
}

#[test]
fn a_failed_save_is_retried_with_newer_states_and_reported_by_stop() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("sub/states");
    let obstacle = folder.path().join("sub");
    fs::write(&obstacle, "").unwrap();
    let saver = Saver::start(&path).unwrap();
    saver.save(three_states()[..1].to_vec());
    let error = {
        let saver = Saver::start(&path).unwrap();
        saver.save(three_states());
        saver.stop().unwrap_err().to_string()
    };
    assert!(error.contains(path.to_str().unwrap()), "{error}");
    assert!(error.contains("writable"), "{error}");
    fs::remove_file(&obstacle).unwrap();
    // New states are written at once, without waiting for the retry of the failed write.
    saver.save(three_states());
    eventually("the file is written", || path.exists());
    saver.stop().unwrap();
    assert_eq!(load(&path), three_states());
}

#[test]
#[ignore = "takes long"]
fn a_failed_save_is_retried_without_a_change() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("sub/states");
    let obstacle = folder.path().join("sub");
    fs::write(&obstacle, "").unwrap();
    let saver = Saver::start(&path).unwrap();
    saver.save(three_states());
    eventually("the first attempt has failed", || {
        saver.is_waiting_to_retry()
    });
    fs::remove_file(&obstacle).unwrap();
    eventually("the file is written", || path.exists());
    assert_eq!(load(&path), three_states());
    saver.stop().unwrap();
}

fn any_target() -> impl Strategy<Value = TargetAddr> {
    let socket = any::<SocketAddr>().prop_map(|mut address| {
        if let SocketAddr::V6(v6) = &mut address {
            v6.set_scope_id(0);
            v6.set_flowinfo(0);
        }
        TargetAddr::Socket(address)
    });
    let name = ("[a-z][a-z0-9.-]{0,40}", any::<u16>());
    prop_oneof![
        socket,
        name.prop_map(|(host, port)| TargetAddr::Name { host, port })
    ]
}

proptest! {
    #[test]
    fn any_states_are_read_as_they_were_written(
        states in prop::collection::vec((any::<u32>(), any::<u64>(), any_target(), any::<bool>(), any::<u32>()), 0..20)
    ) {
        let states: Vec<SavedState> = states
            .into_iter()
            .map(|(group, check, target, fails, run)| SavedState {
                group: StickId(group),
                check: CheckId(check),
                target,
                state: if fails { CheckState::Failing } else { CheckState::Passing },
                run,
            })
            .collect();
        prop_assert_eq!(decode(&encode(&states)).unwrap(), states);
    }

    #[test]
    fn random_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        prop_assert!(decode(&bytes).is_err());
    }
}
