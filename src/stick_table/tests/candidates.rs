//! Tests of which groups may take a new client, depending on failed connects, `backup` and
//! `clients`.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustix::io::Errno;

use crate::config::{Balance, GroupId, valid};
use crate::groups::{Group, GroupRegistry, Miss, SharedStatus, Status, StickId};
use crate::net::address::Port;
use crate::proxy::generation::Generation;
use crate::stick_table::balance::{Balancer, possible_groups};
use crate::stick_table::{
    ClientIp, KeyRef, candidates_for, is_only_choice, is_outranked, key_hash,
};
use crate::util::clock::Millis;

pub(super) const PORT: Port = Port::Tcp(21);
const KEPT_BY_HASH: &str = "sticky = false\nbalance = 'hash'";
const CHECKED: &str = "healthchecks = [{}]";

/// A test configuration with groups numbered from 0. Its methods take times in seconds.
pub(super) struct File(pub Generation);

impl File {
    pub fn new(service: &str, groups: &[&str]) -> File {
        let mut text = format!("ports = [21, '100-199']\nexpiration = 9\n{service}\n");
        for (id, keys) in groups.iter().enumerate() {
            text += &format!("[groups.{id}]\nportmap = '10.0.{id}.1'\n{keys}\n");
        }
        let (registry, up) = (GroupRegistry::new(1), |_| Arc::new(SharedStatus::up()));
        File(Generation::new(1, valid(&text), &registry, &up, &|_| {
            Vec::new()
        }))
    }

    pub fn group(&self, id: u32) -> &Group {
        self.0.groups.get(GroupId(id)).unwrap()
    }

    pub fn fail(&self, id: u32, port: Port, error: Errno, second: u64) {
        self.group(id)
            .note_failure(port, error, at(second), at(second));
    }

    fn take_out(&self, id: u32) {
        self.group(id).health.set(Status::Draining, "a test");
    }

    fn for_key(&self, key: KeyRef<'_>, port: Port, tried: &[u32], second: u64) -> Vec<u32> {
        let tried = Vec::from_iter(tried.iter().copied().map(StickId));
        let found = candidates_for(&self.0.groups, port, key, &tried, at(second));
        found.iter().map(|it| it.id.0).collect()
    }

    /// Lets the balancer choose for a client, and returns whether the client gets group 0.
    fn sends_to_first(&self, address: &str, second: u64) -> bool {
        let (key, policy) = (client(address, None), Balance::LeastSticks);
        let chosen =
            Balancer::default().choose(Some(policy), &self.0.groups, PORT, key, &[], at(second));
        chosen.unwrap().id == GroupId(0)
    }

    fn candidates(&self, tried: &[u32], second: u64) -> Vec<u32> {
        self.for_key(client("10.9.5.1", None), PORT, tried, second)
    }
}

pub(super) fn at(second: u64) -> Millis {
    Millis(1_000 * second)
}

pub(super) fn client<'k>(address: &str, name: Option<&'k str>) -> KeyRef<'k> {
    KeyRef {
        ip: ClientIp::new(address.parse::<IpAddr>().unwrap(), 128),
        slice: name.map(str::as_bytes),
    }
}

#[test]
fn a_failed_target_is_avoided_until_one_client_has_tried_it_with_success() {
    for (error, pause) in [(Errno::CONNREFUSED, 1), (Errno::TIMEDOUT, 10)] {
        let file = File::new("", &["", CHECKED]);
        let (group, due) = (file.group(1), 100 + pause);
        file.fail(1, PORT, error, 100);
        assert_eq!(file.candidates(&[], due - 1), [0]);
        assert_eq!(file.candidates(&[], due), [0, 1]);
        group.note_try(group.targets.get(PORT).unwrap(), at(due));
        assert_eq!(file.candidates(&[], due), [0], "one is trying");
        group.note_success(group.targets.get(PORT).unwrap(), at(due));
        assert_eq!(file.candidates(&[], due), [0, 1]);
        group.note_failure(PORT, Errno::TIMEDOUT, at(99), at(due));
        assert_eq!(
            file.candidates(&[], due),
            [0, 1],
            "an old connect has ended"
        );
    }
}

#[test]
fn if_all_have_failed_all_are_tried_with_the_backups_last() {
    let file = File::new("", &["", "", "backup = 2", "backup = true"]);
    for (failed, left) in [(0, &[1][..]), (1, &[3]), (3, &[2]), (2, &[0, 1])] {
        file.fail(failed, PORT, Errno::TIMEDOUT, 100);
        assert_eq!(file.candidates(&[], 101), left);
    }
    assert_eq!(file.candidates(&[0, 1], 101), [3]);
    assert_eq!(file.candidates(&[0, 1, 3], 101), [2]);
}

#[test]
fn backups_wait_for_the_verdict_of_a_check_and_take_no_overflow() {
    let file = File::new("", &["", CHECKED, "backup = true"]);
    assert_eq!(file.candidates(&[0, 1], 100), [0; 0], "they are only full");
    file.fail(0, PORT, Errno::CONNREFUSED, 100);
    file.fail(1, PORT, Errno::CONNREFUSED, 100);
    assert_eq!(file.candidates(&[], 100), [0, 1]);
    assert_eq!(file.candidates(&[0, 1], 100), [0; 0]);
    file.take_out(1);
    assert_eq!(file.candidates(&[], 100), [2]);
    let watched = "healthchecks = [{ fall_action = 'Up' }]";
    let file = File::new("", &[watched, "backup = true"]);
    file.fail(0, PORT, Errno::CONNREFUSED, 100);
    assert_eq!(file.candidates(&[], 100), [1], "no verdict will come");
}

#[test]
fn silence_at_a_port_of_a_range_concerns_the_range_and_no_single_port() {
    let (file, key) = (File::new("", &["", ""]), client("10.9.5.1", None));
    let of_ports = || [21, 100, 101].map(|it| file.for_key(key, Port::Tcp(it), &[], 100).len());
    file.fail(0, Port::Tcp(100), Errno::CONNREFUSED, 100);
    assert_eq!(of_ports(), [2, 1, 2]);
    file.fail(0, Port::Tcp(100), Errno::TIMEDOUT, 100);
    assert_eq!(of_ports(), [2, 1, 1]);
    assert_eq!(file.group(0).failed_targets().count(), 0, "no warning");
}

#[test]
fn failback_tries_a_failed_server_only_with_a_client_that_would_keep_its_backup() {
    let leaves = |file: &File, from, second| {
        let key = client("10.9.5.1", None);
        is_outranked(&file.0.groups, file.group(from), PORT, key, at(second))
    };
    for (other, tries) in [("backup = 2", true), ("backup = 1", false)] {
        let file = File::new("failback = true", &["", "backup = 1", other]);
        assert!(leaves(&file, 1, 100));
        file.fail(0, PORT, Errno::TIMEDOUT, 100);
        assert_eq!([101, 110].map(|it| leaves(&file, 1, it)), [false, tries]);
        assert_eq!(leaves(&file, 2, 101), tries, "to the earlier backup");
    }
}

#[test]
fn the_closest_entry_of_clients_wins_and_a_strict_one_has_no_stand_in() {
    let lists = [
        "git.lab.net",
        "*.lab.net",
        "*.net",
        "10.9.5.0/24",
        "10.9.0.0/16",
    ];
    let lists = lists.map(|it| format!("clients = '{it}'"));
    let groups = Vec::from_iter(lists.iter().map(String::as_str).chain([""]));
    let key = client("10.9.5.1", Some("git.lab.net"));
    let service = "key = ['address', 'tls-server-name']";
    let file = File::new(service, &groups);
    for closest in 0..6 {
        assert_eq!(file.for_key(key, PORT, &[], 100), [closest]);
        file.take_out(closest);
    }
    let strict = File::new(&format!("{service}\nstrict_clients = true"), &groups);
    strict.take_out(0);
    assert_eq!(strict.for_key(key, PORT, &[], 100), [0; 0]);
    let unlisted = client("10.1.1.1", Some("example.org"));
    assert_eq!(strict.for_key(unlisted, PORT, &[], 100), [5]);
}

#[test]
fn everybody_takes_named_groups_in_the_order_of_their_tables() {
    let tables = ["z", "b", "y", "a"].map(|it| format!("groups.{it}.portmap = '{it}.test'\n"));
    let file = valid(&format!(
        "ports = 1\nkey = 'everybody'\n{}",
        tables.concat()
    ));
    let mut groups = file.groups.clone();
    groups.sort_by_key(|it| it.place_in_file());
    assert_eq!(
        String::from_iter(groups.iter().map(|it| it.handle())),
        "zbya"
    );
}

fn miss(address: &str, second: u64) -> Miss {
    Miss {
        client: address.parse().unwrap(),
        key: key_hash(client(address, None)),
        at: at(second),
    }
}

#[test]
fn a_client_whose_secret_has_become_wrong_blames_its_server_only_once() {
    let file = File::new("udp_ports = 21", &["", "backup = true"]);
    let (group, port, wrong, good) = (file.group(0), Port::Udp(21), "10.8.0.1", "10.8.0.2");
    let target = group.targets.get(port).unwrap();
    let gets = |address, second| file.for_key(client(address, None), port, &[], second);
    target.state.misses.note_answer(wrong.parse().unwrap());
    for second in 100..110 {
        group.note_silence(port, miss(wrong, second), at(second));
        assert_eq!(gets(good, second), [1]);
    }
    assert_eq!([gets(wrong, 110), gets(good, 110)], [[1], [0]]);
    group.note_success(target, at(110));
    target.state.misses.note_answer(good.parse().unwrap());
    group.note_silence(port, miss(wrong, 111), at(111));
    assert_eq!(gets(good, 111), [0]);
}

#[test]
fn a_server_that_keeps_hanging_up_is_tried_less_and_less_often() {
    for service in ["", KEPT_BY_HASH] {
        let file = File::new(service, &["", ""]);
        let mut tries = Vec::new();
        for second in 100..1_000 {
            if file.sends_to_first("10.9.5.1", second) {
                file.group(0)
                    .note_hang_up(PORT, miss(&format!("10.8.0.{}", tries.len()), second));
                tries.push(second);
            }
        }
        let pauses = Vec::from_iter(tries.windows(2).map(|it| it[1] - it[0]));
        assert!(
            pauses.starts_with(&[1, 1, 10, 10]) && pauses.ends_with(&[60, 60]),
            "{pauses:?}"
        );
    }
}

#[test]
fn hang_ups_of_three_addresses_count_but_only_a_burst_makes_the_server_failing() {
    let file = File::new("", &["", ""]);
    let group = file.group(0);
    let counts = |(host, second)| group.note_hang_up(PORT, miss(&format!("10.8.0.{host}"), second));
    for (start, last, is_failing) in [(100, 110, true), (200, 211, false), (300, 9_000, false)] {
        let hang_ups = [
            (1, start),
            (1, start),
            (2, start),
            (2, start + 1),
            (3, last),
        ];
        assert_eq!(hang_ups.map(counts), [false, false, false, false, true]);
        assert_eq!(file.candidates(&[], last), [1]);
        assert_eq!(group.hanging_up(at(last)).count(), 1);
        assert_eq!(group.fails_clients(at(last)), is_failing);
        counts((4, last + 30));
        assert_eq!(group.fails_clients(at(last + 30)), is_failing);
        group.note_answer();
        assert_eq!(file.candidates(&[], last + 30), [0, 1]);
    }
}

#[test]
fn most_clients_of_a_quiet_service_avoid_a_server_that_hangs_up() {
    let backup = "backup = true";
    for (service, groups, hosts, seconds_apart) in [
        ("", &["", ""][..], 99, 6),
        ("", &["", ""], 99, 3_600),
        ("", &[backup, backup, ""], 99, 30),
        (
            "sticky = false\nbalance = 'least-connections'",
            &["", ""],
            3,
            30,
        ),
    ] {
        let file = File::new(service, groups);
        let fails = |&visit: &u64| {
            let (address, second) = (format!("10.8.0.{}", visit % hosts), visit * seconds_apart);
            if groups[0] == backup {
                file.fail(2, PORT, Errno::CONNREFUSED, second);
            }
            // The forecast of `explain` must not count as a client.
            possible_groups(
                Balance::Hash,
                &file.0.groups,
                PORT,
                client(&address, None),
                at(second),
            );
            let is_sent_there = file.sends_to_first(&address, second);
            if is_sent_there {
                file.group(0).note_hang_up(PORT, miss(&address, second));
            }
            is_sent_there
        };
        assert_eq!(Vec::from_iter((1..=16).filter(fails)), [1, 2, 3, 7, 11, 15]);
    }
}

#[test]
fn without_sticks_only_a_burst_of_hang_ups_moves_hashed_clients_and_only_for_the_pause() {
    for (service, is_steered) in [(KEPT_BY_HASH, false), ("balance = 'hash'", true)] {
        let file = File::new(service, &["", ""]);
        let hang_up = |second| {
            file.group(0)
                .note_hang_up(PORT, miss(&format!("10.8.0.{second}"), second))
        };
        let is_avoided = |second| file.candidates(&[], second) == [1];
        assert_eq!([10, 16, 22].map(hang_up), [false, false, true]);
        assert_eq!(file.group(0).hanging_up(at(22)).count(), 1);
        assert_eq!(is_avoided(22), is_steered);
        // The slow hang-ups before the burst do not lengthen the pause.
        assert_eq!([200, 201, 202].map(hang_up), [true; 3]);
        assert_eq!(
            [211, 212, 300].map(is_avoided),
            [true, is_steered, is_steered]
        );
    }
}

/// Returns two groups. Group 0 has hung up on three addresses, the last time at second 100.
fn after_hang_ups(seconds_apart: u64) -> File {
    let file = File::new("", &["", ""]);
    for host in [2, 1, 0] {
        let miss = miss(&format!("10.8.0.{host}"), 100 - host * seconds_apart);
        file.group(0).note_hang_up(PORT, miss);
    }
    file
}

#[test]
fn a_rush_of_clients_soon_tries_a_server_whose_hang_ups_were_far_apart() {
    for (seconds_apart, first_try) in [(6, Some(3)), (1, None)] {
        let file = after_hang_ups(seconds_apart);
        let found = (0..60).find(|host| file.sends_to_first(&format!("10.9.5.{host}"), 101));
        assert_eq!(found, first_try);
    }
}

#[test]
fn clients_wait_for_a_full_server_only_during_the_pause_after_a_burst() {
    for (seconds_apart, first_try) in [(6, 109), (1, 110)] {
        let file = after_hang_ups(seconds_apart);
        assert!(file.group(1).counters.slots.set_max(Some(1)).is_empty());
        file.group(1).counters.slots.count_existing();
        let found = (109..120).find(|&second| file.sends_to_first("10.9.5.1", second));
        assert_eq!(found, Some(first_try));
    }
}

#[test]
fn a_client_that_waits_for_a_full_server_counts_once_towards_the_next_try() {
    let file = after_hang_ups(1);
    let slots = &file.group(1).counters.slots;
    assert!(slots.set_max(Some(1)).is_empty());
    slots.count_existing();
    assert!(!file.sends_to_first("10.9.5.1", 101));
    assert!(slots.set_max(None).is_empty());
    let tries = [120, 121, 122].map(|second| file.sends_to_first("10.9.5.1", second));
    assert_eq!(tries, [false, false, true]);
}

#[test]
fn a_clients_own_hang_up_outweighs_those_of_robots() {
    let file = File::new("", &["", ""]);
    for robot in ["10.8.0.1", "10.8.0.2", "10.8.0.3"] {
        file.group(1).note_hang_up(PORT, miss(robot, 100));
    }
    file.group(0).note_hang_up(PORT, miss("10.9.5.1", 100));
    assert_eq!(file.candidates(&[], 101), [1]);
}

#[test]
fn a_group_is_the_only_choice_if_no_other_would_take_its_new_clients() {
    let (lab, everybody) = ("clients = ['10.8.0.0/16']", "key = 'everybody'");
    let both = "clients = ['10.7.0.0/16', '10.8.0.0/16']";
    for (service, groups, expected) in [
        ("", ["", ""], [false, false]),
        ("", ["", "drain = true"], [true, false]),
        ("", ["", "backup = true"], [true, false]),
        ("", ["drain = true", "backup = true"], [false, true]),
        ("", ["", lab], [true, false]),
        ("sticky = false", ["", lab], [true, true]),
        ("sticky = false", [both, lab], [true, false]),
        (everybody, ["", ""], [true, false]),
    ] {
        let file = File::new(service, &groups);
        let found = || [0, 1].map(|it| is_only_choice(&file.0.groups, file.group(it), at(1)));
        assert_eq!(found(), expected, "{service} {groups:?}");
        file.group(1).counters.sticks.store(1, Ordering::Relaxed);
        if service == everybody || groups == ["", lab] {
            assert_eq!(found(), [service != everybody, true], "with a stick");
        }
    }
}

#[test]
fn only_a_sticky_client_is_steered_by_its_own_hang_up() {
    for (service, expected) in [("", &[1][..]), ("sticky = false", &[0, 1])] {
        let file = File::new(service, &["", ""]);
        file.group(0).note_hang_up(PORT, miss("10.9.5.1", 100));
        file.group(0).note_answer();
        assert_eq!(file.candidates(&[], 101), expected);
    }
}

#[test]
fn wrong_answers_on_this_node_start_a_backup_only_if_their_check_drains() {
    for (other, status, expected) in [
        ("", Status::Disabled, 1),
        ("drain = true", Status::Draining, 0),
        ("backup = true", Status::Draining, 1),
        ("backup = true", Status::Disabled, 0),
    ] {
        let file = File::new("", &[CHECKED, other]);
        file.group(0).health.set_status_by_wrong_answers(status);
        assert_eq!(file.candidates(&[], 100), [expected], "{other}, {status}");
    }
}
