//! An SSH session and an open database transaction outlive the first machine.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;

use super::{Scene, VIRTUAL, server_of};
use crate::support::real::{self, Server, User};

const SSH: u16 = 7022;
const POSTGRES: u16 = 7432;
const SERVICE: &str = "[services.programs]\nports = [7022, 7432]\nservers = [\"10.77.0.100\"]\n";

/// A client program that answers each line with one.
struct Dialogue(Child);

impl Dialogue {
    fn start(scene: &Scene, mut command: Command) -> Dialogue {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Dialogue(scene.near().0.run(move || command.spawn()).unwrap())
    }

    fn ask(&mut self, line: &str) -> String {
        writeln!(self.0.stdin.as_mut().unwrap(), "{line}").unwrap();
        let mut answer = String::new();
        BufReader::new(self.0.stdout.as_mut().unwrap())
            .read_line(&mut answer)
            .unwrap();
        answer.trim().to_owned()
    }
}

impl Drop for Dialogue {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn program(name: &str, package: &str, user: User<'_>, words: &str) -> Command {
    let mut command = real::command(&real::find(name, package), user);
    command.args(words.split(' ')).current_dir("/");
    command
}

fn start_sshd(folder: &Path) -> Server {
    let key = folder.join("key").display().to_string();
    let mut keygen = program(
        "ssh-keygen",
        "openssh-client",
        User::Same,
        &format!("-q -t ed25519 -f {key}"),
    );
    keygen.args(["-N", ""]);
    real::run(keygen);
    std::fs::create_dir_all("/run/sshd").unwrap();
    let words = format!(
        "-D -e -f /dev/null -h {key} -oListenAddress={} -oAuthorizedKeysFile={key}.pub -oStrictModes=no -oUsePAM=yes -oPidFile=none",
        server_of(SSH)
    );
    Server::start(
        program("sshd", "openssh-server", User::Same, &words),
        folder,
        &[server_of(SSH)],
    )
}

fn start_postgres(folder: &Path) -> Server {
    let (user, data) = (User::Named("postgres"), folder.join("data"));
    real::give_away(folder, "postgres");
    let words = format!(
        "--auth trust --no-sync --no-locale --pgdata {}",
        data.display()
    );
    real::run(program("initdb", "postgresql", user, &words));
    // The server sees the virtual IP.
    std::fs::write(
        data.join("pg_hba.conf"),
        format!("host all all {VIRTUAL}/32 trust\n"),
    )
    .unwrap();
    let words = format!(
        "-D {0} -k {0} -F -h 10.77.0.100 -p {POSTGRES}",
        data.display()
    );
    let server = Server::start(
        program("postgres", "postgresql", user, &words),
        folder,
        &[server_of(POSTGRES)],
    );
    server.ended_by(Signal::INT)
}

#[test]
#[ignore = "takes long, needs root"]
fn an_ssh_session_and_an_open_transaction_outlive_the_first_machine() {
    let mut scene = Scene::new(2, SERVICE).start().with_keepalived(false);
    let folders = [real::directory(), real::directory()];
    let [ssh, postgres] = folders.each_ref().map(|it| it.path().to_owned());
    let words = format!(
        "-F none -i {}/key -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null -oLogLevel=error -p {SSH} {VIRTUAL} sh",
        ssh.display()
    );
    let _servers = scene
        .cluster
        .network
        .servers
        .run(move || [start_sshd(&ssh), start_postgres(&postgres)]);
    let mut shell = Dialogue::start(&scene, program("ssh", "openssh-client", User::Same, &words));
    assert_eq!(shell.ask("kept=42; echo set"), "set");
    let words = format!("-XqtA -U postgres -h {VIRTUAL} -p {POSTGRES}");
    let mut sql = crate::support::wait::eventually_some("the database has started", || {
        let mut sql = Dialogue::start(
            &scene,
            program("psql", "postgresql-client", User::Same, &words),
        );
        (sql.ask("BEGIN; CREATE TABLE kept AS SELECT 42 AS it; SELECT 'open';") == "open")
            .then_some(sql)
    });

    scene.evacuate(1, 2);
    scene.host(1).ip("link set eth0 down");
    scene.cluster.kill(&[1]);

    assert_eq!(shell.ask("echo $kept"), "42");
    assert_eq!(sql.ask("COMMIT; SELECT it FROM kept;"), "42");
}
