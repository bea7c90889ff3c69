//! Tests of a stick's life cycle, with one test for each guarantee.

use crate::groups::{Groups, Status, StickId};
use crate::util::clock::Millis;

use super::fixtures::*;
use crate::stick_table::{Assignment, Expirations, Route, StickTable};
use crate::stick_table::{Client, Refusal, RouteRequest, Settings, Stale, Table};

/// The table's result for a failed connect if the client may not move to another group.
const KEEPS_GROUP: Route = Route::Refuse(Refusal::ConnectFailed);

fn fail(table: &Table, groups: &Groups, answer: Assignment, tried: &[u32], now: Millis) -> Route {
    let tried: Vec<StickId> = tried.iter().map(|&id| StickId(id)).collect();
    table.connect_failed(&ask(key(1), groups, now), answer, &tried)
}

#[test]
fn a_key_keeps_its_group_until_expiration_after_its_last_close() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let both = cluster.groups([up(1), up(2)]);
    let first = visit(&table, key(1), &both, second(0));
    assert_eq!(first.group, StickId(1));
    assert!(first.created);

    // The known client stays with group 1, although a new client would now go to group 2, which has
    // fewer sticks.
    let again = visit(&table, key(1), &both, second(9));
    assert_eq!((again.group, again.created), (StickId(1), false));
    let again = visit(&table, key(1), &both, Millis(second(19).0 - 1));
    assert_eq!(again.group, StickId(1));

    visit(&table, key(2), &both, second(28));
    // Each group has one stick now, so key 3 goes to group 1, which has the lower id.
    visit(&table, key(3), &both, second(28));
    let just_before = route(&table, key(1), &both, Millis(second(29).0 - 2));
    assert!(!just_before.created);
    table.abandoned(just_before.stick, second(29));
    let reassigned = route(&table, key(1), &both, Millis(second(29).0 - 1));
    assert_eq!((reassigned.group, reassigned.created), (StickId(2), true));
}

#[test]
fn an_open_connection_holds_its_entry() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2)]);
    let first = route(&table, key(1), &groups, second(0));
    table.established(first.stick, &groups, second(0)).unwrap();
    assert_eq!(table.sweep(second(1000)), 0);
    let later = route(&table, key(1), &groups, second(1000));
    assert_eq!((later.group, later.created), (StickId(1), false));
    table.closed(first.stick, second(1001));
    table.abandoned(later.stick, second(1001));
    assert_eq!(table.sweep(second(1010)), 0);
    assert_eq!(table.sweep(second(1011)), 1);
    assert_eq!(cluster.sticks(1), 0);
    assert_eq!(table.counts().entries, 0);
}

#[test]
fn connecting_does_not_extend_an_entry() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    visit(&table, key(1), &groups, second(0));
    let groups = cluster.groups([up(1).status(Status::Draining), up(2)]);
    for now in 1..10 {
        let answer = route(&table, key(1), &groups, second(now));
        assert_eq!(answer.group, StickId(1), "the stick binds at {now} s");
        let after = fail(&table, &groups, answer, &[1], second(now));
        assert_eq!(after, KEEPS_GROUP);
    }
    let elsewhere = route(&table, key(1), &groups, second(10));
    assert_eq!(elsewhere.group, StickId(2));
}

#[test]
fn overlapping_connects_to_a_dead_group_do_not_extend_a_provisional_entry() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2)]);
    let mut last = route(&table, key(1), &groups, second(0));
    for now in 1..10 {
        let next = route(&table, key(1), &groups, second(now));
        assert_eq!(next.group, StickId(1));
        assert_eq!(fail(&table, &groups, last, &[1], second(now)), KEEPS_GROUP);
        last = next;
    }
    let fresh = route(&table, key(1), &groups, second(10));
    assert!(fresh.created, "expired: the client counts as new");
    assert_eq!(fail(&table, &groups, last, &[1], second(10)), KEEPS_GROUP);
    let Route::Group(moved) = fail(&table, &groups, fresh, &[1], second(10)) else {
        // The connection cannot be moved if the balancer gave it group 2 in the first place.
        assert_eq!(fresh.group, StickId(2));
        return;
    };
    assert_eq!(moved.group, StickId(2));
}

#[test]
fn only_the_first_connection_moves_a_new_entry() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2), up(3)]);
    let first = route(&table, key(1), &groups, second(0));
    let Route::Group(moved) = fail(&table, &groups, first, &[1], second(1)) else {
        panic!("not moved");
    };
    assert_eq!((moved.group, moved.created), (StickId(2), true));
    assert_ne!(moved.stick.version, first.stick.version);
    assert_eq!((cluster.sticks(1), cluster.sticks(2)), (0, 1));
    assert_eq!(
        table.established(first.stick, &groups, second(1)),
        Err(Stale)
    );
    assert_eq!(fail(&table, &groups, first, &[1], second(1)), KEEPS_GROUP);
    table.established(moved.stick, &groups, second(1)).unwrap();
    assert_eq!(table.counts().moves, 1);
}

#[test]
fn an_entry_is_removed_when_all_its_connects_fail() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2)]);
    let first = route(&table, key(1), &groups, second(0));
    let Route::Group(second_try) = fail(&table, &groups, first, &[1], second(0)) else {
        panic!("not moved");
    };
    let after = fail(&table, &groups, second_try, &[1, 2], second(0));
    assert_eq!(after, KEEPS_GROUP);
    assert_eq!(table.counts().entries, 0);
    assert_eq!((cluster.sticks(1), cluster.sticks(2)), (0, 0));
}

#[test]
fn a_second_connection_pins_the_entry() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2)]);
    let creator = route(&table, key(1), &groups, second(0));
    let other = route(&table, key(1), &groups, second(0));
    assert_eq!((other.group, other.created), (creator.group, false));
    assert_eq!(fail(&table, &groups, creator, &[1], second(0)), KEEPS_GROUP);
    table.established(other.stick, &groups, second(0)).unwrap();
    assert_eq!(
        route(&table, key(1), &groups, second(1)).group,
        creator.group
    );
}

#[test]
fn a_pin_outlives_the_connection_that_set_it() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2)]);
    let creator = route(&table, key(1), &groups, second(0));
    let other = route(&table, key(1), &groups, second(0));
    table.abandoned(other.stick, second(0));
    assert_eq!(fail(&table, &groups, creator, &[1], second(0)), KEEPS_GROUP);
    assert_eq!(table.counts().entries, 0);
}

#[test]
fn a_key_of_a_disabled_or_removed_group_is_assigned_anew() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let old = visit(&table, key(1), &cluster.groups([up(1)]), second(0));
    let held = route(&table, key(1), &cluster.groups([up(1)]), second(0));
    let disabled = cluster.groups([up(1).status(Status::Disabled), up(2)]);
    let reassigned = route(&table, key(1), &disabled, second(1));
    assert_eq!((reassigned.group, reassigned.created), (StickId(2), true));
    assert_eq!((cluster.sticks(1), cluster.sticks(2)), (0, 1));

    // Stale references to the old assignment do not affect the new assignment.
    assert_eq!(
        table.established(held.stick, &disabled, second(1)),
        Err(Stale)
    );
    table.closed(old.stick, second(1));
    table.abandoned(held.stick, second(1));
    assert_eq!(table.counts().entries, 1);
    table
        .established(reassigned.stick, &disabled, second(1))
        .unwrap();

    let removed = cluster.groups([up(3)]);
    assert_eq!(route(&table, key(1), &removed, second(2)).group, StickId(3));
    assert_eq!(table.counts().reassignments, 2);
}

#[test]
fn a_provisional_entry_of_a_disabled_group_is_assigned_anew() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let creator = route(&table, key(1), &cluster.groups([up(1)]), second(0));
    let groups = cluster.groups([up(1).status(Status::Disabled), up(2)]);
    let other = route(&table, key(1), &groups, second(0));
    assert_eq!((other.group, other.created), (StickId(2), true));
    assert_eq!(
        table.established(creator.stick, &groups, second(0)),
        Err(Stale)
    );
    assert_eq!(fail(&table, &groups, creator, &[1], second(0)), KEEPS_GROUP);
    assert_eq!(table.counts().entries, 1);
}

#[test]
fn establishing_on_a_group_disabled_meanwhile_is_stale() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2)]);
    let disabled = cluster.groups([up(1).status(Status::Disabled), up(2)]);
    let answer = route(&table, key(1), &groups, second(0));
    assert_eq!(
        table.established(answer.stick, &disabled, second(0)),
        Err(Stale)
    );
    let reassigned = route(&table, key(1), &disabled, second(0));
    assert_eq!((reassigned.group, reassigned.created), (StickId(2), true));
}

#[test]
fn a_draining_group_keeps_its_keys_and_takes_no_new_ones() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    visit(&table, key(1), &cluster.groups([up(1)]), second(0));
    let groups = cluster.groups([up(1).status(Status::Draining), up(2)]);
    assert_eq!(route(&table, key(1), &groups, second(1)).group, StickId(1));
    assert_eq!(route(&table, key(2), &groups, second(1)).group, StickId(2));
    assert_eq!(route(&table, key(3), &groups, second(1)).group, StickId(2));
}

#[test]
fn a_missing_target_never_moves_an_entry() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2).ports(&[PORT, OTHER_PORT])]);
    visit(&table, key(1), &groups, second(0));
    let mut on_other_port = ask(key(1), &groups, second(1));
    on_other_port.port = OTHER_PORT;
    assert_eq!(refusal(&table, &on_other_port), Refusal::NoTarget);
    assert_eq!(route(&table, key(1), &groups, second(1)).group, StickId(1));
    on_other_port.client = Client::Key(key(2));
    assert_eq!(group_of(table.route(&on_other_port)).group, StickId(2));
}

#[test]
fn without_a_candidate_the_entry_stays_as_it_is() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    visit(&table, key(1), &cluster.groups([up(1)]), second(0));
    let none = cluster.groups([up(1).status(Status::Disabled)]);
    assert_eq!(
        refusal(&table, &ask(key(1), &none, second(1))),
        Refusal::NoGroup
    );
    assert_eq!(
        refusal(&table, &ask(key(2), &none, second(1))),
        Refusal::NoGroup
    );
    let back = route(&table, key(1), &cluster.groups([up(1)]), second(2));
    assert!(!back.created);
    assert_eq!(table.counts().refusals, 2);
}

#[test]
fn a_successful_connect_revives_an_expired_entry() {
    for swept in [false, true] {
        let cluster = Cluster::new();
        let table = cluster.table(settings());
        let groups = cluster.groups([up(1)]);
        visit(&table, key(1), &groups, second(0));
        let late = route(&table, key(1), &groups, second(9));
        if swept {
            assert_eq!(table.sweep(second(11)), 0);
        }
        table.established(late.stick, &groups, second(12)).unwrap();
        assert_eq!(table.sweep(second(100)), 0);
        assert!(!route(&table, key(1), &groups, second(100)).created);
    }
}

#[test]
fn a_lapsed_entry_is_removed_with_its_last_connecting_client() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    visit(&table, key(1), &groups, second(0));
    let one = route(&table, key(1), &groups, second(9));
    let two = route(&table, key(1), &groups, second(9));
    assert_eq!(table.sweep(second(11)), 0);
    table.abandoned(one.stick, second(12));
    assert_eq!(table.counts().entries, 1);
    table.abandoned(two.stick, second(12));
    assert_eq!(table.counts().entries, 0);
    assert_eq!(table.counts().expiries, 1);
    assert_eq!(cluster.sticks(1), 0);
}

#[test]
fn a_reused_slot_never_answers_to_an_old_reference() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    let old = visit(&table, key(1), &groups, second(0));
    assert_eq!(table.sweep(second(20)), 1);
    let new = route(&table, key(1), &groups, second(20));
    assert_eq!(
        (new.stick.shard, new.stick.slot),
        (old.stick.shard, old.stick.slot)
    );
    assert_eq!(
        table.established(old.stick, &groups, second(20)),
        Err(Stale)
    );
    table.closed(old.stick, second(20));
    table.abandoned(old.stick, second(20));
    assert_eq!(table.counts().entries, 1);
}

#[test]
fn a_new_expiration_applies_to_existing_entries() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    visit(&table, key(1), &groups, second(0));
    table.apply(Settings {
        expirations: Expirations::all(100_000),
        ..settings()
    });
    assert_eq!(table.sweep(second(50)), 0);
    assert!(!visit(&table, key(1), &groups, second(50)).created);
    table.apply(Settings {
        expirations: Expirations::all(5_000),
        ..settings()
    });
    assert!(route(&table, key(1), &groups, second(55)).created);
}

#[test]
fn ports_without_a_slice_use_the_latest_slice_entry_of_the_address() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2), up(3)]);
    let latest = |groups: &Groups, now| {
        let ask = RouteRequest {
            client: Client::LatestOf(ip(1)),
            ..ask(key(1), groups, now)
        };
        let answer = group_of(table.route(&ask));
        table.abandoned(answer.stick, now);
        answer
    };
    let a = visit(&table, slice_key(1, b"a"), &groups, second(0)).group;
    let b = visit(&table, slice_key(1, b"b"), &groups, second(1)).group;
    let c = visit(&table, slice_key(1, b"c"), &groups, second(2)).group;
    assert_eq!([a, b, c], [StickId(1), StickId(2), StickId(3)]);
    assert_eq!(latest(&groups, second(3)).group, c);
    visit(&table, slice_key(1, b"a"), &groups, second(4));
    assert_eq!(latest(&groups, second(5)).group, a);

    // `LatestOf` skips sticks that have expired or whose group is unusable. If none is left, the
    // key is the address alone.
    let disabled = cluster.groups([up(1).status(Status::Disabled), up(2), up(3)]);
    assert_eq!(latest(&disabled, second(6)).group, c);
    let one_left = latest(&cluster.groups([up(2)]), second(6));
    assert_eq!((one_left.group, one_left.created), (b, false));
    let alone = latest(&groups, second(20));
    assert!(alone.created);
    table.sweep(second(20));
    assert_eq!(table.counts().entries, 0);
}

#[test]
fn an_empty_slice_and_no_slice_are_two_keys() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1), up(2)]);
    visit(&table, key(1), &groups, second(0));
    assert!(visit(&table, slice_key(1, b""), &groups, second(0)).created);
    assert_eq!(table.counts().entries, 2);
}

#[test]
fn a_late_clock_reading_does_not_disorder_the_shard() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    for number in 0..2_000 {
        visit(&table, key(number), &groups, second(u64::from(number % 2)));
    }
    assert_eq!(table.sweep(second(11)), 2_000);
    assert_eq!(cluster.sticks(1), 0);
}

/// Returns groups 1 and 2. A failing health check has set group 1 to Draining.
fn first_fails(cluster: &Cluster) -> Groups {
    let groups = cluster.groups([up(1), up(2)]);
    let first = groups.by_stick_id(StickId(1)).unwrap();
    first.health.set(Status::Draining, "a check fails");
    groups
}

#[test]
fn a_known_client_of_a_dead_server_gets_another_group() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    visit(&table, key(1), &cluster.groups([up(1)]), second(0));
    let groups = first_fails(&cluster);
    let known = route(&table, key(1), &groups, second(1));
    assert_eq!((known.group, known.created), (StickId(1), false));
    let Route::Group(moved) = fail(&table, &groups, known, &[1], second(1)) else {
        panic!("its server is dead");
    };
    assert_eq!((moved.group, moved.created), (StickId(2), true));
    table.established(moved.stick, &groups, second(1)).unwrap();
    assert_eq!(route(&table, key(1), &groups, second(1)).group, StickId(2));
    assert_eq!((cluster.sticks(1), cluster.sticks(2)), (0, 1));
    assert_eq!((table.counts().reassignments, table.counts().moves), (1, 0));
}

#[test]
fn only_a_failing_check_lets_a_known_client_change_its_group() {
    type TakeOut<'a> = &'a dyn Fn(&Groups);
    let operator = |status| {
        move |groups: &Groups| {
            groups
                .by_stick_id(StickId(1))
                .unwrap()
                .set_ordered_status(Some(status))
        }
    };
    let check = |groups: &Groups| {
        let first = groups.by_stick_id(StickId(1)).unwrap();
        first.health.set(Status::Draining, "a check fails");
    };
    let drain = operator(Status::Draining);
    let both = |groups: &Groups| {
        drain(groups);
        check(groups);
    };
    let cases: [(&str, TakeOut<'_>); 3] = [
        ("the group is up", &|_| ()),
        ("an operator drains it", &drain),
        ("an operator drains it, and its check fails", &both),
    ];
    for (case, take_out) in cases {
        let cluster = Cluster::new();
        let table = cluster.table(settings());
        visit(&table, key(1), &cluster.groups([up(1)]), second(0));
        let groups = cluster.groups([up(1), up(2)]);
        take_out(&groups);
        let known = route(&table, key(1), &groups, second(1));
        let after = fail(&table, &groups, known, &[1], second(1));
        assert_eq!(after, KEEPS_GROUP, "{case}");
        assert_eq!(route(&table, key(1), &groups, second(1)).group, StickId(1));
    }
    // The client also keeps its group if the configuration file drains that group and the group's
    // health check fails.
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    visit(&table, key(1), &cluster.groups([up(1)]), second(0));
    let groups = cluster.groups([up(1).status(Status::Draining), up(2)]);
    check(&groups);
    let known = route(&table, key(1), &groups, second(1));
    assert_eq!(fail(&table, &groups, known, &[1], second(1)), KEEPS_GROUP);
}

#[test]
fn an_open_connection_keeps_the_client_with_its_failing_group() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let before = cluster.groups([up(1)]);
    let open = route(&table, key(1), &before, second(0));
    table.established(open.stick, &before, second(0)).unwrap();
    let groups = first_fails(&cluster);
    let second_one = route(&table, key(1), &groups, second(1));
    assert_eq!(
        fail(&table, &groups, second_one, &[1], second(1)),
        KEEPS_GROUP
    );
    table.closed(open.stick, second(2));
    let third = route(&table, key(1), &groups, second(3));
    let after = fail(&table, &groups, third, &[1], second(3));
    std::assert_matches!(after, Route::Group(moved) if moved.group == StickId(2));
}

#[test]
fn a_known_client_stays_with_a_group_that_cannot_serve_it() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    visit(&table, key(1), &cluster.groups([up(1)]), second(0));
    let groups = first_fails(&cluster);
    let known = route(&table, key(1), &groups, second(1));
    let asked = ask(key(1), &groups, second(1));
    let after = table.cannot_serve(&asked, known, &[StickId(1)]);
    assert_eq!(after, KEEPS_GROUP);
    assert_eq!(route(&table, key(1), &groups, second(1)).group, StickId(1));
}

#[test]
fn connections_that_fail_together_move_to_one_group() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    visit(&table, key(1), &cluster.groups([up(1)]), second(0));
    let groups = cluster.groups([up(1), up(2), up(3)]);
    groups
        .by_stick_id(StickId(1))
        .unwrap()
        .health
        .set(Status::Draining, "a check fails");
    let control = route(&table, key(1), &groups, second(1));
    let data = route(&table, key(1), &groups, second(1));
    let Route::Group(first) = fail(&table, &groups, control, &[1], second(1)) else {
        panic!("its server is dead");
    };
    let Route::Group(other) = fail(&table, &groups, data, &[1], second(1)) else {
        panic!("so it is for the other connection");
    };
    assert_eq!((other.group, other.created), (first.group, false));
    table.established(first.stick, &groups, second(1)).unwrap();
    table.established(other.stick, &groups, second(1)).unwrap();
    assert_eq!(table.get(key(1), second(1)).unwrap().connections, 2);
}

#[test]
fn without_another_group_a_known_client_keeps_its_own() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    visit(&table, key(1), &groups, second(0));
    groups
        .by_stick_id(StickId(1))
        .unwrap()
        .health
        .set(Status::Draining, "a check fails");
    let known = route(&table, key(1), &groups, second(1));
    assert_eq!(fail(&table, &groups, known, &[1], second(1)), KEEPS_GROUP);
    groups
        .by_stick_id(StickId(1))
        .unwrap()
        .health
        .set(Status::Up, "");
    assert!(!route(&table, key(1), &groups, second(2)).created);
}

#[test]
fn the_next_connection_of_a_removed_key_is_assigned_anew() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    visit(&table, key(1), &cluster.groups([up(1)]), second(0));
    let both = cluster.groups([up(1), up(2)]);
    visit(&table, key(2), &cluster.groups([up(1)]), second(0));
    let removed = table.remove_stick(key(1), second(1)).unwrap();
    assert_eq!((removed.group, removed.connections), (StickId(1), 0));
    assert_eq!(table.remove_stick(key(1), second(1)), None);
    assert_eq!((cluster.sticks(1), table.counts().entries), (1, 1));
    let reassigned = route(&table, key(1), &both, second(2));
    assert_eq!((reassigned.group, reassigned.created), (StickId(2), true));
}

#[test]
fn connections_of_a_removed_entry_do_not_touch_its_successor() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    let open = route(&table, key(1), &groups, second(0));
    table.established(open.stick, &groups, second(0)).unwrap();
    let [made, failing, leaving] = [1, 2, 3].map(|at| route(&table, key(1), &groups, second(at)));
    assert_eq!(
        table.remove_stick(key(1), second(4)).unwrap().connections,
        1
    );
    // The client's new stick reuses the storage slot of the removed stick.
    let successor = visit(&table, key(1), &groups, second(5));
    assert_eq!(successor.stick.slot, open.stick.slot);
    let before = table.get(key(1), second(9));
    table.closed(open.stick, second(6));
    assert_eq!(
        table.established(made.stick, &groups, second(6)),
        Err(Stale)
    );
    let after = table.connect_failed(&ask(key(1), &groups, second(7)), failing, &[StickId(1)]);
    assert_eq!(after, KEEPS_GROUP);
    table.abandoned(leaving.stick, second(8));
    assert_eq!(table.get(key(1), second(9)), before);
    assert_eq!((cluster.sticks(1), table.counts().entries), (1, 1));
}

#[test]
fn a_removed_entry_that_had_expired_counts_as_expired() {
    let cluster = Cluster::new();
    let table = cluster.table(settings());
    let groups = cluster.groups([up(1)]);
    visit(&table, key(1), &groups, second(0));
    visit(&table, key(2), &groups, second(0));
    assert!(table.remove_stick(key(1), second(9)).is_some());
    assert_eq!(table.counts().expiries, 0);
    assert!(table.remove_stick(key(2), second(10)).is_some());
    assert_eq!(table.counts().expiries, 1);
}
