use proptest::prelude::*;

use tcpffee_raft::ids::{Index, LogTime, NodeId};

use super::*;
use crate::config::BackupRank;
use crate::config::ServiceId;
use crate::groups::saved_groups::Label;
use crate::groups::{Status, StickId};
use crate::stick_table::replicated::ops::*;
use crate::stick_table::{ClientIp, Key};
use std::net::IpAddr;

fn ips() -> impl Strategy<Value = ClientIp> {
    let v4 = any::<[u8; 4]>().prop_map(|octets| ClientIp::new(octets.into(), 128));
    prop_oneof![v4, any::<[u8; 16]>().prop_map(ClientIp::from_octets)]
}

fn keys() -> impl Strategy<Value = Key> {
    let slice = prop::option::of(prop::collection::vec(any::<u8>(), 0..40));
    (ips(), slice).prop_map(|(ip, slice)| Key {
        ip,
        slice: slice.map(Vec::into),
    })
}

fn clients() -> impl Strategy<Value = ClientKey> {
    prop_oneof![
        keys().prop_map(ClientKey::Key),
        ips().prop_map(ClientKey::LatestOf)
    ]
}

fn numbers() -> impl Strategy<Value = u64> {
    prop_oneof![0_u64..300, any::<u64>()]
}

fn indexes() -> impl Strategy<Value = Index> {
    numbers().prop_map(Index)
}

fn group_ids() -> impl Strategy<Value = StickId> {
    any::<u32>().prop_map(StickId)
}

fn statuses() -> impl Strategy<Value = Status> {
    prop::sample::select(vec![Status::Up, Status::Draining, Status::Disabled])
}

fn member_configs() -> impl Strategy<Value = MemberConfig> {
    let full = prop::sample::select(vec![StickTableFull::Refuse, StickTableFull::Evict]);
    let groups = prop::collection::btree_map(
        group_ids(),
        (
            any::<Option<u64>>(),
            statuses(),
            any::<u32>(),
            any::<bool>(),
        ),
        0..5,
    );
    (numbers(), numbers(), full, groups).prop_map(|(expiration_ms, max_entries, full, groups)| {
        let groups = groups
            .into_iter()
            .map(|(id, (identity, status, weight, backup))| MemberGroup {
                identity,
                id,
                status,
                weight,
                backup,
                backup_rank: BackupRank(identity.map_or(0, |it| it as u8)),
            })
            .collect();
        MemberConfig {
            expiration_ms,
            service_expirations: std::sync::Arc::new(
                (0..max_entries % 3)
                    .map(|it| (ServiceId(it as u32), expiration_ms))
                    .collect(),
            ),
            max_entries,
            full,
            groups,
        }
    })
}

fn health_statuses() -> impl Strategy<Value = HealthStatus> {
    (group_ids(), statuses(), "\\PC{0,20}").prop_map(|(group, status, reason)| HealthStatus {
        group,
        status,
        reason,
    })
}

fn ops() -> impl Strategy<Value = Op> {
    let named = || (keys(), indexes());
    let active = || (keys(), indexes(), numbers().prop_map(LogTime));
    prop_oneof![
        (clients(), prop::option::of(group_ids()))
            .prop_map(|(client, group)| Op::Assign { client, group }),
        (keys(), indexes(), group_ids()).prop_map(|(key, version, to)| Op::Move {
            key,
            version,
            to
        }),
        named().prop_map(|(key, version)| Op::GiveUp { key, version }),
        named().prop_map(|(key, version)| Op::HungUp { key, version }),
        named().prop_map(|(key, version)| Op::Retain { key, version }),
        active().prop_map(|(key, version, activity)| Op::Renew {
            key,
            version,
            activity
        }),
        active().prop_map(|(key, version, activity)| Op::Release {
            key,
            version,
            activity
        }),
        keys().prop_map(|key| Op::Remove { key }),
        member_configs().prop_map(Op::SetConfig),
        (numbers(), numbers()).prop_map(|(node, boot)| Op::Unregister {
            node: NodeId(node),
            boot
        }),
        numbers().prop_map(|node| Op::Absent { node: NodeId(node) }),
        prop::collection::vec(health_statuses(), 0..4).prop_map(Op::HealthStatuses),
        indexes().prop_map(Op::Passed),
        named().prop_map(|(key, version)| Op::Returned { key, version }),
        named().prop_map(|(key, version)| Op::Unreached { key, version }),
        indexes().prop_map(Op::Checked),
        (clients(), prop::option::of(group_ids()))
            .prop_map(|(client, group)| Op::AssignUnanswered { client, group }),
        active().prop_map(|(key, version, activity)| Op::RenewUnanswered {
            key,
            version,
            activity
        }),
        active().prop_map(|(key, version, activity)| Op::Exchanged {
            key,
            version,
            activity
        }),
        claims().prop_map(|claim| Op::Claim(Box::new(claim))),
        (keys(), numbers(), numbers()).prop_map(|(key, serial, expires)| Op::Expire {
            key,
            serial,
            expires: LogTime(expires)
        }),
        (orders(), group_ids()).prop_map(|(order, number)| Op::Order { order, number }),
        (orders(), indexes()).prop_map(|(order, seen)| Op::DerivedOrder { order, seen }),
        Just(Op::Witness),
        any::<bool>().prop_map(Op::Claiming),
        any::<bool>().prop_map(Op::Starting),
        prop::collection::vec((group_ids(), labels()), 0..4).prop_map(Op::Labels),
        (group_ids(), numbers(), any::<IpAddr>(), indexes()).prop_map(|(group, host, ip, seen)| {
            let name = GroupName { group, host };
            Op::Address { name, ip, seen }
        }),
        (named(), any::<bool>()).prop_map(|((key, version), at_once)| Op::Leave {
            key,
            version,
            at_once
        }),
        (named(), group_ids()).prop_map(|((key, version), to)| Op::FailOver { key, version, to }),
        prop::collection::vec(discovered(), 0..4).prop_map(Op::Discovered),
        (any::<u32>(), numbers())
            .prop_map(|(id, hash)| Op::ServiceKeys(vec![(ServiceId(id), hash)])),
        (named(), group_ids(), any::<(u64, bool)>()).prop_map(
            |((key, _), group, (left_ms, is_repeated))| Op::Import {
                stick: ImportedStick {
                    key,
                    group,
                    left_ms
                },
                is_repeated
            }
        ),
        (named(), group_ids(), any::<bool>()).prop_map(|((key, _), group, close)| Op::Place {
            key,
            group,
            close
        }),
        (numbers(), group_ids()).prop_map(|(id, group)| Op::Ask {
            id,
            question: Question::InGroup(group)
        }),
        (numbers(), named(), group_ids(), any::<bool>()).prop_map(
            |(id, (key, _), group, close)| {
                let question = Question::Elsewhere { key, group, close };
                Op::Ask { id, question }
            }
        ),
        (numbers(), numbers()).prop_map(|(id, connections)| Op::Answer { id, connections }),
    ]
}

fn discovered() -> impl Strategy<Value = Discovered> {
    let parts = (any::<u32>(), any::<IpAddr>(), group_ids(), any::<bool>());
    parts.prop_map(|(service, ip, group, is_listed)| Discovered {
        service: ServiceId(service),
        ip,
        group,
        is_listed,
    })
}

fn labels() -> impl Strategy<Value = Label> {
    let parts = (group_ids(), prop::option::of(numbers()), numbers());
    parts.prop_map(|(number, name, targets)| Label {
        number: number.as_number(),
        name,
        targets,
    })
}

fn claims() -> impl Strategy<Value = Claim> {
    let visits = prop::sample::select(Visits::ALL.to_vec());
    let maybe = || prop::option::of(numbers());
    let parts = (keys(), group_ids(), visits, maybe(), numbers(), maybe());
    parts.prop_map(|(key, group, visits, idle_ms, first_unseen, since)| Claim {
        key,
        group,
        visits,
        idle_ms,
        first_unseen,
        majority_since: since.map(LogTime),
    })
}

fn orders() -> impl Strategy<Value = GroupOrder> {
    let maybe = || prop::option::of(statuses());
    (numbers(), maybe(), maybe(), any::<bool>()).prop_map(|(group, status, kept, is_hold)| {
        GroupOrder {
            is_hold,
            group,
            status,
            kept,
        }
    })
}

fn batches() -> impl Strategy<Value = Batch> {
    let ops = prop::collection::vec(ops(), 0..12);
    (numbers(), numbers(), ops).prop_map(|(from, boot, ops)| Batch {
        from: NodeId(from),
        boot,
        ops,
    })
}

fn outcomes() -> impl Strategy<Value = Outcome> {
    let slice = prop::option::of(prop::collection::vec(any::<u8>(), 0..20));
    let given = (slice, group_ids(), indexes(), numbers(), any::<[bool; 2]>());
    prop_oneof![
        Just(Outcome::Done),
        Just(Outcome::Stale),
        Just(Outcome::NotUp),
        Just(Outcome::Full),
        Just(Outcome::Fenced),
        given.prop_map(|(slice, group, version, expires, [created, provisional])| {
            Outcome::Entry(AssignedEntry {
                slice: slice.map(Vec::into),
                group,
                version,
                expires: LogTime(expires),
                created,
                provisional,
            })
        }),
    ]
}

proptest! {
    #[test]
    fn a_batch_is_read_as_written_and_no_part_of_it_is_one(batch in batches()) {
        let bytes = encode(&batch);
        prop_assert_eq!(Batch::decode(&bytes), Ok(batch.clone()));
        for length in 0..bytes.len() {
            prop_assert!(Batch::decode(&bytes[..length]).is_err(), "of {} bytes", length);
        }
        let longer = [&bytes[..], &[0]].concat();
        prop_assert_eq!(Batch::decode(&longer), Err(Malformed::Trailing(1)));
    }

    #[test]
    fn a_result_is_read_as_written_and_no_part_of_it_is_one(
        index in indexes(),
        outcomes in prop::collection::vec(outcomes(), 0..12),
    ) {
        let result = BatchResult { index, outcomes };
        let bytes = result.encode();
        prop_assert_eq!(BatchResult::decode(&bytes), Ok(result.clone()));
        for length in 0..bytes.len() {
            prop_assert!(BatchResult::decode(&bytes[..length]).is_err(), "of {} bytes", length);
        }
    }

    #[test]
    fn any_bytes_can_be_read(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = Batch::decode(&bytes);
        let _ = BatchResult::decode(&bytes);
        let _ = Batch::decode(&[&[0; 16], &bytes[..]].concat());
    }

    #[test]
    fn a_changed_byte_does_no_harm(batch in batches(), at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut bytes = encode(&batch).to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let _ = Batch::decode(&bytes);
    }
}

/// Each line of the file has an operation as release 0.3.0 has encoded it, in hexadecimal, and the
/// operation's `Debug` text. A round trip alone would not notice two fields that have changed places.
#[test]
fn every_kind_of_operation_keeps_its_released_bytes() {
    let mut kinds = Vec::new();
    for line in include_str!("released_ops.txt").lines() {
        let (hex, text) = line.split_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes = Vec::from_iter((0..hex.len()).step_by(2).map(byte));
        let op: Op = Compact::decode(&bytes).unwrap();
        assert_eq!(format!("{op:?}"), text);
        assert_eq!(Compact::encode(&op), bytes);
        kinds.push(bytes[0]);
    }
    assert_eq!(kinds, Vec::from_iter(0..40));
}

#[test]
fn more_operations_than_a_batch_may_have_are_refused() {
    let batch = |ops| Batch {
        from: NodeId(1),
        boot: 1,
        ops: vec![Op::Passed(Index(1)); ops],
    };
    assert!(Batch::decode(&encode(&batch(MAX_OPS))).is_ok());
    let beyond = Batch::decode(&encode(&batch(MAX_OPS + 1)));
    assert_eq!(beyond, Err(Malformed::TooLong(MAX_OPS as u64 + 1)));
}

#[test]
fn a_long_reason_is_cut_at_a_character() {
    let health = HealthStatus {
        group: StickId(1),
        status: Status::Disabled,
        reason: "é".repeat(MAX_REASON_BYTES),
    };
    let mut out = Vec::new();
    Compact::put(&mut out, &health);
    let read: HealthStatus = Compact::decode(&out).unwrap();
    assert_eq!(read.reason, "é".repeat(MAX_REASON_BYTES / 2));
}

#[test]
fn a_slice_longer_than_a_key_has_is_refused() {
    let key = |bytes| Key {
        ip: ClientIp::from_octets([7; 16]),
        slice: Some(vec![0; bytes].into()),
    };
    let read = |bytes| {
        let mut out = Vec::new();
        put_key(&mut out, key(bytes).as_ref());
        get_key(&mut Reader::new(&out))
    };
    assert_eq!(read(4096), Ok(key(4096)));
    assert_eq!(read(4097), Err(Malformed::TooLong(4097)));
}

#[test]
fn duplicate_and_unordered_groups_are_refused() {
    let group = |id| MemberGroup {
        identity: None,
        id: StickId(id),
        status: Status::Up,
        weight: 1,
        backup: false,
        backup_rank: Default::default(),
    };
    for ids in [[1, 1], [2, 1]] {
        let mut out = Vec::new();
        let config = MemberConfig {
            groups: ids.map(group).to_vec(),
            ..MemberConfig::default()
        };
        Compact::put(&mut out, &config);
        let read: Result<MemberConfig> = Compact::decode(&out);
        assert_eq!(read, Err(Malformed::Disorder));
    }
}

#[test]
fn the_commands_of_the_largest_file_fit_into_the_log() {
    let ids =
        || (0..MAX_GROUPS as u32).map(|number| StickId(u32::MAX - MAX_GROUPS as u32 + number));
    let failing = ids().map(|id| (id, Status::Disabled, "é".repeat(MAX_REASON_BYTES)));
    let statuses = HealthStatus::for_log(failing.collect());
    assert!(statuses.iter().all(|it| it.reason.len() >= 60));
    let group = |id| MemberGroup {
        id,
        identity: Some(u64::MAX),
        status: Status::Up,
        weight: u32::MAX,
        backup: false,
        backup_rank: Default::default(),
    };
    let config = MemberConfig {
        groups: ids().map(group).collect(),
        ..MemberConfig::default()
    };
    let label = |id: StickId| {
        (
            id,
            Label {
                number: id.as_number(),
                name: Some(1),
                targets: 1,
            },
        )
    };
    let (service, ip) = (ServiceId(u32::MAX), std::net::Ipv6Addr::LOCALHOST.into());
    let discovered = |group| Discovered {
        service,
        ip,
        group,
        is_listed: true,
    };
    // Put all the large operations into one batch, which is more than any real command contains.
    let ops = vec![
        Op::HealthStatuses(statuses),
        Op::SetConfig(config),
        Op::Labels(ids().map(label).collect()),
        Op::Discovered(ids().map(discovered).collect()),
        Op::ServiceKeys(ids().map(|_| (service, 1)).collect()),
    ];
    let batch = Batch {
        from: NodeId(1),
        boot: 1,
        ops,
    };
    let bytes = encode(&batch);
    assert!(
        bytes.len() <= tcpffee_raft::settings::Settings::default().max_command_bytes,
        "{}",
        bytes.len()
    );
    assert_eq!(Batch::decode(&bytes), Ok(batch));
}
