//! Identifies a health check by a hash of its definition. The hash stays the same across reloads
//! and restarts, and is the same on every node.

use std::fmt::{self, Write};

use crate::config::{CheckHeader, HealthCheck, HttpCheck, KindOfCheck, Protocol, TlsCheck};
use crate::groups::StickId;
use crate::util::stable_hash;

/// The id of a health check: a hash of its definition. It is displayed as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CheckId(pub u64);

impl CheckId {
    /// Returns the id of a check, which depends on every setting of the check, but not on the
    /// content of certificate files.
    ///
    /// Saved states and the health-check votes of nodes with other versions rely on this hash. So a
    /// newly added setting must not change the hash while the setting has its default value.
    pub fn of(check: &HealthCheck) -> CheckId {
        let HealthCheck {
            fall,
            rise,
            fall_action,
            interval,
            timeout,
            port: _,
            send_proxy: _,
            protocol: _,
            steps: _,
            kind: _,
            tls: _,
        } = check;
        let mut text = probe_text(check);
        put(&mut text, "fall", fall);
        put(&mut text, "rise", rise.number());
        put(&mut text, "fall_action", format_args!("{fall_action:?}"));
        put(&mut text, "interval_ns", interval.as_nanos());
        put(&mut text, "timeout_ns", timeout.as_nanos());
        CheckId(stable_hash(&text))
    }
}

impl fmt::Display for CheckId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Identifies one check of one group. The same check on two groups has two different keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CheckKey {
    /// The stick id of the checked group.
    pub(crate) group: StickId,
    /// The hash of the check's definition.
    pub check: CheckId,
}

impl CheckKey {
    /// Returns the key of another check of the same group.
    pub(super) fn with(self, check: CheckId) -> CheckKey {
        CheckKey { check, ..self }
    }
}

/// A hash of the settings that decide what a check sends and expects. Checks that differ only in
/// `rise`, `fall`, `interval`, `timeout` or `fall_action` have the same `ProbeId`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeId(u64);

impl ProbeId {
    /// Returns the hash of the settings that decide what `check` sends and expects.
    pub fn of(check: &HealthCheck) -> ProbeId {
        ProbeId(stable_hash(&probe_text(check)))
    }
}

fn probe_text(check: &HealthCheck) -> String {
    let mut text = String::new();
    put(&mut text, "port", format_args!("{:?}", check.port));
    // Hash the PROXY protocol header only if the check sets it. A header inherited from the group
    // is not part of the check.
    if let CheckHeader::Given(header) = check.send_proxy {
        put(&mut text, "send_proxy", format_args!("{header:?}"));
    }
    if check.protocol != Protocol::Tcp {
        put(&mut text, "protocol", check.protocol);
    }
    for step in &check.steps {
        let (key, bytes) = step.key_and_bytes();
        put(&mut text, key, bytes.escape_ascii());
    }
    let tls = &check.tls;
    match &check.kind {
        KindOfCheck::Tcp if tls.is_on => {
            let settings = (tls.verify, &tls.name, &tls.ca_file);
            put(&mut text, "tls", serde_json::json!(settings));
        }
        KindOfCheck::Tcp | KindOfCheck::Udp => {}
        KindOfCheck::Http(http) => put_http(&mut text, http, tls),
        KindOfCheck::Command(command) => {
            for word in [&command.program].into_iter().chain(&command.arguments) {
                put(&mut text, "command", word);
            }
        }
    }
    if let Some(path) = tls.cert_file.as_ref().filter(|_| tls.is_on) {
        put(&mut text, "tls_cert_file", path.display());
    }
    text
}

fn put_http(text: &mut String, http: &HttpCheck, tls: &TlsCheck) {
    let HttpCheck {
        target,
        method,
        headers,
        body,
        statuses,
        expect: _,
        expect_regex: _,
    } = http;
    put(text, "http_target", target);
    put(text, "http_method", method.as_str());
    for (name, value) in headers {
        put(text, "http_header", format_args!("{name}: {value}"));
    }
    if let Some(body) = body {
        put(text, "http_body", body);
    }
    put(text, "http_status", statuses);
    for pattern in http.patterns() {
        let (key, bytes) = pattern.key_and_bytes();
        put(text, key, bytes.escape_ascii());
    }
    // Leave out the content of the CA file, so that nodes whose CA certificates differ still get
    // the same check id.
    if tls.is_on {
        put(text, "http_tls_verify", tls.verify);
        if let Some(name) = &tls.name {
            put(text, "http_tls_name", name);
        }
        if let Some(path) = &tls.ca_file {
            put(text, "http_tls_ca_file", path.display());
        }
    }
}

/// Appends a line with a setting's key and value to the text that is hashed. The line includes the
/// value's length, so that two different definitions never give the same text.
fn put(text: &mut String, key: &str, value: impl fmt::Display) {
    let value = value.to_string();
    writeln!(text, "{key} {} {value}", value.len()).expect("writing to a String cannot fail");
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::{FallAction, HttpMethod, Rise};
    use crate::health::test_support::{check_with, http_check, http_of, tcp_check};

    const TIMEOUT: Duration = Duration::from_millis(2_500);

    fn http() -> HealthCheck {
        http_check(TIMEOUT, |http| {
            http.headers.insert("A".to_owned(), "b".to_owned());
        })
    }

    #[test]
    fn the_hash_is_the_same_in_every_build() {
        // These hashes must never change, because state files and nodes of other versions use them.
        assert_eq!(
            CheckId::of(&tcp_check(TIMEOUT)).to_string(),
            "5f119204204fc0f9"
        );
        assert_eq!(CheckId::of(&http()).to_string(), "88fa1d99adb114c8");
    }

    #[test]
    fn every_key_changes_the_check_and_some_change_the_probe() {
        type Edit = fn(&mut HealthCheck);
        let probe: [Edit; 6] = [
            |check| check.port = Some(80),
            |check| http_of(check).target.push('x'),
            |check| http_of(check).method = HttpMethod::Post,
            |check| http_of(check).headers.clear(),
            |check| http_of(check).body = Some(String::new()),
            |check| http_of(check).statuses = 204.into(),
        ];
        let thresholds: [Edit; 5] = [
            |check| check.fall = 4,
            |check| check.rise = Rise::After(4),
            |check| check.fall_action = FallAction::Up,
            |check| check.interval += Duration::from_millis(1),
            |check| check.timeout += Duration::from_millis(1),
        ];
        for (edits, changes_probe) in [(&probe[..], true), (&thresholds[..], false)] {
            for edit in edits {
                let mut edited = http();
                edit(&mut edited);
                assert_ne!(CheckId::of(&edited), CheckId::of(&http()), "{edited:?}");
                let has_changed = ProbeId::of(&edited) != ProbeId::of(&http());
                assert_eq!(has_changed, changes_probe, "{edited:?}");
            }
        }
    }

    #[test]
    fn protocol_steps_and_tls_change_the_probe() {
        let keys = [
            "",
            "protocol = 'udp'",
            "steps = [{ send = 'a' }]",
            "steps = [{ send = 'b' }]",
            "steps = [{ expect = 'a' }]",
            "steps = [{ expect_regex = 'a' }]",
            "steps = [{ send = 'a' }, { send = 'a' }]",
        ];
        let tls: [fn(&mut TlsCheck); 5] = [
            |_| {},
            |tls| tls.is_on = false,
            |tls| tls.verify = false,
            |tls| tls.name = Some("a".into()),
            |tls| tls.ca_file = Some("a".into()),
        ];
        let https = tls.map(|edit| {
            let mut check = http();
            check.tls.is_on = true;
            edit(&mut check.tls);
            check
        });
        let checks = keys.map(check_with);
        let ids: Vec<_> = checks.iter().chain(&https).map(ProbeId::of).collect();
        for (at, id) in ids.iter().enumerate() {
            assert!(!ids[..at].contains(id), "check {at}");
        }
    }

    #[test]
    fn a_header_set_for_the_check_changes_the_probe_and_one_of_the_group_does_not() {
        use crate::config::ProxyHeader::{V1, V2};
        let with = |send_proxy, port| HealthCheck {
            send_proxy,
            port,
            ..tcp_check(TIMEOUT)
        };
        let as_group = with(CheckHeader::AsConnections, None);
        let given = [None, Some(V1), Some(V2)].map(|header| with(CheckHeader::Given(header), None));
        for (at, one) in given.iter().enumerate() {
            assert_ne!(ProbeId::of(one), ProbeId::of(&as_group));
            for other in &given[..at] {
                assert_ne!(CheckId::of(one), CheckId::of(other));
            }
        }
        assert_eq!(as_group.header(Some(V2)), Some(V2));
        assert_eq!(
            with(CheckHeader::AsConnections, Some(80)).header(Some(V2)),
            None
        );
        assert_eq!(
            with(CheckHeader::Given(Some(V1)), Some(80)).header(None),
            Some(V1)
        );
        assert_eq!(with(CheckHeader::Given(None), None).header(Some(V2)), None);
    }
}
