//! Defines the node-wide metrics of the proxy, the stick table and the process.

use std::time::SystemTime;

use super::Snapshot;
use super::format::{MAX_SERIES, Metric, Series, counter, gauge};
use crate::proxy::{OTHER_PORT, PortTraffic};
use crate::util::event_log::Timestamp;

pub const METRICS: &[Metric<Snapshot>] = &[
    gauge(
        "tcpffee_ready",
        "Whether this node should get traffic (/api/v1/ready).",
        |node, out| out.value(node.is_ready),
    ),
    gauge(
        "tcpffee_build_info",
        "Always 1; the label has the program's version.",
        |node, out| out.add(&[("version", &node.overview.version)], 1),
    ),
    gauge(
        "tcpffee_healthy",
        "Whether this node is healthy (/api/v1/health).",
        |node, out| out.value(node.is_healthy),
    ),
    gauge(
        "tcpffee_accepting",
        "1 while the process accepts new clients; 0 once it is stopping and has closed its listeners.",
        |node, out| out.value(node.overview.totals.is_accepting),
    ),
    gauge(
        "tcpffee_configuration_generation",
        "The running configuration's version. It grows when a reload or a DNS answer changes \
         something.",
        |node, out| out.value(node.overview.generation),
    ),
    counter(
        "tcpffee_reloads_total",
        "Reloads of the configuration, by outcome.",
        |node, out| {
            out.add(&[("outcome", "succeeded")], node.overview.reloads.succeeded);
            out.add(&[("outcome", "refused")], node.overview.reloads.refused);
        },
    ),
    gauge(
        "tcpffee_last_reload_successful",
        "Whether the last reload succeeded; 1 if there has been none.",
        |node, out| out.value(node.overview.reloads.last_problems.is_empty()),
    ),
    gauge(
        "tcpffee_last_reload_success_timestamp_seconds",
        "Unix time of the last successful reload; initially the start time.",
        |node, out| out.value(unix_seconds(node.overview.reloads.last_success)),
    ),
    gauge(
        "tcpffee_list_networks",
        "Networks in force from each file of allow_file and deny_file.",
        |node, out| {
            for list in &node.lists {
                out.add(&[("path", &list.path)], list.networks);
            }
        },
    ),
    gauge(
        "tcpffee_list_modified_timestamp_seconds",
        "Unix time of the last modification of each list file, as it was when the file was read. An \
         old time shows a stale list.",
        |node, out| {
            for list in &node.lists {
                out.add(&[("path", &list.path)], unix_seconds(list.modified));
            }
        },
    ),
    gauge(
        "tcpffee_connections",
        "Open connections and UDP sessions by listening port, such as 5060 or udp/5060.",
        |node, out| by_port(node, out, |port| port.connections),
    ),
    counter(
        "tcpffee_connections_accepted_total",
        "Accepted connections and UDP sessions by listening port, such as 5060 or udp/5060.",
        |node, out| by_port(node, out, |port| port.accepted),
    ),
    gauge(
        "tcpffee_open_connections",
        "Open connections on all ports, limited by max_connections.",
        |node, out| out.value(node.overview.totals.connections),
    ),
    gauge(
        "tcpffee_max_connections",
        "Limit on open connections (max_connections).",
        |node, out| out.value(node.overview.totals.max_connections),
    ),
    counter(
        "tcpffee_accept_pauses_total",
        "How often accepting paused because descriptors or memory ran out.",
        |node, out| out.value(node.overview.totals.accept_pauses),
    ),
    counter(
        "tcpffee_slice_timeouts_total",
        "Connections whose key did not arrive within first_message_timeout.",
        |node, out| out.value(node.overview.totals.slice_timeouts),
    ),
    counter(
        "tcpffee_connect_failures_total",
        "Failed connects to targets; each retry counts.",
        |node, out| out.value(node.overview.totals.connect_failures),
    ),
    gauge(
        "tcpffee_udp_sessions",
        "Open UDP sessions; they count as connections too.",
        |node, out| out.value(node.overview.totals.udp.sessions),
    ),
    gauge(
        "tcpffee_udp_unanswered_sessions",
        "Open UDP sessions whose server has not answered yet.",
        |node, out| out.value(node.overview.totals.udp.unanswered),
    ),
    counter(
        "tcpffee_udp_datagrams_total",
        "Forwarded datagrams. The direction 'in' is to targets, and 'out' is to clients.",
        |node, out| {
            let udp = &node.overview.totals.udp;
            out.add(&[("direction", "in")], udp.datagrams_in);
            out.add(&[("direction", "out")], udp.datagrams_out);
        },
    ),
    counter(
        "tcpffee_udp_datagrams_dropped_total",
        "Datagrams dropped because their session was refused or a queue was full.",
        |node, out| out.value(node.overview.totals.udp.datagrams_dropped),
    ),
    gauge(
        "tcpffee_held_bytes",
        "Bytes buffered for slow receivers.",
        |node, out| out.value(node.overview.totals.buffered_bytes),
    ),
    gauge(
        "tcpffee_max_held_bytes",
        "Limit on buffered bytes (max_buffered_bytes).",
        |node, out| out.value(node.overview.totals.max_buffered_bytes),
    ),
    counter(
        "tcpffee_held_bytes_bound_met_total",
        "How often a connection had to wait because max_buffered_bytes was reached.",
        |node, out| out.value(node.overview.totals.buffer_limit_reached),
    ),
    gauge(
        "tcpffee_clients_tracked",
        "Clients with open connections, counted for max_connections_per_client.",
        |node, out| out.value(node.overview.totals.clients_tracked),
    ),
    counter(
        "tcpffee_client_rates_forgotten_total",
        "How often tcpffee forgot a client's connection rate early, because it was tracking too \
         many clients.",
        |node, out| out.value(node.overview.totals.client_rates_forgotten),
    ),
    gauge(
        "tcpffee_stick_entries",
        "Sticks, including expired ones that are not removed yet.",
        |node, out| out.value(node.overview.sticks.entries),
    ),
    gauge(
        "tcpffee_stick_max_entries",
        "Limit on sticks (stick_table_max_entries).",
        |node, out| out.value(node.overview.sticks.max_entries),
    ),
    counter(
        "tcpffee_stick_assignments_total",
        "Group assignments for clients without a valid stick.",
        |node, out| out.value(node.overview.sticks.assignments),
    ),
    counter(
        "tcpffee_stick_hits_total",
        "Connections whose client had a valid stick.",
        |node, out| out.value(node.overview.sticks.hits),
    ),
    counter(
        "tcpffee_stick_reassignments_total",
        "Known clients moved, for example because their group was Disabled, removed or unreachable.",
        |node, out| out.value(node.overview.sticks.reassignments),
    ),
    counter(
        "tcpffee_stick_moves_total",
        "New clients moved, for example because their first group was full or unreachable.",
        |node, out| out.value(node.overview.sticks.moves),
    ),
    counter(
        "tcpffee_stick_expiries_total",
        "Expired sticks.",
        |node, out| out.value(node.overview.sticks.expiries),
    ),
    counter(
        "tcpffee_stick_evictions_total",
        "Sticks removed from a full stick table to make room for a new client.",
        |node, out| out.value(node.overview.sticks.evictions),
    ),
    counter(
        "tcpffee_stick_refusals_total",
        "Connections refused because the stick table could not assign a group.",
        |node, out| out.value(node.overview.sticks.refusals),
    ),
    counter(
        "tcpffee_stick_saves_total",
        "Full saves of the stick table, by outcome.",
        |node, out| {
            out.add(&[("outcome", "succeeded")], node.overview.saves.succeeded);
            out.add(&[("outcome", "failed")], node.overview.saves.failed);
        },
    ),
    counter(
        "tcpffee_stick_journal_records_total",
        "Records written to the stick table's journal.",
        |node, out| out.value(node.overview.saves.journal_records),
    ),
    counter(
        "tcpffee_stick_journal_failures_total",
        "Failures to create or write the stick table's journal.",
        |node, out| out.value(node.overview.saves.journal_failures),
    ),
    counter(
        "tcpffee_log_lines_lost_total",
        "Log lines lost because the log could not be written, or not fast enough.",
        |node, out| out.value(node.overview.process.log_lines_lost),
    ),
    gauge(
        "process_resident_memory_bytes",
        "Resident memory of the process.",
        |node, out| out.value(node.overview.process.resident_bytes),
    ),
    gauge(
        "process_open_fds",
        "Open descriptors of the process.",
        |node, out| out.value(node.overview.process.open_descriptors),
    ),
    gauge(
        "process_max_fds",
        "Limit on open descriptors.",
        |node, out| out.value(node.overview.process.max_descriptors),
    ),
    gauge("process_threads", "Threads of the process.", |node, out| {
        out.value(node.overview.process.threads)
    }),
    counter(
        "process_cpu_seconds_total",
        "CPU time used by the process.",
        |node, out| out.value(node.overview.process.cpu_seconds),
    ),
    gauge(
        "process_start_time_seconds",
        "Unix time at which the process started.",
        |node, out| out.value(unix_seconds(node.overview.started)),
    ),
    counter(
        "tcpffee_keys_missing_total",
        "Connections and UDP sessions whose first message had no key. The client's address was used \
         instead.",
        |node, out| out.value(node.overview.totals.keys_missing),
    ),
    counter(
        "tcpffee_lost_sessions_total",
        "Sessions left behind by a dead node or crashed process, by action. A TCP connection counts \
         twice if tcpffee resets both its ends.",
        |node, out| {
            for (action, count) in node.lost_sessions {
                out.add(&[("action", action)], count);
            }
        },
    ),
    gauge(
        "tcpffee_virtual_ip_held",
        "Whether this node holds a virtual IP of its cluster.",
        |node, out| {
            for ip in &node.virtual_ips {
                out.add(&[("address", &ip.address)], ip.is_held);
            }
        },
    ),
    gauge(
        "tcpffee_virtual_ip_unheld",
        "Whether no node has held a virtual IP for 10 s, although all proxies answer.",
        |node, out| {
            for ip in &node.virtual_ips {
                out.add(&[("address", &ip.address)], ip.is_unheld);
            }
        },
    ),
];

fn by_port(node: &Snapshot, out: &mut Series<'_>, value: fn(&PortTraffic) -> u64) {
    let ports = node.ports.iter().filter(|(port, _)| **port != OTHER_PORT);
    let series: Vec<_> = ports
        .map(|(port, traffic)| ([port.to_string()], value(traffic)))
        .collect();
    let others = node.ports.get(&OTHER_PORT).map(value);
    out.limited(MAX_SERIES, ["port"], &[], &series, others);
}

fn unix_seconds(time: Timestamp) -> f64 {
    let since_1970 = time.0.duration_since(SystemTime::UNIX_EPOCH);
    since_1970.unwrap_or_default().as_secs_f64()
}
