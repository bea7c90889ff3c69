//! Validates the settings of one service that depend on each other. The module `checks` does this
//! for the settings of the process.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use super::access::Access;
use super::addresses::{IpNetwork, show_ports};
use super::choices::{Balance, Protocol};
use super::client_key::{ClientKey, MessagePart};
use super::group_settings::GroupSettings;
use super::scopes::INHERITED_KEYS;
use super::service_settings::ServiceSettings;
use super::settings::ProcessSettings;
use super::table::{Entry, Table};

/// Reports conflicts among the settings of one service, which may be the top level.
pub(super) fn check_service(
    table: &Table<'_>,
    process: &ProcessSettings,
    config: &ServiceSettings,
    key: &ClientKey,
    groups: &[&GroupSettings],
) {
    networks(table, config);
    limits(table, process, config, groups);
    expiration(table, process, config);
    first_message(table, config, key);
    unlistened_ports(table, config);
    if let Some(entry) = table.get("send_proxy_ports")
        && all_lack(groups, |it| it.send_proxy.is_some())
        && !table.report.has_errors()
    {
        entry.warn("without effect: no group has send_proxy");
    }
    srv_name(table, config);
    tftp(table, config, groups);
    unused_settings(table, config);
    if let Some(entry) = entry_unless_inheritable(table, "ipv6_only")
        && config.ipv6_only
        && !config.bind_addrs.contains(&Ipv6Addr::UNSPECIFIED.into())
    {
        entry.warn("without effect: bind_addr does not have \"::\"");
    }
    if let Some(entry) = table.get("failback").filter(|_| config.failback) {
        if !config.sticky {
            entry.warn("without effect: with sticky = false, new connections return by themselves");
        } else if all_lack(groups, |it| it.backup.is_backup()) {
            entry.warn("without effect: no group has backup = true");
        }
    }
    let has_reserved = groups.iter().any(|it| it.is_reserved());
    if let Some(entry) = table.get("strict_clients")
        && config.strict_clients
        && all_lack(groups, GroupSettings::is_reserved)
        && key.message.is_none()
    {
        entry.warn("without effect: no group has clients");
    }
    let uses_key = config.sticky || config.balance == Balance::Hash || has_reserved;
    if let Some(entry) = table.get("key").filter(|_| !uses_key) {
        entry.warn(
            "without effect: with sticky = false, only balance = \"hash\" and clients use the key",
        );
    } else {
        datagrams_without_key(table, config, key);
    }
    if uses_key {
        key_of_first_datagram(table, config, key);
    }
}

/// Returns whether the service has groups, and `has_setting` is false for each. A service with
/// `servers = []` thus gets no warning about settings that its later servers may use.
fn all_lack(groups: &[&GroupSettings], has_setting: fn(&GroupSettings) -> bool) -> bool {
    !groups.is_empty() && !groups.iter().any(|it| has_setting(it))
}

pub(super) fn expiration(table: &Table<'_>, process: &ProcessSettings, config: &ServiceSettings) {
    const SHORTEST_IN_CLUSTER: Duration = Duration::from_secs(3);
    let Some(entry) = table.own("expiration") else {
        return;
    };
    if !process.peers.is_empty()
        && !process.is_for_everybody
        && config.expiration < SHORTEST_IN_CLUSTER
    {
        entry.reject_for("at least 3 seconds in a cluster");
    } else if config.name.is_some() && !config.sticky {
        entry.warn("without effect: with sticky = false, no client is remembered");
    }
}

fn srv_name(table: &Table<'_>, config: &ServiceSettings) {
    let is_srv = |name: &String| name.starts_with('_') && name.contains("._");
    if let Some(entry) = table
        .get("discover")
        .filter(|_| config.discover.as_ref().is_some_and(is_srv))
    {
        entry.error(
            "this is the name of SRV records, but only A and AAAA records are looked up; give a host name and \
             the port, such as \"app.example.net:5280\"",
        );
    }
}

/// Warns if a non-sticky UDP service inherits `udp_responses = 0`, which makes it drop all
/// responses. The warning is given only if the top level has UDP ports too, because the value was
/// then probably meant for those ports alone.
pub(super) fn warn_of_inherited_udp_responses(
    table: &Table<'_>,
    config: &ServiceSettings,
    top: &ServiceSettings,
) {
    let is_inherited = config.udp_responses == Some(0) && table.own("udp_responses").is_none();
    if let Some(entry) = table
        .own("udp_ports")
        .filter(|_| is_inherited && !config.sticky && !top.udp_ports.is_empty())
    {
        entry.warn("answers are dropped, as the top level's udp_responses = 0 is inherited; set udp_responses here, or move the top level's ports into a service");
    }
}

/// Warns if some UDP datagrams of the service do not contain the client's key, as with RTP next to
/// SIP, and may therefore reach the wrong server. This is prevented if the key includes the
/// client's address.
fn datagrams_without_key(table: &Table<'_>, config: &ServiceSettings, key: &ClientKey) {
    let (Some(part), Some(entry)) = (
        &key.message,
        table
            .get("udp_ports")
            .filter(|_| !config.udp_ports.is_empty()),
    ) else {
        return;
    };
    let has_such_datagrams = match (part, &config.first_message_ports) {
        (MessagePart::TlsServerName | MessagePart::MqttClientId | MessagePart::RdpUser, _) => true,
        (_, Some(with_key)) => config.udp_ports.iter().any(|it| !with_key.contains(it)),
        (MessagePart::SipCallId, None) => config.udp_ports.len() > 1,
        (_, None) => false,
    };
    if *part == MessagePart::TlsServerName {
        entry.warn(
            "the server name is not read from QUIC, so datagrams can reach the server of another name; remove \
             udp_ports, so that browsers use TCP, or give each site a service with its own bind_addr",
        );
    } else if has_such_datagrams && !key.has_address {
        let or = if *part == MessagePart::SipCallId && config.first_message_ports.is_none() {
            ", or set first_message_ports if all ports get the key"
        } else {
            ""
        };
        entry.warn(format!(
            "datagrams without the key, such as RTP or RDP's, can reach another server than their call or \
             connection; add \"address\" to the key, as in key = [\"address\", …]{or}"));
    }
}

/// Warns if a slice or an expression is the key on a UDP port. Such a key is read once for each
/// session, and a relay sends the datagrams of all its devices through one session.
fn key_of_first_datagram(table: &Table<'_>, config: &ServiceSettings, key: &ClientKey) {
    let part = match key.message {
        Some(MessagePart::Slice(_)) => "slice",
        Some(MessagePart::Regex(_)) => "regex",
        _ => return,
    };
    let listed = config.first_message_ports.as_ref();
    if let Some(entry) = table.get("udp_ports")
        && config
            .udp_ports
            .iter()
            .any(|port| listed.is_none_or(|it| it.contains(port)))
    {
        entry.warn(format!(
            "the key's {part} applies only to a session's first datagram, so all devices behind one \
             relay get one server; have each device send from its own port, or use a key for RADIUS or \
             SIP, which is read from every datagram"
        ));
    }
}

/// Warns if the service listens on TFTP's port, or forwards to that port. A session accepts answers
/// only from its target's port.
fn tftp(table: &Table<'_>, config: &ServiceSettings, groups: &[&GroupSettings]) {
    const TFTP_PORT: u16 = 69;
    if let Some(entry) = table.get("udp_ports")
        && (config.udp_ports.contains(&TFTP_PORT)
            || groups.iter().any(|it| it.udp_targets.leads_to(TFTP_PORT)))
    {
        entry.warn(
            "a TFTP server (port 69) answers from a new port, so no file arrives; make it answer from \
             its listening port, as dnsmasq does with --tftp-single-port",
        );
    }
}

/// Returns the entry that `table` itself sets for `key`, so that the caller can warn that the
/// setting has no effect. Returns `None` if named services can inherit the value, because it may
/// have an effect in those services.
fn entry_unless_inheritable<'a>(table: &Table<'a>, key: &str) -> Option<Entry<'a>> {
    let is_passed_on = table.own("services").is_some() && INHERITED_KEYS.contains(&key);
    table.own(key).filter(|_| !is_passed_on)
}

/// Warns about unsafe or contradictory networks in `accept_proxy_from`,
/// `accept_proxy_optional_from`, `allow` and `deny`.
pub(super) fn networks(top: &Table<'_>, config: &ServiceSettings) {
    let access = Access::of(config);
    for (key, networks) in [
        ("accept_proxy_from", &config.accept_proxy_from),
        (
            "accept_proxy_optional_from",
            &config.accept_proxy_optional_from,
        ),
    ] {
        let Some(entry) = top.get(key) else { continue };
        if networks.iter().any(is_whole_family) {
            let others = match key {
                "accept_proxy_from" => ", and clients without a header are reset",
                _ => "",
            };
            entry.warn(format!(
                "every client can claim any address in its header{others}; list only the load \
                 balancers in front"
            ));
        }
        if let Some(network) = networks.iter().find(|from| access.is_in_deny(from)) {
            entry.warn(format!(
                "connections from {network} are reset, even with a valid header: deny covers it"
            ));
        }
    }
    // A service that inherits all lists would only repeat the top level's warning.
    let keys = [
        "allow",
        "allow_file",
        "deny",
        "deny_file",
        "deny_file_except",
    ];
    let has_own_list = keys.iter().any(|key| top.own(key).is_some());
    let entry = top.get("deny").or_else(|| top.get("deny_file"));
    let Some(entry) = entry.filter(|_| has_own_list) else {
        return;
    };
    let families = [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()];
    match families.map(|address| access.denies(&IpNetwork { address, prefix: 0 })) {
        [true, true] => entry.warn("no client is served"),
        [true, false] => entry.warn("no IPv6 client is served"),
        [false, true] => entry.warn("no IPv4 client is served"),
        [false, false] => {
            if access.denies_all_allowed() {
                entry.warn("no client is served: it covers everything that allow lists");
            }
        }
    }
}

fn is_whole_family(network: &IpNetwork) -> bool {
    network.prefix == 0
}

/// Warns about a `max_connections_per_client` that is never reached, `unlimited_clients` in a service
/// without any per-client limit, and a `queue_timeout` that has no effect or exceeds `expiration`.
fn limits(
    top: &Table<'_>,
    process: &ProcessSettings,
    config: &ServiceSettings,
    groups: &[&GroupSettings],
) {
    if let (Some(all), Some(each), Some(entry)) = (
        process.max_connections,
        config.max_connections_per_client,
        top.get("max_connections_per_client"),
    ) && each as usize > all
    {
        entry.warn(format!(
            "never reached: all clients together have at most {all} connections (max_connections)"
        ));
    }
    if let Some(entry) = entry_unless_inheritable(top, "unlimited_clients")
        && !config.unlimited_clients.is_empty()
        && config.max_connections_per_client.is_none()
        && config.max_new_connections_per_second_per_client.is_none()
    {
        entry.warn("without effect: there is no limit for each client");
    }
    let has_queue = groups.iter().any(|it| it.max_connections.is_some());
    let queue_timeout = top.get("queue_timeout");
    if let Some(entry) = entry_unless_inheritable(top, "queue_timeout")
        && all_lack(groups, |it| it.max_connections.is_some())
    {
        entry.warn("without effect: no group has max_connections, so no connection waits");
    }
    if let Some(entry) = queue_timeout.or(top.get("expiration"))
        && has_queue
        && !config.key.as_ref().is_some_and(ClientKey::is_everybody)
        && config.queue_timeout > config.expiration
    {
        entry.warn(format!(
            "a client may wait longer ({} s, queue_timeout) than its stick table entry lasts ({} s, \
             expiration), and then get another group",
            config.queue_timeout.as_secs_f64(),
            config.expiration.as_secs_f64()
        ));
    }
}

/// Warns about settings that have no effect because the setting that they modify is not set.
fn unused_settings(top: &Table<'_>, config: &ServiceSettings) {
    let has_optional = !config.accept_proxy_optional_from.is_empty();
    for (key, needed, is_set) in [
        (
            "idle_timeout_scope",
            "idle_timeout",
            config.idle_timeout.is_some(),
        ),
        (
            "accept_proxy_optional_timeout",
            "accept_proxy_optional_from",
            has_optional,
        ),
    ] {
        if let Some(entry) = entry_unless_inheritable(top, key).filter(|_| !is_set) {
            entry.warn(format!("without effect: {needed} is not set"));
        }
    }
}

/// Warns if `first_message_timeout` or `first_message_ports` is set although the client's key does
/// not come from the first message.
fn first_message(top: &Table<'_>, config: &ServiceSettings, key: &ClientKey) {
    if key.message.is_none() {
        let why = match config.key {
            Some(_) => format!("the key is \"{key}\""),
            None => format!("TCPFFEE_KEY_TYPE is {}", key.key_type().name()),
        };
        for name in ["first_message_timeout", "first_message_ports"] {
            if let Some(entry) = entry_unless_inheritable(top, name) {
                entry.warn(format!(
                    "without effect: {why}, so no slice of the first message is read"
                ));
            }
        }
    }
}

/// Warns about ports in `first_message_ports` and `send_proxy_ports` that are not listening ports.
fn unlistened_ports(top: &Table<'_>, config: &ServiceSettings) {
    let is_listened = |&port: &u16| Protocol::ALL.iter().any(|&it| config.has_port(it, port));
    for (name, ports) in [
        ("first_message_ports", &config.first_message_ports),
        ("send_proxy_ports", &config.send_proxy_ports),
    ] {
        let ports = ports.iter().flatten().copied();
        let not_listened = show_ports(ports.filter(|port| !is_listened(port)));
        if let Some(entry) = top.get(name)
            && !not_listened.is_empty()
            && !top.report.has_errors()
        {
            entry.warn(format!(
                "without effect for {not_listened}: not listed in ports"
            ));
        }
    }
}
