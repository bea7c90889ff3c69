//! Equivalent sticky configurations: two groups, all listened ports, as many workers.

use std::fmt::Write as _;
use std::path::Path;

use crate::addresses::Addresses;
use crate::workload::{Responses, Traffic};

/// Connections that each balancer must allow.
const MAX_CONNECTIONS: u32 = 9_100;
/// File descriptors for them: two each, and some for the process itself.
const DESCRIPTORS: u32 = 2 * MAX_CONNECTIONS + 500;
/// Pipes for HAProxy's splicing, two descriptors each. With HAProxy's default, the descriptors
/// would exceed a limit of 20,000.
const PIPES: u32 = 256;
/// How long every balancer remembers a client, in seconds.
pub const STICK_SECONDS: u32 = 1800;

/// The first line of a file with which tcpffee logs each connection.
pub const TCPFFEE_LOG: &str = "log = \"info\"\n";
/// The last lines of a file with which HAProxy logs each connection.
pub const HAPROXY_LOG: &str = "    log stdout format raw daemon\n    option tcplog\n";
/// The fields of nginx's line for each connection.
const NGINX_LOG_FORMAT: &str = "$time_iso8601 $remote_addr:$remote_port $server_port $upstream_addr \
    $bytes_received $bytes_sent $upstream_connect_time $session_time $status";

/// tcpffee with its default balance, and statistics at another port.
pub fn tcpffee(addresses: &Addresses, workers: u16, traffic: Traffic) -> String {
    let (first, last) = addresses.ports();
    let udp = format!("udp_ports = [\"{first}-{last}\"]\n");
    let more = match traffic {
        Traffic::Tcp => String::new(),
        Traffic::Udp | Traffic::Queries(Responses::Unknown) => udp,
        Traffic::Queries(Responses::One) => udp + "udp_responses = 1\n",
    };
    tcpffee_with(addresses, workers, STICK_SECONDS, &more)
}

/// [`tcpffee()`] with another `expiration`, and with more settings.
pub fn tcpffee_with(addresses: &Addresses, workers: u16, stick_seconds: u32, more: &str) -> String {
    let (first, last) = addresses.ports();
    let mut text = format!(
        "bind_addr = \"{}\"\n\
         stats_bind_socket = \"{}:{}\"\n\
         ports = [\"{first}-{last}\"]\n\
         expiration = {stick_seconds}\n\
         workers = {workers}\n\
         {more}",
        addresses.proxy(),
        addresses.proxy(),
        addresses.statistics_port(),
    );
    for (id, host) in addresses.groups().enumerate() {
        write!(text, "\n[groups.{id}]\nportmap = \"{host}\"\n").expect("a string takes all");
    }
    text
}

/// HAProxy with a stick table by client address and automatic splicing.
pub fn haproxy(addresses: &Addresses, workers: u16) -> String {
    let table = format!("size 100k expire {STICK_SECONDS}s");
    haproxy_with(addresses, workers, &table, "")
}

/// [`haproxy`] with another stick table, and with more sections.
pub fn haproxy_with(addresses: &Addresses, workers: u16, table: &str, more: &str) -> String {
    let mut text = haproxy_without_servers(addresses, workers, table, more);
    for (id, host) in addresses.groups().enumerate() {
        writeln!(text, "    server group{id} {host}").expect("a string takes all");
    }
    text
}

/// [`haproxy_with`] up to the lines of the servers.
pub fn haproxy_without_servers(
    addresses: &Addresses,
    workers: u16,
    table: &str,
    more: &str,
) -> String {
    let (first, last) = addresses.ports();
    let proxy = addresses.proxy();
    format!(
        "global\n\
         \x20   nbthread {workers}\n\
         \x20   maxconn {MAX_CONNECTIONS}\n\
         \x20   maxpipes {PIPES}\n\
         {more}\
         defaults\n\
         \x20   mode tcp\n\
         \x20   maxconn {MAX_CONNECTIONS}\n\
         \x20   backlog 4096\n\
         \x20   option splice-auto\n\
         \x20   timeout connect 5s\n\
         \x20   timeout client 1h\n\
         \x20   timeout server 1h\n\
         listen proxy\n\
         \x20   bind {proxy}:{first}-{last}\n\
         \x20   balance leastconn\n\
         \x20   stick-table type ip {table}\n\
         \x20   stick on src\n",
    )
}

/// nginx with a consistent hash of the client address, and one upstream per port.
pub fn nginx(
    addresses: &Addresses,
    workers: u16,
    dir: &Path,
    stream_module: &Path,
    traffic: Traffic,
    logs: bool,
) -> String {
    let mut text = String::new();
    if stream_module.exists() {
        let module = stream_module.display();
        writeln!(text, "load_module {module};").expect("a string takes all");
    }
    if rustix::process::geteuid().is_root() {
        text.push_str("user root;\n");
    }
    let dir = dir.display();
    let access_log = if logs {
        format!("{dir}/access.log line")
    } else {
        "off".to_owned()
    };
    write!(
        text,
        "daemon off;\n\
         worker_processes {workers};\n\
         worker_rlimit_nofile {DESCRIPTORS};\n\
         pid {dir}/nginx.pid;\n\
         error_log {dir}/nginx-error.log error;\n\
         events {{\n\
         \x20   use epoll;\n\
         \x20   worker_connections {DESCRIPTORS};\n\
         }}\n\
         stream {{\n\
         \x20   log_format line '{NGINX_LOG_FORMAT}';\n\
         \x20   access_log {access_log};\n\
         \x20   proxy_connect_timeout 5s;\n\
         \x20   proxy_timeout 1h;\n\
         \x20   proxy_half_close on;\n"
    )
    .expect("a string takes all");
    for listen in addresses.listens() {
        let port = listen.port();
        write!(
            text,
            "    upstream u{port} {{\n        hash $remote_addr consistent;\n"
        )
        .expect("a string takes all");
        for host in addresses.groups() {
            writeln!(text, "        server {host}:{port};").expect("a string takes all");
        }
        writeln!(
            text,
            "    }}\n    server {{ listen {listen} backlog=4096 reuseport; proxy_pass u{port}; }}"
        )
        .expect("a string takes all");
        if traffic != Traffic::Tcp {
            let responses = match traffic {
                Traffic::Queries(_) => " proxy_responses 1;",
                _ => "",
            };
            // The buffers that tcpffee asks for.
            writeln!(
                text,
                "    server {{ listen {listen} udp reuseport rcvbuf=4m sndbuf=4m; proxy_pass u{port};{responses} }}"
            )
            .expect("a string takes all");
        }
    }
    text.push_str("}\n");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nginx_expects_one_answer_to_every_query_and_tcpffee_only_if_told() {
        let addresses = Addresses::choose().unwrap();
        for (traffic, expected) in [
            (Traffic::Udp, (false, false)),
            (Traffic::Queries(Responses::Unknown), (true, false)),
            (Traffic::Queries(Responses::One), (true, true)),
        ] {
            let nginx = nginx(&addresses, 1, Path::new("."), Path::new(""), traffic, false);
            let tcpffee = tcpffee(&addresses, 1, traffic);
            let found = (
                nginx.contains("proxy_responses 1;"),
                tcpffee.contains("\nudp_responses = 1\n"),
            );
            assert_eq!(found, expected, "{traffic:?}");
        }
    }
}
