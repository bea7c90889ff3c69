//! Reports unknown configuration keys and environment variables, and suggests what was probably
//! meant.

use super::choices::{nearest, normalized};
use super::problems::Fault;
use super::reference::{KEYS, names_below, pattern_below};
use super::table::Table;
use super::variables::VARIABLES;

/// The maximum number of names in one "did you mean" suggestion.
const MAX_SUGGESTED: usize = 3;

/// Names that other programs use for tcpffee's settings, for "did you mean" suggestions. The rows
/// are grouped by the table in which the names may appear.
const FOREIGN_NAMES: [(&str, &[ForeignNames]); 4] = [
    ("", AT_TOP),
    ("groups.N", IN_GROUP),
    ("groups.N.healthchecks[]", IN_CHECK),
    ("peers[]", IN_PEER),
];

/// Foreign names separated by spaces, and the tcpffee keys to suggest. A suggested key that belongs
/// in another table has its full path.
type ForeignNames = (&'static str, &'static [&'static str]);

const AT_TOP: &[ForeignNames] = &[
    (
        "address addr bind bind_address host hostname interface ip listen_addr listen_address",
        &["bind_addr"],
    ),
    (
        "frontend frontends listen listener listeners",
        &["ports", "bind_addr"],
    ),
    (
        "backend backends pool pools server target targets upstream upstreams",
        &["servers", "groups"],
    ),
    ("bindv6only ipv6only v6only", &["ipv6_only"]),
    ("portmap proxy_pass", &["groups.N.portmap"]),
    (
        "check checks health health_check health_checks healthcheck",
        &["healthchecks"],
    ),
    ("timeout timeouts", &["connect_timeout", "idle_timeout"]),
    (
        "algorithm lb lb_method lb_policy method policy scheduler strategy",
        &["balance"],
    ),
    (
        "connections maxconn worker_connections",
        &["max_connections"],
    ),
    (
        "nbthread threads worker_processes worker_threads",
        &["workers"],
    ),
    (
        "admin api dashboard http metrics prometheus statistics stats",
        &["stats_bind_socket"],
    ),
    (
        "allowed_hosts host_names hosts server_name server_names",
        &["stats_hosts"],
    ),
    ("cluster members nodes replicas seeds", &["peers"]),
    (
        "affinity expire expires persistence session_timeout stick stickiness ttl",
        &["expiration"],
    ),
    (
        "debug log_level logging loglevel rust_log verbosity",
        &["log"],
    ),
    ("whitelist", &["allow"]),
    ("blacklist block blocklist", &["deny"]),
    (
        "proxy_protocol",
        &["accept_proxy_from", "groups.N.send_proxy"],
    ),
    ("password psk secret", &["peer_secret_file"]),
];

const IN_GROUP: &[ForeignNames] = &[
    (
        "addr address addresses backend backends destination endpoint host hostname hosts ip \
         port ports server servers target targets upstream url",
        &["portmap"],
    ),
    ("check checks health healthcheck", &["healthchecks"]),
    ("connections limit maxconn", &["max_connections"]),
    ("down enabled maintenance", &["disabled"]),
    ("proxy_protocol", &["send_proxy"]),
    ("ratio share", &["weight"]),
    ("timeout", &["connect_timeout", "idle_timeout"]),
];

const IN_CHECK: &[ForeignNames] = &[
    (
        "endpoint path request target type uri url",
        &["http_target"],
    ),
    ("code expected_status status status_code", &["http_status"]),
    ("expect", &["steps", "http_status"]),
    ("expect_regex send", &["steps"]),
    ("https ssl", &["tls"]),
    ("server_name sni", &["tls_name"]),
    ("failures max_fails retries unhealthy_threshold", &["fall"]),
    ("healthy_threshold passes successes", &["rise"]),
    ("on_fail on_failure", &["fall_action"]),
    ("delay every frequency inter period", &["interval"]),
];

const IN_PEER: &[ForeignNames] = &[
    ("addr address ip name", &["host"]),
    ("id mac node node_id", &["mac_address"]),
    ("port", &["ports"]),
];

/// Reports every unknown key in `table` and in its nested tables. `pattern` is the table's generic
/// path, such as `groups.N`, and is empty for the top level.
pub(super) fn report_unknown_keys(table: &Table<'_>, pattern: &str) {
    let known = names_below(pattern);
    if known.is_empty() {
        return; // the table has arbitrary keys, such as the ports in `portmap`
    }
    for (name, entry) in table.entries() {
        // The placeholder "N", as in `groups.N`, matches any name, because the operator chooses the
        // names of groups and services.
        let Some(found) = known.iter().find(|&&known| known == name || known == "N") else {
            if pattern == "services.N" && name != "services" && names_below("").contains(&name) {
                entry.error_at_key(
                    "this is one value for the whole process, not for a service; set it at the top of the file",
                );
                continue;
            }
            // Skip the search for a suggestion if the report is full, because the problem will only
            // be counted.
            let is_shown = !table.report.is_full();
            entry.fault_at_key(Fault::Unknown {
                what: "key",
                suggestion: is_shown.then(|| suggested_key(name, pattern)).flatten(),
                known: known.clone(),
            });
            continue;
        };
        let value = entry.value.get_ref();
        if !value.is_table() && !value.is_array() {
            continue;
        }
        let pattern = pattern_below(pattern, found);
        if let Some(table) = entry.as_table() {
            report_unknown_keys(&table, &pattern);
        }
        let pattern = format!("{pattern}[]");
        if value.is_array() && !names_below(&pattern).is_empty() {
            let tables = entry.elements().into_iter().flatten();
            for table in tables.filter_map(|element| element.as_table()) {
                report_unknown_keys(&table, &pattern);
            }
        }
    }
}

/// Returns the fault to report for an unknown environment variable, or `None` if `name` is a known
/// variable.
pub(super) fn unknown_variable(name: &str) -> Option<Fault> {
    let known: Vec<&str> = VARIABLES.iter().map(|variable| variable.name).collect();
    (!known.contains(&name)).then(|| Fault::Unknown {
        what: "variable",
        suggestion: suggested_variable(name, &known),
        known,
    })
}

/// Suggests what the unknown key `name` in `table` was meant to be, formatted as `"a"` or
/// `"a" or "b"`. Returns `None` if nothing is similar.
fn suggested_key(name: &str, table: &str) -> Option<String> {
    let here = names_below(table);
    let plain = normalized(name);
    if let Some(known) = here.iter().find(|known| normalized(known) == plain) {
        return Some(quoted(&[known]));
    }
    let like = if table == "services.N" { "" } else { table };
    let of_table = FOREIGN_NAMES.iter().filter(|(of, _)| *of == like);
    let mut usual = of_table.flat_map(|(_, rows)| *rows);
    if let Some((_, keys)) = usual.find(|(names, _)| names.split(' ').any(|it| it == plain)) {
        return Some(quoted(keys));
    }
    if let Some(near) = nearest(name, here.iter().copied()) {
        return Some(quoted(&[near]));
    }
    if let (true, Some(variable)) = (table.is_empty(), variable_for_key(&plain)) {
        return Some(format!("the environment variable {variable}"));
    }
    if let Some(found) = key_of_other_table(name, |known| normalized(known) == plain) {
        return Some(found);
    }
    let similar = names_with_part(&plain, &here);
    if !similar.is_empty() {
        return Some(quoted(&similar));
    }
    let near = nearest(name, KEYS.iter().map(|key| key.name()))?;
    key_of_other_table(name, |known| known == near)
}

/// Returns the environment variable to suggest for an unknown key, such as `TCPFFEE_PID_PATH` for
/// `pid_path`.
fn variable_for_key(plain: &str) -> Option<&'static str> {
    let mut names = VARIABLES.iter().map(|variable| variable.name);
    names.find(|name| {
        let name = normalized(name);
        name == plain || name.strip_prefix("tcpffee_") == Some(plain)
    })
}

fn suggested_variable(name: &str, known: &[&str]) -> Option<String> {
    if let Some(near) = nearest(name, known.iter().copied()) {
        return Some(quoted(&[near]));
    }
    let plain = normalized(name);
    let similar = names_with_part(plain.trim_prefix("tcpffee_"), known);
    (!similar.is_empty()).then(|| quoted(&similar))
}

/// Suggests a key from another table whose name satisfies `is_meant`. The operator has probably put
/// the key under the wrong table header.
fn key_of_other_table(name: &str, is_meant: impl Fn(&str) -> bool) -> Option<String> {
    let found = KEYS.iter().find(|key| is_meant(key.name()))?;
    let is_at_top = found.name() == found.pattern;
    Some(
        match is_at_top && normalized(found.pattern) == normalized(name) {
            true => format!(
                "\"{}\" at the top of the file, before the first [table]",
                found.pattern
            ),
            false => quoted(&[found.pattern]),
        },
    )
}

/// Returns a few known names that contain `plain`, or that `plain` contains. Names that begin with
/// `plain` come first, and shorter names before longer ones.
fn names_with_part<'k>(plain: &str, known: &[&'k str]) -> Vec<&'k str> {
    const SHORTEST_PART: usize = 3;
    let has_word = |text: &str, part: &str| {
        let found = text.match_indices(part);
        let mut starts = found.map(|(at, _)| at == 0 || text[..at].ends_with('_'));
        part.len() >= SHORTEST_PART && starts.any(|is_start| is_start)
    };
    let mut found: Vec<(bool, usize, &str)> = known
        .iter()
        .map(|&name| (normalized(name), name))
        .filter(|(other, _)| has_word(other, plain) || has_word(plain, other))
        .map(|(other, name)| (!other.starts_with(plain), other.len(), name))
        .collect();
    found.sort_unstable();
    found.truncate(MAX_SUGGESTED);
    found.into_iter().map(|(_, _, name)| name).collect()
}

fn quoted(names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("\"{name}\"")).collect();
    match quoted.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} or {last}", others.join(", ")),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_names_lead_to_existing_keys() {
        let rows = FOREIGN_NAMES.map(|(table, rows)| rows.iter().map(move |row| (table, row)));
        for (table, (names, keys)) in rows.into_iter().flatten() {
            let here = names_below(table);
            for key in *keys {
                let is_known =
                    here.contains(key) || KEYS.iter().any(|row| row.pattern.starts_with(key));
                assert!(is_known, "{key} in {table:?}");
            }
            for name in names.split(' ') {
                assert!(!here.contains(&name), "{name} is a key of {table:?}");
                assert_eq!(name, normalized(name));
            }
        }
    }

    #[test]
    fn keys_are_found_by_the_names_that_people_try() {
        for (table, name, expected) in [
            ("", "bind", "\"bind_addr\""),
            ("", "Bind-Addr", "\"bind_addr\""),
            ("", "port", "\"ports\""),
            ("", "listen", "\"ports\" or \"bind_addr\""),
            ("", "backends", "\"servers\" or \"groups\""),
            ("", "server", "\"servers\" or \"groups\""),
            ("", "timeout", "\"connect_timeout\" or \"idle_timeout\""),
            ("", "keepalive", "\"tcp_keepalive\""),
            ("", "backlog", "\"listen_backlog\""),
            (
                "",
                "max_conn",
                "\"max_connections\" or \"max_connections_per_client\"",
            ),
            ("", "expiration_seconds", "\"expiration\""),
            ("", "backup", "\"groups.N.backup\""),
            ("", "log_level", "\"log\""),
            ("", "key_type", "the environment variable TCPFFEE_KEY_TYPE"),
            ("groups.N", "server", "\"portmap\""),
            (
                "groups.N",
                "expiration",
                "\"expiration\" at the top of the file, before the first [table]",
            ),
            (
                "groups.N",
                "interval",
                "\"groups.N.healthchecks[].interval\"",
            ),
            ("groups.N.healthchecks[]", "path", "\"http_target\""),
            ("groups.N.healthchecks[]", "action", "\"fall_action\""),
            ("groups.N.healthchecks[]", "headers", "\"http_headers\""),
            ("peers[]", "mac", "\"mac_address\""),
        ] {
            assert_eq!(
                suggested_key(name, table).as_deref(),
                Some(expected),
                "{name} in {table:?}"
            );
        }
        assert_eq!(suggested_key("colour", "groups.N"), None);
        assert_eq!(suggested_key("", ""), None);
    }

    #[test]
    fn variables_are_found_by_a_part_of_their_name() {
        let known = ["TCPFFEE_PID_PATH", "TCPFFEE_MAC_ADDRESS", "RUST_LOG"];
        let found = |name| suggested_variable(name, &known);
        assert_eq!(found("TCPFFEE_LOG").as_deref(), Some("\"RUST_LOG\""));
        assert_eq!(
            found("TCPFFEE_MAC").as_deref(),
            Some("\"TCPFFEE_MAC_ADDRESS\"")
        );
        assert_eq!(found("TCPFFEE_COLOUR"), None);
    }
}
