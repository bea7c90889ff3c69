//! The examples of the man pages.

use super::page::examples;
use super::stage::Machine;
use crate::support::eventually;

/// A machine with the servers that the quick start names. No systemd runs there: its commands do
/// nothing (tests/package has the service under a real one).
fn machine() -> Machine {
    let machine = Machine::new();
    for program in ["systemctl", "journalctl"] {
        machine.stand_in(program, "");
    }
    machine.stand_in("sudo", "\"$@\""); // the test runs as root
    // The servers that an example starts in the background end with the test's process.
    let python = format!(
        "/usr/bin/python3 \"$@\" & tail --pid={} -f /dev/null; kill $!",
        std::process::id()
    );
    machine.stand_in("python3", &python);
    let done = machine.shell(
        "groupadd tcpffee
        ip address add 10.0.0.11 dev lo
        ip address add 10.0.0.12 dev lo
        nft add table inet filter
        nft 'add chain inet filter input { type filter hook input priority 0; }'",
    );
    assert!(done.is_success, "{}", done.text);
    machine
}

/// The servers of an example run in the background, and take a moment to start.
fn wait_for_servers(machine: &Machine) {
    let all = "for place in 11:5280 11:5281 12:5280 12:5281; do curl http://127.0.0.$place/; done
        ! tcpffee status | grep Failing";
    eventually("both groups are up", || machine.shell(all).is_success);
}

#[test]
#[ignore = "needs root"]
fn the_examples_of_the_man_pages_work_as_printed() {
    let machine = machine();
    for address in ["10.0.0.11", "10.0.0.12"] {
        machine.shell(&format!("python3 -m http.server --bind {address} 5280 &"));
    }
    machine.start_service();
    eventually("both servers answer", || {
        let both = "curl http://10.0.0.11:5280/ && curl http://10.0.0.12:5280/";
        machine.shell(both).is_success
    });
    for page in ["man/tcpffee.8", "man/tcpffee.toml.5"] {
        for example in examples(page) {
            if example.text.starts_with("curl -I ") {
                wait_for_servers(&machine);
            }
            let output = match example.kind.as_str() {
                "sh" => machine.shell(&example.text),
                "toml" => {
                    machine.configure(&example.text);
                    // Where the page means another machine, its listeners cannot be opened here.
                    let is_here = example.text.contains("bind_addr = \"127.0.0.1\"");
                    machine.shell(if is_here {
                        "tcpffee reload"
                    } else {
                        "tcpffee check"
                    })
                }
                _ => continue,
            };
            assert!(output.is_success, "{}\n{}", example.text, output.text);
        }
    }
}
