//! The examples of the README and the pages in docs/.

use std::net::{Ipv4Addr, SocketAddr};

use super::console;
use super::page::{Example, examples, read};
use super::stage::Machine;
use crate::outages::servers::{Place, vsftpd};
use crate::support::host::Host;
use crate::support::{Backend, cannot_run, eventually, real};

const PROXY: Ipv4Addr = Ipv4Addr::LOCALHOST;
const PORTS: &[u16] = &[5280, 5281, 5282];

/// Three servers behind the example configuration, as in `tcpffee demo`.
struct Demo {
    machine: Machine,
    _servers: [Backend; 3],
}

impl Demo {
    fn start() -> Demo {
        let machine = Machine::new();
        let servers = [("alder", 11), ("birch", 12), ("cedar", 13)];
        let servers =
            servers.map(|(name, last)| machine.server(name, Ipv4Addr::new(127, 0, 0, last), PORTS));
        let check = "\n[[groups.2.healthchecks]]\n";
        machine.configure(&(read("tcpffee.toml") + check));
        machine.start_service();
        Demo {
            machine,
            _servers: servers,
        }
    }

    /// Three clients, each with a server of its own.
    fn visit(&self) {
        let to = SocketAddr::new(PROXY.into(), PORTS[0]);
        for (last, server) in [(1, "alder"), (5, "birch"), (6, "cedar")] {
            let from = Ipv4Addr::new(127, 0, 0, last);
            assert_eq!(self.machine.ask(from, to), server);
        }
    }

    fn run(&self, example: &Example) {
        match example.kind.as_str() {
            "console" => console::run(&self.machine, &example.text),
            "sh" => {
                let output = self.machine.shell(&example.text);
                assert!(output.is_success, "{}\n{}", example.text, output.text);
            }
            "toml" => is_valid(&self.machine, &example.text),
            "yaml" => is_valid_for_prometheus(&self.machine, &example.text),
            // Output and lines of the log.
            "text" => {}
            kind => panic!("an example of an unknown kind: {kind}"),
        }
    }
}

/// Checks a configuration example. Required keys that it leaves out are added.
fn is_valid(machine: &Machine, text: &str) {
    let mut table: toml::Table = text.parse().unwrap();
    table
        .entry("ports")
        .or_insert(toml::Value::Array(vec![5280.into()]));
    table.entry("expiration").or_insert(60.into());
    let groups = table.entry("groups").or_insert(toml::Table::new().into());
    let groups = groups.as_table_mut().unwrap();
    groups.entry("9").or_insert(toml::Table::new().into());
    for (_, group) in groups.iter_mut() {
        let group = group.as_table_mut().unwrap();
        group.entry("portmap").or_insert("10.0.0.9".into());
    }
    machine.configure(&table.to_string());
    let output = machine.shell("tcpffee check");
    assert!(output.is_success, "{text}\n{}", output.text);
}

fn is_valid_for_prometheus(machine: &Machine, text: &str) {
    if !machine.shell("command -v promtool").is_success {
        cannot_run("promtool is not installed");
    }
    let check = format!(
        "cat >/run/prometheus.yml <<'END'\n{text}END\npromtool check config /run/prometheus.yml"
    );
    let output = machine.shell(&check);
    assert!(output.is_success, "{text}\n{}", output.text);
}

fn run_page(page: &str) {
    run_examples(examples(page));
}

fn run_examples(examples: Vec<Example>) {
    let demo = Demo::start();
    for example in examples {
        demo.visit();
        demo.run(&example);
    }
}

#[test]
#[ignore = "needs root"]
fn the_readme_works_as_printed() {
    let examples = examples("README.md");
    let [tour, configuration, commands] = examples.as_slice() else {
        panic!("the README has a tour, a configuration and commands: {examples:?}");
    };
    let machine = Machine::new();
    machine.background(&["tcpffee", "demo"]);
    eventually("the demo answers", || {
        machine.shell("curl -s http://127.0.0.1:5280/").is_success
    });
    console::run(&machine, &tour.text);
    let machine = Machine::new();
    let far = Host::new().unwrap();
    machine.host().ip(format!(
        "link add eth0 up type veth peer name eth0 netns {}",
        far.namespace()
    ));
    machine.host().ip("address add 10.0.0.1/24 dev eth0");
    far.ip("link set eth0 up");
    let files = real::directory();
    let _servers = [11, 12].map(|last| {
        far.ip(format!("address add 10.0.0.{last}/24 dev eth0"));
        let place = Place::new(Ipv4Addr::new(10, 0, 0, last), files.path());
        far.run(move || vsftpd(&place))
    });
    machine.configure(&configuration.text);
    machine.start_service();
    // This client connects to the address that the server announces.
    let download =
        "curl --disable-epsv --no-ftp-skip-pasv-ip ftp://10.0.0.1/name | grep 10.0.0.1[12]";
    let output = machine.shell(&format!("{}{download}", commands.text));
    assert!(output.is_success, "{}", output.text);
}

#[test]
fn the_readme_has_the_first_check_of_the_ftp_example() {
    let first_check = |text: &str| text.parse::<toml::Table>().unwrap()["healthchecks"][0].clone();
    let ftp = examples("README.md")
        .into_iter()
        .find(|it| it.text.contains("ports = [21,"));
    assert_eq!(
        first_check(&ftp.unwrap().text),
        first_check(&read("packaging/examples/ftp.toml"))
    );
}

#[test]
#[ignore = "needs root"]
fn the_statistics_answer_as_printed() {
    run_page("docs/STATISTICS.md");
}

#[test]
#[ignore = "needs root"]
fn servers_and_health_checks_are_configured_as_printed() {
    run_page("docs/SERVERS.md");
    run_page("docs/SERVICES.md");
    run_page("docs/HEALTH_CHECKS.md");
    run_page("docs/TRANSPARENT.md");
    run_page("docs/UDP.md");
}

#[test]
#[ignore = "needs root"]
fn the_process_is_operated_as_printed() {
    // jobs.rs runs the others.
    let jobs = super::jobs::section();
    let mut examples = examples("docs/OPERATING.md");
    examples.retain(|it| !jobs.contains(&it.text));
    run_examples(examples);
}

#[test]
#[ignore = "needs root"]
fn metrics_are_read_as_printed() {
    run_page("docs/METRICS.md");
}

#[test]
#[ignore = "needs root"]
fn a_session_is_logged_as_printed() {
    let examples = examples("docs/LOG.md");
    let [.., line] = examples.as_slice() else {
        panic!("the page shows no line");
    };
    let machine = Machine::new();
    machine.background(&["sh", "-c", "exec tcpffee demo 2>/run/log"]);
    // Either side may end a session first.
    eventually("the line of a session", || {
        machine.shell("curl http://127.0.0.1:5280/");
        let logged = machine
            .shell("grep --only-matching 'client=.*' /run/log")
            .text;
        logged
            .lines()
            .any(|found| console::is_like(&line.text, found))
    });
}
