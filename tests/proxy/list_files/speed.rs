//! How much time and memory a list file at its limits takes.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::{PORT, RELOAD_LISTS, list, path};
use crate::operators::expect;
use crate::support::{Fleet, Proxy, Traffic, cannot_run, client, http};

const NETWORKS: u32 = 1_000_000;
const BYTES: usize = 64 << 20;
const RELOADS: usize = 100;
const SERVICES: u16 = 15;

/// Returns a line of 67 bytes, so that a million lines nearly fill a file. Consecutive numbers give
/// unsorted addresses, of which none is a loopback address.
fn line(number: u32, is_ipv6: bool) -> String {
    let scattered = number.wrapping_mul(2_654_435_761) % (1 << 30);
    let ip: IpAddr = if is_ipv6 {
        let host = u128::from(scattered) * 0x1_0001_0001_0001_0001;
        Ipv6Addr::from((0x2001_0db8 << 96) + host).into()
    } else {
        Ipv4Addr::from((1 << 31) + scattered).into()
    };
    format!("{:66}\n", format!("{ip} ; listed since a while"))
}

/// Returns a file at both limits. Its networks begin with number `first`.
fn full_list(first: u32, is_ipv6: bool) -> String {
    let lines = String::from_iter((first..first + NETWORKS).map(|it| line(it, is_ipv6)));
    let padding = "#".repeat(BYTES - lines.len());
    lines + &padding
}

fn timed(proxy: &Proxy, command: &[&str], code: i32, said: &str) -> Duration {
    let started = Instant::now();
    expect(&proxy.subcommand(command), code, &[said]);
    started.elapsed()
}

fn mib(proxy: &Proxy) -> u64 {
    proxy.resident_bytes() >> 20
}

fn peak_mib(proxy: &Proxy) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", proxy.pid())).unwrap();
    let value = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
    let kib = value.unwrap().trim_end_matches("kB").trim();
    kib.parse::<u64>().unwrap() >> 10
}

#[test]
#[ignore = "a measurement; needs --release"]
fn a_full_ipv4_list_is_reloaded_quickly_and_unnoticed() {
    measure(false);
}

#[test]
#[ignore = "a measurement; needs --release"]
fn a_full_ipv6_list_is_reloaded_quickly_and_unnoticed() {
    measure(true);
}

fn measure(is_ipv6: bool) {
    if cfg!(debug_assertions) {
        cannot_run("its limits are for an optimised build: add --release");
    }
    let (fleet, blocked) = (Fleet::new(1), list(""));
    let mut text = fleet
        .settings
        .clone()
        .ports(&[PORT])
        .set("deny_file", path(&blocked))
        .text();
    for port in (1..=SERVICES).map(|it| PORT + it) {
        let server = fleet.block.backend(0);
        text += &format!("[services.s{port}]\nports = {port}\nservers = '{server}'\n");
    }
    let mut proxy = Proxy::builder_from_text(text).env("RUST_LOG", "").start();
    let without_list = mib(&proxy);
    let (from, to) = (fleet.block.client(0), fleet.listener(PORT));
    let (mut traffic, longest_ms) = (Traffic::new(), Arc::new(AtomicU64::new(0)));
    let noted = Arc::clone(&longest_ms);
    traffic.spawn(move || {
        let started = Instant::now();
        client::ask(from, to).unwrap();
        noted.fetch_max(started.elapsed().as_millis() as u64, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(5));
    });

    let versions = [0, 1_000].map(|first| full_list(first, is_ipv6));
    let (mut times, mut waits, mut sizes) = (Vec::new(), Vec::new(), Vec::new());
    // One more connection stays open after each reload.
    let mut open = Vec::new();
    for version in versions.iter().cycle().take(RELOADS) {
        fs::write(&blocked, version).unwrap();
        longest_ms.store(0, Ordering::Relaxed);
        times.push(timed(&proxy, RELOAD_LISTS, 0, "(1000000 networks)"));
        open.push(client::greet(from, to).unwrap());
        waits.push(longest_ms.load(Ordering::Relaxed));
        sizes.push(mib(&proxy));
    }
    traffic.finish();
    times.sort_unstable();
    waits.sort_unstable();
    let (time, wait, peak) = (times[RELOADS / 2], waits[RELOADS / 2], peak_mib(&proxy));
    let [first, tenth, last] = [0, 9, RELOADS - 1].map(|it| sizes[it]);
    println!(
        "reload --lists: median {time:.2?}, at most {:.2?}",
        times[RELOADS - 1]
    );
    println!(
        "slowest connection of a reload: median {wait} ms, at most {} ms",
        waits[RELOADS - 1]
    );
    println!(
        "MiB: {without_list} without the list; {first}, {tenth} and {last} after 1, 10 and {RELOADS} reloads; peak {peak}"
    );

    fs::write(&blocked, &versions[0]).unwrap();
    for command in [
        &["check"][..],
        &["reload", "--dry-run"],
        &["reload"],
        &["explain", "::2"],
    ] {
        let started = Instant::now();
        proxy.subcommand(command);
        println!(
            "{}: {:.2?}, then {} MiB",
            command.join(" "),
            started.elapsed(),
            mib(&proxy)
        );
    }
    let started = Instant::now();
    let bytes = http::get(proxy.statistics(), "/api/v1/config").text().len();
    println!("/api/v1/config: {:.2?}, {bytes} bytes", started.elapsed());
    let started = Instant::now();
    proxy.upgrade();
    println!(
        "upgrade: {:.2?}, then {} MiB",
        started.elapsed(),
        mib(&proxy)
    );

    let one_network_more = versions[0][..BYTES - 100].to_owned() + "\n192.0.2.1/31";
    let refusals = [
        (one_network_more, "more than 1000000 networks"),
        (versions[0].clone() + "#", "larger than 64 MiB"),
        ("?\n".repeat(BYTES / 2), "without a network"),
    ]
    .map(|(content, said)| {
        fs::write(&blocked, content).unwrap();
        let time = timed(&proxy, RELOAD_LISTS, 1, said);
        println!("refused, {said}: {time:.2?}");
        time
    });

    let second = Duration::from_secs(1);
    assert!(time < second && refusals.iter().all(|it| *it < second));
    assert!(wait < 50, "clients notice a reload");
    assert!(last <= tenth + 10, "the memory grows");
}
