//! `tcpffee sticks rebalance`.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::assert_reset;
use crate::layouts::*;
use crate::support::cluster::network;
use crate::support::{client, eventually, scaled};

in_both_layouts! {
    the_idlest_clients_move_until_each_group_has_its_share,
    active_clients_move_only_with_close_and_within_limits,
    with_close_departed_clients_do_not_stand_in_for_connected_ones,
    drained_groups_are_emptied_and_failing_ones_are_left_alone,
    reservations_backups_ports_and_services_are_respected,
    a_dead_server_without_a_check_gets_no_clients,
    a_run_follows_an_order_that_comes_meanwhile,
    a_large_table_is_rebalanced_while_clients_are_served,
}

const THREE: &str =
    "ports = 5290\ngroups.0.portmap = '$0'\ngroups.1.portmap = '$1'\ngroups.2.portmap = '$2'";

fn the_idlest_clients_move_until_each_group_has_its_share(mut site: Site) {
    let _servers = [0, 1, 2].map(|it| site.server(it, &[PORT], greet));
    site.start(&format!("{THREE}\ngroups.2.weight = 2"));
    site.import(0..3, 0, 280);
    site.import(3..9, 0, 200);
    site.import(9..12, 1, 150);
    let loads = [
        "6 clients would move, 0 cannot",
        "0: 9 -> 3",
        "1: 3 -> 3",
        "2: 0 -> 6",
    ];
    site.expect("sticks rebalance --dry-run", &loads);
    site.expect("sticks rebalance --idle 4m", &["0 clients moved, 6 cannot"]);
    site.expect(
        "sticks rebalance --limit 2",
        &["2: 0 -> 2", "4 more would move"],
    );
    site.expect("sticks rebalance", &["4 clients moved", "2: 2 -> 6"]);
    site.expect("sticks rebalance", &["0 clients moved, 0 cannot"]);
    let moved = site.page(&format!("stick_table?ip={}", network::client(3)));
    assert!(moved["entries"][0]["expires_in_seconds"].as_f64().unwrap() < 210.0);
    assert_eq!(site.ask_all(0..12), "000222222111");
}

fn active_clients_move_only_with_close_and_within_limits(mut site: Site) {
    let _servers = [0, 1, 2].map(|it| site.server(it, &[PORT], greet));
    site.start(&format!("{THREE}\ngroups.2.max_connections = 1"));
    site.import(0..9, 0, 220);
    site.wait_sticks(9);
    assert_eq!(site.ask(8, PORT), "0");
    site.wait_closed();
    let open = Vec::from_iter((0..8).map(|it| site.connect(it, PORT)));
    assert!(open.iter().all(|it| greeting(it) == "0"));
    site.expect(
        "sticks rebalance --idle 60",
        &["0 clients moved, 6 cannot", "add --close"],
    );
    site.expect(
        "sticks rebalance --close",
        &[
            "0: 9 -> 5",
            "1: 0 -> 3",
            "2: 0 -> 1",
            "4 with open connections",
        ],
    );
    for (client, stream) in (0..).zip(&open) {
        if site.ask(client, PORT) == "0" {
            client::exchange(stream, b"still here").unwrap();
        } else {
            assert_reset(stream);
        }
    }
}

fn with_close_departed_clients_do_not_stand_in_for_connected_ones(mut site: Site) {
    let _servers = [0, 1, 2].map(|it| site.server(it, &[PORT], greet));
    site.start(THREE);
    site.import(0..18, 0, 200);
    site.wait_sticks(18);
    let open = Vec::from_iter((0..6).map(|it| site.connect(it, PORT)));
    assert!(open.iter().all(|it| greeting(it) == "0"));
    site.expect(
        "sticks rebalance --dry-run",
        &["0: 18 -> 6 clients; 6 -> 6 connected"],
    );
    site.expect(
        "sticks rebalance --close",
        &[
            "0: 18 -> 6 clients; 6 -> 2 connected",
            "2: 0 -> 6 clients; 0 -> 2 connected",
        ],
    );
    let servers = site.ask_all(0..6);
    assert_eq!(
        ['0', '1', '2'].map(|it| servers.matches(it).count()),
        [2; 3]
    );
}

fn drained_groups_are_emptied_and_failing_ones_are_left_alone(mut site: Site) {
    let _servers = [0, 1].map(|it| site.server(it, &[PORT], greet));
    site.start(&format!(
        "{THREE}\ngroups.2.healthchecks = [{{ fall = 1 }}]"
    ));
    site.import(0..6, 0, 200);
    site.import(6..8, 2, 200);
    site.command("drain 0");
    site.command("drain 1");
    site.wait_statuses(&["Draining"; 3]);
    site.expect(
        "sticks rebalance",
        &["0 clients moved", "6 without a group"],
    );
    site.command("enable 1");
    site.wait_statuses(&["Draining", "Up"]);
    site.expect("sticks rebalance", &["0: 6 -> 0", "1: 0 -> 6", "2: 2 -> 2"]);
    site.expect("drain 0 --wait --timeout 30", &[]);
}

fn reservations_backups_ports_and_services_are_respected(mut site: Site) {
    let reserved = [0, 1, 2].map(|it| network::client(it).to_string());
    site.start(&format!(
        "ports = [5290, 5291]\ngroups.0.portmap = '$0'\ngroups.1.portmap = '$1'\n\
         groups.2 = {{ portmap = '$2', backup = true }}\ngroups.3 = {{ portmap = '$3', clients = {reserved:?} }}\n\
         groups.4.portmap = {{ 5290 = '$3:5297' }}\n\
         services.one = {{ ports = 5292, key = 'everybody', servers = ['$0', '$1'] }}"
    ));
    site.import(0..3, 3, 200);
    site.import(3..13, 0, 200);
    site.import(13..15, 2, 200);
    site.expect(
        "sticks rebalance --service one",
        &["0 clients moved", "service one is skipped"],
    );
    assert!(
        site.command("sticks rebalance --service two")
            .contains("services are one")
    );
    site.expect(
        "sticks rebalance",
        &[
            "0: 10 -> 6",
            "1: 0 -> 6",
            "2: 2 -> 0",
            "3: 3 -> 3",
            "4: 0 -> 0",
        ],
    );
}

fn a_dead_server_without_a_check_gets_no_clients(mut site: Site) {
    let _servers = [0, 1].map(|it| site.server(it, &[PORT], greet));
    site.start(THREE);
    site.import(0..6, 0, 200);
    site.expect(
        "sticks rebalance",
        &[
            "1: 0 -> 3",
            "2: 0 -> 0 clients (its server accepts no connection)",
        ],
    );
}

fn a_run_follows_an_order_that_comes_meanwhile(mut site: Site) {
    let servers = [0, 1, 2].map(|it| site.server(it, &[PORT], greet));
    site.start(&format!("{THREE}\ngroups.0.weight = 256"));
    site.import(0..200, 0, 250);
    let _open = Vec::from_iter((0..200).map(|it| site.connect(it, PORT)));
    eventually("all are connected", || servers[0].open() == 200);
    site.expect("drain 0", &[]);
    std::thread::scope(|scope| {
        scope.spawn(|| site.expect("sticks rebalance --close", &[]));
        eventually("the moves begin", || servers[0].open() < 200);
        // The node's host runs one job at a time, so this command runs outside of it.
        site.cluster.node(1).process().subcommand(&["enable", "0"]);
    });
    assert!(servers[0].open() > 0);
}

fn a_large_table_is_rebalanced_while_clients_are_served(mut site: Site) {
    let _servers = [0, 1, 2].map(|it| site.server(it, &[PORT], greet));
    let share: u32 = scaled(5_000, 333_334);
    site.start(&format!("stick_table_max_entries = 2000000\n{THREE}"));
    let open = site.connect(0, PORT);
    assert_eq!(greeting(&open), "0");
    let path = site.cluster.node(1).path("many");
    let lines = (1..3 * share)
        .map(|it| format!("{} 0 {}\n", Ipv4Addr::from(0x6440_0000 + it), 260 + it % 20));
    std::fs::write(&path, String::from_iter(lines)).unwrap();
    site.expect(&format!("sticks import {}", path.display()), &[]);
    let (started, mut longest) = (Instant::now(), Duration::ZERO);
    std::thread::scope(|scope| {
        let command =
            scope.spawn(|| site.expect("sticks rebalance", &[&format!("2: 0 -> {share} ")]));
        while !command.is_finished() {
            let asked = Instant::now();
            assert_eq!(site.ask(0, PORT), "0");
            longest = longest.max(asked.elapsed());
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    println!(
        "{:?} in all; the slowest connection took {longest:?}",
        started.elapsed()
    );
    eventually("the table is even", || {
        site.page("groups")[0]["sticks"] == share
    });
}
