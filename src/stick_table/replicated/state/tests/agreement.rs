use super::fixtures::*;
use crate::groups::{Status, StickId};
use crate::stick_table::replicated::ops::*;

fn with_status(id: u32, status: Status) -> MemberConfig {
    let mut statement = config_of(&[1, 2, 3]);
    for group in &mut statement.groups {
        if group.id == StickId(id) {
            group.status = status;
        }
    }
    statement
}

#[test]
fn a_setting_has_the_value_of_a_majority_of_voters() {
    let mut log = TestLog::empty();
    log.membership(&[A, B, C]);
    let with = |expiration_ms, max_entries, full| MemberConfig {
        expiration_ms,
        service_expirations: Default::default(),
        max_entries,
        full,
        groups: Vec::new(),
    };
    log.set_config(A, &with(500, 70, StickTableFull::Evict));
    let agreed = log.state.agreed();
    assert_eq!((agreed.expiration_ms, agreed.max_entries), (500, 70));
    log.set_config(B, &with(900, 50, StickTableFull::Refuse));
    let agreed = log.state.agreed();
    assert_eq!(agreed.expiration_ms, 500, "no majority: as before");
    assert_eq!(
        (agreed.max_entries, agreed.full),
        (70, StickTableFull::Evict)
    );
    log.set_config(C, &with(900, 60, StickTableFull::Refuse));
    let agreed = log.state.agreed();
    assert_eq!((agreed.expiration_ms, agreed.max_entries), (900, 70));
    assert_eq!(agreed.full, StickTableFull::Refuse);
    log.op(A, Op::Absent { node: C });
    assert_eq!(log.state.agreed().expiration_ms, 900, "as before");
}

#[test]
fn without_a_majority_the_most_cautious_values_apply() {
    let mut log = TestLog::empty();
    log.membership(&[A, B, C]);
    let with = |expiration_ms, max_entries, full| MemberConfig {
        expiration_ms,
        service_expirations: Default::default(),
        max_entries,
        full,
        groups: Vec::new(),
    };
    for (node, stated) in [
        (A, with(500, 70, StickTableFull::Evict)),
        (B, with(900, 50, StickTableFull::Refuse)),
    ] {
        let member = log.state.agreement.members.get_mut(&node).unwrap();
        member.config = Some(std::sync::Arc::new(stated));
        member.present = true;
    }
    log.op(A, Op::HealthStatuses(Vec::new()));
    let agreed = log.state.agreed();
    assert_eq!((agreed.expiration_ms, agreed.max_entries), (900, 50));
    assert_eq!(agreed.full, StickTableFull::Refuse);
}

#[test]
fn a_changed_expiration_applies_to_later_renewals() {
    let mut log = TestLog::new();
    log.given(A, &key(1), 1);
    let longer = MemberConfig {
        expiration_ms: 2 * EXPIRATION,
        ..config_of(&[1, 2, 3])
    };
    log.set_config(A, &longer);
    log.set_config(B, &longer);
    assert_eq!(log.fences(), [log.index]);
    assert_eq!(log.expires(&key(1)), EXPIRATION);
    log.given(A, &key(1), 1);
    assert_eq!(log.expires(&key(1)), 2 * EXPIRATION);
}

#[test]
fn a_group_has_the_most_severe_status_of_members_and_checks() {
    let mut log = TestLog::new();
    assert_eq!(log.group(1).status, Status::Up);
    assert!(log.group(1).takes_new && log.group(1).reason.is_empty());
    log.set_config(B, &with_status(1, Status::Draining));
    assert_eq!(log.group(1).status, Status::Draining);
    assert!(
        log.group(1).reason.contains(&B.to_string()),
        "{:?}",
        log.group(1)
    );
    log.given(A, &key(9), 2);
    log.down(&[1]);
    assert_eq!(log.group(1).status, Status::Disabled);
    assert_eq!(log.group(1).reason, "refused");
    log.down(&[]);
    log.set_config(C, &with_status(1, Status::Disabled));
    assert_eq!(log.group(1).status, Status::Disabled);
    assert!(
        log.group(1).reason.contains(&C.to_string()),
        "{:?}",
        log.group(1)
    );
    log.op(A, Op::Absent { node: C });
    log.op(A, Op::Absent { node: B });
    assert_eq!(log.group(1).status, Status::Up);
}

#[test]
fn a_group_that_is_missing_on_a_node_drains_and_names_the_node() {
    let mut log = TestLog::new();
    log.set_config(C, &config_of(&[1, 2]));
    let group = log.group(3);
    assert_eq!((group.status, group.takes_new), (Status::Draining, false));
    assert!(group.reason.contains(&C.to_string()), "{group:?}");
    assert_eq!(log.assign(A, &key(1), 3), Outcome::NotUp);
}

#[test]
fn a_group_that_no_node_has_is_forgotten_without_entries_and_fence() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 3);
    log.retain_stick(A, &key(1), given.version);
    for node in [A, B, C] {
        log.set_config(node, &config_of(&[1, 2]));
    }
    let gone = log.group(3);
    assert_eq!((gone.status, gone.takes_new), (Status::Disabled, false));
    assert!(gone.reason.contains("gone"));
    assert_eq!(log.fences(), [log.index]);
    assert_eq!(log.assign(B, &key(1), 1), Outcome::Fenced);
    log.passed();
    assert_eq!(log.group(3).status, Status::Disabled, "it has an entry");
    log.given(B, &key(1), 1);
    log.passed();
    assert!(!log.state.agreed().groups.contains_key(&StickId(3)));
}

#[test]
fn without_present_members_groups_do_not_change() {
    let mut log = TestLog::new();
    log.given(A, &key(1), 1);
    for node in [A, B, C] {
        log.op(A, Op::Absent { node });
    }
    assert_eq!(log.group(1).status, Status::Up);
    assert!(log.fences().is_empty());
}

#[test]
fn weight_and_backup_follow_the_majority_or_the_smallest_value() {
    let mut log = TestLog::empty();
    log.membership(&[A, B, C]);
    let with = |weight, backup| {
        let mut statement = config_of(&[1]);
        statement.groups[0].weight = weight;
        statement.groups[0].backup = backup;
        statement
    };
    log.set_config(A, &with(7, true));
    assert_eq!((log.group(1).weight, log.group(1).backup), (7, false));
    log.set_config(B, &with(5, true));
    assert_eq!((log.group(1).weight, log.group(1).backup), (5, true));
    assert!(log.group(1).takes_new, "backups are left to the proposer");
    log.set_config(C, &with(7, false));
    assert_eq!((log.group(1).weight, log.group(1).backup), (7, true));
}

#[test]
fn nothing_is_published_without_a_change() {
    let mut log = TestLog::new();
    let before = log.state.agreed().index;
    log.set_config(A, &config_of(&[1, 2, 3]));
    log.passed();
    log.down(&[]);
    log.given(A, &key(1), 1);
    assert_eq!(log.state.agreed().index, before);
    let published = log.state.entries.replica.agreed();
    assert!(std::sync::Arc::ptr_eq(&published, log.state.agreed()));
}

#[test]
fn the_number_of_listed_fences_is_limited() {
    let mut log = TestLog::new();
    let many = MemberConfig {
        max_entries: 10_000,
        ..config_of(&[1])
    };
    log.set_config(A, &many);
    log.set_config(B, &many);
    log.set_config(C, &many);
    log.passed();
    log.passed();
    for number in 0..1500 {
        log.given(A, &key(number), 1);
    }
    for number in 0..1500 {
        log.remove(&key(number));
    }
    assert_eq!(log.fences().len(), 1024);
    assert!(log.fences().is_sorted());
    let last = *log.fences().last().unwrap();
    log.op(A, Op::Passed(tcpffee_raft::ids::Index(last)));
    assert_eq!(log.fences().len(), 1500 - 1024);
}
