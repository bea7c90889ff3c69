//! `tcpffee sticks import --haproxy`, with the real program.

use super::old::{ADMIN_SOCKET, HAPROXY, Haproxy};
use super::*;
use crate::operators::expect;
use crate::support::guide::changed;
use crate::support::proxy::{CommandOutput, binary};

fn import(proxy: &Proxy, socket: &str, options: &str) -> CommandOutput {
    let words = ["sticks", "import", "--haproxy", socket]
        .into_iter()
        .chain(options.split_whitespace());
    proxy.subcommand(&Vec::from_iter(words))
}

#[test]
#[ignore = "needs haproxy"]
fn by_the_guides_steps_no_client_changes_its_server() {
    in_guide(HAPROXY, || {
        let _servers = servers();
        let before = block("# Before: /etc/haproxy/haproxy.cfg");
        let after = block("# After: /etc/tcpffee/tcpffee.toml, in place of stick on src");
        let old = Haproxy::start(&before, &PORTS);
        let (homes, (_, stream)) = (servers_of(150, &PORTS[..1]), open(0, PORTS[0]));

        let mut proxy = tcpffee_with(
            &changed(&after, "\"10.77.0.1\"", "\"127.0.0.2\""),
            &ProxyFiles::new(),
        );
        proxy.write_config(&after);
        old.edit(&changed(&before, "    bind 10.77.0.1:5280-5282\n", ""));
        let steps = block("tcpffee sticks import --haproxy /run/haproxy/admin.sock &&");
        let steps = changed(&steps, "tcpffee ", &format!("{} ", binary().display()));
        let steps = changed(&steps, ADMIN_SOCKET, old.admin_socket().to_str().unwrap());
        // That is what its unit does.
        let steps = changed(
            &steps,
            "systemctl reload haproxy",
            &format!("kill -USR2 {}", old.pid()),
        );
        let mut shell = std::process::Command::new("sh");
        proxy.pass_environment(shell.args(["-c", &steps]));
        assert!(real::run(shell).contains("150 sticks imported"));

        // In another order, so that no policy finds the same servers by chance.
        assert!(
            (0..150)
                .rev()
                .all(|it| server_of(it, &PORTS[1..2]) == homes[it as usize])
        );
        client::exchange(&stream, b"through the old one").unwrap();
    });
}

const SEVERAL_TABLES: &str = r#"global
    maxconn 100
    stats socket /run/haproxy/admin.sock level admin
    stats socket 127.0.0.1:9998 level user
    stats socket 127.0.0.1:9999 level operator
defaults
    balance roundrobin
    timeout connect 5s
    timeout client 1m
    timeout server 1m
backend rates
    stick-table type ip size 1k store conn_cur
backend shared
    stick-table type ipv6 size 1k expire 100s
listen licences
    bind 10.77.0.1:5280
    stick on src table shared
    server one 10.77.0.100
    server two 10.77.0.101
    server three 10.77.0.102
listen devices
    bind 10.77.0.1:5281
    stick-table type string size 1k srvkey addr
    stick on "str('a b=c')"
    server broker 10.77.0.101:5281
"#;

const SEVERAL_SERVICES: &str = "bind_addr = '127.0.0.2'
expiration = 300
services.cad = { ports = 5280, servers = ['10.77.0.101', '10.77.0.100'] }
services.mq = { ports = 5281, key = 'mqtt-client-id', servers = ['10.77.0.100', '10.77.0.101'] }
";

#[test]
#[ignore = "needs haproxy"]
fn tables_and_services_are_chosen_and_servers_are_matched_by_address() {
    in_guide(HAPROXY, || {
        let _servers = servers();
        let old = Haproxy::start(SEVERAL_TABLES, &PORTS[..2]);
        assert_eq!(servers_of(3, &PORTS[..1]), SERVERS[..3]);
        server_of(0, &PORTS[1..2]);
        old.order("set table devices key by-id data.server_id 1");
        let proxy = Proxy::builder_from_text(SEVERAL_SERVICES).start();
        for (options, code, parts) in [
            ("", 1, &["choose one with --table", "shared", "devices"][..]),
            ("--table rates", 1, &["no table with servers is called"]),
            (
                "--table shared",
                1,
                &["choose one with --service", "cad", "mq"],
            ),
            ("--table shared --service mq", 1, &["type ipv6"]),
            (
                "--table shared --service web",
                1,
                &["no service with sticks"],
            ),
            (
                "--table shared --service cad",
                0,
                &["2 new", "no group has HAProxy's server three (10.77.0.102)"],
            ),
            (
                "--table devices",
                0,
                &["2 new", "broker (10.77.0.101:5281) → group mq/10.77.0.101"],
            ),
        ] {
            expect(&import(&proxy, "127.0.0.1:9999", options), code, parts);
        }
        expect(
            &import(&proxy, "127.0.0.1:9998", "--table shared"),
            1,
            &["level operator"],
        );
        let table = proxy.subcommand(&["sticks", "export"]).text;
        for (start, seconds) in [
            ("cad@10.78.0.1 cad/10.77.0.100 ", 100),
            ("cad@10.78.0.2 cad/10.77.0.101 ", 100),
            ("mq@*/a\\x20b=c mq/10.77.0.101 ", 300),
            ("mq@*/by-id mq/10.77.0.101 ", 300),
        ] {
            let left = table
                .lines()
                .find_map(|it| it.strip_prefix(start)?.parse().ok());
            assert!(
                left.is_some_and(|it: u64| (seconds - 60..=seconds).contains(&it)),
                "{start}\n{table}"
            );
        }
    });
}

/// Returns [`SEVERAL_TABLES`] with `sections` in place of its tables and servers.
fn with_sections(sections: &str) -> String {
    SEVERAL_TABLES.split("backend").next().unwrap().to_owned() + sections
}

#[test]
#[ignore = "needs haproxy"]
fn a_peers_table_that_fits_several_services_needs_a_choice() {
    let sections = "global
    localpeer here
peers all
    peer here 127.0.0.1:10000
    table clients type ip size 1k
    table devices type string size 1k
listen licences
    bind 10.77.0.1:5280
    stick on src table all/clients
    server one 10.77.0.100
listen devices
    bind 10.77.0.1:5281
    stick on str(meter) table all/devices
    server broker 10.77.0.101:5281
    server one 10.77.0.100:5281 backup
";
    in_guide(HAPROXY, || {
        let _servers = servers();
        let _old = Haproxy::start(&with_sections(sections), &PORTS[..2]);
        server_of(0, &PORTS[..1]);
        server_of(0, &PORTS[1..2]);
        let proxy = Proxy::builder_from_text(SEVERAL_SERVICES).start();
        for (options, code, part) in [
            ("--table all/clients", 1, "--service: cad, mq"),
            (
                "--table all/clients --service cad",
                0,
                "group cad/10.77.0.100",
            ),
            ("--table all/devices", 0, "group mq/10.77.0.101"),
        ] {
            expect(&import(&proxy, "127.0.0.1:9999", options), code, &[part]);
        }
    });
}

#[test]
#[ignore = "needs haproxy"]
fn keys_that_haproxy_has_cut_give_a_warning() {
    let (id, long, odd) = ("'mqtt-client-id'", "a".repeat(40), "ü".repeat(20));
    in_guide(HAPROXY, || {
        let _servers = servers();
        for (table, client, key, cut_after) in [
            ("string len 6", "meter-42", id, Some(6)),
            ("string len 6", "a b=c-42", id, Some(6)),
            ("string", &long, id, Some(31)),
            ("string", &odd, id, Some(31)),
            ("string len 9", "meter-42", id, None),
            ("string len 8", "meter-42-a", "{ slice = [0, 8] }", None),
            ("binary len 6", "meter-42", "{ slice = [0, 8] }", Some(6)),
            ("binary len 9", "meter-42", id, None),
        ] {
            let sections = format!(
                "listen devices\n bind 10.77.0.1:5281\n stick-table type {table} size 1k\n \
                 stick on \"str('{client}')\"\n server broker 10.77.0.101:5281\n"
            );
            let old = Haproxy::start(&with_sections(&sections), &PORTS[1..2]);
            server_of(0, &PORTS[1..2]);
            let proxy = Proxy::builder_from_text(SEVERAL_SERVICES.replace(id, key)).start();
            let answer = import(&proxy, old.admin_socket().to_str().unwrap(), "");
            if let Some(bytes) = cut_after {
                expect(&answer, 0, &[&format!("cut 1 key after {bytes} bytes")]);
            } else {
                assert!(!answer.text.contains("warning"), "{table}: {}", answer.text);
                expect(&proxy.subcommand(&["sticks", "export"]), 0, &["/meter-42 "]);
            }
        }
    });
}

#[test]
#[ignore = "needs haproxy"]
fn an_empty_table_and_the_master_socket_are_named() {
    in_guide(HAPROXY, || {
        let old = Haproxy::start(SEVERAL_TABLES, &PORTS[..2]);
        let proxy = Proxy::builder_from_text(SEVERAL_SERVICES).start();
        for (socket, code, part) in [
            ("admin.sock", 0, "warning: HAProxy's table shared is empty"),
            ("master.sock", 1, "the master socket, which has no tables"),
        ] {
            let socket = old.admin_socket().with_file_name(socket);
            expect(
                &import(&proxy, socket.to_str().unwrap(), "--table shared"),
                code,
                &[part],
            );
        }
    });
}
