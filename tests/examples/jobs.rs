//! The everyday jobs of docs/OPERATING.md. The other `*_jobs.rs` run the longer ones.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use super::page::{of_markdown, read};
use super::stage::Machine;
use crate::support::{Backend, client, eventually};

pub const PORTS: &[u16] = &[5280, 5281, 5282];
const NAMES: [&str; 4] = ["alder", "birch", "cedar", "dogwood"];

/// The page's section "Everyday jobs".
pub fn section() -> String {
    let page = read("docs/OPERATING.md");
    page.split_once("\n## Commands").unwrap().0.to_owned()
}

/// Each job's title and examples.
fn jobs() -> Vec<(String, Vec<String>)> {
    let job = |text: &str| {
        let examples = of_markdown(text).into_iter().map(|it| it.text);
        (text.lines().next().unwrap().to_owned(), examples.collect())
    };
    section().split("\n### ").map(job).collect()
}

/// All examples of the job with this title.
pub fn job<const N: usize>(title: &str) -> [String; N] {
    let (_, examples) = jobs().into_iter().find(|it| it.0 == title).unwrap();
    examples.try_into().expect("the test runs every example")
}

#[test]
fn every_job_with_an_example_has_a_test() {
    let files = [
        "jobs.rs",
        "client_jobs.rs",
        "server_jobs.rs",
        "node_jobs.rs",
        "sharing_jobs.rs",
    ];
    let tests = files
        .map(|name| read(&format!("tests/examples/{name}")))
        .concat();
    for (title, examples) in jobs() {
        let has_test = tests.contains(&format!("job(\"{title}\")"));
        assert!(has_test || examples.is_empty(), "no test runs {title}");
    }
}

/// The first piece of inline code in `text` that begins so.
pub fn quoted<'t>(text: &'t str, begins: &str) -> &'t str {
    let mut pieces = text.split('`');
    let found = pieces.find(|it| it.starts_with(begins));
    found.unwrap_or_else(|| panic!("the text does not quote {begins}"))
}

/// The example configuration, with sticks that outlast a test.
pub fn example_file() -> String {
    read("tcpffee.toml").replace("\nexpiration = 10", "\nexpiration = 300")
}

pub fn loopback(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, last)
}

pub fn proxy(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// A machine with a running tcpffee, and the servers of [`NAMES`].
pub struct Site {
    pub machine: Machine,
    pub servers: Vec<Backend>,
}

impl Site {
    pub fn start(file: &str) -> Site {
        let site = Site::launch(Machine::new(), file);
        site.await_healthy();
        site
    }

    /// Starts the servers, and tcpffee as its unit does. Does not wait for tcpffee.
    pub fn launch(machine: Machine, file: &str) -> Site {
        let server = |(name, last)| machine.server(name, loopback(last), PORTS);
        let servers = Vec::from_iter(NAMES.into_iter().zip(11..).map(server));
        machine.configure(file);
        machine.stand_in("journalctl", "cat /run/log");
        machine.background(&["sh", "-c", "exec tcpffee run 2>>/run/log"]);
        Site { machine, servers }
    }

    pub fn await_healthy(&self) {
        super::pair::await_healthy(&self.machine);
    }

    /// Runs commands that must succeed, and returns their output.
    pub fn run(&self, commands: impl AsRef<str>) -> String {
        // Do not wait until the clients have been idle for 10 s.
        let commands = commands.as_ref().replace("rebalance", "rebalance --idle 0");
        self.machine.ok(&commands)
    }

    /// The server of the client 127.0.0.`last`.
    pub fn server_of(&self, last: u8) -> String {
        self.machine.ask(loopback(last), proxy(PORTS[0]))
    }

    /// Connects the client 127.0.0.`last`. Returns its server and the open connection.
    pub fn connect(&self, last: u8) -> (String, TcpStream) {
        let greet = move || client::greet(loopback(last).into(), proxy(PORTS[0]));
        self.machine.host().run(greet).unwrap()
    }

    /// Lets this many clients connect and leave. Returns how many each server had.
    pub fn load(&self, clients: u8) -> [usize; 4] {
        let answers = Vec::from_iter((1..=clients).map(|last| self.server_of(last)));
        eventually("all clients have left", || {
            self.run("tcpffee connections --json").is_empty()
        });
        NAMES.map(|name| answers.iter().filter(|it| *it == name).count())
    }
}

#[test]
#[ignore = "needs root"]
fn the_everyday_jobs_work_as_printed() {
    let [take_out, bring_back] = job("Take a server out for maintenance, and bring it back");
    let [new_group, add] = job("Add a server and give it load");
    let [update] = job("Update the proxy");
    let [history] = job("Find a client's history");
    // `enable --wait` needs a check.
    let file = example_file() + "[[groups.1.healthchecks]]\ninterval = 1\n";
    let site = Site::start(&file);
    // New clients avoid birch until its check has passed once.
    site.run("tcpffee enable birch --wait");
    assert_eq!(site.load(12), [4, 4, 4, 0]);
    site.run(take_out);
    assert_eq!(site.load(12), [6, 0, 6, 0]);
    site.run(bring_back);
    assert_eq!(site.load(12), [4, 4, 4, 0]);
    site.machine.configure(&(file + &new_group));
    site.run(add);
    assert_eq!(site.load(12), [3; 4]);
    site.run("tcpffee sticks move 127.0.0.5 birch; tcpffee disable birch");
    assert_eq!(site.load(12)[1], 0);
    eventually("both commands show the move", || {
        let text = site.machine.shell(&history).text;
        text.contains("left group 1 (birch)") && text.contains("moves from group 1 (birch)")
    });
    // The new process would outlive the machine.
    site.run(format!("trap 'tcpffee stop' EXIT\n{update}"));
}

#[test]
#[ignore = "needs root"]
fn a_server_gets_half_the_load() {
    let [weights, commands] = job("Give a server half the load");
    let top = "bind_addr = '127.0.0.1'\nports = 5280\nexpiration = 300\n";
    let birch = "[groups.birch]\nportmap = '127.0.0.12'\n";
    let others = "[groups.alder]\nportmap = '127.0.0.11'\n[groups.cedar]\nportmap = '127.0.0.13'\n";
    let site = Site::start(&format!("{top}{birch}{others}"));
    assert_eq!(site.load(15), [5, 5, 5, 0]);
    site.machine.configure(&format!("{top}{weights}{others}"));
    site.run(commands);
    assert_eq!(site.load(15), [6, 3, 6, 0]);
    assert_eq!(site.load(30), [12, 6, 12, 0]);
}

#[test]
#[ignore = "needs root"]
fn a_second_service_leaves_the_clients_of_the_first_alone() {
    let [service, commands] = job("Add a second service");
    let site = Site::start(&example_file());
    let _servers = [21, 22].map(|last| site.machine.server("mail", loopback(last), &[2525]));
    let before = [1, 2, 3].map(|last| site.server_of(last));
    site.machine.configure(&(example_file() + &service));
    site.run(commands);
    assert_eq!(site.machine.ask(loopback(1), proxy(2525)), "mail");
    for last in [3, 2, 1] {
        assert_eq!(site.server_of(last), before[usize::from(last) - 1]);
    }
}

#[test]
#[ignore = "needs root"]
fn a_second_service_overrides_the_settings_of_the_first() {
    let [service, commands] = job("Add a second service");
    let page = section();
    let advice = page.split_once("in the new section:").unwrap().1;
    let quoted = advice.split_once("\n\n").unwrap().0.split('`');
    let overrides = Vec::from_iter(quoted.filter(|it| it.contains(" = "))).join("\n");
    let file = "bind_addr = '127.0.0.1'\nports = 5280\nexpiration = 60\nservers = ['127.0.0.11']\n\
                send_proxy = 'v2'\naccept_proxy_from = '127.0.0.1'\nallow = '192.0.2.0/24'\n";
    let site = Site::start(file);
    let _servers = [21, 22].map(|last| site.machine.server("mail", loopback(last), &[2525]));
    site.machine
        .configure(&format!("{file}{service}{overrides}\n"));
    site.run(commands);
    assert_eq!(site.machine.ask(loopback(1), proxy(2525)), "mail");
}

#[test]
#[ignore = "needs root"]
fn a_second_service_needs_no_expiration_at_the_top_level() {
    let [service, commands] = job("Add a second service");
    let file = "bind_addr = '127.0.0.1'\nports = 5280\nsticky = false\nservers = ['127.0.0.11']\n";
    let site = Site::start(file);
    site.machine.configure(&format!("{file}{service}"));
    site.run(commands);
}

#[test]
#[ignore = "needs root"]
fn a_blocked_client_loses_its_connections_and_gets_no_new_ones() {
    let [deny, commands, _, _] = job("Block a client now");
    let site = Site::start(&example_file());
    let host = site.machine.host();
    let [blocked, other] = [5, 6].map(|last| site.connect(last).1);
    site.machine.configure(&(deny + &example_file()));
    site.run(commands);
    assert!(client::is_reset(
        &client::read_to_end(&blocked).unwrap_err()
    ));
    host.run(|| client::expect_reset(loopback(5).into(), proxy(PORTS[0])));
    client::exchange(&other, b"still here").unwrap();
}

#[test]
#[ignore = "needs root"]
fn clients_keep_their_servers_on_a_new_machine() {
    let [copy] = job("Move to a new machine");
    let [old, new] = [(); 2].map(|()| Site::start(&example_file()));
    let namespaces = new.machine.host().namespace().strip_suffix("/net").unwrap();
    let ssh = format!("shift\nexec nsenter --net={namespaces}/net --mount={namespaces}/mnt \"$@\"");
    old.machine.stand_in("ssh", &ssh);
    let before = [1, 2, 3].map(|last| old.server_of(last));
    old.run(copy);
    // In this order, new clients would get other servers.
    for last in [3, 2, 1] {
        assert_eq!(new.server_of(last), before[usize::from(last) - 1]);
    }
}
