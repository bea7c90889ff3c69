//! Three nginx behind the proxy, with the health checks of the original's example.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::fs;
use std::net::SocketAddr;

use crate::support;
use crate::support::real;
use real::{Server, User};
use support::health::{changes, status_log, wait_change};
use support::{AddressBlock, Proxy, Settings, eventually};
use tempfile::TempDir;

const PORTS: [u16; 3] = [5280, 5281, 5282];
/// The third server is reached on another port through one of the proxied ones.
const OTHER_PORT: u16 = 3487;

/// The original's checks of group 1, a fifth as long.
const TCP_CHECK: &str = "
    fall = 3
    fall_action = \"Draining\"
    rise = 5
    interval = 1
    timeout = 0.2";
const HTTP_CHECK: &str = "
    interval = 1
    fall_action = \"Disabled\"
    http_target = \"/health\"
    http_method = \"POST\"
    http_body = \"Hello, World!\"
    http_status = 201";

/// A server with a name, and with an answer to `POST /health`.
struct Nginx {
    directory: TempDir,
    places: Vec<SocketAddr>,
    server: Option<Server>,
}

impl Nginx {
    fn start(block: &AddressBlock, number: u8) -> Nginx {
        let directory = real::directory();
        real::open_to_all(directory.path());
        let ports = PORTS.iter().chain([&OTHER_PORT]);
        let places = ports.map(|port| SocketAddr::new(block.backend(number).into(), *port));
        let mut nginx = Nginx {
            directory,
            places: places.collect(),
            server: None,
        };
        nginx.configure(number, 201);
        nginx.run();
        nginx
    }

    fn configure(&self, number: u8, health: u16) {
        let path = self.directory.path().display();
        let user = if real::is_root() { "user root;" } else { "" };
        let places = self.places.iter();
        let listen: String = places.map(|place| format!("listen {place};\n")).collect();
        let text = format!(
            "{user}
            daemon off;
            worker_processes 1;
            pid {path}/nginx.pid;
            error_log stderr warn;
            events {{ worker_connections 256; }}
            http {{
                access_log {path}/access.log;
                client_body_temp_path {path}/body;
                proxy_temp_path {path}/proxy;
                fastcgi_temp_path {path}/fastcgi;
                uwsgi_temp_path {path}/uwsgi;
                scgi_temp_path {path}/scgi;
                server {{
                    {listen}
                    location = /name {{ return 200 \"{number}\"; }}
                    location = /health {{ return {health}; }}
                }}
            }}"
        );
        fs::write(self.directory.path().join("nginx.conf"), text).unwrap();
    }

    fn run(&mut self) {
        let mut command = real::command(&real::find("nginx", "nginx"), User::Same);
        command
            .arg("-p")
            .arg(self.directory.path())
            .arg("-c")
            .arg(self.directory.path().join("nginx.conf"));
        self.server = Some(Server::start(command, self.directory.path(), &self.places));
    }

    fn stop(&mut self) {
        self.server = None;
    }

    fn access_log(&self) -> String {
        fs::read_to_string(self.directory.path().join("access.log")).unwrap_or_default()
    }
}

/// Groups 0 to 2 as in the original's example: an address, an address with both kinds of check, a
/// table of targets.
fn settings(block: &AddressBlock) -> Settings {
    let table = PORTS.map(|port| match port {
        5281 => (port, format!("{}:{OTHER_PORT}", block.backend(2))),
        _ => (port, format!("{}:{port}", block.backend(2))),
    });
    Settings::new(block)
        .ports(&PORTS)
        .set("expiration", 2)
        .group(0, block.backend(0))
        .group_set(0, "drain", false)
        .group_set(0, "disabled", false)
        .group(1, block.backend(1))
        .check(1, TCP_CHECK)
        .check(1, HTTP_CHECK)
        .group_ports(2, &table)
}

/// The number of the server that answers a client, by curl.
fn served_by(block: &AddressBlock, client: u32, port: u16) -> Option<String> {
    let url = format!("http://{}/name", block.listener(port));
    let output = real::outcome(real::curl(block.client(client), &url));
    output
        .status
        .success()
        .then(|| String::from_utf8(output.stdout).unwrap())
}

/// Whether new clients reach this server.
fn takes_new(block: &AddressBlock, fresh: &mut u32, number: &str) -> bool {
    (0..9).any(|_| {
        *fresh += 1;
        served_by(block, *fresh, 5280).as_deref() == Some(number)
    })
}

/// A client that the server has.
fn client_of(block: &AddressBlock, number: &str) -> u32 {
    (0..20)
        .find(|client| served_by(block, *client, 5280).as_deref() == Some(number))
        .expect("one of twenty clients has each server")
}

/// What the tests need.
const PROGRAMS: &[(&str, &str)] = &[("nginx", "nginx"), ("curl", "curl")];

#[test]
#[ignore = "needs nginx"]
fn a_server_stopped_for_work_loses_its_clients_and_gets_new_ones_when_it_is_back() {
    real::require(PROGRAMS);
    let block = AddressBlock::claim();
    let mut servers = [0, 1, 2].map(|number| Nginx::start(&block, number));
    let settings = settings(&block);
    let mut proxy = Proxy::start(&settings);
    let mut fresh = 1_000;
    let client = client_of(&block, "1");
    let asked = "\"POST /health HTTP/1.1\" 201";
    eventually("nginx is asked", || servers[1].access_log().contains(asked));
    let third = client_of(&block, "2");
    assert_eq!(served_by(&block, third, 5281).as_deref(), Some("2"));

    // The server runs but is unhealthy: the HTTP check alone disables the group.
    servers[1].stop();
    servers[1].configure(1, 503);
    servers[1].run();
    wait_change(&proxy, 0, 1, "Up -> Disabled");
    assert!(!takes_new(&block, &mut fresh, "1"));
    let elsewhere = served_by(&block, client, 5280).expect("another server takes the client");
    assert_ne!(elsewhere, "1", "its own group is out");

    // The server is gone: nothing changes for clients. The proxy is restarted meanwhile.
    servers[1].stop();
    eventually("the TCP check has failed as well", || {
        let status_log = status_log(&proxy, 1);
        status_log.iter().any(|line| line.contains("TCP"))
    });
    assert_eq!(proxy.stop(), 0);
    let first_log = status_log(&proxy, 1);
    let proxy = proxy.start_again(&settings);
    assert_eq!(changes(&proxy, 1), Vec::<String>::new());
    assert!(!takes_new(&block, &mut fresh, "1"), "still out");

    // The server is healthy again: the group is Up once both checks have passed.
    servers[1].configure(1, 201);
    servers[1].run();
    // From Disabled by way of Draining where the TCP check is the last to rise.
    proxy.log.wait("group 1 is back", |line| {
        line.contains("group 1: ") && line.contains("-> Up: ")
    });
    assert!(takes_new(&block, &mut fresh, "1"));
    let second_log = status_log(&proxy, 1);
    println!("{}\n{}", first_log.join("\n"), second_log.join("\n"));

    // The log alone shows what happened.
    let assert_logged = |status_log: &[String], parts: &[&str]| {
        let matches = |line: &String| parts.iter().all(|part| line.contains(part));
        assert!(
            status_log.iter().any(matches),
            "{parts:?} in {status_log:#?}"
        );
    };
    assert_logged(
        &first_log,
        &["Up -> Disabled", "POST /health", "503", "201"],
    );
    assert_logged(&first_log, &["stays Disabled", "TCP", "refused"]);
    assert_logged(&second_log, &["is Disabled", "POST /health"]);
    assert_logged(&second_log, &["-> Up"]);
}
