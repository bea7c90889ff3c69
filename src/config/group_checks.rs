//! Validates the settings of a group that depend on each other, or on the settings of its service.

use std::collections::{BTreeMap, HashMap};

use super::addresses::{TargetAddr, canonical, plain_name};
use super::checked_targets::checked_targets;
use super::choices::{CheckHeader, FallAction, HttpMethod, Protocol, ProxyHeader};
use super::client_key::{ClientKey, ClientPattern};
use super::group_settings::{GroupSettings, Origin};
use super::healthchecks::{HealthCheck, KindOfCheck, TlsCheck};
use super::settings::ProcessSettings;
use super::steps::Step;
use super::table::{Entry, Table};

const MYSQL_PORT: u16 = 3306;

/// Warns if an earlier group of the service has the same name. `paths` maps the names seen so far
/// to their groups' paths, and this group is added to it.
pub(super) fn warn_of_same_name(
    table: &Table<'_>,
    group: &GroupSettings,
    paths: &mut BTreeMap<String, String>,
) {
    let Some(name) = &group.name else {
        return;
    };
    let path = match group.origin {
        Origin::Numbered => format!("groups.{}", group.id),
        _ => format!("groups.{name}"),
    };
    if let (Some(other), Some(entry)) = (paths.get(name), table.get("name")) {
        entry.warn(format!("{other} has the same name"));
    }
    paths.entry(name.clone()).or_insert(path);
}

/// Warns if the service seems to list the same server twice by mistake. That is assumed if only one
/// of the two groups is drained or disabled, or if one of them comes from `servers`. Groups that
/// are reserved for different `clients` are not reported.
///
/// `places` maps the first and last target of each group to the group's index in `earlier`.
pub(super) fn warn_of_same_server(
    entry: &Entry<'_>,
    group: &GroupSettings,
    earlier: &[GroupSettings],
    places: &mut HashMap<[String; 2], usize>,
) {
    let plain = |target: &TargetAddr| match target {
        TargetAddr::Socket(address) => canonical(*address).to_string(),
        TargetAddr::Name { host, port } => format!("{}:{port}", plain_name(host)),
        TargetAddr::Unix(path) => path.to_string(),
    };
    let targets = || group.targets.firsts().chain(group.udp_targets.firsts());
    let Some((first, last)) = targets().next().zip(targets().next_back()) else {
        return;
    };
    let place = *places
        .entry([first, last].map(plain))
        .or_insert(earlier.len());
    let Some(other) = earlier.get(place).filter(|it| it.clients == group.clients) else {
        return;
    };
    let is_out = |it: &GroupSettings| it.drain || it.disabled;
    if is_out(group) != is_out(other) {
        entry.warn(format!("{} has the same server, and only one of the two is drained or disabled, so the server still gets new clients; list it once", other.path()));
    } else if [group.origin, other.origin].contains(&Origin::Listed) {
        entry.warn(format!(
            "{} has the same server, which therefore gets twice its share; list it once",
            other.path()
        ));
    }
}

/// Reports conflicts among the settings of one group. `checks` holds the TOML tables of the group's
/// health checks.
pub(super) fn check_group(
    (service, table): (&Table<'_>, &Table<'_>),
    checks: &[Table<'_>],
    process: &ProcessSettings,
    key: &ClientKey,
    group: &GroupSettings,
) {
    if let (Some(all), Some(own), Some(entry)) = (
        process.max_connections,
        group.max_connections,
        table.get("max_connections"),
    ) && own > all as u64
    {
        entry.warn(format!(
            "never reached: all groups together have at most {all} connections (max_connections)"
        ));
    }
    if let Some(entry) = table.get("send_proxy")
        && group.header_for_udp() == Some(ProxyHeader::V1)
    {
        entry.reject_for(
            "\"v2\" or \"off\": the group has UDP targets, and version 1 is only for TCP",
        );
    }
    let mut patterns = group.clients.iter();
    if let Some(pattern) = patterns.find(|it| matches!(it, ClientPattern::Key(_)))
        && let Some(entry) = table.get("clients").filter(|_| key.message.is_none())
    {
        entry.error(format!(
            "\"{pattern}\" is no network, and the key \"{key}\" has no text to compare it with; \
             list networks, or set key"
        ));
    }
    if let Some(entry) = table
        .get("clients")
        .filter(|_| key.is_everybody() && group.service.sticky)
    {
        entry.warn(
            "these clients are no part of \"everybody\", so two servers can be active at once",
        );
    }
    udp_header(table, group);
    unix_socket(table, checks, group);
    if let Some(entry) = table.get("healthchecks").or(service.get("healthchecks")) {
        healthchecks(&entry, checks, group);
    }
}

/// Warns if `send_proxy_udp` has no effect. Also warns if it is unset although UDP targets get a
/// PROXY protocol header, because servers differ in which datagrams must have the header.
fn udp_header(table: &Table<'_>, group: &GroupSettings) {
    let has_header = group.header_for_udp() == Some(ProxyHeader::V2);
    let mut udp_checks = group
        .healthchecks
        .iter()
        .filter(|it| it.protocol == Protocol::Udp);
    let is_used = has_header || udp_checks.any(|check| check.header(group.send_proxy).is_some());
    match (table.get("send_proxy_udp"), table.get("send_proxy")) {
        (Some(entry), _) if table.own("send_proxy_udp").is_some() && !is_used && group.udp_header.is_some() => {
            entry.warn("without effect: it needs UDP targets and send_proxy = \"v2\"");
        }
        (None, Some(entry)) if has_header => entry.warn(
            "only the first datagram of a UDP session gets the header, but most servers expect it in \
             all; set send_proxy_udp = \"every\", or \"first\" to keep this",
        ),
        _ => {}
    }
}

/// Reports settings that cannot be used with a Unix socket as a target: `transparent`, and a health
/// check's `port`.
fn unix_socket(table: &Table<'_>, checks: &[Table<'_>], group: &GroupSettings) {
    let mut targets = group.targets.firsts();
    let Some(unix) = targets.find(|target| matches!(target, TargetAddr::Unix(_))) else {
        return;
    };
    if let Some(entry) = table.get("transparent").filter(|_| group.transparent) {
        entry.error(format!(
            "{unix} in portmap cannot see a client's address; use send_proxy instead, or targets with \
             IP addresses"
        ));
    }
    for (check, table) in group.healthchecks.iter().zip(checks) {
        let is_asked = check
            .targets_in(group)
            .firsts()
            .any(|target| target == unix);
        if let Some(entry) = table
            .get("port")
            .filter(|_| check.port.is_some() && is_asked)
        {
            entry.error(format!(
                "{unix} in portmap has no ports; remove this key, and the socket itself is checked"
            ));
        }
    }
}

fn healthchecks(entry: &Entry<'_>, checks: &[Table<'_>], group: &GroupSettings) {
    for (check, table) in group.healthchecks.iter().zip(checks) {
        if let Some(entry) = table.get("rise")
            && check.rises_manually()
            && check.fall_action == FallAction::Up
        {
            entry.warn("without effect: with fall_action = \"Up\" the check takes no server out");
        }
        check_protocol(table, group, check);
        check_kind(table, check);
        warn_of_check_header(entry, table, group, check);
        unused_tls_keys(table, &check.tls);
    }
    for protocol in Protocol::ALL {
        warn_of_checked_range(entry, group, protocol);
    }
}

/// Reports health check settings that do not fit the check's protocol, such as TLS over UDP. Also
/// reports a missing `port` if the group has no targets for that protocol.
fn check_protocol(table: &Table<'_>, group: &GroupSettings, check: &HealthCheck) {
    let error = |key, sentence| table.error_at(key, sentence);
    let has_targets = |protocol| !group.targets_of(protocol).is_empty();
    if table.get("port").is_none()
        && !has_targets(check.protocol)
        && has_targets(check.protocol.other())
    {
        let protocol = check.protocol.as_str().to_uppercase();
        table.missing(
            "port",
            format!("the port to check, as the group has no {protocol} targets"),
        );
    }
    if check.protocol == Protocol::Tcp {
        return;
    }
    let expects_first = matches!(check.steps.first(), Some(Step::Expect(_)));
    match &check.kind {
        KindOfCheck::Http(_) => error(
            "protocol",
            "HTTP checks use TCP; remove this key, or the http_ keys",
        ),
        KindOfCheck::Udp if expects_first => error(
            "steps",
            "a UDP server cannot speak first; begin with a send step",
        ),
        KindOfCheck::Tcp | KindOfCheck::Udp | KindOfCheck::Command(_) => {}
    }
    if check.tls.is_on {
        error("tls", "TLS needs TCP; remove this key, or protocol");
    }
    if check.header(None) == Some(ProxyHeader::V1) {
        error(
            "send_proxy",
            "version 1 is only for TCP; use \"v2\" or \"off\"",
        );
    }
}

/// Reports health check keys that contradict each other, such as `steps` together with `http_`
/// keys.
fn check_kind(table: &Table<'_>, check: &HealthCheck) {
    let sends = check.steps.iter().any(|it| matches!(it, Step::Send(_)));
    let talks = sends || check.tls.is_on || check.header(None).is_some();
    let only_program =
        "the program does all the talking: no send steps, tls, send_proxy or http_ keys";
    match &check.kind {
        KindOfCheck::Http(http) => {
            if !check.steps.is_empty() {
                let sentence = "a check has either steps or http_ keys; write two checks";
                table.error_at("steps", sentence);
            }
            table.error_at("command", only_program);
            if http.method == HttpMethod::Head {
                let sentence = "the answer to HEAD has no body; use GET";
                table.error_at("http_expect", sentence);
                table.error_at("http_expect_regex", sentence);
            }
            if http.target == "*" && http.method != HttpMethod::Options {
                table.error_at("http_target", r#""*" needs http_method = "OPTIONS""#);
            }
        }
        KindOfCheck::Command(_) if talks => table.error_at("command", only_program),
        KindOfCheck::Tcp | KindOfCheck::Udp | KindOfCheck::Command(_) => {}
    }
    if check.tls.cert_file.is_none() {
        table.error_at(
            "tls_key_file",
            "a key needs its certificate; set tls_cert_file",
        );
    }
}

/// Warns if a health check's PROXY protocol header, or the lack of one, is likely to cause an outage.
/// `list` is the `healthchecks` entry, and `table` is the check's own table.
fn warn_of_check_header(
    list: &Entry<'_>,
    table: &Table<'_>,
    group: &GroupSettings,
    check: &HealthCheck,
) {
    if group.send_proxy.or(check.header(None)).is_none() {
        return;
    }
    let expects = check.tls.is_on || check.steps.iter().any(|it| matches!(it, Step::Expect(_)));
    let (is_plain, expects_answer) = match &check.kind {
        KindOfCheck::Tcp => (check.steps.is_empty() && !expects, expects),
        KindOfCheck::Udp => (false, expects),
        KindOfCheck::Http(_) => (false, true),
        KindOfCheck::Command(_) => return,
    };
    let targets = checked_targets(group, check);
    let mut with_header = targets.iter().filter(|it| it.send_proxy.is_some());
    if is_plain && with_header.any(|it| it.target.port() == Some(MYSQL_PORT)) {
        table.get("send_proxy").as_ref().unwrap_or(list).warn(format!(
            "a check sends only a PROXY protocol header to port {MYSQL_PORT}; MariaDB counts that as an \
             aborted connection, and in the end blocks all clients; set send_proxy = \"off\" in the check"
        ));
    }
    let header_of_clients = |target: &TargetAddr| {
        let mut ranges = group.targets_of(check.protocol).ranges().iter();
        ranges.find_map(|it| group.header_at(it.port_of(target)?))
    };
    let mut without_header = targets.iter().filter(|it| it.send_proxy.is_none());
    if expects_answer
        && check.send_proxy == CheckHeader::AsConnections
        && let Some(entry) = table.get("port")
        && let Some(header) = without_header.find_map(|it| header_of_clients(&it.target))
    {
        entry.warn(format!(
            "clients of this port get a PROXY protocol header, but a check with port sends none, so the server \
             may not answer; set send_proxy = \"{header}\" in the check, or \"off\" to keep this"
        ));
    }
}

fn unused_tls_keys(table: &Table<'_>, tls: &TlsCheck) {
    let warn = |key: &str, switch: &str| {
        for prefix in ["", "http_"] {
            if let Some(entry) = table.get(&format!("{prefix}{key}")) {
                entry.warn(format!("without effect: {prefix}{switch} is false"));
            }
        }
    };
    if !tls.is_on {
        for key in ["tls_name", "tls_ca_file", "tls_verify", "tls_cert_file"] {
            warn(key, "tls");
        }
    } else if !tls.verify {
        warn("tls_ca_file", "tls_verify");
    }
}

/// Warns if a health check would test every port of a range. A single closed port would then take
/// the group out of service.
fn warn_of_checked_range(entry: &Entry<'_>, group: &GroupSettings, protocol: Protocol) {
    let targets = group.targets_of(protocol);
    let checks_targets = |check: &HealthCheck| check.port.is_none() && check.protocol == protocol;
    if targets.len() > 1
        && group.healthchecks.iter().any(checks_targets)
        && group
            .service
            .single_ports_of(protocol)
            .iter()
            .all(|&port| targets.get(port).is_none())
        && !targets
            .firsts()
            .any(|target| matches!(target, TargetAddr::Unix(_)))
    {
        entry.warn(format!(
            "all {} {}ports of the range are checked, and a single closed one takes the group out; set \
             port in the check unless all of them are always open",
            targets.len(), protocol.label()
        ));
    }
}
