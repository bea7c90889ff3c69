//! The files in `packaging/container`, without a container engine: the last stage of the Containerfile
//! is carried out on an empty root, and its command runs as process 1 in namespaces.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::cluster::{Network, api, network};
use crate::support::host::Host;
use crate::support::wait::eventually_some;
use crate::support::{
    AddressBlock, Backend, Log, Proxy, Settings, client, eventually, proxy, real,
};

fn read(name: &str) -> String {
    fs::read_to_string(Path::new("packaging/container").join(name)).unwrap()
}

fn copy(from: impl AsRef<Path>, root: &Path, to: &str) {
    let to = root.join(to.trim_start_matches('/'));
    fs::create_dir_all(to.parent().unwrap()).unwrap();
    fs::copy(from, to).unwrap();
}

/// What the last stage of the Containerfile makes, with a volume and mounted files.
#[derive(Clone, Default)]
struct Image {
    root: PathBuf,
    env: Vec<(String, String)>,
    user: String,
    volume: String,
    command: Vec<String>,
    health: Vec<String>,
}

impl Image {
    fn build(root: &Path) -> Image {
        let mut image = Image {
            root: root.to_owned(),
            env: vec![(
                "PATH".to_owned(),
                "/usr/sbin:/usr/bin:/sbin:/bin".to_owned(),
            )],
            ..Image::default()
        };
        let text = read("Containerfile");
        let lines = text.rsplit("\nFROM ").next().unwrap().lines().skip(1);
        for line in lines.filter(|it| !it.starts_with('#')) {
            let words = Vec::from_iter(line.split(' '));
            let list =
                || serde_json::from_str::<Vec<String>>(&line[line.find('[').unwrap()..]).unwrap();
            match words[..] {
                ["COPY", .., "/src/target/release/tcpffee", to] => copy(proxy::binary(), root, to),
                ["COPY", _, owner, "/state", to] => {
                    let id = owner.rsplit(':').next().unwrap().parse().ok();
                    fs::create_dir_all(root.join(&to[1..])).unwrap();
                    std::os::unix::fs::chown(root.join(&to[1..]), id, id).unwrap();
                }
                ["COPY", .., from, to] => copy(from, root, to),
                ["ENV", setting] => {
                    let (name, value) = setting.split_once('=').unwrap();
                    image.env.push((name.to_owned(), value.to_owned()));
                }
                ["USER", user] => image.user = user.to_owned(),
                ["VOLUME", ..] => image.volume = list().concat(),
                ["HEALTHCHECK", ..] => image.health = list(),
                ["ENTRYPOINT" | "CMD", ..] => image.command.extend(list()),
                _ => panic!("this test cannot carry out: {line}"),
            }
        }
        // All that it needs of the base image.
        let libraries = Command::new("ldd")
            .arg(proxy::binary())
            .output()
            .unwrap()
            .stdout;
        for path in String::from_utf8(libraries)
            .unwrap()
            .split_whitespace()
            .filter(|it| it.starts_with('/'))
        {
            copy(path, root, path);
        }
        image.write("/etc/nsswitch.conf", "hosts: files\n");
        image.write("/etc/host.conf", "multi on\n");
        fs::create_dir(root.join("proc")).unwrap();
        real::open_to_all(root);
        image
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.root.join(&path[1..]);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn set_names(&self, names: &[(String, Ipv4Addr)]) {
        let lines = names.iter().map(|(name, ip)| format!("{ip} {name}\n"));
        self.write("/etc/hosts", &lines.collect::<String>());
    }

    fn run(&self, host: &Host, hostname: &str) -> Container {
        let (root, volume) = (self.root.display(), &self.volume);
        let script = format!(
            "echo {hostname} >/proc/sys/kernel/hostname && mount --bind {root}{volume} {root}{volume} &&
             mount --rbind {root} {root} && mount -o remount,bind,ro {root} && mount -t proc proc {root}/proc &&
             exec chroot --userspec={} {root} {}",
            self.user,
            self.command.join(" ")
        );
        let mut command = Command::new("unshare");
        command.args([
            "--pid",
            "--mount",
            "--uts",
            "--kill-child",
            "sh",
            "-c",
            &script,
        ]);
        command
            .env_clear()
            .envs(self.env.clone())
            .stderr(Stdio::piped());
        let mut child = host.run(move || command.spawn().unwrap());
        let children = format!("/proc/{0}/task/{0}/children", child.id());
        Container {
            pid: eventually_some("it runs", || {
                fs::read_to_string(&children).ok()?.trim().parse().ok()
            }),
            log: Log::read_from(child.stderr.take().unwrap()),
            image: self.clone(),
            child,
        }
    }
}

struct Container {
    image: Image,
    child: Child,
    /// Of its process 1.
    pid: i32,
    log: Log,
}

impl Container {
    fn is_healthy(&self) -> bool {
        let (user, group) = self.image.user.split_once(':').unwrap();
        let mut exec = Command::new("nsenter");
        exec.args([
            "--target",
            &self.pid.to_string(),
            "--pid",
            "--net",
            "--root",
            "-S",
            user,
            "-G",
            group,
        ]);
        exec.args(&self.image.health)
            .env_clear()
            .envs(self.image.env.clone());
        exec.output().unwrap().status.success()
    }

    fn stop(mut self) {
        kill_process(Pid::from_raw(self.pid).unwrap(), Signal::TERM).unwrap();
        let status = eventually_some("it has ended", || self.child.try_wait().unwrap());
        assert!(matches!(status.code(), Some(0 | 5)), "{status}");
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // A change of user has ended `--kill-child`.
        if self.child.try_wait().unwrap().is_none() {
            let _ = kill_process(Pid::from_raw(self.pid).unwrap(), Signal::KILL);
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            eprintln!("{}", self.log.text());
        }
    }
}

fn servers_of(
    network: &Network,
    clients: impl Iterator<Item = u32>,
    to: (Ipv4Addr, u16),
) -> Vec<String> {
    let ask = |key| {
        network
            .clients
            .run(move || client::ask(network::client(key).into(), to.into()).unwrap())
    };
    clients.map(ask).collect()
}

#[test]
#[ignore = "needs root"]
fn the_image_runs_as_process_1_with_the_file_for_compose() {
    let (network, directory) = (Network::new(1), tempfile::tempdir().unwrap());
    let image = Image::build(directory.path());
    let container = image.run(network.node(1), "anything");
    eventually("the example is healthy", || container.is_healthy());
    let status = fs::read_to_string(format!("/proc/{}/status", container.pid)).unwrap();
    assert!(
        status.contains("Uid:\t65532")
            && status.contains(&format!("NSpid:\t{}\t1\n", container.pid)),
        "{status}"
    );
    assert!(fs::write(format!("/proc/{}/root/file", container.pid), "").is_err());
    container.stop();

    assert!(read("compose.yaml").contains("- ./config:/etc/tcpffee:ro"));
    image.write("/etc/tcpffee/tcpffee.toml", &read("config/tcpffee.toml"));
    let container = image.run(network.node(1), "anything");
    container.log.wait("the start", |it| it.contains(" ready"));
    assert!(!container.is_healthy());
    let _servers = network.servers.run(|| {
        [0, 1].map(|number| {
            Backend::start("web", network::server(number), &[80], move |conn| {
                let request = client::read_line(&conn.stream).unwrap_or_default();
                let answer = if request.starts_with("GET") {
                    "HTTP/1.0 200 OK\r\n\r\n".to_owned()
                } else {
                    format!("{number}\n")
                };
                let _ = std::io::Write::write_all(&mut &*conn.stream, answer.as_bytes());
                let _ = conn.stream.shutdown(std::net::Shutdown::Write);
                client::drain(&conn.stream);
            })
        })
    });
    image.set_names(&[0, 1].map(|it| ("web".to_owned(), network::server(it))));
    eventually("both servers have passed", || {
        let (_, checks) = api::get(network.node(1), 1, "/api/v1/healthchecks").unwrap();
        [0, 1]
            .iter()
            .all(|&it| checks[it]["targets"][0]["last_result"] == "passed")
    });
    assert!(container.is_healthy());
    let ask = |key| {
        network.clients.run(move || {
            let stream = client::connect(
                network::client(key).into(),
                (network::address(1), 8080).into(),
            )
            .unwrap();
            std::io::Write::write_all(&mut &stream, b"who\n").unwrap();
            client::read_line(&stream).unwrap()
        })
    };
    let known = [0, 1].map(ask);
    assert_ne!(known[0], known[1]);
    container.stop();
    let container = image.run(network.node(1), "another");
    eventually("it is healthy again", || container.is_healthy());
    assert_eq!([ask(1), ask(0)], [&*known[1], &known[0]]);
}

#[test]
#[ignore = "needs root"]
fn process_1_leaves_no_zombies_and_loses_no_result_of_a_check() {
    let block = AddressBlock::claim();
    // `timeout` leaves the script's process group, and outlives the script.
    let check = r#"command = ["/bin/sh", "-c", "timeout 5 sleep 0.1 & sleep 0.05"]"#;
    let unchecked = Settings::new(&block).group(0, block.backend(0));
    let settings = unchecked
        .clone()
        .check(0, &format!("{check}\ninterval = 0.3\ntimeout = 0.3"));
    let as_process_1 = ["unshare", "--pid", "--mount-proc", "--kill-child"];
    let mut proxy = Proxy::builder(&settings).wrapped(&as_process_1).start();
    let children =
        |pid: &str| fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    let pid = children(&proxy.pid().to_string()).trim().to_owned();
    eventually("it has a child", || !children(&pid).is_empty());
    real::wait_check(&proxy, |target| target["passed"].as_u64() >= Some(5));
    proxy.write_config(&unchecked.text());
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::HUP).unwrap();
    eventually("all children are reaped", || children(&pid).is_empty());
    assert!(!proxy.log.text().contains("No child"));
    proxy.kill9();
}

/// The configuration file in the ConfigMap.
pub fn file_for_kubernetes() -> String {
    let text = read("kubernetes.yaml");
    let (_, rest) = text.split_once("tcpffee.toml: |\n").unwrap();
    rest.split("\n---").next().unwrap().to_owned()
}

#[test]
#[ignore = "takes long, needs root"]
fn the_nodes_of_the_stateful_set_find_themselves_and_survive_new_addresses() {
    let network = Network::new(5);
    let _servers = network
        .servers
        .run(|| [0, 1, 2].map(|it| Backend::echo(&it.to_string(), network::server(it), &[5280])));
    let directories = [0; 3].map(|_| tempfile::tempdir().unwrap());
    let pods = directories.each_ref().map(|it| Image::build(it.path()));
    for pod in &pods {
        pod.write("/etc/tcpffee/tcpffee.toml", &file_for_kubernetes());
        pod.write(
            "/run/secrets/tcpffee/peer_secret",
            "0123456789abcdef0123456789abcdef",
        );
    }
    let place = |nodes: [usize; 3]| {
        let peers = (0..3).map(|pod| {
            (
                format!("tcpffee-{pod}.tcpffee-peers"),
                network::address(nodes[pod]),
            )
        });
        let servers = (0..3).map(|it| ("servers".to_owned(), network::server(it)));
        let names = Vec::from_iter(peers.chain(servers));
        pods.iter().for_each(|pod| pod.set_names(&names));
    };
    let get = |node, path| api::get(network.node(node), node, path);
    let await_ready = |node| {
        let is_ready = |path| get(node, path).is_some_and(|(status, _)| status == 200);
        eventually("it is ready", || {
            is_ready("/api/v1/ready") && is_ready("/api/v1/health")
        });
    };
    let id = |node| -> Value { get(node, "/api/v1/").unwrap().1["node"].take() };

    // No name resolves yet. The last two have only their addresses to go by.
    let _first = pods[0].run(network.node(1), "tcpffee-0");
    let waiting = pods[1].run(network.node(2), "unknown");
    waiting
        .log
        .wait("it waits", |it| it.contains("waiting for the peers' names"));
    waiting.stop();
    let second = pods[1].run(network.node(2), "tcpffee-1");
    let third = pods[2].run(network.node(3), "unknown");
    third
        .log
        .wait("it waits", |it| it.contains("waiting for the peers' names"));
    place([1, 2, 3]);
    [1, 2, 3].into_iter().for_each(await_ready);
    let mut known = servers_of(&network, 0..9, (network::address(1), 5280));
    known.reverse();

    let mut running = Vec::new();
    for (container, pod, hostname, places) in [
        (second, 1, "tcpffee-1", [1, 4, 3]),
        (third, 2, "unknown", [1, 4, 5]),
    ] {
        let (before, node) = (id(pod + 1), places[pod]);
        container.stop();
        let moved = pods[pod].run(network.node(node), hostname);
        // A name server's cache may have the old address for a long time.
        if hostname != "unknown" {
            await_ready(node);
        }
        place(places);
        await_ready(node);
        assert_eq!(id(node), before);
        assert_eq!(
            servers_of(&network, (0..9).rev(), (network::address(node), 5280)),
            known
        );
        running.push(moved);
    }
}
