//! The machine on which examples run: `tcpffee` is installed, and there are servers to balance.

use std::fs::Permissions;
use std::io::{Read, Seek};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use crate::support::host::WITH_ITS_PARENT;
use crate::support::proxy::binary;
use crate::support::{Backend, client, eventually, host::Host};

/// The path of the configuration in the package.
pub const CONFIG: &str = "/etc/tcpffee/tcpffee.toml";

/// Ends programs that watch something after a second, as with Ctrl-C.
const WATCHERS_END: &str = "
    watched() { timeout --signal=INT 1 \"$@\" || [ $? = 124 ]; }
    tcpffee() {
        if [[ $* == *--watch* ]]; then watched tcpffee \"$@\"; else command tcpffee \"$@\"; fi
    }
    journalctl() { watched journalctl \"$@\"; }
";

/// A machine with its own network and file system. Changes in `/etc`, `/run`, `/var/backups` and `/var/lib`
/// disappear with it.
pub struct Machine {
    host: Host,
}

/// The result of commands.
pub struct Output {
    pub is_success: bool,
    /// Standard output, then standard error.
    pub text: String,
}

impl Machine {
    /// Has the example configuration of the package. The service does not run yet.
    pub fn new() -> Machine {
        let machine = Machine {
            host: Host::new().expect("this test needs root and network namespaces"),
        };
        let directory = binary().parent().unwrap().display().to_string();
        let example = format!("{}/tcpffee.toml", env!("CARGO_MANIFEST_DIR"));
        let done = machine.shell(&format!(
            "set -e
            mount -t tmpfs tmpfs /run
            for place in /etc /var/lib /var/backups; do
                mkdir -p /run/over$place /run/work$place
                mount -t overlay -o lowerdir=$place,upperdir=/run/over$place,workdir=/run/work$place overlay $place
            done
            mkdir -p /etc/tcpffee /var/lib/tcpffee /run/tcpffee /run/bin
            ln -s {directory}/tcpffee /run/bin/tcpffee
            cp {example} {CONFIG}
            printf 'silent\\nshow-error\\n' >/run/.curlrc"
        ));
        assert!(done.is_success, "{}", done.text);
        machine
    }

    /// Its network.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Replaces a program that the test cannot use by a script.
    pub fn stand_in(&self, program: &str, script: &str) {
        let text = format!("#!/bin/sh\n{script}\n");
        let path = format!("/run/bin/{program}");
        self.host.run(move || {
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        });
    }

    /// Writes the configuration file.
    pub fn configure(&self, text: &str) {
        let text = text.to_owned();
        self.host.run(move || std::fs::write(CONFIG, text).unwrap());
    }

    /// Runs commands as a reader types them, for at most 30 s. Programs in the background keep
    /// running.
    pub fn shell(&self, commands: &str) -> Output {
        let script = format!("{WATCHERS_END}{commands}");
        self.host.run(move || {
            // Not pipes: those would stay open as long as anything runs in the background.
            let (mut out, mut err) = (tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap());
            let mut command = Command::new("timeout");
            command.args(["30", "bash", "-ec", &script]);
            command.stdin(Stdio::null());
            command
                .stdout(out.try_clone().unwrap())
                .stderr(err.try_clone().unwrap());
            let status = environment(&mut command).status().unwrap();
            let mut text = String::new();
            for file in [&mut out, &mut err] {
                file.rewind().unwrap();
                file.read_to_string(&mut text).unwrap();
            }
            Output {
                is_success: status.success(),
                text,
            }
        })
    }

    /// Runs commands that must succeed, and returns their output.
    pub fn ok(&self, commands: &str) -> String {
        let output = self.shell(commands);
        assert!(output.is_success, "{commands}\n{}", output.text);
        output.text
    }

    /// Runs a command until the machine is dropped.
    pub fn background(&self, arguments: &[&str]) {
        let words: Vec<String> = WITH_ITS_PARENT
            .iter()
            .chain(arguments)
            .map(ToString::to_string)
            .collect();
        self.host.run(move || {
            let mut command = Command::new(&words[0]);
            command.args(&words[1..]).stdin(Stdio::null());
            command.stdout(Stdio::null()).stderr(Stdio::null());
            let mut child = environment(&mut command).spawn().unwrap();
            std::thread::spawn(move || child.wait());
        });
    }

    /// Starts the service and waits until it answers.
    pub fn start_service(&self) {
        self.background(&["tcpffee", "run"]);
        eventually("the service answers", || {
            self.shell("tcpffee status").text.contains("GROUP")
        });
    }

    /// A server that answers with its name on these ports.
    pub fn server(&self, name: &'static str, address: Ipv4Addr, ports: &'static [u16]) -> Backend {
        self.host
            .run(move || Backend::echo(name, IpAddr::V4(address), ports))
    }

    /// Connects as a client; returns the name of its server.
    pub fn ask(&self, from: Ipv4Addr, to: SocketAddr) -> String {
        self.host
            .run(move || client::ask(IpAddr::V4(from), to).unwrap())
    }
}

fn environment(command: &mut Command) -> &mut Command {
    let path = std::env::var("PATH").unwrap_or_default();
    command.env("PATH", format!("/run/bin:{path}"));
    command.current_dir("/run"); // examples write files
    // The .curlrc there turns off the progress meter.
    command.env("HOME", "/run").env("LC_ALL", "C.UTF-8")
}
