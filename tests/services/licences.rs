//! `packaging/examples/licences.toml` as it is shipped, against a model of two servers with two seats each.

use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use crate::outages::servers::{self, LMUTIL, Place, command};
use crate::support::host::Host;
use crate::support::real::{self, User};
use crate::support::{AddressBlock, Proxy, Settings, cannot_run, client, eventually, http};

const EXAMPLE: &str = include_str!("../../packaging/examples/licences.toml");

/// A program's connection to a vendor daemon.
struct Program {
    server: String,
    stream: TcpStream,
}

impl Program {
    fn start(user: u8) -> io::Result<Program> {
        let connect =
            |port| client::connect([127, 1, 0, user].into(), ([127, 0, 0, 1], port).into());
        let port = io::read_to_string(connect(27000)?)?;
        let stream = connect(port.parse().map_err(io::Error::other)?)?;
        let server = client::read_line(&stream)?
            .split(' ')
            .next()
            .unwrap()
            .to_owned();
        Ok(Program { server, stream })
    }

    fn has_seat(&self) -> bool {
        (&self.stream).write_all(b"seat\n").unwrap();
        client::read_line(&self.stream).unwrap().trim() == "granted"
    }
}

#[test]
#[ignore = "needs root"]
fn users_get_a_server_with_a_free_seat_and_holders_stay() {
    let [host, far] = [(); 2].map(|()| Host::new().unwrap_or_else(|reason| cannot_run(reason)));
    host.ip(format!(
        "link add eth0 type veth peer name eth0 netns {}",
        far.namespace()
    ));
    for (host, last) in [(&host, 1), (&far, 11), (&far, 12)] {
        host.ip(format!("address add 10.0.0.{last}/24 dev eth0"));
        host.ip("link set eth0 up");
    }
    let files = real::directory();
    let places = [11, 12].map(|last| Place::new([10, 0, 0, last].into(), files.path()));
    let mut daemons = far.run(move || places.each_ref().map(servers::licences));
    host.run(move || {
        real::run(command("mount -t tmpfs tmpfs /usr/local/sbin", User::Same));
        fs::write("/usr/local/sbin/lmutil", LMUTIL).unwrap();
        fs::set_permissions("/usr/local/sbin/lmutil", fs::Permissions::from_mode(0o755)).unwrap();
        let proxy = Proxy::builder_from_text(EXAMPLE).start();
        let api =
            |path: &str| http::json(([127, 0, 0, 1], 2340).into(), &format!("/api/v1/{path}"));
        let await_status = |server: &str, status: &str| {
            eventually(&format!("{server} is {status}"), || {
                let groups = api("groups");
                groups
                    .as_array()
                    .unwrap()
                    .iter()
                    .any(|it| it["name"] == server && it["status"] == status)
            });
        };
        let start = |user| Program::start(user).unwrap();

        // Two users reach one server, and the first takes both seats.
        let holders = [start(1), start(1)];
        let full = &holders[0].server;
        let (late, denied) = (2..9)
            .map(|user| (user, start(user)))
            .find(|(_, it)| it.server == *full)
            .unwrap();
        assert!(holders.iter().all(Program::has_seat) && !denied.has_seat());
        drop(denied);
        await_status(full, "Draining");
        assert!((10..14).all(|user| start(user).server != *full));
        eventually("only the holder has a stick", || {
            api("stick_table")["entries"].as_array().unwrap().len() == 1
        });
        assert_eq!(start(1).server, *full);

        let others = [start(late), start(20)];
        assert!(others.iter().all(Program::has_seat));
        await_status(&others[0].server, "Draining");
        assert!(Program::start(21).is_err());
        assert!(holders.iter().chain(&others).all(Program::has_seat));

        let other = others[0].server.clone();
        drop(others);
        daemons[usize::from(full == "10.0.0.12")].pop();
        await_status(&other, "Up");
        await_status(full, "Disabled");
        proxy.log.wait("the reason", |it| {
            it.contains("-> Disabled") && it.contains(":27001")
        });
        assert!(start(1).has_seat());
    });
}

#[test]
fn the_seat_check_counts_free_seats_and_passes_exit_codes_on() {
    let script = EXAMPLE.split("'''").nth(1).unwrap();
    let files = real::directory();
    // `lmutil lmstat` then runs the shell script `lmstat`.
    std::os::unix::fs::symlink("/bin/sh", files.path().join("lmutil")).unwrap();
    // A stand-in without a time limit keeps a busy machine from changing the results.
    let timeout = r#"timeout() { shift 2; "$@"; }"#;
    let run = |lmstat: &str| {
        fs::write(files.path().join("lmstat"), lmstat).unwrap();
        let mut shell = std::process::Command::new("/bin/sh");
        shell
            .args(["-c", &format!("{timeout}; PATH=.:$PATH{script}")])
            .current_dir(files.path());
        shell.output().unwrap()
    };
    let full = "(Total of 5 licenses issued;  Total of 5 licenses in use)";
    let reserved =
        "\t2 RESERVATIONs for GROUP a (lic1/27000)\n\t1 RESERVATION for USER b (lic1/27000)";
    for (report, free) in [
        (full, 0),
        (&format!("{full}\n{reserved}"), 3),
        (
            "(Total of 1 license issued;  Total of 0 licenses in use)",
            1,
        ),
        ("(Uncounted, node-locked)", 1),
        ("(Error: 2 licenses, unsupported by licensed server)", 0),
    ] {
        let output = run(&format!("echo 'Users of solver:  {report}'"));
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(text, format!("free seats: {free}\n"), "{report}");
    }
    assert_eq!(run("exit 124").stdout, b"free seats: unknown\n");
    for code in [1, 126, 127] {
        assert_eq!(run(&format!("exit {code}")).status.code(), Some(code));
    }
}

#[test]
fn the_seat_check_leaves_no_hanging_program_behind() {
    let (block, files) = (AddressBlock::claim(), real::directory());
    let (folder, lmutil) = (files.path().display(), files.path().join("lmutil"));
    let hanging = format!("#!/bin/sh\ntrap '' TERM\nsleep 100 &\necho $! >>{folder}/pids\nwait\n");
    fs::write(&lmutil, hanging).unwrap();
    fs::set_permissions(&lmutil, fs::Permissions::from_mode(0o755)).unwrap();
    let (_, check) = EXAMPLE.rsplit_once("[[healthchecks]]").unwrap();
    let check = check.replace("lmutil", lmutil.to_str().unwrap());
    let settings = Settings::new(&block)
        .ports(&[5280])
        .group(0, block.backend(0));
    let proxy = Proxy::start(&settings.check(0, &check));
    real::wait_check(&proxy, |target| target["last_result"] == "passed");
    let pids = || fs::read_to_string(files.path().join("pids")).unwrap_or_default();
    eventually("the first program has started and ended", || {
        let command_line = |pid| fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        pids()
            .lines()
            .next()
            .is_some_and(|it| command_line(it).is_empty())
    });
}
