//! The examples of the man pages.

use super::page::examples;
use super::stage::Machine;
use crate::support::eventually;

/// A machine with the addresses of the servers that the quick start names.
fn machine() -> Machine {
    let machine = Machine::new();
    machine.stand_in("sudo", "\"$@\""); // the test runs as root
    // Servers that run in the background end with the test's process.
    let python = format!(
        "/usr/bin/python3 \"$@\" & tail --pid={} -f /dev/null; kill $!",
        std::process::id()
    );
    machine.stand_in("python3", &python);
    let done = machine.shell(
        "groupadd tcpffee
        ip address add 10.0.0.11 dev lo
        ip address add 10.0.0.12 dev lo",
    );
    assert!(done.is_success, "{}", done.text);
    machine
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
