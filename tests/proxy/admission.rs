//! Which clients are accepted: `allow`, `deny`, and the limits of a single client.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use crate::support;
use support::backend::Unresponsive;
use support::udp::{UdpClient, UdpServer};
use support::{Backend, Fleet, Proxy, client, eventually, http, netns, parallel};

const PORT: u16 = 5280;
/// Connections that one client makes one after the other.
fn many() -> u32 {
    support::scaled(1_000, 10_000)
}

/// Connections that ended for this reason before they had a group.
fn refused(proxy: &Proxy, reason: &str) -> u64 {
    let name = format!("tcpffee_connections_ended_total{{group=\"none\",reason=\"{reason}\"}}");
    metric(proxy, &name)
}

/// The value of a metric.
fn metric(proxy: &Proxy, series: &str) -> u64 {
    let text = http::get(proxy.statistics(), "/metrics").text();
    let line = text.lines().find_map(|line| line.strip_prefix(series));
    let value = line.unwrap_or_else(|| panic!("{series} is not told:\n{text}"));
    value.trim().parse().unwrap()
}

/// Log lines of connections that were reset for this reason.
fn told(proxy: &Proxy, why: &str) -> usize {
    let is_told = |line: &&String| line.contains("is reset: ") && line.contains(why);
    proxy.log.lines().iter().filter(is_told).count()
}

/// Makes connections one after the other, which all must be reset.
fn all_reset(fleet: &Fleet, client: u32, count: u32) {
    for _ in 0..count {
        client::expect_reset(fleet.block.client(client), fleet.listener(PORT));
    }
}

#[test]
fn denied_clients_are_reset_and_others_are_served() {
    let fleet = Fleet::new(1);
    let denied = fleet.block.client(0).to_string();
    let settings = fleet.settings.clone().set("deny", denied);
    let proxy = Proxy::builder(&settings)
        .env("RUST_LOG", "info,tcpffee::session=trace")
        .start();
    all_reset(&fleet, 0, 3);
    assert_eq!(fleet.served_by(1, PORT), "g0");
    let session = proxy.log.wait_session("a denied one", |_| true);
    assert_eq!((session.end.as_str(), session.group), ("denied", None));
    eventually("all are counted", || refused(&proxy, "denied") == 3);
    assert_eq!(fleet.backends[0].accepted(), 1, "no target met one");
}

#[test]
fn only_allowed_clients_are_served_and_deny_overrides_allow() {
    let fleet = Fleet::new(1);
    let [one, other] = [0, 1].map(|client| fleet.block.client(client).to_string());
    let settings = fleet.settings.clone();
    let settings = settings.set("allow", vec![one, other.clone()]);
    let proxy = Proxy::start(&settings.set("deny", vec![other]));
    assert_eq!(fleet.served_by(0, PORT), "g0");
    all_reset(&fleet, 2, 1);
    let why = "its address is not allowed (it is not in allow)";
    eventually("the log names the list", || told(&proxy, why) == 1);
    all_reset(&fleet, 1, 1);
    eventually("both are counted", || refused(&proxy, "denied") == 2);
}

#[test]
fn many_denied_connections_are_counted_and_rarely_logged() {
    let fleet = Fleet::new(1);
    let denied = fleet.block.client(0).to_string();
    let proxy = Proxy::start(&fleet.settings.clone().set("deny", denied));
    let before = proxy.settled_descriptors();
    all_reset(&fleet, 0, many());
    eventually("all are counted", || {
        refused(&proxy, "denied") == u64::from(many())
    });
    let lines = told(&proxy, "its address is not allowed (it is in deny)");
    assert!((1..20).contains(&lines), "{lines} lines");
    assert_eq!(fleet.backends[0].accepted(), 0);
    assert_eq!(fleet.served_by(1, PORT), "g0");
    eventually("all descriptors are closed", || {
        proxy.descriptors() <= before + 8
    });
}

#[test]
fn a_flood_of_one_refusal_does_not_hide_others_in_the_log() {
    let fleet = Fleet::new(1);
    let denied = fleet.block.client(0).to_string();
    let settings = fleet.settings.clone().set("deny", denied);
    let proxy = Proxy::start(&settings.set("max_connections_per_client", 1));
    all_reset(&fleet, 0, 100);
    let _held = open(&fleet, 1, 1);
    all_reset(&fleet, 1, 1);
    eventually("the log has a line of each", || {
        ["(it is in deny)", "reached max_connections_per_client"]
            .iter()
            .all(|why| told(&proxy, why) > 0)
    });
}

/// Returns `count` networks that contain no client.
fn other_networks(count: u32) -> Vec<String> {
    let network = |number| format!("{}/24", Ipv4Addr::from((20 << 24) + 512 * number));
    (0..count).map(network).collect()
}

#[test]
fn deny_holds_at_every_moment_of_a_reload_and_of_a_refused_one() {
    let fleet = Fleet::new(1);
    let with_list = |count| {
        let mut list = other_networks(count);
        list.push(fleet.block.client(0).to_string());
        fleet.settings.clone().set("deny", list)
    };
    let mut proxy = Proxy::start(&with_list(0));
    let _taken = TcpListener::bind(fleet.listener(PORT + 9)).unwrap();
    std::thread::scope(|scope| {
        let reloads = scope.spawn(|| {
            for round in 1..=15 {
                proxy.reload_ok(&with_list(round * 100));
                let refused =
                    proxy.reload(&fleet.settings.clone().set("ports", i64::from(PORT + 9)));
                assert!(refused.text.contains("is taken"), "{}", refused.text);
            }
        });
        while !reloads.is_finished() {
            all_reset(&fleet, 0, 1);
            assert_eq!(fleet.served_by(1, PORT), "g0");
        }
    });
}

#[test]
#[ignore = "takes long"]
fn open_connections_keep_no_replaced_list() {
    const RELOADS: usize = 16;
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::start(&fleet.settings);
    let (mut connections, mut sizes) = (Vec::new(), Vec::new());
    for round in 0..RELOADS {
        connections.extend(open(&fleet, 0, 1));
        // Every second reload changes the list. A copy takes almost 3 MiB.
        let list = other_networks(50_000 + round as u32 / 2);
        let settings = fleet.settings.clone().set("deny", list);
        proxy.reload_ok(&settings.set("connect_timeout", 5 + round as i64));
        sizes.push(proxy.resident_bytes());
    }
    let least = |sizes: &[u64]| sizes.iter().copied().min().unwrap();
    let growth = least(&sizes[RELOADS - 4..]).saturating_sub(least(&sizes[2..6]));
    assert!(growth < 10 << 20, "{sizes:?}");
}

#[test]
fn a_reload_changes_who_is_served_and_keeps_open_connections() {
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::start(&fleet.settings);
    let (_, open) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    let denied = fleet.block.client(0).to_string();
    proxy.reload_ok(&fleet.settings.clone().set("deny", denied));
    all_reset(&fleet, 0, 1);
    client::exchange(&open, b"still here").unwrap();
    proxy.reload_ok(&fleet.settings);
    assert_eq!(fleet.served_by(0, PORT), "g0");
    client::exchange(&open, b"still here").unwrap();
}

/// Opens connections of a client, which are all served.
fn open(fleet: &Fleet, client: u32, count: u32) -> Vec<TcpStream> {
    let greet = |_| client::greet(fleet.block.client(client), fleet.listener(PORT));
    (0..count)
        .map(greet)
        .map(|greeted| greeted.unwrap().1)
        .collect()
}

/// Waits until a client is served again.
fn eventually_served(fleet: &Fleet, client: u32) {
    eventually("the client is served", || fleet.ask(client, PORT).is_ok());
}

/// Waits until a client is refused: until every worker has applied the reload, some may not count.
fn eventually_refused(fleet: &Fleet, client: u32) {
    eventually("the client is refused", || fleet.ask(client, PORT).is_err());
}

#[test]
fn max_connections_per_client_holds_over_all_workers() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::start(&fleet.settings.clone().set("max_connections_per_client", 5));
    let mut held = open(&fleet, 0, 5);
    all_reset(&fleet, 0, 3);
    assert_eq!(
        fleet.served_by(1, PORT),
        "g0",
        "another client is not concerned"
    );
    let session = proxy
        .log
        .wait_session("a refused one", |session| session.group.is_none());
    assert_eq!(session.end, "client_connections");
    assert_eq!(told(&proxy, "reached max_connections_per_client"), 1);
    held.pop();
    eventually_served(&fleet, 0);
    for stream in &held {
        client::exchange(stream, b"still here").unwrap();
    }
}

#[test]
fn many_connections_beyond_the_limit_leave_nothing_behind() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::start(&fleet.settings.clone().set("max_connections_per_client", 2));
    let held = open(&fleet, 0, 2);
    all_reset(&fleet, 0, many());
    eventually("all are counted", || {
        refused(&proxy, "client_connections") == u64::from(many())
    });
    let lines = told(&proxy, "reached max_connections_per_client");
    assert!((1..20).contains(&lines), "{lines} lines");
    assert_eq!(metric(&proxy, "tcpffee_clients_tracked"), 1);
    drop(held);
    eventually("nobody is counted", || {
        metric(&proxy, "tcpffee_clients_tracked") == 0
    });
    assert_eq!(fleet.served_by(0, PORT), "g0");
}

#[test]
#[ignore = "takes long"]
fn many_connections_one_at_a_time_are_within_the_limit() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::start(&fleet.settings.clone().set("max_connections_per_client", 1));
    for _ in 0..many() {
        assert_eq!(fleet.served_by(0, PORT), "g0");
    }
    assert_eq!(refused(&proxy, "client_connections"), 0);
}

#[test]
fn a_client_that_connects_too_fast_is_reset_until_the_rate_allows_it() {
    let fleet = Fleet::new(1);
    let rate = "max_new_connections_per_second_per_client";
    let mut proxy = Proxy::start(&fleet.settings.clone().set(rate, 0.01));
    assert_eq!(fleet.served_by(0, PORT), "g0");
    all_reset(&fleet, 0, 3);
    assert_eq!(
        fleet.served_by(1, PORT),
        "g0",
        "another client is not concerned"
    );
    let session = proxy
        .log
        .wait_session("a refused one", |session| session.group.is_none());
    assert_eq!(session.end, "client_rate");
    assert_eq!(
        told(&proxy, "reached max_new_connections_per_second_per_client"),
        1
    );
    // A new rate applies at once, and so does none.
    proxy.reload_ok(&fleet.settings.clone().set(rate, 1));
    eventually_served(&fleet, 1);
    proxy.reload_ok(&fleet.settings);
    assert_eq!(fleet.served_by(0, PORT), "g0");
    assert_eq!(fleet.served_by(0, PORT), "g0");
}

#[test]
fn many_fast_connections_are_accepted_at_the_rate() {
    // The rate is so low that the client exceeds it even on a very busy machine.
    const RATE: f64 = 5.0;
    let fleet = Fleet::new(1);
    let settings = fleet.settings.clone();
    let settings = settings.set("max_new_connections_per_second_per_client", RATE);
    let proxy = Proxy::start(&settings);
    let begun = Instant::now();
    let served = (0..many()).filter(|_| fleet.ask(0, PORT).is_ok()).count();
    let share = begun.elapsed().as_secs_f64() * RATE;
    // The connections of one second at once, and then the rate for as long as it took.
    let most = RATE + share + 2.0;
    assert!(
        served as f64 >= RATE && served as f64 <= most,
        "{served} of {most}"
    );
    eventually("all others are counted", || {
        refused(&proxy, "client_rate") == u64::from(many()) - served as u64
    });
    let lines = || told(&proxy, "reached max_new_connections_per_second_per_client");
    eventually("the refusals are logged", || lines() > 0);
    let one_in_ten_seconds = 1 + begun.elapsed().as_secs() as usize / 10;
    assert!(lines() <= one_in_ten_seconds, "{} lines", lines());
}

#[test]
#[ignore = "takes long"]
fn the_rate_holds_over_all_workers() {
    const RATE: u32 = 1_000;
    let fleet = Fleet::new(1);
    let settings = fleet.settings.clone().set("workers", 4);
    let settings = settings.set("max_new_connections_per_second_per_client", RATE);
    let proxy = Proxy::start(&settings);
    let begun = Instant::now();
    let asked: u32 = parallel(16, 16, |_| {
        let mut asked = 0;
        while begun.elapsed() < Duration::from_secs(3) {
            let _ = fleet.ask(0, PORT);
            asked += 1;
        }
        asked
    })
    .into_iter()
    .sum();
    let took = begun.elapsed().as_secs_f64();
    let served = fleet.backends[0].accepted();
    let most = f64::from(RATE) * (1.0 + took) + 10.0;
    assert!(
        (served as f64) <= most,
        "{served} of {asked} in {took} s, {most} at most"
    );
    eventually("all others are counted", || {
        refused(&proxy, "client_rate") == u64::from(asked) - served as u64
    });
}

#[test]
fn connections_refused_for_their_rate_do_not_count_as_connections() {
    let fleet = Fleet::new(1);
    let bounded = fleet.settings.clone().set("max_connections_per_client", 2);
    let rate = "max_new_connections_per_second_per_client";
    let mut proxy = Proxy::start(&bounded.clone().set(rate, 0.001));
    let mut held = open(&fleet, 0, 1);
    all_reset(&fleet, 0, 5);
    assert_eq!(refused(&proxy, "client_connections"), 0);
    proxy.reload_ok(&bounded);
    held.extend(open(&fleet, 0, 1));
    all_reset(&fleet, 0, 1);
    eventually("all are counted", || {
        refused(&proxy, "client_rate") == 5 && refused(&proxy, "client_connections") == 1
    });
    held.clear();
    eventually("nobody is counted", || {
        metric(&proxy, "tcpffee_clients_tracked") == 0
    });
}

#[test]
#[ignore = "takes long"]
fn clients_whose_rate_is_forgotten_early_are_counted() {
    // With three clients per set of eight buckets, some sets get more than eight.
    const CLIENTS: u32 = 24_000;
    let fleet = Fleet::new(1);
    let balancer = fleet.block.client(0);
    let settings = fleet.settings.clone().group_set(0, "disabled", true);
    let settings = settings.set("accept_proxy_from", balancer.to_string());
    let rate = "max_new_connections_per_second_per_client";
    let proxy = Proxy::start(&settings.set(rate, 0.001));
    let forgotten = "tcpffee_client_rates_forgotten_total";
    assert_eq!(metric(&proxy, forgotten), 0);
    parallel(16, CLIENTS, |number| {
        let client = Ipv4Addr::from(0x0a00_0000 + number);
        let mut stream = client::connect(balancer, fleet.listener(PORT)).unwrap();
        let header = format!("PROXY TCP4 {client} 192.0.2.1 40000 5280\r\n");
        stream.write_all(header.as_bytes()).unwrap();
        client::drain(&stream);
    });
    assert_eq!(refused(&proxy, "no_group"), u64::from(CLIENTS));
    let count = metric(&proxy, forgotten);
    assert!((1..u64::from(CLIENTS) / 2).contains(&count), "{count}");
}

#[test]
fn limits_changed_by_a_reload_count_open_connections_and_keep_them() {
    let fleet = Fleet::new(1);
    let mut proxy = Proxy::start(&fleet.settings);
    let mut held = open(&fleet, 0, 3);
    let most = |max: u32| {
        fleet
            .settings
            .clone()
            .set("max_connections_per_client", max)
    };
    proxy.reload_ok(&most(3));
    eventually_refused(&fleet, 0);
    proxy.reload_ok(&most(4));
    eventually_served(&fleet, 0);
    proxy.reload_ok(&most(1));
    for stream in &held {
        client::exchange(stream, b"still here").unwrap();
    }
    held.truncate(1);
    eventually("two have ended", || fleet.backends[0].open() == 1);
    eventually_refused(&fleet, 0);
    held.clear();
    eventually_served(&fleet, 0);
    // Without the limit, and with it again: nothing is counted twice or left over.
    held.extend(open(&fleet, 0, 1));
    proxy.reload_ok(&fleet.settings);
    held.extend(open(&fleet, 0, 1));
    proxy.reload_ok(&most(2));
    eventually_refused(&fleet, 0);
    held.clear();
    eventually("nobody is counted", || {
        metric(&proxy, "tcpffee_clients_tracked") == 0
    });
}

#[test]
fn every_kind_of_end_releases_the_clients_connection() {
    let [closed, silent, closing, unmapped] = [5281, 5282, 5283, 5284];
    let fleet = Fleet::on_ports(1, &[PORT]);
    let block = &fleet.block;
    let at = |group: u8, port: u16| SocketAddr::new(block.backend(group).into(), port);
    let _silent = Unresponsive::start(at(1, silent));
    let _closing = Backend::closing("closing", block.backend(2), &[closing]);
    let portmap = [
        (PORT, at(0, PORT).to_string()),
        (closed, at(1, closed).to_string()),
        (silent, at(1, silent).to_string()),
        (closing, at(2, closing).to_string()),
    ];
    let settings = fleet.settings.clone();
    let settings = settings
        .ports(&[PORT, closed, silent, closing, unmapped])
        .group_ports(0, &portmap)
        .group_set(0, "on_disabled", "reset")
        .set("connect_timeout", 1)
        .set("idle_timeout", 2)
        .set("max_connections_per_client", 2);
    let mut proxy = Proxy::start(&settings);
    let from = |client: u32| block.client(client);

    assert_eq!(fleet.served_by(0, PORT), "g0");
    let finished = client::connect(from(1), fleet.listener(closing)).unwrap();
    client::drain(&finished);
    drop(finished);
    client::reset(client::greet(from(2), fleet.listener(PORT)).unwrap().1);
    client::expect_reset(from(3), fleet.listener(closed));
    client::expect_reset(from(4), fleet.listener(unmapped));
    let late = client::connect(from(5), fleet.listener(silent)).unwrap();
    client::reset(client::connect(from(6), fleet.listener(silent)).unwrap());
    client::drain(&late);
    let held = open(&fleet, 7, 2);
    all_reset(&fleet, 7, 1);
    for stream in &held {
        client::drain(stream);
    }
    let cut = open(&fleet, 8, 2);
    proxy.reload_ok(&settings.clone().group_set(0, "disabled", true));
    for stream in &cut {
        client::drain(stream);
    }

    for end in [
        "client_finished",
        "target_finished",
        "client_reset",
        "connect_failed",
        "no_group",
        "connect_timeout",
        "client_left",
        "client_connections",
        "idle_timeout",
        "group_disabled",
    ] {
        proxy.log.wait_session(end, |session| session.end == end);
    }
    eventually("nobody is counted", || {
        metric(&proxy, "tcpffee_clients_tracked") == 0
    });
}

#[test]
#[ignore = "needs root"]
fn an_ipv6_client_is_a_network_of_key_ipv6_prefix() {
    netns::in_new_namespace(|| {
        let [one, same, other] = ["2001:db8:0:1::1", "2001:db8:0:1::2", "2001:db8:0:2::1"];
        for address in [one, same, other] {
            netns::ip(&format!("address add {address}/128 dev lo nodad")).unwrap();
        }
        let [one, same, other] = [one, same, other].map(|ip| ip.parse::<IpAddr>().unwrap());
        let fleet = Fleet::new(1);
        let listener = SocketAddr::new("::1".parse().unwrap(), PORT);
        let settings = fleet.settings.clone().bind(&[listener.ip()]);
        let settings = settings.set("key_ipv6_prefix", 64);
        let rate = "max_new_connections_per_second_per_client";
        for limited in [
            settings.clone().set("max_connections_per_client", 1),
            settings.clone().set(rate, 0.001),
        ] {
            let _proxy = Proxy::start(&limited);
            let (_, held) = client::greet(one, listener).unwrap();
            client::expect_reset(same, listener);
            assert_eq!(client::ask(other, listener).unwrap(), "g0");
            client::exchange(&held, b"still here").unwrap();
        }
    });
}

#[test]
fn a_client_is_served_again_as_soon_as_the_rate_allows_it() {
    let fleet = Fleet::new(1);
    let settings = fleet.settings.clone();
    let settings = settings.set("max_new_connections_per_second_per_client", 0.5);
    let _proxy = Proxy::start(&settings);
    let begun = Instant::now();
    assert_eq!(fleet.served_by(0, PORT), "g0");
    eventually_served(&fleet, 0);
    let took = begun.elapsed();
    assert!(took >= Duration::from_millis(1_900), "{took:?}");
}

#[test]
fn a_connection_whose_header_comes_after_a_reload_is_counted_once() {
    let fleet = Fleet::new(1);
    let balancer = fleet.block.client(0);
    let settings = fleet.settings.clone();
    let settings = settings.set("accept_proxy_from", balancer.to_string());
    let mut proxy = Proxy::start(&settings);
    let comes = || client::connect(balancer, fleet.listener(PORT)).unwrap();
    let introduce = |mut stream: &TcpStream| {
        let header = b"PROXY TCP4 203.0.113.7 192.0.2.1 40000 5280\r\n";
        stream.write_all(header).unwrap();
        client::read_line(stream)
    };
    let served = comes();
    introduce(&served).unwrap();
    let waiting = comes();
    eventually("both are there", || {
        metric(&proxy, "tcpffee_open_connections") == 2
    });
    let most = |max: u32| settings.clone().set("max_connections_per_client", max);
    proxy.reload_ok(&most(2));
    eventually("the one that is served is counted", || {
        metric(&proxy, "tcpffee_clients_tracked") == 1
    });
    introduce(&waiting).unwrap();
    eventually("a third is refused", || introduce(&comes()).is_err());
    drop(served);
    eventually("there is room for one", || introduce(&comes()).is_ok());
    drop(waiting);
    eventually("nobody is counted", || {
        metric(&proxy, "tcpffee_clients_tracked") == 0
    });
}

#[test]
fn limits_apply_to_the_client_that_a_proxy_header_names() {
    let fleet = Fleet::new(1);
    let balancer = fleet.block.client(0);
    let settings = fleet.settings.clone();
    let settings = settings.set("accept_proxy_from", balancer.to_string());
    let settings = settings.set("deny", "203.0.113.7");
    let proxy = Proxy::start(&settings.set("max_connections_per_client", 1));
    let comes = |client: &str| {
        let mut stream = client::connect(balancer, fleet.listener(PORT)).unwrap();
        let header = format!("PROXY TCP4 {client} 192.0.2.1 40000 5280\r\n");
        stream.write_all(header.as_bytes()).unwrap();
        client::read_line(&stream).map(|name| (name, stream))
    };
    assert!(comes("203.0.113.7").is_err(), "it is denied");
    let (name, held) = comes("203.0.113.8").unwrap();
    assert_eq!(name, "g0");
    assert!(comes("203.0.113.8").is_err(), "it has a connection already");
    let (_, other) = comes("203.0.113.9").unwrap();
    eventually("both refusals are counted", || {
        refused(&proxy, "denied") == 1 && refused(&proxy, "client_connections") == 1
    });
    assert_eq!(metric(&proxy, "tcpffee_clients_tracked"), 2);
    drop((held, other));
    eventually("nobody is counted", || {
        metric(&proxy, "tcpffee_clients_tracked") == 0
    });
}

#[test]
fn an_unlimited_client_escapes_only_the_two_limits_for_each_client() {
    let fleet = Fleet::new(1);
    let (to, [vpn, denied, other]) = (
        fleet.listener(5280),
        [0, 1, 2].map(|it| fleet.block.client(it)),
    );
    let _udp_server = UdpServer::start("0", fleet.block.backend(0), &[5280]);
    let base = fleet.settings.clone().udp_ports(&[5280]);
    let base = base.set("deny", denied.to_string()).set(
        "unlimited_clients",
        vec![vpn.to_string(), denied.to_string()],
    );
    for (key, limit) in [
        ("max_connections_per_client", toml::Value::from(1)),
        ("max_new_connections_per_second_per_client", 0.001.into()),
    ] {
        let proxy = Proxy::start(&base.clone().set(key, limit));
        let _open = [vpn, vpn, vpn, other].map(|it| client::greet(it, to).unwrap());
        let sessions = [(); 3].map(|()| UdpClient::new(vpn, to));
        sessions.iter().for_each(|it| assert_eq!(it.ask(), "0"));
        assert_eq!(
            proxy
                .subcommand(&["connections", "--json"])
                .text
                .lines()
                .count(),
            7
        );
        client::expect_reset(denied, to);
        client::expect_reset(other, to);
        let is_refused = |ip: IpAddr| {
            let explained = proxy.subcommand(&["explain", &ip.to_string()]);
            explained.text.contains(&format!("reached {key} ="))
        };
        assert_eq!([vpn, other].map(is_refused), [false, true]);
    }
}

#[test]
fn a_file_of_allowed_clients_adds_to_allow_and_is_read_again_at_an_upgrade() {
    let (fleet, list) = (Fleet::new(1), tempfile::NamedTempFile::new().unwrap());
    let clients = [0, 1, 2].map(|it| fleet.block.client(it));
    std::fs::write(&list, clients[1].to_string()).unwrap();
    let settings = fleet.settings.clone().set("allow", clients[0].to_string());
    let mut proxy = Proxy::start(&settings.set("allow_file", list.path().to_str().unwrap()));
    let served = || clients.map(|it| client::ask(it, fleet.listener(5280)).is_ok());
    assert_eq!(served(), [true, true, false]);
    let shown = format!("and {} (1 network)", list.path().display());
    crate::operators::expect(&proxy.subcommand(&["check"]), 0, &[&shown]);
    std::fs::write(&list, clients[2].to_string()).unwrap();
    proxy.upgrade();
    assert_eq!(served(), [true, false, true]);
}
