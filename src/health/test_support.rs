//! Helpers that several tests of the health checks share.

use std::time::{Duration, Instant};

use crate::config::{HealthCheck, HttpCheck, KindOfCheck, valid};

/// Returns a TCP check with this timeout, and with default values for all other settings.
pub fn tcp_check(timeout: Duration) -> HealthCheck {
    HealthCheck {
        timeout,
        ..check_with("")
    }
}

/// Returns an HTTP check that sends `GET /health` and expects status 200, after `edit` has changed
/// its settings.
pub fn http_check(timeout: Duration, edit: impl FnOnce(&mut HttpCheck)) -> HealthCheck {
    let mut check = check_with("http_target = '/health'");
    edit(http_of(&mut check));
    HealthCheck { timeout, ..check }
}

/// Returns the settings of an HTTP check's request.
pub fn http_of(check: &mut HealthCheck) -> &mut HttpCheck {
    match &mut check.kind {
        KindOfCheck::Http(http) => http,
        other => panic!("{other:?} is no HTTP check"),
    }
}

/// Parses a health check from the TOML settings in `keys`, for a group that has a TCP and a UDP
/// target.
pub fn check_with(keys: &str) -> HealthCheck {
    let config = valid(&format!(
        "ports = [1]\nudp_ports = [1]\nexpiration = 1\n[groups.0]\nportmap = '::1'\n\
         [[groups.0.healthchecks]]\n{keys}"
    ));
    config.groups[0].healthchecks[0].clone()
}

/// Waits until `holds` returns true. If that takes more than 30 seconds, panics with `what` in the
/// message.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}
