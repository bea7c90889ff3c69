//! `install-config.yml`, which installs the configuration on the proxies.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use serde_json::Value;

use super::{Ansible, PORT, group, locked, proxy_line};
use crate::operators::expect;
use crate::support::host::Host;
use crate::support::proxy::{CommandOutput, ProxyFiles, subcommand};
use crate::support::{
    AddressBlock, Backend, Proxy, Settings, cannot_run, client, eventually, http,
};

/// Stands for a node's own address in a template.
const OWN: &str = "{{ inventory_hostname }}";

const ALLOW_RESTART: &[&str] = &["-e", "tcpffee_allow_restart=true"];

/// Allows a restart, and gives up soon on a node that cannot serve.
const IMPATIENT: &[&str] = &["-e", "tcpffee_allow_restart=true tcpffee_wait_seconds=1"];

/// One machine with tcpffee.
struct Node {
    address: Ipv4Addr,
    id: String,
    files: ProxyFiles,
    /// `None` while tcpffee is stopped.
    proxy: Mutex<Option<Proxy>>,
}

impl Node {
    fn new(block: &AddressBlock, number: u8) -> Node {
        Node {
            address: block.address(0, 10 + number),
            id: format!("02:00:00:00:00:0{}", number + 1),
            files: ProxyFiles::new(),
            proxy: Mutex::default(),
        }
    }

    fn text_of(&self, template: &Settings) -> String {
        template.text().replace(OWN, &self.address.to_string())
    }

    fn write_file(&self, template: &Settings) {
        fs::write(self.files.config_path(), self.text_of(template)).expect("it can be written");
    }

    /// Starts tcpffee with the installed file. If the start fails, tcpffee stays stopped.
    fn start(&self) {
        let text = fs::read_to_string(self.files.config_path()).expect("the file exists");
        let builder = Proxy::builder_from_text(text).state(&self.files);
        let mut proxy = builder.env("TCPFFEE_MAC_ADDRESS", &self.id).launch();
        eventually("the start ends", || {
            proxy.poll_exit().is_some() || proxy.log.text().contains("ready:")
        });
        *locked(&self.proxy) = proxy.poll_exit().is_none().then_some(proxy);
    }

    fn stop(&self) {
        if let Some(mut proxy) = locked(&self.proxy).take() {
            proxy.stop();
        }
    }

    fn runs(&self) -> bool {
        locked(&self.proxy).is_some()
    }

    fn statistics(&self) -> SocketAddr {
        (self.address, 2340).into()
    }

    fn group(&self, number: u8) -> Value {
        group(self.statistics(), number)
    }

    /// Returns the node's state in its cluster, or null for a standalone node.
    fn in_cluster(&self) -> Value {
        http::json(self.statistics(), "/api/v1/raft")["node"].take()
    }

    /// Fails the test unless the installed file comes from `template`, and the play has left no copy.
    #[track_caller]
    fn expect_file(&self, template: &Settings) {
        let installed = fs::read_to_string(self.files.config_path()).expect("the file exists");
        assert_eq!(installed, self.text_of(template));
        for copy in ["tcpffee.toml.draft", "tcpffee.toml.previous"] {
            assert!(!self.files.path(copy).exists(), "{copy} is left");
        }
    }
}

/// Proxies with one server behind them.
struct Site {
    ansible: Ansible,
    nodes: Arc<Vec<Node>>,
    /// The numbers of the nodes that the play has restarted, in order.
    restarts: Arc<Mutex<Vec<usize>>>,
    /// The template of the running nodes' first start.
    settings: Settings,
    _server: Backend,
    block: AddressBlock,
}

impl Site {
    /// Creates `count` stopped nodes.
    fn new(count: u8) -> Site {
        let block = AddressBlock::claim();
        let nodes = Arc::new(Vec::from_iter((0..count).map(|it| Node::new(&block, it))));
        let mut inventory = "[proxies]\n".to_owned();
        for node in nodes.iter() {
            let variables = [("TCPFFEE_MAC_ADDRESS", &*node.id)];
            inventory += &proxy_line(&node.address.to_string(), &node.files, &variables);
        }
        let restarts = Arc::default();
        let systemctl = {
            let (nodes, restarts) = (Arc::clone(&nodes), Arc::clone(&restarts));
            move |verb: &str, host: &str| {
                let number = nodes.iter().position(|it| it.address.to_string() == host);
                let number = number.expect("the host is in the inventory");
                if verb == "restart" {
                    Vec::push(&mut locked(&restarts), number);
                    nodes[number].stop();
                }
                if verb != "show" {
                    nodes[number].start();
                }
                nodes[number].runs()
            }
        };
        let settings = Settings::empty()
            .set("bind_addr", OWN)
            .set("raft_bind_addr", OWN)
            .set("stats_bind_socket", format!("{OWN}:2340"))
            .ports(&[PORT])
            .set("expiration", 3600)
            .set("workers", 2)
            .group(0, block.backend(0));
        Site {
            ansible: Ansible::new(&block, &inventory, systemctl, |_, _| ()),
            nodes,
            restarts,
            settings,
            _server: Backend::echo("app", block.backend(0), &[PORT]),
            block,
        }
    }

    /// Starts `count` nodes that form no cluster.
    fn standalone(count: u8) -> Site {
        let site = Site::new(count);
        site.start_nodes();
        site
    }

    /// Starts a cluster of `count` nodes.
    fn cluster(count: u8) -> Site {
        let mut site = Site::new(count);
        site.settings = site.with_peers();
        site.start_nodes();
        for node in site.nodes.iter() {
            eventually("the node is healthy", || {
                subcommand(&node.files, &["status"]).code == 0
            });
        }
        site
    }

    fn start_nodes(&self) {
        for node in self.nodes.iter() {
            node.write_file(&self.settings);
            node.start();
        }
    }

    /// Returns the template with all nodes in `[[peers]]`.
    fn with_peers(&self) -> Settings {
        let peer = |node: &Node| {
            let (host, id) = (node.address, &node.id);
            format!("[[peers]]\nhost = '{host}'\nmac_address = '{id}'\n")
        };
        let peers = String::from_iter(self.nodes.iter().map(peer));
        Settings::of_file(&(self.settings.text() + &peers))
    }

    /// Returns the template with one changed setting.
    fn with(&self, key: &str, value: impl Into<toml::Value>) -> Settings {
        self.settings.clone().set(key, value)
    }

    fn install(&self, template: &Settings, arguments: &[&str]) -> CommandOutput {
        let path = self.nodes[0].files.path("tcpffee.toml.j2");
        fs::write(&path, template.text()).expect("the template can be written");
        let variable = format!("tcpffee_template={}", path.display());
        let arguments = [&["-e", &*variable], arguments].concat();
        self.ansible.play("install-config.yml", &arguments)
    }

    /// Runs the play for the first node only.
    fn install_first(&self, template: &Settings, arguments: &[&str]) -> CommandOutput {
        let first = self.nodes[0].address.to_string();
        self.install(template, &[&["--limit", &*first], arguments].concat())
    }

    #[track_caller]
    fn expect_files(&self, template: &Settings) {
        for node in self.nodes.iter() {
            node.expect_file(template);
        }
    }

    /// Fails the test unless `node` serves a client. The client gets a stick.
    #[track_caller]
    fn expect_served_by(&self, node: &Node) {
        let listener = (node.address, PORT).into();
        client::talk(self.block.client(0), listener).expect("the client is served");
    }

    #[track_caller]
    fn expect_served(&self) {
        for node in self.nodes.iter() {
            self.expect_served_by(node);
        }
    }

    fn restarts(&self) -> Vec<usize> {
        locked(&self.restarts).clone()
    }
}

#[test]
#[ignore = "needs ansible-core"]
fn a_file_is_reloaded_once_and_a_second_run_changes_nothing() {
    let site = Site::standalone(1);
    let node = &site.nodes[0];
    // The second group takes the new clients while the first is drained.
    let new = site.settings.clone().group(1, site.block.backend(1));
    let new = new.group_set(0, "weight", 7);
    expect(&site.install(&new, &["--check"]), 0, &[]);
    site.expect_files(&site.settings);

    expect(&site.install(&new, ALLOW_RESTART), 0, &[]);
    site.expect_files(&new);
    assert_eq!(node.group(0)["weight"], 7);

    expect(&subcommand(&node.files, &["drain", "0"]), 0, &[]);
    expect(&site.install(&new, ALLOW_RESTART), 0, &["changed=0"]);
    assert_eq!(node.group(0)["status"], "Draining");
    assert!(site.restarts().is_empty());
}

#[test]
#[ignore = "needs ansible-core"]
fn a_bad_file_stays_out_and_a_good_one_starts_a_stopped_proxy() {
    let site = Site::standalone(1);
    site.nodes[0].stop();
    let bad = site.settings.clone().group_set(0, "wieght", 7);
    expect(&site.install(&bad, &[]), 2, &["wieght"]);
    site.expect_files(&site.settings);

    let good = site.settings.clone().group_set(0, "weight", 7);
    expect(&site.install(&good, &[]), 0, &[]);
    assert_eq!(site.nodes[0].group(0)["weight"], 7);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_file_that_needs_a_restart_waits_for_the_permission() {
    let site = Site::standalone(1);
    let new = site.with("workers", 1);
    expect(&site.install(&new, &[]), 2, &["tcpffee_allow_restart=true"]);
    site.expect_files(&site.settings);
    assert!(site.restarts().is_empty());

    expect(&site.install(&new, ALLOW_RESTART), 0, &[]);
    site.expect_files(&new);
    assert_eq!(site.restarts(), [0]);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_taken_port_leads_to_no_restart() {
    let site = Site::standalone(1);
    let _other_program = Backend::closing("other", site.nodes[0].address, &[5290]);
    let for_reload = site.settings.clone().ports(&[PORT, 5290]);
    let for_restart = for_reload.clone().set("workers", 1);
    for new in [for_reload, for_restart] {
        expect(&site.install(&new, ALLOW_RESTART), 2, &[":5290"]);
        site.expect_files(&site.settings);
        assert!(site.restarts().is_empty());
    }
}

#[test]
#[ignore = "needs ansible-core"]
fn a_file_with_which_a_node_cannot_start_does_not_stay() {
    let site = Site::standalone(3);
    let _other_program = Backend::closing("other", site.nodes[0].address, &[5290]);
    site.nodes[0].stop();
    site.nodes[1].stop();
    let new = site.settings.clone().ports(&[PORT, 5290]);
    expect(
        &site.install(&new, &[]),
        2,
        &["has its previous file again"],
    );
    site.nodes[0].expect_file(&site.settings);
    site.nodes[2].expect_file(&site.settings);
}

#[test]
#[ignore = "needs ansible-core"]
fn the_play_fails_if_no_server_works() {
    let site = Site::standalone(1);
    let usual = || site.settings.clone();
    // This check fails, but leaves the group Up for a long time.
    let with_wrong_port = usual().check(0, "port = 5291\nfall = 1000");
    for new in [with_wrong_port, usual().group_set(0, "drain", true)] {
        expect(&site.install(&new, IMPATIENT), 2, &["serves nobody"]);
    }
    let mended = usual().check(0, "interval = 0.2");
    expect(&site.install(&mended, &[]), 0, &[]);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_node_whose_restart_fails_runs_with_its_previous_file_again() {
    let site = Site::standalone(1);
    let _other_program = Backend::closing("other", site.nodes[0].address, &[5290]);
    let new = site.with("workers", 1).ports(&[PORT, 5290]);
    let careless = "tcpffee_allow_restart=true tcpffee_ignore_warnings=true";
    let output = site.install(&new, &["-e", careless]);
    expect(&output, 2, &["has its previous file again"]);
    assert_eq!(site.restarts(), [0]);
    site.expect_files(&site.settings);
    assert!(site.nodes[0].runs());
}

#[test]
#[ignore = "needs ansible-core"]
fn a_change_that_all_nodes_need_at_once_is_installed_nowhere() {
    let site = Site::cluster(2);
    let secret = site.nodes[0].files.path("secret");
    fs::write(&secret, "a secret of enough bytes").unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    let for_reload = site
        .with("accept_proxy_from", "192.0.2.1")
        .set("accept_proxy_optional_from", "192.0.2.2")
        .set("peer_secret_file", secret.display().to_string());
    let for_restart = site
        .with("key", "tls-server-name")
        .set("key_ipv6_prefix", 64)
        .set("raft_stick_table_logs_bind_socket", format!("{OWN}:2350"));
    for (new, keys) in [
        (
            for_reload,
            [
                "accept_proxy_from: ",
                "accept_proxy_optional_from: ",
                "peer_secret_file: ",
            ],
        ),
        (
            for_restart,
            [
                "key: ",
                "key_ipv6_prefix: ",
                "raft_stick_table_logs_bind_socket: ",
            ],
        ),
    ] {
        let output = site.install(&new, ALLOW_RESTART);
        expect(&output, 2, &["all nodes need this change at once"]);
        expect(&output, 2, &keys);
        site.expect_files(&site.settings);
    }
    assert!(site.restarts().is_empty());
    site.expect_served();
}

#[test]
#[ignore = "needs ansible-core"]
fn a_pair_takes_other_changes_one_node_at_a_time() {
    let site = Site::cluster(2);
    let with_service = |keys: &str| {
        let server = site.block.backend(0);
        let service = format!("[services.web]\nports = 5281\nservers = ['{server}']\n{keys}");
        Settings::of_file(&(site.settings.text() + &service))
    };
    expect(&site.install(&with_service(""), &[]), 0, &[]);

    // A difference within a named service only causes a warning.
    let new = with_service("accept_proxy_from = '192.0.2.1'").set("workers", 1);
    expect(&site.install(&new, ALLOW_RESTART), 0, &[]);
    assert_eq!(site.restarts(), [0, 1]);
    site.expect_files(&new);
    site.expect_served();
}

#[test]
#[ignore = "needs ansible-core"]
fn a_single_node_may_change_its_key() {
    for start in [Site::standalone, Site::cluster] {
        let site = start(1);
        // `tcpffee check` warns that the sticks will be lost.
        let arguments = [ALLOW_RESTART, &["-e", "tcpffee_ignore_warnings=true"]].concat();
        expect(
            &site.install(&site.with("key_ipv6_prefix", 64), &arguments),
            0,
            &[],
        );
        assert_eq!(site.restarts(), [0]);
        site.expect_served();
    }
}

#[test]
#[ignore = "needs root and ansible-core"]
fn a_pair_is_reloaded_but_not_restarted_while_the_variable_of_its_key_has_changed() {
    let host = Host::new().unwrap_or_else(|reason| cannot_run(reason));
    host.mount_small_disk(Path::new("/etc/default"), 1 << 20);
    host.run(|| {
        let site = Site::cluster(2);
        fs::write("/etc/default/tcpffee", "TCPFFEE_KEY_TYPE=NONE\n").unwrap();
        let output = site.install(&site.with("workers", 1), ALLOW_RESTART);
        expect(
            &output,
            2,
            &["need this change at once", "TCPFFEE_KEY_TYPE"],
        );
        expect(&site.install(&site.with("expiration", 60), &[]), 0, &[]);
        assert!(site.restarts().is_empty());
    });
}

#[test]
#[ignore = "needs ansible-core"]
fn a_stopped_pair_starts_together_even_with_another_key() {
    let site = Site::cluster(2);
    site.nodes.iter().for_each(Node::stop);
    expect(
        &site.install(&site.with("key_ipv6_prefix", 64), &[]),
        0,
        &[],
    );
    site.expect_served();
}

#[test]
#[ignore = "needs ansible-core"]
fn a_pair_whose_nodes_reject_each_other_is_mended() {
    let site = Site::cluster(2);
    let new = site.with("accept_proxy_from", "192.0.2.1");
    site.nodes[0].write_file(&new);
    expect(&subcommand(&site.nodes[0].files, &["reload"]), 0, &[]);
    for node in site.nodes.iter() {
        eventually("it is rejected", || node.in_cluster()["barred"].is_string());
    }
    expect(&site.install(&new, &[]), 0, &[]);
    site.expect_served();
}

#[test]
#[ignore = "needs ansible-core"]
fn a_node_whose_peer_is_off_takes_a_reload() {
    let site = Site::cluster(2);
    site.nodes[1].stop();
    let new = site.settings.clone().group_set(0, "weight", 7);
    expect(&site.install_first(&new, &[]), 0, &[]);
    site.nodes[0].expect_file(&new);
    site.expect_served_by(&site.nodes[0]);

    let refusing = new.set("no_quorum", "refuse");
    expect(
        &site.install_first(&refusing, IMPATIENT),
        2,
        &["serves nobody"],
    );
}

/// Returns a template with which a node listens for its peers at an address that they do not know.
fn with_unreachable_raft(site: &Site) -> Settings {
    site.with("raft_bind_addr", site.block.address(0, 99).to_string())
}

#[test]
#[ignore = "needs ansible-core"]
fn the_play_stops_at_a_node_that_does_not_rejoin() {
    let site = Site::cluster(2);
    let output = site.install(&with_unreachable_raft(&site), IMPATIENT);
    expect(&output, 2, &["is not back in its cluster"]);
    assert_eq!(site.restarts(), [0]);
    site.nodes[1].expect_file(&site.settings);
    site.expect_served_by(&site.nodes[1]);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_node_that_has_not_rejoined_stops_the_next_run_too_until_the_template_is_mended() {
    let site = Site::cluster(2);
    let bad = with_unreachable_raft(&site);
    site.nodes[0].stop();
    site.nodes[0].write_file(&bad);
    site.nodes[0].start();
    for node in site.nodes.iter() {
        eventually("it serves alone", || {
            node.in_cluster()["quorum_lost"] == true
        });
    }
    expect(
        &site.install(&bad, IMPATIENT),
        2,
        &["is not back in its cluster"],
    );
    assert!(site.restarts().is_empty());

    expect(&site.install(&site.settings, ALLOW_RESTART), 0, &[]);
    assert_eq!(site.restarts(), [0]);
}

#[test]
#[ignore = "needs ansible-core"]
fn the_first_node_of_a_pair_does_not_wait_for_the_second() {
    let site = Site::standalone(2);
    expect(&site.install(&site.with_peers(), ALLOW_RESTART), 0, &[]);
    assert_eq!(site.restarts(), [0, 1]);
    site.expect_served();
}

#[test]
#[ignore = "needs ansible-core"]
fn the_play_fails_if_a_new_pair_lacks_its_second_node() {
    let site = Site::standalone(2);
    let output = site.install_first(&site.with_peers(), IMPATIENT);
    expect(&output, 2, &["serves nobody", "waiting for peer"]);
}

#[test]
#[ignore = "needs ansible-core"]
fn a_new_pair_with_two_tables_fails_the_play_until_one_is_chosen() {
    let site = Site::standalone(2);
    site.expect_served();
    let pair = site.with_peers();
    expect(
        &site.install(&pair, ALLOW_RESTART),
        2,
        &["Run `tcpffee cluster form`"],
    );

    let form = subcommand(&site.nodes[0].files, &["cluster", "form", "--yes"]);
    expect(&form, 0, &[]);
    expect(&site.install(&pair, &[]), 0, &[]);
    site.expect_served();
}
