//! An abandoned upload to a hung server gives way to other clients. Other uploads stay.

use std::net::TcpListener;
use std::thread::{scope, sleep};

use super::{CHECKED_PORT, LARGE, Leaving, PAUSE, Rig, SMALL, TCP_PORT, Transfer, Way};
use crate::support::netns::in_new_namespace;
use crate::support::{Backend, client, eventually, health, http};

/// Starts a proxy with the setting `limit`, and three uploads to a server that reads nothing: a
/// finished one, and two that are cut. The server passes its check while the listener exists.
fn stalled_uploads(limit: (&str, i64)) -> (Rig, TcpListener, [Transfer; 3]) {
    let checked = TcpListener::bind(("0.0.0.0", CHECKED_PORT)).unwrap();
    let rig = Rig::start(|it, block| {
        it.set(limit.0, limit.1)
            .ports(&[TCP_PORT])
            .group(0, block.backend(0))
            .check(0, &format!("port = {CHECKED_PORT}\ninterval = 0.2"))
            .group(1, block.backend(1))
            .group_set(1, "backup", true)
    });
    let uploads = [
        (LARGE, Leaving::ResetsAfterFin),
        (SMALL, Leaving::ResetsWithoutFin),
        (LARGE, Leaving::ResetsWithoutFin),
    ];
    let uploads = uploads.map(|(size, leaving)| rig.transfer(Way::Upload, size, leaving));
    (rig, checked, uploads)
}

fn expect_room_at(limit: &str) {
    let (rig, checked, [finished, cut @ ..]) = stalled_uploads((limit, 3));
    let _backup = Backend::echo("backup", rig.block.backend(1), &[TCP_PORT]);
    drop(checked);
    health::wait_change(&rig.proxy, 0, 0, "Up -> Draining");
    // Each new client reaches the limit again.
    let _served = [1, 2].map(|number| {
        let (from, to) = (rig.block.client(number), rig.block.listener(TCP_PORT));
        let (name, stream) = client::greet(from, to).unwrap();
        assert_eq!(name, "backup");
        stream
    });
    assert_eq!(rig.ends(2), ["client_reset"; 2]);
    cut.iter().for_each(Transfer::expect_cut);
    sleep(PAUSE / 2);
    finished.expect_whole();
}

fn expect_all_to_stay(max_connections: i64, passes_check: bool) {
    let (_rig, checked, uploads) = stalled_uploads(("max_connections", max_connections));
    let _checked = passes_check.then_some(checked);
    sleep(PAUSE);
    uploads.iter().for_each(Transfer::expect_whole);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_cut_upload_gives_way_only_at_a_limit_and_while_its_server_fails() {
    scope(|scope| {
        for limit in ["max_connections", "max_service_connections"] {
            scope.spawn(move || in_new_namespace(|| expect_room_at(limit)));
        }
        for (limit, passes) in [(3, true), (4, false)] {
            scope.spawn(move || in_new_namespace(|| expect_all_to_stay(limit, passes)));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn connections_shows_which_clients_are_gone() {
    in_new_namespace(|| {
        let rig = Rig::start(|it, _| it);
        let _living = rig.connect_as(1, Way::Upload);
        let _without_server = rig.transfer(Way::Download, LARGE, Leaving::ResetsAfterFin);
        let _gone = [Leaving::ResetsWithoutFin, Leaving::Closes]
            .map(|it| Transfer::start(rig.connect_as(2, Way::Upload), LARGE, it));
        let gone = format!("{}:", rig.block.client(2));
        eventually("only the two gone clients are marked", || {
            let listed = rig.proxy.subcommand(&["connections"]).text;
            let is_right = |it: &str| it.ends_with("client gone") == it.starts_with(&gone);
            listed.lines().count() == 5 && listed.lines().all(is_right)
        });
        let page = http::json(rig.proxy.statistics(), "/api/v1/connections");
        for entry in page["entries"].as_array().unwrap() {
            let is_gone = entry["client"].as_str().unwrap().starts_with(&gone);
            assert_eq!(entry["client_gone"], is_gone);
        }
    });
}
