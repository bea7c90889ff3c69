//! Servers that confirm a record by closing keep their clients. Dead servers that look the same do not.

use std::io::Write;

use crate::layouts::*;
use crate::support::backend::Conn;
use crate::support::{client, eventually};

in_both_layouts! {
    servers_that_confirm_by_closing_keep_their_clients,
    a_client_passes_two_dead_servers_before_any_server_has_answered,
    hang_ups_of_all_servers_release_sticks_if_one_has_ever_answered,
    the_only_first_choice_keeps_no_client_by_closing,
    sticks_that_were_kept_for_closes_count_as_new_once_a_server_answers,
}

const THREE: &str = "ports = [5290, 5291]\nbalance = 'round-robin'\nservers = ['$0', '$1', '$2']";

/// Greets the clients of `SECOND`, and those that ask for it. Confirms all other records by closing.
fn confirm(conn: Conn) {
    if conn.port == SECOND || client::read_line(&conn.stream).is_ok_and(|it| it == "greet") {
        greet(conn);
    }
}

/// Sends a record, and returns the server's greeting, or "-". Waits until the connection has ended.
fn send(site: &Site, client: u32, record: &str) -> String {
    let mut stream = site.connect(client, PORT);
    let _ = stream.write_all(format!("{record}\n").as_bytes());
    let answer = greeting(&stream);
    drop(stream);
    site.wait_closed();
    answer
}

fn servers_that_confirm_by_closing_keep_their_clients(mut site: Site) {
    let _servers = [0, 1, 2].map(|it| site.server(it, &[PORT, SECOND], confirm));
    site.start(THREE);
    // This client's stick is released until it has met the last server.
    for _ in 0..3 {
        site.wait_sticks(0);
        assert_eq!(send(&site, 0, "record"), "-");
    }
    for client in 1..10 {
        assert_eq!(send(&site, client, "record"), "-");
    }
    site.wait_sticks(10);
    let first = Vec::from_iter((0..10).map(|it| site.ask(it, SECOND)));
    for client in (0..10).rev() {
        send(&site, client, "record");
        assert_eq!(site.ask(client, SECOND), first[client as usize]);
    }
}

fn a_client_passes_two_dead_servers_before_any_server_has_answered(mut site: Site) {
    let _dead = [0, 1].map(|it| site.server(it, &[PORT], drop));
    let _alive = site.server(2, &[PORT], greet);
    site.start(THREE);
    assert!((0..3).any(|_| send(&site, 0, "record") == "2"));
}

fn hang_ups_of_all_servers_release_sticks_if_one_has_ever_answered(mut site: Site) {
    let _servers = [0, 1, 2].map(|it| site.server(it, &[PORT, SECOND], confirm));
    site.start(THREE);
    assert_ne!(send(&site, 9, "greet"), "-");
    for _ in 0..6 {
        assert_eq!(send(&site, 0, "record"), "-");
        site.wait_sticks(1);
    }
}

fn the_only_first_choice_keeps_no_client_by_closing(mut site: Site) {
    let _servers = [0, 1].map(|it| site.server(it, &[PORT], drop));
    site.start(
        "ports = 5290\ngroups.0.portmap = '$0'\ngroups.1 = { portmap = '$1', backup = true }",
    );
    for client in 0..4 {
        assert_eq!(send(&site, client, "record"), "-");
        site.wait_sticks(0);
    }
}

fn sticks_that_were_kept_for_closes_count_as_new_once_a_server_answers(mut site: Site) {
    let _servers = [0, 1, 2].map(|it| site.server(it, &[PORT, SECOND], confirm));
    site.start(THREE);
    for client in [0, 0, 0, 1, 2] {
        assert_eq!(send(&site, client, "record"), "-");
    }
    site.wait_sticks(3);
    // This exchange is the port's first answer, and shows that the server of client 1 works.
    let server = send(&site, 1, "greet");
    assert_ne!(server, "-");
    eventually("only client 1 has a stick", || {
        for client in 0..3 {
            assert_eq!(send(&site, client, "record"), "-");
        }
        site.page("stick_table")["entries"][1].is_null()
    });
    site.wait_sticks(1);
    assert_eq!(site.ask(1, SECOND), server);
}
