//! The examples with servers that are full or slow, but work, and with failures that look the same.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, thread};

use rustix::process::Signal;

use super::clients::{self, Client};
use super::one_node::{self, Node, SLOWEST_VERDICT, harms_no_client, is_open};
use super::servers::{self, LMUTIL, Start};
use crate::support::wait::eventually_within;
use crate::support::{eventually, http};

/// Sends a command to Redis, and waits until it has ended.
pub fn redis_command(client: &Client<'_>, command: &str) {
    let request = format!("{command}\r\nCONFIG GET bind\r\n");
    assert!(
        client.over_tcp(request.as_bytes()).is_some(),
        "{command} was cut"
    );
}

fn keeps_its_clients_while_full(row: &str, start: Start) {
    harms_no_client(row, start, |node| node.with_full_server(|| ()));
}

fn outwait_the_checks(node: &Node<'_>) {
    node.calls_no_server_failing(None, || thread::sleep(SLOWEST_VERDICT));
}

#[test]
#[ignore = "takes long, needs root and mosquitto"]
fn a_full_broker_keeps_its_connected_devices_and_gets_no_new_ones() {
    one_node::run("mosquitto.toml", servers::small_mosquitto, |node| {
        let kept = Mutex::default();
        connect_to_first_broker(node, &kept);
        node.sends_new_clients_past_a_full_server();
        assert!(kept.lock().unwrap().iter().all(is_open));
    });
}

/// Connects devices until one has the first broker, and returns that device.
fn connect_to_first_broker<'a>(node: &Node<'_>, kept: &'a Mutex<Vec<TcpStream>>) -> Client<'a> {
    let mut devices = (0..4).map(|id| Client {
        kept: Some(kept),
        ..node.client(id)
    });
    devices.find(|it| clients::mqtt(it) == Some(0)).unwrap()
}

/// Replaces the first broker by a port that sends `answer` and closes. Its device must get the other broker.
fn a_device_leaves_a_port_that_answers(answer: &'static [u8]) {
    one_node::run("mosquitto.toml", servers::mosquitto, |node| {
        let (kept, first) = (Mutex::default(), &node.servers[0]);
        let device = connect_to_first_broker(node, &kept);
        first.signal(Signal::KILL);
        let bind = || TcpListener::bind("10.0.0.11:1883");
        eventually("the port is free", || first.host.run(bind).is_ok());
        let listener = first.host.run(bind).unwrap();
        listener.set_nonblocking(true).unwrap();
        let serve = || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let _ = stream
                    .read(&mut [0; 512])
                    .and_then(|_| stream.write_all(answer));
            }
        };
        one_node::repeat_during(serve, || {
            eventually_within(SLOWEST_VERDICT, "the device has the other broker", || {
                clients::mqtt(&device) == Some(1)
            });
        });
    });
}

#[test]
#[ignore = "takes long, needs root and mosquitto"]
fn devices_leave_a_broker_that_has_ended_behind_a_forwarder() {
    a_device_leaves_a_port_that_answers(b"");
}

#[test]
#[ignore = "takes long, needs root and mosquitto"]
fn devices_leave_a_broker_that_is_unavailable() {
    a_device_leaves_a_port_that_answers(b"\x20\x02\0\x03");
}

#[test]
#[ignore = "takes long, needs root and redis-server"]
fn a_replica_that_was_full_gets_the_writers_and_a_former_primary_stays_out() {
    one_node::run("redis.toml, writer", servers::small_redis, |node| {
        assert!(
            !node.row.file.read().contains("manual"),
            "that would hold the replica"
        );
        let proxy = node.machine.proxy.as_ref().unwrap();
        let command = |line: &[&str]| assert_eq!(proxy.subcommand(line).code, 0);
        assert_eq!(node.visit(), Some(0));
        let kept = Mutex::default();
        let fill = || node.fill(1, clients::redis_read, &kept);
        one_node::repeat_during(fill, || thread::sleep(Duration::from_secs(4)));
        drop(kept);
        eventually("the replica is Disabled for writers again", || {
            let groups = http::json(one_node::statistics(), "/api/v1/groups");
            groups
                .as_array()
                .unwrap()
                .iter()
                .any(|it| it["status"] == "Disabled")
        });

        node.servers[0].signal(Signal::STOP);
        command(&["disable", "writer/10.0.0.11"]);
        redis_command(&node.direct_client(1), "REPLICAOF NO ONE");
        eventually("the new primary gets the writers", || {
            node.visit() == Some(1)
        });

        node.servers[0].signal(Signal::CONT);
        command(&["reload"]);
        eventually("both pass as primaries", || node.has_passed_checks());
        assert_eq!(node.visit(), Some(1));
        command(&["disable", "writer/10.0.0.12"]);
        assert_eq!(node.visit(), None);
    });
}

#[test]
#[ignore = "takes long, needs root and redis-server"]
fn a_redis_command_or_script_may_take_five_seconds() {
    let script = "local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end \
                  local stop = now() + 5 while now() < stop do end";
    harms_no_client("redis.toml, writer", servers::redis, |node| {
        node.calls_no_server_failing(None, || {
            // With this limit, the checks get -BUSY for most of the script's time.
            redis_command(&node.new_client(), "CONFIG SET lua-time-limit 100");
            for command in ["DEBUG SLEEP 5", &format!("EVAL \"{script}\" 0")] {
                redis_command(&node.new_client(), command);
                eventually("the checks pass again", || node.has_passed_checks());
            }
        });
    });
}

#[test]
#[ignore = "takes long, needs root and redis-server"]
fn writers_stay_at_a_full_primary_even_if_the_replica_is_full_too() {
    harms_no_client("redis.toml, writer", servers::small_redis, |node| {
        let kept = Mutex::default();
        let fill = || (0..2).for_each(|server| node.fill(server, clients::redis_read, &kept));
        one_node::repeat_during(fill, || thread::sleep(SLOWEST_VERDICT));
        drop(kept);
        eventually("the checks pass again", || node.has_passed_checks());
    });
}

#[test]
#[ignore = "needs root and redis-server"]
fn a_former_redis_primary_soon_loses_its_connections() {
    one_node::run("redis.toml, writer", servers::redis, |node| {
        let kept = Mutex::default();
        let writer = Client {
            kept: Some(&kept),
            ..node.new_client()
        };
        assert_eq!(clients::redis_write(&writer), Some(0));
        redis_command(&node.direct_client(1), "REPLICAOF NO ONE");
        redis_command(&node.direct_client(0), "REPLICAOF 10.0.0.12 6379");
        eventually_within(Duration::from_secs(12), "the writer is cut", || {
            !is_open(&kept.lock().unwrap()[0])
        });
        assert_eq!(node.visit(), Some(1));
    });
}

#[test]
#[ignore = "takes long, needs root and vsftpd"]
fn ftp_servers_may_greet_after_ten_seconds() {
    thread::scope(|scope| {
        for row in ["ftp.toml", "check of FTP"] {
            scope.spawn(move || harms_no_client(row, servers::slow_vsftpd, outwait_the_checks));
        }
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn lmstat_may_take_ten_seconds() {
    harms_no_client("licences.toml", servers::licences, |node| {
        let slow = LMUTIL.replacen('\n', "\nsleep 10\n", 1);
        node.machine.host.run(move || {
            let (path, new) = ("/usr/local/sbin/lmutil", "/usr/local/sbin/new");
            fs::copy(path, new).unwrap(); // for its permissions
            fs::write(new, slow).unwrap();
            fs::rename(new, path).unwrap();
        });
        outwait_the_checks(node);
        assert!(node.visit().is_some());
    });
}

#[test]
#[ignore = "needs root and freeradius"]
fn a_radius_server_may_stall_for_some_seconds() {
    harms_no_client("freeradius.toml", servers::freeradius, |node| {
        node.servers[0].signal(Signal::STOP);
        thread::sleep(Duration::from_secs(4));
        node.servers[0].signal(Signal::CONT);
    });
}

#[test]
#[ignore = "takes long, needs root and the servers"]
fn full_servers_pass_the_checks_of_the_manual() {
    thread::scope(|scope| {
        scope.spawn(|| keeps_its_clients_while_full("check of Redis", servers::small_redis));
        scope.spawn(|| keeps_its_clients_while_full("check of MariaDB", servers::mariadb));
        scope.spawn(|| keeps_its_clients_while_full("check of FTP", servers::vsftpd));
    });
}
