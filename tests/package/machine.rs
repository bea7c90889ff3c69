//! A temporary Debian system with its own processes, mounts, network and control groups, on a copy
//! of the minimal Debian.

use std::fs::File;
use std::io::{self, Seek};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::package::deb;
use crate::support::host::{Host, WITH_ITS_PARENT};
use crate::support::wait::{PATIENCE, eventually, eventually_some, holds_within};
use crate::support::{Backend, client};

/// The whole environment of commands.
const ENVIRONMENT: [&str; 4] = [
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME=/root",
    "LANG=C.UTF-8",
    "DEBIAN_FRONTEND=noninteractive",
];

/// A running system. At drop all its processes are killed, and nothing is left behind.
pub struct Machine {
    pub host: Host,
    /// The id of its process 1, outside of its namespace.
    init: u32,
    unshare: Child,
    place: tempfile::TempDir,
}

/// The result of a command.
#[derive(Debug)]
pub struct Outcome {
    /// The exit code; `None`: a signal ended it.
    pub code: Option<i32>,
    /// Standard output and error, in the order of writing.
    pub output: String,
}

impl Outcome {
    /// Asserts the exit code, and parts of the output.
    pub fn expect(&self, code: i32, parts: &[&str]) {
        assert_eq!(self.code, Some(code), "{}", self.output);
        for part in parts {
            assert!(self.output.contains(part), "{part:?} in {}", self.output);
        }
    }
}

impl Machine {
    /// Starts a system with systemd, on which the service of the package runs.
    pub fn installed() -> Machine {
        let (package, machine) = (deb::package(), Machine::booted());
        machine.install(&package);
        machine.await_active();
        machine
    }

    /// Starts a system with systemd, and waits until it has booted. Fails the test if this process
    /// may not do so.
    pub fn booted() -> Machine {
        let machine = Machine::start("init");
        let states = ["running", "degraded"];
        eventually("systemd has started everything", || {
            let state = machine.run("systemctl is-system-running").output;
            states.contains(&state.trim())
        });
        machine
    }

    /// Starts a system without systemd.
    pub fn bare() -> Machine {
        Machine::start("bare")
    }

    fn start(kind: &str) -> Machine {
        let host = match Host::new() {
            Ok(host) => host,
            Err(reason) => {
                crate::support::cannot_run(format_args!("no namespaces for this test: {reason}"));
            }
        };
        let place = tempfile::Builder::new()
            .prefix("tcpffee-package-")
            .tempdir()
            .expect("a temporary directory can be made");
        let (unshare, log) = boot(&host, place.path(), kind);
        let mut machine = Machine {
            host,
            init: 0,
            unshare,
            place,
        };
        machine.await_init(log);
        machine
    }

    /// Shuts systemd down, and boots the same files until the service runs. The network stays as it is.
    pub fn reboot(&mut self) {
        // As the first process it takes this for `poweroff`. `systemctl` would not see its end.
        self.run("kill -s RTMIN+4 1");
        eventually("the system is off", || {
            self.unshare.try_wait().unwrap().is_some()
        });
        self.remove_groups();
        let log;
        (self.unshare, log) = boot(&self.host, self.place.path(), "init");
        self.await_init(log);
        eventually("the service is active", || {
            self.run("systemctl is-active tcpffee").code == Some(0)
        });
    }

    fn await_init(&mut self, log: File) {
        let children = format!("/proc/{0}/task/{0}/children", self.unshare.id());
        let init = eventually_some("the system's first process runs", || {
            let ended = self.unshare.try_wait().expect("a child can be asked");
            if ended.is_some() {
                return Some(None);
            }
            let child = std::fs::read_to_string(&children).ok()?;
            let pid: u32 = child.split_whitespace().next()?.parse().ok()?;
            // Before that it is still on its way.
            let command = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
            let is_up = ["systemd", "sleep"].contains(&command.trim());
            is_up.then_some(Some(pid))
        });
        match init {
            Some(init) => self.init = init,
            None => {
                let errors = io::read_to_string(rewound(log)).unwrap_or_default();
                crate::support::cannot_run(format_args!(
                    "no Debian system for this test: {errors}"
                ));
            }
        }
    }

    /// Runs a command line in the system's shell.
    pub fn run(&self, line: &str) -> Outcome {
        let mut command = self.command(line);
        let output = command.output().expect("nsenter can be started");
        Outcome {
            code: output.status.code(),
            output: String::from_utf8_lossy_owned(output.stdout),
        }
    }

    /// The same, but it must succeed. Returns its output.
    pub fn ok(&self, line: &str) -> String {
        let done = self.run(line);
        assert_eq!(done.code, Some(0), "{line}\n{}", done.output);
        done.output
    }

    /// Starts a command line without waiting for it, changed by `prepare` before.
    pub fn start_command_with(&self, line: &str, prepare: impl FnOnce(&mut Command)) -> Child {
        let mut command = self.command(line);
        prepare(&mut command);
        command.spawn().expect("nsenter can be started")
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.to_string()]);
        command.args(["--all", "--root", "--wd", "--", "env", "-i"]);
        command.args(ENVIRONMENT);
        command.args(["sh", "-c", &format!("exec 2>&1\n{line}")]);
        command.stdin(Stdio::null());
        command
    }

    /// The path of one of its files for this process.
    pub fn path(&self, path: &str) -> PathBuf {
        Path::new(&format!("/proc/{}/root", self.init)).join(path.trim_start_matches('/'))
    }

    /// Reads a file.
    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.path(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Writes a file, and creates its directory.
    pub fn write(&self, path: &str, text: &str) {
        let place = self.path(path);
        let directory = place.parent().expect("a file has a directory");
        std::fs::create_dir_all(directory).unwrap_or_else(|error| panic!("{path}: {error}"));
        std::fs::write(place, text).unwrap_or_else(|error| panic!("{path}: {error}"));
    }

    /// Replaces a part of a file, which must contain it.
    pub fn replace(&self, path: &str, from: &str, to: &str) {
        let text = self.read(path);
        assert!(text.contains(from), "{from:?} is not in {path}:\n{text}");
        self.write(path, &text.replacen(from, to, 1));
    }

    /// Installs a package, or upgrades to it. A question of dpkg fails the test.
    pub fn install(&self, deb: &Path) -> String {
        std::fs::copy(deb, self.path("/tmp/package.deb")).expect("a package can be copied");
        self.ok("dpkg --install /tmp/package.deb")
    }

    /// Gives the system these programs of this machine, with their libraries and units. The bare system
    /// has no package sources.
    pub fn copy_programs(&self, names: &[&str]) {
        let mut copy = Command::new("sh");
        copy.arg("-ec").arg(
            r#"for name; do
                program=$(PATH=/usr/sbin:/usr/bin command -v "$name")
                for file in $program /lib/systemd/system/$name.service $(ldd $program | grep -o '/[^ ]* '); do
                    test ! -e "$file" || test -e "$0/$file" || cp "$file" "$0/$file"
                done
                test ! -d "/etc/$name" || mkdir -p "$0/etc/$name"
            done"#,
        );
        copy.arg(self.path("/")).args(names);
        crate::support::real::run(copy);
    }

    /// Runs something in its network.
    pub fn inside<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        self.host.run(job)
    }

    /// Runs `ip` with these arguments in its network.
    pub fn link(&self, words: &str) {
        self.host.ip(words);
    }

    /// The three servers that the example configuration expects.
    pub fn servers(&self) -> Vec<Backend> {
        self.inside(|| {
            let server = |(name, last)| {
                Backend::echo(name, Ipv4Addr::new(127, 0, 0, last), &[5280, 5281, 5282])
            };
            [("alder", 11), ("birch", 12), ("cedar", 13)]
                .map(server)
                .into()
        })
    }

    /// Writes the file of an instance with one port, in front of alder and birch. Its statistics are on
    /// the next port.
    pub fn configure_instance(&self, name: &str, port: u16) {
        let text = format!(
            "bind_addr = '127.0.0.1'\nports = [{port}]\nexpiration = 3600\n\
             stats_bind_socket = '127.0.0.1:{}'\n\
             [groups.0]\nname = 'alder'\nportmap = {{ {port} = '127.0.0.11:5280' }}\n\
             [groups.1]\nname = 'birch'\nportmap = {{ {port} = '127.0.0.12:5280' }}\n",
            port + 1
        );
        self.write(&format!("/etc/tcpffee/{name}.toml"), &text);
    }

    /// Configures, enables and starts such an instance.
    pub fn start_instance(&self, name: &str, port: u16) {
        self.configure_instance(name, port);
        self.ok(&format!("systemctl enable --now tcpffee@{name}"));
    }

    /// Which server answers a client of 127.0.0.0/8 with this last number at a port of the proxy.
    pub fn ask(&self, client: u8, port: u16) -> io::Result<String> {
        self.inside(move || client::ask(client_address(client), proxy(port)))
    }

    /// Opens a connection through a port of the proxy.
    pub fn connect(&self, port: u16) -> TcpStream {
        let greeted = self.inside(move || client::greet(client_address(1), proxy(port)));
        greeted.unwrap().1
    }

    /// Lets a stop of the service wait for open connections as long as by default.
    pub fn use_default_grace(&self) {
        self.replace(
            "/etc/tcpffee/tcpffee.toml",
            "shutdown_grace",
            "#shutdown_grace",
        );
        self.ok("tcpffee reload");
    }

    /// The main process of the service.
    pub fn service_pid(&self) -> u32 {
        let shown = self.ok("systemctl show --property MainPID --value tcpffee");
        shown.trim().parse().expect("a process id")
    }

    /// A property of the service, from `systemctl show`.
    pub fn service(&self, property: &str) -> String {
        self.unit("tcpffee", property)
    }

    /// The same for any unit.
    pub fn unit(&self, unit: &str, property: &str) -> String {
        let shown = self.ok(&format!(
            "systemctl show --property {property} --value {unit}"
        ));
        shown.trim().to_owned()
    }

    /// Waits until the service runs.
    pub fn await_active(&self) {
        eventually("the service is active", || {
            self.service("ActiveState") == "active"
        });
    }

    /// Sends SIGUSR1 through `/run/tcpffee.pid`, and waits until the service has read its file.
    pub fn reload_by_signal(&self) {
        let reloads = || self.journal().matches(": configuration re").count();
        let before = reloads();
        self.ok("kill -USR1 $(cat /run/tcpffee.pid)");
        eventually("the service has reloaded", || reloads() > before);
    }

    /// The log of the service.
    pub fn journal(&self) -> String {
        self.ok("journalctl --sync && journalctl --unit tcpffee --output cat --no-pager")
    }
}

/// Returns the parent of the first process, and its errors.
fn boot(host: &Host, place: &Path, kind: &str) -> (Child, File) {
    let mut command = Command::new(WITH_ITS_PARENT[0]);
    command.args(&WITH_ITS_PARENT[1..]);
    command.args(["bash", "-c", include_str!("boot.sh"), "boot.sh"]);
    command.arg(deb::base()).arg(place).arg(kind);
    let log = tempfile::tempfile().expect("a temporary file can be made");
    let written = log.try_clone().expect("a file can be shared");
    command.stdin(Stdio::null()).stderr(written);
    let unshare = host.run(move || command.spawn().expect("bash can be started"));
    (unshare, log)
}

fn rewound(mut file: File) -> File {
    let _ = file.rewind();
    file
}

/// A client's address.
pub fn client_address(last: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(127, 0, 0, last))
}

/// A port of the proxy of the example configuration.
pub fn proxy(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() && self.init != 0 {
            eprintln!("{}", self.run("journalctl --no-pager | tail -n 60").output);
        }
        let _ = self.unshare.kill();
        let _ = self.unshare.wait();
        self.remove_groups();
    }
}

impl Machine {
    fn remove_groups(&self) {
        let root = self.place.path().to_owned();
        self.host.run(move || {
            // Its processes have been killed, and end one by one.
            holds_within(PATIENCE, || is_without_groups(&root));
        });
    }
}

/// Removes the system's control groups, which are named after `root`. True: all are gone.
fn is_without_groups(root: &Path) -> bool {
    let name = root.file_name().expect("a temporary directory has a name");
    ["unified", "systemd"].into_iter().all(|hierarchy| {
        let top = root.join(hierarchy).join(name);
        let find = Command::new("find")
            .arg(&top)
            .args(["-depth", "-type", "d", "-exec", "rmdir", "{}", ";"])
            .stderr(Stdio::null())
            .status();
        find.is_err() || !top.exists()
    })
}
