//! A snapshot in which every value is different.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use crate::config::NoQuorum;
use crate::groups::Status;
use crate::health::{CheckState, Durations};
use crate::net::address::Port;
use crate::proxy::{End, GroupTraffic, OTHER_PORT, PortTraffic};
use crate::stats::api::cluster_node::{AgreedMember, AgreedState, ClusterNode, Latency};
use crate::stats::api::groups::Group;
use crate::stats::api::healthchecks::{Check, CheckKind, CheckTarget};
use crate::stats::api::overview::{Overview, Reloads, Saves, Sticks, Totals, Udp};
use crate::stats::api::process::Process;
use crate::stats::api::raft::{Conflict, Member, Raft, RaftCounts, RaftGroup, RaftRole};
use crate::stats::api::services::ServiceSummary;
use crate::stats::api::virtual_ips::VirtualIpState;
use crate::stats::metrics::{List, Snapshot};
use crate::stick_table::replicated::node::NodeCounts;
use crate::util::event_log::Timestamp;
use crate::util::histogram::Histogram;

/// A node of a cluster with two groups and a check.
pub fn snapshot() -> Snapshot {
    let mut ended_without_group = [0; End::ALL.len()];
    ended_without_group[End::NoGroup as usize] = 31;
    let port = |connections, accepted| PortTraffic {
        connections,
        accepted,
    };
    let other_groups = GroupTraffic {
        connections_total: 5,
        ..GroupTraffic::default()
    };
    let mut check_durations = Durations::default();
    check_durations.http.note(Duration::from_millis(3));
    Snapshot {
        overview: overview(),
        is_healthy: true,
        is_ready: false,
        lost_sessions: [
            ("reset_at_client", 32),
            ("reset_at_server", 33),
            ("continued", 34),
        ],
        virtual_ips: vec![VirtualIpState {
            address: "192.0.2.100".to_owned(),
            is_held: false,
            is_unheld: true,
        }],
        lists: vec![List {
            path: "/etc/tcpffee/blocked.txt".to_owned(),
            networks: 38,
            modified: Timestamp(SystemTime::UNIX_EPOCH + Duration::from_secs(39)),
        }],
        services: vec![ServiceSummary {
            name: Some("mail".to_owned()),
            groups: 35,
            groups_up: 36,
            ..Default::default()
        }],
        names: Default::default(),
        ports: BTreeMap::from([
            (Port::Tcp(80), port(3, 30)),
            (Port::Tcp(443), port(2, 20)),
            (OTHER_PORT, port(4, 40)),
        ]),
        ended_without_group,
        groups: groups(),
        other_groups,
        checks: vec![check()],
        check_durations,
        raft: Raft {
            stick_table: Some(raft_group()),
            healthchecks: None,
            node: Some(cluster_node()),
        },
    }
}

fn unix_time(seconds: f64) -> Timestamp {
    Timestamp(SystemTime::UNIX_EPOCH + Duration::from_secs_f64(seconds))
}

fn overview() -> Overview {
    Overview {
        version: "1.2.3".to_owned(),
        node: None,
        key_type: "IP".to_owned(),
        started: unix_time(1_700_000_000.5),
        uptime_seconds: 200.0,
        generation: 7,
        totals: Totals {
            connections: 9,
            max_connections: 10_000,
            accepted: 90,
            ended: BTreeMap::new(),
            bytes_in: 16,
            bytes_out: 17,
            accept_pauses: 11,
            slice_timeouts: 12,
            connect_failures: 13,
            udp: Udp {
                ports: 1,
                sessions: 901,
                unanswered: 902,
                datagrams_in: 903,
                datagrams_out: 904,
                datagrams_dropped: 905,
            },
            groups: 2,
            groups_up: 1,
            is_accepting: true,
            buffered_bytes: 4_096,
            max_buffered_bytes: 268_435_456,
            buffer_limit_reached: 15,
            clients_tracked: 18,
            client_rates_forgotten: 19,
            keys_missing: 37,
        },
        sticks: Sticks {
            entries: 41,
            max_entries: 1_000_000,
            expiration_seconds: 60.0,
            assignments: 42,
            hits: 43,
            reassignments: 44,
            moves: 45,
            expiries: 46,
            evictions: 47,
            refusals: 48,
        },
        reloads: Reloads {
            succeeded: 6,
            refused: 2,
            last: None,
            last_problems: vec!["unknown key".to_owned()],
            last_success: unix_time(1_700_000_100.25),
            in_force_since: unix_time(1_700_000_050.0),
        },
        saves: Saves {
            succeeded: 51,
            failed: 52,
            last_error: None,
            journal_records: 53,
            journal_failures: 54,
        },
        process: Process {
            pid: 60,
            log_lines_lost: 61,
            resident_bytes: 62,
            open_descriptors: 63,
            max_descriptors: 64,
            threads: 65,
            cpu_seconds: 66.5,
        },
        ..Overview::default()
    }
}

fn groups() -> Vec<Group> {
    let mut traffic = GroupTraffic {
        connections: 22,
        connections_total: 23,
        bytes_in: 25,
        bytes_out: 26,
        ..GroupTraffic::default()
    };
    traffic.ended[End::ClientReset as usize] = 24;
    traffic.connect_time.note(Duration::from_millis(2));
    traffic.session_time.note(Duration::from_secs(40));
    traffic.session_time.note(Duration::from_secs(100_000));
    let up = Group {
        id: 1,
        name: Some("b\"ir\\ch\n".to_owned()),
        status: Status::Up,
        sticks: 21,
        connections: 22,
        max_connections: Some(47),
        places_taken: Some(46),
        queued: 48,
        slow_start_seconds: Some(49),
        connect_failures: BTreeMap::from([("192.0.2.1:80".to_owned(), 27)]),
        failing: true,
        standby: Some(true),
        traffic,
        ..empty_group()
    };
    vec![up, empty_group()]
}

/// A Draining group without clients.
fn empty_group() -> Group {
    Group {
        id: 2,
        status: Status::Draining,
        ..Group::default()
    }
}

fn check() -> Check {
    let target = CheckTarget {
        target: "192.0.2.1:80".to_owned(),
        state: CheckState::Failing,
        streak: 0,
        ignored: false,
        last_result: None,
        last_error: Some("connection refused".to_owned()),
        duration_seconds: None,
        checked_seconds_ago: None,
        passed: 81,
        failed: 82,
        not_run: 83,
        history: Vec::new(),
    };
    Check {
        group: 1,
        id: "00000000000000ab".to_owned(),
        kind: CheckKind::Http,
        title: "HTTP GET /health".to_owned(),
        port: None,
        path: Some("/health".to_owned()),
        steps: Vec::new(),
        tls: None,
        interval_seconds: 5.0,
        timeout_seconds: 2.0,
        fall: 3,
        rise: 5,
        fall_action: "Draining".to_owned(),
        observation: CheckState::Failing,
        verdict: CheckState::Failing,
        votes: Vec::new(),
        targets: vec![target],
        targets_left_out: 0,
    }
}

fn cluster_node() -> ClusterNode {
    let member = AgreedMember {
        node: "02:00:00:00:00:02".to_owned(),
        host: None,
        boot: "1".to_owned(),
        present: true,
        has_session: true,
        session_ended_at: None,
    };
    let mut latency = Histogram::new(&[1_000, 10_000]);
    latency.note(Duration::from_millis(4));
    ClusterNode {
        has_lease: true,
        without_lease_seconds: None,
        stated: false,
        quorum_lost: true,
        no_quorum: NoQuorum::Assign,
        no_quorum_after_seconds: 3.0,
        barred: Some("another key type".to_owned()),
        operations_waiting: 101,
        batches_out: 102,
        records: 103,
        snapshot_held_bytes: 104,
        counts: NodeCounts {
            hits: 105,
            waits: 106,
            asks: 107,
            refusals: 108,
            alone: 109,
            yielded: 110,
            renewals: 111,
            holds: 112,
            releases: 113,
            lost: 114,
            batches: 115,
            operations: 116,
            failures: 117,
            quorum_losses: 118,
        },
        commit_latency: Latency::new(latency),
        differences: vec!["expiration".to_owned(), "weight".to_owned()],
        agreed: AgreedState {
            index: 119,
            expiration_seconds: 60.0,
            max_entries: 120,
            full: "refuse".to_owned(),
            groups_total: 121,
            groups_taking_new: 122,
            groups: Vec::new(),
            groups_left_out: 121,
            members: vec![member],
            fences: 123,
        },
    }
}

fn raft_group() -> RaftGroup {
    let member = |number: u8, lag: Option<u64>| Member {
        node: format!("02:00:00:00:00:{number:02x}"),
        host: None,
        own: number == 1,
        belongs: true,
        votes: true,
        connected: number == 1,
        hung: false,
        matched: None,
        applied: None,
        lag,
        flow: None,
        snapshot_bytes: lag.map(|_| 76),
        silent_seconds: lag.map(|_| 0.25),
        life: None,
        version: None,
        links: Vec::new(),
        conflict: None,
    };
    let conflict = Conflict {
        node: "02:00:00:00:00:02".to_owned(),
        host: None,
        reason: "another secret".to_owned(),
    };
    RaftGroup {
        cluster: Some("c".to_owned()),
        forming: String::new(),
        role: RaftRole::Leader,
        term: 71,
        leader: Some("02:00:00:00:00:01".to_owned()),
        leader_changes: 77,
        life: String::new(),
        commit: 72,
        applied: 73,
        persisted: 80,
        first: 1,
        last: 80,
        log_entries: 78,
        log_bytes: 74,
        time_seconds: 0.0,
        version: 3,
        snapshot: Some(70),
        snapshot_bytes: Some(79),
        has_lease: false,
        takes_part: false,
        trouble: Some("a disk".to_owned()),
        proposals_waiting: 84,
        proposals_at_leader: 85,
        counts: RaftCounts {
            elections_won: 86,
            syncs: 87,
            entries_applied: 88,
            snapshots_taken: 89,
            snapshots_failed: 91,
            snapshots_restored: 92,
            proposed: 93,
            unanswered: 94,
            ..RaftCounts::default()
        },
        conflicts: vec![conflict],
        members: vec![member(1, None), member(2, Some(75))],
    }
}

/// The same node, with names for its first group and for its peer.
pub fn named_snapshot() -> Snapshot {
    let group = vec![("name", "birch".to_owned()), ("service", "mail".to_owned())];
    let peer = vec![("host", "b.example".to_owned())];
    Snapshot {
        names: [
            ("1".to_owned(), group),
            ("02:00:00:00:00:02".to_owned(), peer),
        ]
        .into(),
        ..snapshot()
    }
}
