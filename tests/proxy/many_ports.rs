//! Opening and closing thousands of ports disturbs neither open connections nor the next reload.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::support;
use support::client;
use support::{Fleet, Proxy, Settings, eventually, netns, ports, process};

const PORT: u16 = 5280;

fn with_ports(settings: &Settings, range: &RangeInclusive<u16>) -> Settings {
    let ports: Vec<toml::Value> = vec![i64::from(PORT).into(), ports::written(range).into()];
    settings.clone().set("ports", ports)
}

/// Two workers and 1,000 ports: 2,000 of 3,000 descriptors are listeners.
fn crowded(fleet: &Fleet, settings: &Settings) -> Proxy {
    let builder = Proxy::builder(&settings.clone().set("workers", 2));
    let proxy = builder.descriptors(3_000).start();
    assert_eq!(fleet.served_by(0, PORT), "g0");
    proxy
}

#[test]
fn a_thousand_ports_closed_by_mistake_open_again_at_once() {
    let range = ports::unused(1_000);
    let middle = range.start() + 500;
    let fleet = Fleet::on_ports(1, &[PORT, middle]);
    let full = with_ports(&fleet.settings, &range).set("workers", 2);
    let slip = fleet.settings.clone().ports(&[PORT]).set("workers", 2);
    let mut proxy = crowded(&fleet, &full);
    for _ in 0..3 {
        proxy.reload_ok(&slip);
        proxy.reload_ok(&full);
        assert_eq!(fleet.served_by(0, middle), "g0");
    }
    assert!(!proxy.log.text().contains("accepting pauses"));
}

#[test]
fn a_thousand_ports_are_replaced_without_descriptors_for_both() {
    let old = ports::unused(1_000);
    let new = ports::unused_after(&old, 1_000);
    let [old_port, new_port] = [&old, &new].map(|it| it.start() + 500);
    let fleet = Fleet::on_ports(1, &[PORT, old_port, new_port]);
    let one = with_ports(&fleet.settings, &old).set("workers", 2);
    let other = with_ports(&fleet.settings, &new).set("workers", 2);
    let mut proxy = crowded(&fleet, &one);
    let (_, open) = client::greet(fleet.block.client(0), fleet.listener(old_port)).unwrap();
    // While one of the new ports is taken, nothing changes.
    let taken = TcpListener::bind(fleet.listener(*new.end())).unwrap();
    let answer = proxy.reload(&other);
    assert_eq!(answer.code, 1, "{}", answer.text);
    assert!(
        answer.text.contains(&format!(":{}", new.end())),
        "{}",
        answer.text
    );
    assert_eq!(fleet.served_by(0, old_port), "g0");
    drop(taken);
    proxy.reload_ok(&other);
    assert_eq!(fleet.served_by(0, new_port), "g0");
    eventually("the former ports are closed", || {
        !process::listens(proxy.pid(), fleet.listener(old_port))
    });
    client::exchange(&open, b"still here").unwrap();
}

/// Measured in the worker's CPU time, which a busy machine does not change.
#[test]
#[ignore = "takes long, needs root"]
fn an_open_connection_does_not_wait_for_thousands_of_ports() {
    netns::in_new_namespace(ping_while_thousands_of_ports_open_and_close);
}

fn ping_while_thousands_of_ports_open_and_close() {
    const MOST: Duration = Duration::from_millis(60);
    let fleet = Fleet::new(1);
    let few = fleet.settings.clone().ports(&[PORT]).set("workers", 1);
    let many = with_ports(&few, &(27_000..=30_999));
    let mut proxy = Proxy::start(&few);
    let worker = process::threads(proxy.pid());
    let (worker, _) = *worker
        .iter()
        .find(|(_, name)| name == "worker-0")
        .as_ref()
        .unwrap();
    let (pid, worker) = (proxy.pid(), *worker);
    let (_, stream) = client::greet(fleet.block.client(0), fleet.listener(PORT)).unwrap();
    let before = proxy.settled_descriptors();
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let pinging = std::thread::spawn(move || {
        let mut slowest = Duration::ZERO;
        while stopped.try_recv() != Err(std::sync::mpsc::TryRecvError::Disconnected) {
            let before = cpu_time(pid, worker);
            client::exchange(&stream, b"ping").unwrap();
            slowest = slowest.max(cpu_time(pid, worker) - before);
            std::thread::sleep(Duration::from_millis(1));
        }
        slowest
    });
    for _ in 0..2 {
        for settings in [&many, &many.clone().set("listen_backlog", 100)] {
            proxy.reload_ok(settings);
            eventually("all ports are open", || proxy.descriptors() > 4_000);
        }
        proxy.reload_ok(&few);
        eventually("they are closed again", || proxy.descriptors() <= before);
    }
    drop(stop);
    let slowest = pinging.join().unwrap();
    assert!(
        slowest < MOST,
        "an answer took {slowest:?} of the worker's time"
    );
}

/// The CPU time of a thread.
fn cpu_time(pid: u32, thread: i32) -> Duration {
    let path = format!("/proc/{pid}/task/{thread}/schedstat");
    let text = std::fs::read_to_string(path).unwrap();
    let nanoseconds = text.split_whitespace().next().unwrap();
    Duration::from_nanos(nanoseconds.parse().unwrap())
}
