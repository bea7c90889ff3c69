//! Tests sessions that wait for the stick table's asynchronous routing result.

use std::io::{Read, Write};

use super::*;
use crate::util::locks::Lock;

#[test]
fn bytes_sent_before_the_answer_are_relayed() {
    let rig = Rig::new("");
    let mut client = rig.connect();
    client.write_all(b"early").expect("send");
    let ticket = rig.table.ticket();
    client.write_all(b" and late").expect("send");
    rig.answer(ticket, group(0));
    let mut served = rig.accept();
    client
        .shutdown(std::net::Shutdown::Write)
        .expect("end of stream");
    let mut got = String::new();
    served.read_to_string(&mut got).expect("read");
    assert_eq!(got, "early and late");
    drop((served, client));
    wait_for("the close", || rig.table.has("closed"));
    assert!(rig.table.has("established") && !rig.table.has("abandoned"));
    rig.proxy.quit();
}

#[test]
fn an_answer_for_a_client_that_has_left_goes_back_to_the_table() {
    let rig = Rig::new("");
    let client = rig.connect();
    let ticket = rig.table.ticket();
    reset(client);
    wait_for("the reset", || rig.proxy.view().ended(End::ClientLeft) == 1);
    // The next session may reuse the closed session's arena slot, but must not receive that
    // session's routing result.
    let _next = rig.connect();
    let _second = rig.table.ticket();
    rig.answer(ticket, group(0));
    wait_for("the answer given back", || rig.table.has("abandoned"));
    assert!(!rig.table.has("established"));
    rig.proxy.quit();
}

#[test]
fn a_refusal_and_a_missing_answer_have_different_reasons() {
    let rig = Rig::new("no_quorum_after = 0.1\nconnect_timeout = 0.1");
    let mut client = rig.connect();
    rig.answer(rig.table.ticket(), Route::Refuse(Refusal::NoGroup));
    assert!(client.read(&mut [0]).is_err(), "reset");
    wait_for("its count", || rig.proxy.view().ended(End::NoGroup) == 1);
    let mut client = rig.connect();
    assert!(client.read(&mut [0]).is_err(), "reset");
    wait_for("its count", || rig.proxy.view().ended(End::Unanswered) == 1);
    let mut client = rig.connect();
    rig.table.ticket(); // discard the ticket of the connection that timed out
    rig.answer(rig.table.ticket(), Route::Refuse(Refusal::Rejected));
    assert!(client.read(&mut [0]).is_err(), "reset");
    let failed = rig.proxy.view().failed_sessions().find(|_| true);
    assert_eq!(
        Vec::from_iter(failed.iter().map(|it| it.end)),
        [End::NodeRejected, End::Unanswered, End::NoGroup]
    );
    rig.proxy.quit();
}

#[test]
fn if_the_answer_is_outdated_when_a_slot_is_free_the_session_asks_again_and_keeps_the_slot() {
    let (rig, open, waits) = Rig::full("max_connections = 1");
    rig.table.is_stale.store(true, Ordering::SeqCst);
    drop(open);
    let ticket = rig.table.ticket();
    assert_eq!(
        rig.table.seen.locked().slots,
        [None, None, Some(StickId::same_as(GroupId(0)))]
    );
    // While it is routed again, the session keeps its old stick, and no other client gets its place
    // within `max_connections`.
    assert!(!rig.table.has("abandoned"));
    let _next = rig.connect();
    rig.let_through();
    rig.await_queue();
    rig.answer(ticket, group(0));
    let served = rig.accept();
    assert!(rig.table.has("abandoned"), "the old answer is given back");
    let slots = &rig.counters().slots;
    assert_eq!((slots.taken(), slots.queued()), (1, 1));
    drop((served, waits));
    rig.proxy.quit();
}

#[test]
fn a_slot_is_released_if_the_client_is_refused_or_leaves() {
    for leaves in [false, true] {
        let (rig, open, waits) = Rig::full("max_connections = 1");
        rig.table.is_stale.store(true, Ordering::SeqCst);
        drop(open);
        let ticket = rig.table.ticket();
        assert_eq!(rig.counters().slots.taken(), 1);
        match leaves {
            true => reset(waits),
            false => rig.answer(ticket, Route::Refuse(Refusal::NoQuorum)),
        }
        wait_for("the slot", || rig.counters().slots.taken() == 0);
        wait_for("the old answer given back", || rig.table.has("abandoned"));
        rig.proxy.quit();
    }
}

#[test]
fn a_queued_client_is_sent_elsewhere_only_if_the_table_says_so() {
    let (mut rig, open, waits) = Rig::full("max_connections = 1");
    let target = rig.server.local_addr().expect("address");
    let extra = "queue_timeout = 60\n[groups.0]\nmax_connections = 1\ndisabled = true";
    let config = || Rig::config(rig.address.port(), target, extra);
    // This node's configuration disables the group, but the stick table still routes clients to it.
    let (first, second) = (config(), config());
    rig.reload(first);
    rig.await_workers();
    drop(open);
    let served = rig.accept();
    assert_eq!(
        rig.table.seen.locked().slots.len(),
        2,
        "nobody has asked again"
    );
    let next = rig.connect();
    rig.let_through();
    rig.await_queue();
    rig.table.is_unserved.store(true, Ordering::SeqCst);
    rig.reload(second);
    let _ticket = rig.table.ticket();
    assert_eq!(rig.counters().slots.queued(), 0);
    drop((served, waits, next));
    rig.proxy.quit();
}

#[test]
fn only_the_answer_to_a_failed_connect_counts_as_a_move() {
    let mut rig = Rig::new("");
    let there = rig.server.local_addr().expect("address");
    let ended = TcpListener::bind("127.0.0.1:0").expect("bind");
    let gone = ended.local_addr().expect("address");
    drop(ended);
    let port = rig.address.port();
    rig.reload(Rig::parse(
        port,
        &format!(
            "[groups.0.portmap]\n{port} = \"{gone}\"\n[groups.1.portmap]\n{port} = \"{there}\""
        ),
    ));
    rig.table.may_move.store(true, Ordering::SeqCst);
    let first = rig.connect();
    rig.answer(rig.table.ticket(), group(1));
    let served = rig.accept();
    assert_eq!(rig.proxy.view().totals().moves, 0, "its first group");
    let second = rig.connect();
    rig.answer(rig.table.ticket(), group(0)); // group 0 refuses the connect
    rig.answer(rig.table.ticket(), group(1));
    let moved = rig.accept();
    assert!(rig.table.has("connect_failed"));
    assert_eq!(rig.proxy.view().totals().moves, 1);
    drop((first, served, second, moved));
    rig.proxy.quit();
}

#[test]
fn a_connection_counts_even_if_its_group_is_removed_before_it_is_connected() {
    let server = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
    let server = server.expect("socket");
    let any: SocketAddr = "127.0.0.1:0".parse().expect("an address");
    server.bind(&any.into()).expect("bind");
    server.listen(0).expect("listen");
    let server = TcpListener::from(server);
    let target = server.local_addr().expect("address");
    let patience = Duration::from_millis(300);
    let connect = || TcpStream::connect_timeout(&target, patience).ok();
    let before: Vec<TcpStream> = std::iter::from_fn(connect).collect();
    let mut rig = Rig::with_server(server, "connect_timeout = 60");
    let client = rig.connect();
    rig.let_through(); // the connect hangs: the server's backlog is full
    let port = rig.address.port();
    rig.reload(Rig::parse(
        port,
        &format!("[groups.1.portmap]\n{port} = \"{target}\""),
    ));
    for _ in &before {
        rig.accept();
    }
    let served = rig.accept();
    wait_for("its count", || rig.counters().connections() == 1);
    drop((served, client));
    wait_for("the end of it", || rig.counters().connections() == 0);
    rig.proxy.quit();
}

#[test]
fn drain_timeout_applies_if_the_group_was_renumbered_during_the_connect() {
    let mut rig = Rig::new("");
    let client = rig.connect();
    let ticket = rig.table.ticket(); // requested before the groups are renumbered
    let swapped = [(GroupId(0), StickId(1)), (GroupId(1), StickId(0))];
    rig.registry.set_stick_ids(HashMap::from(swapped));
    let other = TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = |server: &TcpListener| server.local_addr().expect("address");
    let (port, target, other) = (rig.address.port(), address(&rig.server), address(&other));
    rig.reload(Rig::parse(
        port,
        &format!(
            "[groups.0.portmap]\n{port} = \"{other}\"\n\
             [groups.1]\ndrain = true\ndrain_timeout = 0.1\n\
             [groups.1.portmap]\n{port} = \"{target}\""
        ),
    ));
    rig.await_workers();
    rig.answer(ticket, group(0));
    let served = rig.accept();
    wait_for("its end", || rig.proxy.view().ended(End::DrainTimeout) == 1);
    drop((served, client));
    rig.proxy.quit();
}
