//! Several services on one machine: `tcpffee@NAME` and `--name`.

use crate::package::machine::Machine;

/// The example in docs/PRODUCTION.md that begins so.
fn example(begins: &str) -> &'static str {
    let blocks = include_str!("../../docs/PRODUCTION.md").split("```");
    let mut texts = blocks.filter_map(|block| Some(block.split_once('\n')?.1));
    texts.find(|text| text.starts_with(begins)).unwrap()
}

#[test]
fn the_template_differs_from_the_main_unit_only_by_the_name() {
    let body = |unit: &str| unit[unit.find("[Unit]").unwrap()..].to_owned();
    let main = body(include_str!("../../packaging/systemd/tcpffee.service"));
    let mut template = body(include_str!("../../packaging/systemd/tcpffee@.service"));
    for name in ["@%i", " --name=%i", " (%i)"] {
        template = template.replace(name, "");
    }
    // `--name` sets the PID file of an instance, and no link leads to that file.
    let common = main
        .lines()
        .filter(|it| !it.contains("tcpffee.pid") && !it.contains("run-files"));
    assert_eq!(Vec::from_iter(template.lines()), Vec::from_iter(common));
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn each_service_has_its_own_configuration_state_and_commands() {
    let machine = Machine::installed();
    let _servers = machine.servers();
    machine.write(
        "/etc/tcpffee/licences.toml",
        example("# /etc/tcpffee/licences.toml"),
    );
    let status = machine.ok(&format!(
        "set -e\n{}",
        example("tcpffee --name licences check")
    ));
    assert!(
        status.contains("healthy") && !status.contains("alder"),
        "{status}"
    );
    assert_eq!(
        machine.ok("systemd-analyze verify tcpffee@licences.service"),
        ""
    );
    machine.start_instance("game-2.eu", 6000);

    // Commands in an answer can be copied.
    let drained = machine.ok("tcpffee drain 0 --keep --name game-2.eu");
    assert!(
        drained.contains("`tcpffee --name game-2.eu enable 0`"),
        "{drained}"
    );
    assert_eq!(machine.ask(7, 6000).unwrap(), "birch");
    assert_eq!(machine.ask(7, 5280).unwrap(), "alder");
    assert!(
        !machine
            .ok("tcpffee -n licences sticks")
            .contains("127.0.0.7")
    );
    machine.ok(
        "setpriv --reuid nobody --regid tcpffee --clear-groups -- tcpffee -n game-2.eu enable 0",
    );

    // A service that stops takes only its own folder in /run with it.
    machine.ok("systemctl stop tcpffee@game-2.eu && tcpffee status && tcpffee -n licences status");
    let stopped = machine.run("tcpffee --name game-2.eu status");
    stopped.expect(
        4,
        &["tcpffee@game-2.eu is not running", "for --name: licences\n"],
    );
    machine.ok("systemctl start tcpffee@game-2.eu && systemctl stop tcpffee");
    machine
        .run("tcpffee status")
        .expect(4, &["for --name: game-2.eu, licences\n"]);
    assert_eq!(machine.ask(7, 6000).unwrap(), "birch");
    machine.ok("test -e /var/lib/tcpffee@game-2.eu/stick_table");

    machine.ok("sed -i s/6000/6100/ /etc/tcpffee/game-2.eu.toml");
    machine.ok("systemctl reload tcpffee@game-2.eu");
    assert_eq!(machine.ask(7, 6100).unwrap(), "birch");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn an_instance_has_its_own_variables() {
    let machine = Machine::installed();
    machine.write("/etc/default/tcpffee", "TCPFFEE_KEY_TYPE=wrong\n");
    machine.configure_instance("elsewhere", 6000);
    machine.write(
        "/etc/default/tcpffee@games",
        "TCPFFEE_CONFIG_PATH=/etc/tcpffee/elsewhere.toml\nTCPFFEE_PID_PATH=/run/tcpffee/tcpffee.pid\n",
    );
    let checked = machine.run("tcpffee --name games check");
    checked.expect(
        0,
        &[
            "elsewhere.toml is valid",
            "without effect: with --name games",
        ],
    );
    machine.ok("systemctl start tcpffee@games");
    // No variable leads a command with --name to another process.
    machine.ok("TCPFFEE_STATE_DIR=/run/tcpffee tcpffee --name games stop");
    machine.ok("tcpffee status");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_conflict_between_services_names_the_setting_to_change() {
    let machine = Machine::installed();
    let pid = machine.service_pid();
    let fails_with = |words: &str| {
        assert_eq!(machine.run("systemctl start tcpffee@games").code, Some(1));
        machine.ok("systemctl stop tcpffee@games");
        let journal = machine.ok("journalctl --sync && journalctl --output cat --no-pager");
        assert!(journal.contains(words), "{journal}");
    };
    let file = "/etc/tcpffee/games.toml";
    fails_with(file);
    machine.configure_instance("games", 6000);
    machine.replace(file, "stats_bind_socket", "#stats_bind_socket");
    fails_with("set another stats_bind_socket; each tcpffee on a machine needs its own");
    machine.configure_instance("games", 5282);
    fails_with("change `ports` or `bind_addr`");
    machine.configure_instance("games", 6000);
    machine.write(
        "/etc/default/tcpffee@games",
        "TCPFFEE_MAC_ADDRESS=02:00:00:00:00:01\n",
    );
    let cluster = "raft_stick_table_logs_bind_socket = '127.0.0.1:2340'\n\
                   [[peers]]\nhost = '127.0.0.1'\nmac_address = '02:00:00:00:00:01'\n[groups.0]";
    machine.replace(file, "[groups.0]", cluster);
    fails_with("set another raft_stick_table_logs_bind_socket");
    machine.start_instance("games", 6000);
    assert_eq!(machine.service_pid(), pid);
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn services_that_start_together_never_share_a_port() {
    let machine = Machine::installed();
    for (name, port) in [("one", 6000), ("two", 6100)] {
        machine.configure_instance(name, port);
        let file = format!("/etc/tcpffee/{name}.toml");
        machine.replace(&file, "ports = [", "ports = ['20000-20499', ");
        machine.write(
            &file,
            &(machine.read(&file) + "[groups.2]\nportmap = '127.0.0.13'\n"),
        );
    }
    let both = "tcpffee@one tcpffee@two";
    for _ in 0..5 {
        machine.run(&format!("systemctl start {both}"));
        let states = machine.unit(both, "ActiveState");
        assert_eq!(states.lines().filter(|state| *state == "active").count(), 1);
        machine.ok(&format!("systemctl stop {both}"));
    }
}
