//! Table-driven tests of the decisions about sessions. Times are in milliseconds.

use std::net::SocketAddr;
use std::time::Duration;

use rustix::io::Errno;

use super::failover::{Addresses, Affinity, Attempt, Blame, NO_PROBE, NextAddress, Retry};
use super::silence::Probed;
use super::stay::Open;
use crate::config::OnDisabled;
use crate::groups::{Status, StickId};
use crate::net::address::Endpoint;
use crate::net::fault::Fault;
use crate::net::sys::PeerState;
use crate::proxy::End;
use crate::stick_table::Standing;
use crate::util::clock::Millis;

const REFUSED: Fault = Fault::Target(Errno::CONNREFUSED);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn at(host: u8, port: u16) -> SocketAddr {
    ([192, 0, 2, host], port).into()
}

/// Returns an attempt that is at the first of `addresses` addresses, with a deadline at 5,000 ms.
fn attempt(addresses: usize) -> Attempt {
    Attempt::new(Endpoint::Ip(at(1, 20)), addresses, Millis(5_000))
}

fn addresses() -> Addresses {
    Addresses {
        next: Some(at(2, 20)),
        elsewhere: Some(at(3, 20)),
        can_probe: true,
        ..Addresses::default()
    }
}

#[test]
fn a_client_goes_to_the_next_address_unless_its_session_is_at_this_one() {
    use Affinity::{Bound, Probing, Released};
    let (free, probing) = (Affinity::None, Probing(Errno::CONNREFUSED));
    let gone = Released(at(1, 0).ip());
    let [next, elsewhere] = [2, 3].map(|host| Some(NextAddress::Connect(at(host, 20))));
    let probe = Some(NextAddress::Probe(at(1, 21)));
    for case @ (affinity, fault, in_use, can_probe, expected, afterwards) in [
        (free, REFUSED, None, true, next, free),
        (free, Fault::NoPort(None), None, true, next, free),
        (free, Fault::Local(Errno::MFILE), None, true, None, free),
        (gone, REFUSED, Some(21), true, next, gone),
        (Bound, REFUSED, None, true, elsewhere, gone),
        (Bound, REFUSED, Some(20), true, elsewhere, gone),
        (Bound, REFUSED, Some(21), true, probe, probing),
        (probing, REFUSED, Some(21), true, elsewhere, gone),
        (Bound, REFUSED, Some(21), false, None, Bound),
        (Bound, REFUSED, Some(NO_PROBE), true, None, Bound),
        (Bound, Fault::NoPort(None), Some(21), true, None, Bound),
    ] {
        let mut attempt = Attempt {
            affinity,
            ..attempt(3)
        };
        let known = Addresses {
            in_use: in_use.map(|port| at(1, port)),
            can_probe,
            ..addresses()
        };
        let decided = attempt.after_failure(fault, &known, Millis(0));
        assert_eq!(
            (decided, attempt.affinity),
            (expected, afterwards),
            "{case:?}"
        );
    }
}

#[test]
fn no_address_is_tried_after_the_last_one_or_the_deadline() {
    for (count, now, goes_on) in [(2, 4_999, true), (1, 0, false), (2, 5_000, false)] {
        let next = attempt(count).after_failure(REFUSED, &addresses(), Millis(now));
        assert_eq!(next.is_some(), goes_on, "{count} addresses at {now}");
    }
}

#[test]
fn an_address_is_avoided_only_if_it_fails_for_all_clients() {
    let source = Fault::Source(at(9, 0).ip(), Errno::INVAL);
    for case @ (fault, is_transparent, has_several_sources, is_avoided) in [
        (REFUSED, true, true, true),
        (Fault::NoPort(None), false, false, true),
        (Fault::NoPort(None), true, false, false),
        (Fault::NoPort(None), false, true, false),
        (source, false, true, true),
        (source, true, false, false),
    ] {
        let known = Addresses {
            is_transparent,
            has_several_sources,
            ..addresses()
        };
        let mut attempt = attempt(2);
        attempt.after_failure(fault, &known, Millis(0));
        assert_eq!(!attempt.failed.is_empty(), is_avoided, "{case:?}");
    }
}

#[test]
fn faults_of_this_host_do_not_count_against_the_target() {
    let source = Fault::Source(at(9, 0).ip(), Errno::INVAL);
    let refused = Blame::Target(Errno::CONNREFUSED, End::ConnectFailed);
    let late = Blame::Target(Errno::TIMEDOUT, End::ConnectTimeout);
    let full = Errno::MFILE;
    for case @ (fault, one_refused, is_transparent, expected) in [
        (REFUSED, false, false, refused),
        (Fault::Target(Errno::TIMEDOUT), true, false, late),
        (Fault::NoPort(None), false, false, Blame::NoPort(None)),
        (Fault::NoPort(None), true, false, refused),
        (source, false, false, Blame::Source),
        (source, false, true, Blame::ClientAddress),
        (source, true, true, refused),
        (Fault::Local(full), true, false, Blame::Host(full)),
    ] {
        let mut attempt = attempt(1);
        attempt.refused = one_refused.then_some(Errno::CONNREFUSED);
        assert_eq!(attempt.blame(fault, is_transparent), expected, "{case:?}");
    }
}

#[test]
fn an_address_gets_its_share_of_the_time_and_a_dead_host_less() {
    for case @ (count, dead_at, expected) in [
        (1, None, 5_000),
        (4, None, 2_000),
        (1, Some(9_000), 5_000),
        (1, Some(3_000), 3_000),
        (1, Some(0), 2_250),
        (4, Some(0), 2_000),
    ] {
        let deadline = attempt(count).address_deadline(dead_at.map(Millis), Millis(1_000));
        assert_eq!(deadline, Millis(expected), "{case:?}");
    }
}

#[test]
fn retries_slow_down_and_end_with_the_first_deadline() {
    let first = Retry::after(None, StickId(0), &attempt(1), Millis(0));
    for (now, expected) in [
        (0, Some(100)),
        (600, Some(900)),
        (3_000, Some(4_000)),
        (4_500, Some(4_900)),
        (4_801, None),
    ] {
        let later = Attempt {
            deadline: Millis(99_000),
            ..attempt(1)
        };
        let retry = Retry::after(Some(&first), StickId(0), &later, Millis(now));
        let next = retry.next_try(End::ConnectFailed, None, Millis(now));
        assert_eq!(next, expected.map(Millis), "at {now}");
    }
    assert_eq!(first.next_try(End::NotTransparent, None, Millis(0)), None);
    let spread = |port| first.next_try(End::ConnectFailed, Some(port), Millis(0));
    assert!((1..9).any(|port| spread(port) != spread(0)));
}

/// Returns a session that was connected at 1,000 ms, in a group with neither
/// `on_disabled = "reset"` nor `drain_timeout`.
fn open(status: Status) -> Open {
    Open {
        connected: Millis(1_000),
        status,
        on_disabled: OnDisabled::Keep,
        drain_timeout: None,
        draining_since: None,
        was_disabled: false,
        standing: Standing::Valid,
    }
}

#[test]
fn a_disable_resets_connections_however_late_it_is_known() {
    let (reset, asks_again) = (Err(End::GroupDisabled), Ok(Some(Millis(2_500))));
    for (status, was_disabled, standing, expected) in [
        (Status::Up, false, Standing::Valid, Ok(None)),
        (Status::Draining, false, Standing::Valid, Ok(None)),
        (Status::Disabled, false, Standing::Valid, reset),
        (Status::Up, true, Standing::Valid, reset),
        (Status::Up, false, Standing::Moved, reset),
        (Status::Up, false, Standing::Lost, asks_again),
        (Status::Up, false, Standing::Unknown, asks_again),
    ] {
        let mut open = open(status);
        (open.was_disabled, open.standing) = (was_disabled, standing);
        assert_eq!(open.judge(Millis(2_000)), Ok(None), "{open:?}");
        open.on_disabled = OnDisabled::Reset;
        assert_eq!(open.judge(Millis(2_000)), expected, "{open:?}");
    }
}

#[test]
fn drain_timeout_counts_from_the_drain_or_from_a_later_connect() {
    use Status::{Disabled, Draining, Up};
    let (ends, due) = (Err(End::DrainTimeout), |at| Ok(Some(Millis(at))));
    for (status, draining_since, now, expected) in [
        (Draining, Some(2_000), 4_999, due(5_000)),
        (Draining, Some(2_000), 5_000, ends),
        (Draining, Some(1), 3_999, due(4_000)),
        (Draining, Some(1), 4_000, ends),
        (Disabled, Some(2_000), 9_000, Ok(None)),
        (Up, None, 9_000, Ok(None)),
    ] {
        let mut open = open(status);
        open.draining_since = draining_since.map(Millis);
        assert_eq!(open.judge(Millis(now)), Ok(None), "{open:?}");
        open.drain_timeout = Some(ms(3_000));
        assert_eq!(open.judge(Millis(now)), expected, "{open:?} at {now}");
    }
}

#[test]
fn a_server_is_silent_when_it_has_missed_two_probes() {
    // In all cases, probing began at 60,000 ms.
    for (now, silent, unanswered, has_unacknowledged, is_unreachable, expected) in [
        (60_000, 50_000, 1, false, true, (false, 61_250)),
        (61_250, 51_250, 2, false, false, (true, 61_500)),
        (61_250, 250, 0, false, true, (false, 63_250)),
        (70_000, 1_900, 1, false, true, (false, 70_350)),
        (70_000, 9_000, 0, true, false, (false, 70_250)),
        (70_000, 9_000, 0, true, true, (true, 70_250)),
    ] {
        let server = PeerState {
            has_unacknowledged,
            unanswered,
            silent: ms(silent),
        };
        let probed = Probed {
            since: Millis(60_000),
            server,
            has_closed: false,
            is_unreachable,
        };
        let (is_silent, next) = probed.judge(Millis(now));
        assert_eq!((is_silent, next.0), expected, "{probed:?} at {now}");
        let closed = Probed {
            has_closed: true,
            ..probed
        };
        assert!(closed.judge(Millis(now)).0, "{closed:?} at {now}");
    }
}
