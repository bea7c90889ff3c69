//! Hang-ups and silence steer new clients away, but only with enough evidence.

use std::io::Write;
use std::net::Shutdown;
use std::time::Duration;

use crate::layouts::*;
use crate::support::udp::{ONE_WAY, UdpServer};
use crate::support::{client, eventually};

in_both_layouts! {
    hang_ups_of_three_clients_count_and_release_their_sticks,
    slow_hang_ups_steer_and_warn_but_are_no_failure,
    cancels_of_two_clients_do_not_count,
    an_answer_on_another_port_outweighs_hang_ups,
    hang_ups_start_no_backup_and_override_no_reservation,
    a_stick_is_released_only_if_all_its_connections_are_hung_up_on,
    a_queue_is_better_than_a_server_that_hangs_up,
    uploads_and_empty_downloads_are_no_evidence,
    a_closed_port_is_a_warning_and_costs_its_group_no_clients_of_other_ports,
    silence_counts_for_several_clients_but_not_for_one,
    silence_proves_nothing_while_a_check_gets_answers,
}

const TWO: &str = "groups.0.portmap = '$0'\ngroups.1.portmap = '$1'";
const RADIUS: &str = "udp_ports = 5290\nudp_responses = 1\nudp_timeout = 1\nconnect_timeout = 0.5";
const HANGS_UP: &str = "hangs up on the clients of port 5290";
const IS_SILENT: &str = "does not answer the clients";

fn hang_ups_of_three_clients_count_and_release_their_sticks(mut site: Site) {
    let _servers = [
        site.server(0, &[PORT], drop),
        site.server(1, &[PORT], greet),
    ];
    site.start(&format!(
        "ports = 5290\nbalance = 'least-connections'\nhealthchecks = [{{}}]\n{TWO}"
    ));
    eventually("both have passed", || {
        site.command("explain 192.0.2.1")
            .contains("one of the groups")
    });
    site.import(9..10, 1, 200);
    site.wait_sticks(1);
    assert_eq!(site.ask(9, PORT), "1");
    let mut served = Vec::new();
    for client in 0..3 {
        assert!(!site.command("status").contains(HANGS_UP));
        let unclosed = site.connect(client, PORT);
        assert_eq!(greeting(&unclosed), "-");
        served.extend([0, 1].map(|_| site.connect(client, PORT)));
        assert_eq!(
            greeting(served.last().unwrap()),
            "1",
            "its next try goes elsewhere"
        );
    }
    assert_eq!(site.ask_all(3..9), "111111");
    assert!(site.command("status").contains(HANGS_UP));
    assert!(
        site.command("explain 192.0.2.1")
            .contains("group 0 has closed connections without a byte")
    );
}

fn slow_hang_ups_steer_and_warn_but_are_no_failure(mut site: Site) {
    let _servers = [
        site.server(0, &[PORT], drop),
        site.server(1, &[PORT], greet),
    ];
    site.start(&format!("ports = 5290\n{TWO}"));
    site.import(20..30, 1, 200);
    site.wait_sticks(10);
    assert_eq!(site.ask_all(0..2), "--");
    std::thread::sleep(Duration::from_millis(10_500));
    assert_eq!(site.ask_all(2..6), "-111");
    let status = site.command("status");
    assert!(
        status.contains(HANGS_UP) && !status.contains("Failing"),
        "{status}"
    );
    let plan = site.command("sticks rebalance --idle 0");
    assert!(
        plan.contains("its server has failed the last clients"),
        "{plan}"
    );
    site.command("drain 1");
    let plan = site.command("sticks rebalance --idle 0");
    assert!(!plan.contains("has failed"), "{plan}");
}

#[test]
#[ignore = "needs root"]
fn slow_hang_ups_warn_but_move_no_client_that_only_the_hash_keeps() {
    let mut site = Site::new(&[]);
    let [first, _second] = [0, 1].map(|it| site.server(it, &[PORT], greet));
    site.start(&format!(
        "ports = 5290\nsticky = false\nbalance = 'hash'\n{TWO}"
    ));
    let clients = Vec::from_iter((0..99).filter(|&it| site.ask(it, PORT) == "0").take(6));
    site.wait_closed();
    drop(first);
    let _hanging_up = site.server(0, &[PORT], drop);
    let ask = |clients: &[u32]| String::from_iter(clients.iter().map(|&it| site.ask(it, PORT)));
    assert_eq!(ask(&clients[..2]), "--");
    std::thread::sleep(Duration::from_millis(10_500));
    assert_eq!(ask(&clients[2..3]), "-");
    let log = &site.cluster.node(1).process().log;
    log.wait("the warning", |it| {
        it.contains("closes them without a byte")
    });
    assert!(
        site.page("health")["warnings"]
            .to_string()
            .contains(HANGS_UP)
    );
    assert_eq!(ask(&clients[3..]), "--1", "only the burst moves a client");
}

fn cancels_of_two_clients_do_not_count(mut site: Site) {
    // Like PostgreSQL, the servers close the connection of a cancel request without a byte.
    let _servers = [0, 1].map(|it| {
        site.server(it, &[PORT], |conn| {
            if client::read_line(&conn.stream).is_ok_and(|it| it == "query") {
                greet(conn);
            }
        })
    });
    site.start(&format!(
        "ports = 5290\nsticky = false\nbalance = 'round-robin'\n{TWO}"
    ));
    let send = |client, line: &str| {
        let mut stream = site.connect(client, PORT);
        stream.write_all(line.as_bytes()).unwrap();
        greeting(&stream)
    };
    for client in [0, 1] {
        let lines = [
            "query\n", "query\n", "cancel\n", "query\n", "query\n", "query\n",
        ];
        assert_eq!(lines.map(|it| send(client, it)).concat(), "01-101");
    }
    assert_eq!([0, 0, 1, 1].map(|it| send(it, "cancel\n")).concat(), "----");
    assert!(!site.command("status").contains("Failing"));
}

fn an_answer_on_another_port_outweighs_hang_ups(mut site: Site) {
    let _resetting = site.server(0, &[PORT], |conn| {
        let _ = client::read_line(&conn.stream);
        socket2::SockRef::from(&*conn.stream)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
    });
    let _echo = site.server(0, &[SECOND], |conn| drop(conn.echo()));
    site.start("ports = [5290, 5291]\nservers = ['$0']");
    let count_after = |robots: std::ops::Range<u32>| {
        for mut stream in robots.map(|it| site.connect(it, PORT)) {
            stream.write_all(b"\n").unwrap();
            assert_eq!(greeting(&stream), "-");
        }
        site.command("status").contains(HANGS_UP)
    };
    let [first, late] = [8, 9].map(|it| site.connect(it, SECOND));
    assert!(!count_after(0..2));
    // The second exchange ends after the worker has recorded the first answer.
    (0..2).for_each(|_| client::exchange(&first, b"hello").unwrap());
    assert!(!count_after(2..4));
    std::thread::sleep(Duration::from_secs(1)); // a first byte is an answer at any age
    assert!(count_after(4..7));
    (0..2).for_each(|_| client::exchange(&late, b"hello").unwrap());
    assert!(!count_after(7..8));
}

fn hang_ups_start_no_backup_and_override_no_reservation(mut site: Site) {
    // The second server closes only after a cluster has learnt of the connection.
    let _servers = [
        site.server(0, &[PORT], drop),
        site.server(1, &[SECOND], |_| {
            std::thread::sleep(Duration::from_millis(150))
        }),
        site.server(2, &[PORT, SECOND], greet),
    ];
    site.start(
        "ports = 5290\nservers = ['$0']\ngroups.spare = { portmap = '$2', backup = true }\n\
         [services.reserved]\nports = 5291\nservers = ['$2']\n\
         groups.own = { portmap = '$1', clients = ['0.0.0.0/0'] }",
    );
    for client in 0..4 {
        assert_eq!([PORT, SECOND].map(|it| site.ask(client, it)), ["-", "-"]);
    }
    site.wait_sticks(0);
}

fn a_stick_is_released_only_if_all_its_connections_are_hung_up_on(mut site: Site) {
    let hanging_up = site.server(0, &[PORT], |conn| drop(client::read_line(&conn.stream)));
    let _working = site.server(0, &[SECOND], greet);
    site.start("ports = [5290, 5291]\nservers = ['$0']");
    let streams = [0, 0, 1].map(|it| site.connect(it, PORT));
    eventually("all are connected", || hanging_up.accepted() == 3);
    let served = site.connect(1, SECOND);
    served.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client::read_to_end(&served).unwrap(), b"0\n");
    for mut stream in streams {
        stream.write_all(b"\n").unwrap();
        assert_eq!(greeting(&stream), "-");
    }
    site.wait_closed();
    site.wait_sticks(1);
    assert_eq!(
        site.page("stick_table")["entries"][0]["key"],
        served.local_addr().unwrap().ip().to_string()
    );
}

fn a_queue_is_better_than_a_server_that_hangs_up(mut site: Site) {
    let _servers = [
        site.server(0, &[PORT], drop),
        site.server(1, &[PORT], greet),
    ];
    site.start(&format!(
        "ports = 5290\n{TWO}\ngroups.1.max_connections = 1"
    ));
    site.import(9..10, 1, 200);
    site.wait_sticks(1);
    let first = site.connect(9, PORT);
    assert_eq!(greeting(&first) + &site.ask_all(0..3), "1---");
    let waiting = site.connect(3, PORT);
    std::thread::sleep(Duration::from_millis(400)); // the queue looks for room every 100 ms
    drop(first);
    assert_eq!(greeting(&waiting), "1");
}

fn uploads_and_empty_downloads_are_no_evidence(mut site: Site) {
    let _server = site.server(0, &[PORT, SECOND, 5300], |conn| {
        if conn.port != PORT {
            conn.stream.shutdown(Shutdown::Write).unwrap();
        }
        client::drain(&conn.stream);
    });
    site.start("ports = [5290, 5291, '5300-5309']\nservers = ['$0']");
    // This port's server closes its sending side at once, and keeps receiving.
    let mut upload = site.connect(9, SECOND);
    assert_eq!(greeting(&upload), "-");
    upload.write_all(&vec![0; 8 << 20]).unwrap();
    drop(upload);
    site.wait_closed();
    for client in 0..4 {
        site.connect(client, PORT)
            .write_all(b"a log line\n")
            .unwrap();
        site.wait_sticks(client as usize + 2);
        assert_eq!(site.ask(client, 5300), "-");
        site.wait_closed();
    }
    assert_eq!(site.ask(4, SECOND), "-");
    site.wait_closed();
    site.wait_sticks(6);
    assert!(!site.command("status").contains("hangs up"));
}

fn a_closed_port_is_a_warning_and_costs_its_group_no_clients_of_other_ports(mut site: Site) {
    let _servers = [0, 1].map(|it| site.server(it, &[PORT], greet));
    site.start(&format!(
        "ports = [5290, 5291]\nconnect_timeout = 0.5\n{TWO}"
    ));
    assert_eq!([PORT, SECOND].map(|it| site.ask(0, it)), ["0", "-"]);
    assert_eq!(site.ask_all(1..6), "10101");
    assert!(
        site.command("status")
            .contains("refuses the clients of port 5291")
    );
}

/// Lets each client send a datagram that gets no answer, and waits until its session has ended.
fn ask_in_vain(site: &Site, server: &UdpServer, clients: &[u32]) {
    let all = server.count(ONE_WAY) + clients.len();
    clients
        .iter()
        .for_each(|&it| site.udp_client(it).send(ONE_WAY));
    eventually("the datagrams arrive", || server.count(ONE_WAY) == all);
    site.wait_closed();
}

fn silence_counts_for_several_clients_but_not_for_one(mut site: Site) {
    let servers = [0, 1].map(|it| site.udp_server(it));
    site.start(&format!("{RADIUS}\n{TWO}\ngroups.1.backup = true"));
    ask_in_vain(&site, &servers[0], &[0; 5]);
    assert!(!site.command("status").contains(IS_SILENT));
    assert_eq!(site.udp_client(1).ask(), "0");
    // Client 1 has been answered before.
    for (clients, new) in [(&[2, 3, 4][..], 5), (&[1], 6)] {
        ask_in_vain(&site, &servers[0], clients);
        assert!(site.command("status").contains(IS_SILENT));
        assert_eq!(site.udp_client(new).ask(), "1");
        assert_eq!(site.udp_client(1).ask(), "0", "a known client stays");
        site.wait_closed();
        assert!(!site.command("status").contains(IS_SILENT));
    }
}

fn silence_proves_nothing_while_a_check_gets_answers(mut site: Site) {
    let server = site.udp_server(0);
    site.start(&format!(
        "{RADIUS}\nservers = ['$0']\n\
         healthchecks = [{{ interval = 60, steps = [{{ send = 'a' }}, {{ expect = 'a' }}] }}]"
    ));
    ask_in_vain(&site, &server, &[0, 1, 2, 3]);
    assert!(!site.command("status").contains(IS_SILENT));
}
