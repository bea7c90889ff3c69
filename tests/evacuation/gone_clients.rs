//! Clients that have left before a move, while their bytes still wait for the server.

use std::io::Write;
use std::net::TcpListener;

use socket2::SockRef;

use super::{ONE_SLOT, Scene, VIRTUAL};
use crate::stream_ends::{SMALL, Transfer, shorten_timers};
use crate::support::cluster::api;
use crate::support::{client, eventually};

#[test]
#[ignore = "takes long, needs root"]
fn a_queued_client_that_has_reset_arrives_with_its_destination_in_the_header() {
    // The line belongs to the file's last service, which has one slot.
    let scene = Scene::new(2, "send_proxy = 'v1'\n");
    let scene = scene.start().with_keepalived(false);
    let first = scene.open_from(scene.near(), ONE_SLOT);
    let mut queued = scene.connect_from(scene.near(), ONE_SLOT);
    queued.write_all(b"message\n").unwrap();
    eventually("the client is queued", || {
        let (_, page) = api::get(scene.host(1), 1, "/api/v1/connections").unwrap();
        page["total"] == 2
    });
    client::reset(queued);
    scene.evacuate(1, 2);
    drop(first);
    let server = scene.accept(ONE_SLOT);
    let header = client::read_line(&server).unwrap();
    let words = Vec::from_iter(header.split_whitespace());
    assert_eq!(
        [words[3], words[5]],
        [VIRTUAL.to_string(), ONE_SLOT.to_string()]
    );
    assert_eq!(client::read_line(&server).unwrap(), "message");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_closed_upload_that_cannot_move_still_reaches_its_local_server() {
    let scene = Scene::new(
        2,
        "[services.local]\nports = [7002]\nservers = ['127.0.0.1:7003']\n",
    );
    let local = scene.host(1).run(|| {
        shorten_timers();
        let listener = TcpListener::bind("127.0.0.1:7003").unwrap();
        SockRef::from(&listener)
            .set_recv_buffer_size(16 * 1024)
            .unwrap();
        listener
    });
    let scene = scene.start().with_keepalived(false);
    let client = scene.connect_from(scene.near(), 7002);
    let ends = [client.into(), local.accept().unwrap().0.into()];
    let upload = Transfer::after_receivers_fin(ends, SMALL);
    let text = scene.evacuate(1, 2);
    assert!(text.contains("could not move"), "{text}");
    upload.expect_whole();
}
