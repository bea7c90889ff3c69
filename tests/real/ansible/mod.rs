//! The plays in `packaging/examples`, as they are shipped, with the real `ansible-playbook`.
//!
//! All hosts of an inventory are this machine. A stand-in for `systemctl` passes its arguments to the
//! test, which stops and starts the servers and the proxy.

mod install; // install-config.yml
mod release; // rolling-release.yml

use std::fs;
use std::io::Write;
use std::net::{Shutdown, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, MutexGuard};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::proxy::{CommandOutput, ProxyFiles, binary};
use crate::support::real::{self, User};
use crate::support::{AddressBlock, Backend, client, http};

const PORT: u16 = 5280;

const PYTHON: &str = "/usr/bin/python3";

/// The address space of each of Ansible's processes, as on a small machine.
const MAX_MEMORY_BYTES: u64 = 1_500_000_000;

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no other thread has panicked")
}

/// A folder with the inventory, and with `tcpffee` and `systemctl` for the plays' `PATH`.
struct Ansible {
    folder: TempDir,
    _service_manager: Backend,
}

impl Ansible {
    /// `systemctl` gets the verb and the unit, and returns whether the unit is active. The stand-in
    /// then exits, and `afterwards` gets the same words. On a host of [`proxy_line`], the host's
    /// name replaces the unit.
    fn new(
        block: &AddressBlock,
        inventory: &str,
        systemctl: impl Fn(&str, &str) -> bool + Send + Sync + 'static,
        afterwards: impl Fn(&str, &str) + Send + Sync + 'static,
    ) -> Ansible {
        let address = block.address(0, 9);
        let service_manager = Backend::start("systemd", address, &[PORT], move |conn| {
            let line = client::read_line(&conn.stream).expect("systemctl sends its arguments");
            let (verb, unit) = line.split_once(' ').expect("a verb and a unit");
            let is_active = systemctl(verb, unit);
            let state = if is_active { "active" } else { "inactive" };
            writeln!(&*conn.stream, "LoadState=loaded\nActiveState={state}")
                .and_then(|()| conn.stream.shutdown(Shutdown::Write))
                .expect("systemctl waits for the answer");
            afterwards(verb, unit);
        });
        let folder = real::directory();
        let path = |name: &str| folder.path().join(name);
        let script = format!(
            "#!/bin/bash\n\
             exec 3<>/dev/tcp/{address}/{PORT}\n\
             echo \"$1 ${{TESTS_HOST:-$2}}\" >&3\n\
             state=$(cat <&3)\n\
             echo \"$state\"\n\
             [[ $1 = show || $state = *=active ]]\n"
        );
        fs::write(path("script"), script).expect("the script can be written");
        // Another process writes the program, which could otherwise be "Text file busy".
        let mut install = Command::new("install");
        install.arg(path("script")).arg(path("systemctl"));
        real::run(install);
        std::os::unix::fs::symlink(binary(), path("tcpffee")).expect("a link can be made");
        let inventory = format!("{inventory}[all:vars]\nansible_python_interpreter={PYTHON}\n");
        fs::write(path("inventory"), inventory).expect("the inventory can be written");
        Ansible {
            folder,
            _service_manager: service_manager,
        }
    }

    /// Runs a shipped play.
    fn play(&self, name: &str, arguments: &[&str]) -> CommandOutput {
        let folder = self.folder.path();
        let path = std::env::var("PATH").expect("PATH is set");
        let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/examples");
        let program = real::find("ansible-playbook", "ansible-core");
        let mut command = real::command(Path::new("prlimit"), User::Same);
        command
            .arg(format!("--as={MAX_MEMORY_BYTES}"))
            .arg(program)
            .arg(examples.join(name))
            .args(["-i", "inventory", "-c", "local"])
            .args(["-e", "ansible_become=false"])
            .args(arguments)
            .current_dir(folder)
            .env("PATH", format!("{}:{path}", folder.display()))
            .env("HOME", folder)
            .env("LC_ALL", "C.UTF-8")
            .env("ANSIBLE_REMOTE_TMP", folder)
            .env("ANSIBLE_PIPELINING", "1");
        let output = real::outcome(command);
        CommandOutput {
            code: output.status.code().expect("no signal has ended Ansible"),
            text: String::from_utf8_lossy_owned([output.stdout, output.stderr].concat()),
        }
    }
}

/// Returns the inventory's line for a proxy. The host's commands use `files` and further `variables`.
fn proxy_line(host: &str, files: &ProxyFiles, variables: &[(&str, &str)]) -> String {
    let paths = [
        ("TCPFFEE_CONFIG_PATH", files.config_path()),
        ("TCPFFEE_PID_PATH", files.pid_path()),
        ("TCPFFEE_STICK_TABLE_SAVE_PATH", files.stick_table_path()),
        ("TCPFFEE_HEALTHCHECK_SAVE_PATH", files.health_path()),
        ("TCPFFEE_RAFT_PATH", files.path("raft")),
    ];
    let mut words = vec![format!("TESTS_HOST={host}")];
    words.extend(paths.map(|(name, path)| format!("{name}={}", path.display())));
    words.extend(variables.iter().map(|(name, it)| format!("{name}={it}")));
    format!(
        "{host} tcpffee_file={} ansible_python_interpreter='/usr/bin/env {} {PYTHON}'\n",
        files.config_path().display(),
        words.join(" ")
    )
}

fn group(statistics: SocketAddr, number: u8) -> Value {
    http::json(statistics, &format!("/api/v1/groups/{number}"))
}
