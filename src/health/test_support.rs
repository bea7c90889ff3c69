//! What several tests of the health checks need.

use std::time::{Duration, Instant};

use crate::config::{HealthCheck, HttpCheck, valid};

/// A TCP check with the defaults for everything but the timeout.
pub fn tcp_check(timeout: Duration) -> HealthCheck {
    HealthCheck {
        timeout,
        ..check_with("")
    }
}

/// A check by `GET /health` that expects 200, with some changes.
pub fn http_check(timeout: Duration, edit: impl FnOnce(&mut HttpCheck)) -> HealthCheck {
    let mut http = check_with("http_target = '/health'").http.unwrap();
    edit(&mut http);
    HealthCheck {
        http: Some(http),
        ..tcp_check(timeout)
    }
}

/// The check with these keys, in a group with a TCP and a UDP target.
pub fn check_with(keys: &str) -> HealthCheck {
    let config = valid(&format!(
        "ports = [1]\nudp_ports = [1]\nexpiration = 1\n[groups.0]\nportmap = '::1'\n\
         [[groups.0.healthchecks]]\n{keys}"
    ));
    config.groups[0].healthchecks[0].clone()
}

/// Waits until the condition holds. Panics if it does not hold within 30 s.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}
