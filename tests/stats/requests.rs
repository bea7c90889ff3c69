//! Who may read statistics, and how load balancers ask for the health.

use std::net::SocketAddr;
use std::process::Command;

use crate::support::http::{self, HttpResponse};
use crate::support::{Fleet, Proxy, cannot_run, eventually};

const PORT: u16 = 5280;

fn ask(server: SocketAddr, request: &str) -> HttpResponse {
    let request = request.replace('\n', "\r\n") + "\r\n\r\n";
    http::ask(server, request.as_bytes()).unwrap_or_else(|error| panic!("{error}: {request}"))
}

/// The status of a request with this `Host` header.
fn status(server: SocketAddr, path: &str, host: &str) -> u16 {
    ask(server, &format!("GET {path} HTTP/1.1\nHost: {host}")).status
}

/// A command that runs another one in namespaces of its own, after this script. The test fails
/// if this process may not create any.
fn isolated(script: &str) -> Vec<String> {
    let isolate = ["unshare", "--mount", "--uts"];
    let can = Command::new(isolate[0])
        .args(&isolate[1..])
        .args(["mount", "--make-rprivate", "/"])
        .output();
    if !can.is_ok_and(|output| output.status.success()) {
        cannot_run("no mount namespace: unshare refuses it");
    }
    let script = format!("mount --make-rprivate / && {script} && exec \"$@\"");
    let words = isolate.into_iter().chain(["sh", "-ec", &script, "sh"]);
    words.map(str::to_owned).collect()
}

#[test]
fn only_names_in_stats_hosts_are_accepted_and_the_error_names_the_setting() {
    let fleet = Fleet::on_ports(1, &[PORT]);
    let hosts = ["metrics.example.net", "*.k8s.example.net"];
    let settings = fleet.settings.clone().set("stats_hosts", hosts.to_vec());
    let mut proxy = Proxy::start(&settings);
    let server = proxy.statistics();
    for host in [
        "metrics.example.net",
        "Metrics.Example.Net.:2340",
        "tcpffee.k8s.example.net:2340",
        // Nobody can register a name in these domains, so they need no setting.
        "tcpffee.monitoring",
        "tcpffee.monitoring.svc.cluster.local:2340",
    ] {
        assert_eq!(status(server, "/metrics", host), 200, "{host}");
    }
    let other = "lb.example.com";
    for host in [other, "example.net", "metrics.example.net.evil.example"] {
        for path in ["/", "/metrics", "/api/v1/stick_table"] {
            assert_eq!(status(server, path, host), 421, "{host}{path}");
        }
    }
    let refused = ask(
        server,
        &format!("GET /metrics HTTP/1.1\nHost: {other}:2340"),
    );
    let detail = refused.json()["detail"].take();
    let setting = format!("stats_hosts = [\"{other}\"]");
    assert!(
        detail.as_str().is_some_and(|text| text.contains(&setting)),
        "{detail}"
    );
    // A reload with that setting is enough.
    proxy.reload_ok(&fleet.settings.clone().set("stats_hosts", vec![other]));
    assert_eq!(status(server, "/metrics", other), 200);
    assert_eq!(status(server, "/metrics", hosts[0]), 421);
}

#[test]
#[ignore = "needs root"]
fn this_hosts_full_name_is_accepted() {
    // Debian's installer writes /etc/hosts so. The kernel knows only the first part of the name.
    let script = "printf '127.0.0.1 localhost\\n127.0.1.1 lb1.example.net lb1\\n' > \"$HOSTS\" \
                  && mount --bind \"$HOSTS\" /etc/hosts && echo lb1 > /proc/sys/kernel/hostname";
    let words = isolated(script);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let fleet = Fleet::on_ports(1, &[PORT]);
    let builder = Proxy::builder(&fleet.settings);
    let hosts = builder.state_path("hosts");
    let hosts = hosts.to_str().expect("a plain path");
    let proxy = builder.env("HOSTS", hosts).wrapped(&words).start();
    let server = proxy.statistics();
    eventually("the full name is looked up", || {
        status(server, "/metrics", "lb1.example.net:2340") == 200
    });
    assert_eq!(status(server, "/metrics", "LB1.example.net."), 200);
    for host in ["lb2.example.net", "lb1.example.net.evil.example"] {
        assert_eq!(status(server, "/metrics", host), 421, "{host}");
    }
}

#[test]
fn load_balancers_get_the_health_whatever_host_and_method_they_use() {
    let fleet = Fleet::on_ports(1, &[PORT]);
    let proxy = Proxy::start(&fleet.settings);
    let server = proxy.statistics();
    for request in [
        "OPTIONS / HTTP/1.0",
        "OPTIONS * HTTP/1.1\nHost: x",
        "OPTIONS /api/v1/health HTTP/1.0",
        "GET /api/v1/health HTTP/1.0\nUser-Agent: KeepAliveClient",
        "GET /api/v1/health HTTP/1.1\nHost:",
        "GET /api/v1/health HTTP/1.1\nHost: lb.example.net",
    ] {
        let answer = ask(server, request);
        assert_eq!(answer.status, 200, "{request}");
        assert_eq!(answer.header("allow"), "GET, HEAD, OPTIONS", "{request}");
        assert_eq!(answer.json()["status"], "ok", "{request}");
    }
    drop(proxy);

    // The status is for everyone, the reasons only for requests that name this server.
    let proxy = Proxy::start(&fleet.settings.clone().group_set(0, "disabled", true));
    let server = proxy.statistics();
    let by_own_name = ask(server, "OPTIONS / HTTP/1.0");
    let by_other_name = ask(server, "GET /api/v1/health HTTP/1.1\nHost: lb.example.net");
    assert_eq!((by_own_name.status, by_other_name.status), (503, 503));
    assert!(
        by_own_name.text().contains("group"),
        "{}",
        by_own_name.text()
    );
    assert!(
        !by_other_name.text().contains("group"),
        "{}",
        by_other_name.text()
    );
    assert!(
        by_other_name.text().contains("stats_hosts"),
        "{}",
        by_other_name.text()
    );
}

#[test]
fn a_list_may_be_spread_over_several_headers() {
    let fleet = Fleet::on_ports(1, &[PORT]);
    let proxy = Proxy::start(&fleet.settings);
    let answer = ask(
        proxy.statistics(),
        "GET /spec/v1/ HTTP/1.1\nHost: x\nAccept: application/json\nAccept: */*\n\
         Accept-Encoding: br\nAccept-Encoding: gzip\nConnection: TE\nConnection: close",
    );
    assert_eq!(
        (
            answer.status,
            answer.header("content-encoding"),
            answer.header("connection")
        ),
        (200, "gzip", "close")
    );
}

#[test]
fn every_response_has_a_date() {
    let fleet = Fleet::on_ports(1, &[PORT]);
    let proxy = Proxy::start(&fleet.settings);
    for (request, status) in [
        ("GET /api/v1/health HTTP/1.1\nHost: x", 200),
        ("GET /nothing HTTP/1.1\nHost: x", 404),
        ("GET / HTTP/1.1", 400),
        ("POST / HTTP/1.1\nHost: x", 405),
        ("GET / HTTP/1.1\nHost: a.example", 421),
    ] {
        let answer = ask(proxy.statistics(), request);
        assert_eq!(answer.status, status, "{request}");
        let date = answer.header("date");
        let is_whole =
            date.len() == "Sun, 06 Nov 1994 08:49:37 GMT".len() && date.ends_with(" GMT");
        assert!(is_whole, "{request}: {date:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn statistics_work_without_proc() {
    let words = isolated("mount -t tmpfs none /proc");
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let fleet = Fleet::on_ports(1, &[PORT]);
    let mut proxy = Proxy::builder(&fleet.settings).wrapped(&words).start();
    assert_eq!(http::get(proxy.statistics(), "/metrics").status, 200);
    assert_eq!(proxy.stop(), 0);
}
