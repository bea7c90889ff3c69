//! Backup servers: HAProxy's `backup`, and keepalived's `sorry_server`.

use super::old::{HAPROXY, Haproxy};
use super::*;
use crate::examples::page::read;
use crate::support::guide::changed;
use crate::support::health::HealthServer;

const SORRY_AFTER: &str = "# After: /etc/tcpffee/tcpffee.toml, in place of a virtual_server";

/// Waits until the clients get exactly these servers.
fn await_servers(expected: &[&str]) {
    eventually(&format!("the clients get {expected:?}"), || {
        let found = (0..CLIENTS).map(|client| ask(client, PORTS[0]));
        let found: Option<BTreeSet<String>> = found.collect();
        found.is_some_and(|it| it.iter().eq(expected))
    });
}

/// The `backup` settings in the row of the table of directives whose first cell is `directive`.
fn backup_settings(directive: &str) -> Vec<String> {
    let page = read("docs/MIGRATING.md");
    let begins = format!("| {directive} |");
    let row = page.lines().find(|it| it.starts_with(&begins)).unwrap();
    let settings = row.split('`').filter(|it| it.starts_with("backup = "));
    settings.map(str::to_owned).collect()
}

/// Stops the main server behind HAProxy with this `option`, and behind tcpffee with these settings
/// for the two backups. Both must then use the `expected` servers.
fn assert_same_backups(option: &str, [birch, cedar]: [&String; 2], expected: &[&str]) {
    in_guide(HAPROXY, || {
        let _backups = ["birch", "cedar"].map(server);
        let fail_over = |main: Backend| {
            await_servers(&["alder"]);
            drop(main);
            await_servers(expected);
        };
        let main = server("alder");
        let before = format!(
            "defaults\n timeout connect 5s\n timeout client 1h\n timeout server 1h
            listen database\n bind {BALANCER}:5280\n balance roundrobin\n {option}
            default-server check inter 1s fall 1
            server alder 10.77.0.100:5280
            server birch 10.77.0.101:5280 backup
            server cedar 10.77.0.102:5280 backup\n"
        );
        let old = Haproxy::start(&before, &PORTS[..1]);
        fail_over(main);
        drop(old);

        let main = server("alder");
        let after = format!(
            "bind_addr = '{BALANCER}'\nports = 5280\nsticky = false\nconnect_timeout = 1
            healthchecks = [{{ interval = 1, timeout = 1, fall = 1, fall_action = 'Disabled' }}]
            groups.alder = {{ portmap = '10.77.0.100' }}
            groups.birch = {{ portmap = '10.77.0.101', {birch} }}
            groups.cedar = {{ portmap = '10.77.0.102', {cedar} }}"
        );
        let _proxy = tcpffee_with(&after, &ProxyFiles::new());
        fail_over(main);
    });
}

#[test]
#[ignore = "needs haproxy"]
fn numbered_backups_leave_one_writer_as_with_haproxy() {
    let [first, second] = backup_settings("`backup`").try_into().unwrap();
    assert_same_backups("", [&first, &second], &["birch"]);
}

#[test]
#[ignore = "needs haproxy"]
fn backups_without_numbers_share_the_clients_as_with_allbackups() {
    let row = "`backup` with `option allbackups`";
    let [both] = backup_settings(row).try_into().unwrap();
    assert_same_backups("option allbackups", [&both; 2], &["birch", "cedar"]);
}

/// Starts the main servers' health pages. The sorry server, cedar, has none.
fn health_pages() -> [HealthServer; 2] {
    ["alder", "birch"].map(|it| HealthServer::start_at(place(it), 8080))
}

#[test]
#[ignore = "needs root"]
fn a_sorry_server_has_the_clients_only_during_an_outage() {
    in_guide(&[], || {
        let (_servers, pages) = (servers(), health_pages());
        let proxy = tcpffee(SORRY_AFTER);
        let await_up = || {
            for group in ["alder", "birch"] {
                let up = proxy.subcommand(&["enable", group, "--wait", "--timeout", "50"]);
                assert_eq!(up.code, 0, "{}", up.text);
            }
        };
        await_up();
        await_servers(&["alder", "birch"]);
        pages.iter().for_each(|it| it.set_well(false));
        await_servers(&["cedar"]);
        pages.iter().for_each(|it| it.set_well(true));
        await_up();
        await_servers(&["alder", "birch"]);
    });
}

#[test]
#[ignore = "needs root"]
fn a_check_of_the_whole_service_takes_the_sorry_server_out_too() {
    in_guide(&[], || {
        let (_servers, pages) = (servers(), health_pages());
        let file = block(SORRY_AFTER);
        let check = file.lines().find(|it| it.starts_with("healthchecks"));
        let check = check.unwrap();
        let file = format!("{check}\n{}", changed(&file, check, ""));
        let _proxy = tcpffee_with(&file, &ProxyFiles::new());
        pages.iter().for_each(|it| it.set_well(false));
        eventually("clients are reset", || ask(0, PORTS[0]).is_none());
    });
}
