use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use crossbeam_channel::{Receiver, unbounded};

use super::action::{Action, PendingAction};
use super::chosen_groups::ChosenGroups;
use super::client::{Outcome, RequestError, request};
use super::command::{Command, Query, StatusSource};
use super::order::StatusOrder;
use super::*;
use crate::control::action::MAX_PENDING_RESPONSES;
use crate::control::pid_file::PidFile;
use crate::groups::Status;

const LONG: Duration = Duration::from_secs(20);

/// A control socket and a PID file in a temporary directory. The test plays the role of the
/// supervisor.
struct Running {
    pid_path: PathBuf,
    socket: Option<ControlSocket>,
    pid_file: Option<PidFile>,
    _dir: tempfile::TempDir,
}

impl Running {
    fn start() -> (Running, Receiver<PendingAction>) {
        let dir = tempfile::tempdir().unwrap();
        let pid_path = dir.path().join("tcpffee.pid");
        let pid_file = PidFile::acquire(&pid_path).unwrap();
        let (sender, actions) = unbounded();
        let socket = ControlSocket::listen(&pid_file, sender).unwrap();
        let running = Running {
            pid_path,
            socket: Some(socket),
            pid_file: Some(pid_file),
            _dir: dir,
        };
        (running, actions)
    }

    fn connect(&self) -> UnixStream {
        let stream = UnixStream::connect(socket_path(&self.pid_path)).unwrap();
        stream.set_read_timeout(Some(LONG)).unwrap();
        stream
    }

    fn ask(&self, command: impl Into<Command>) -> (Result<Outcome, RequestError>, Vec<String>) {
        let mut progress = Vec::new();
        let paths = [self.pid_path.clone()];
        let outcome = request(&paths, command.into(), &mut |line| {
            progress.push(line.text.clone())
        });
        (outcome, progress)
    }
}

/// Receives the next queued command as the supervisor would, asserts that it equals `expected`, and
/// returns its `Reply`.
fn take(actions: &Receiver<PendingAction>, expected: &Action) -> Reply {
    let pending = actions.recv_timeout(LONG).unwrap();
    assert_eq!(pending.action, *expected);
    pending.reply
}

fn response_of(stream: &UnixStream) -> Response {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).unwrap();
    serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line:?}"))
}

#[test]
fn a_reload_reports_its_progress_and_its_result() {
    let (running, actions) = Running::start();
    thread::scope(|scope| {
        scope.spawn(|| {
            let reply = take(&actions, &Action::Reload);
            reply.progress("reading");
            reply.done("reloaded", vec!["groups.1.drain: false → true".to_owned()]);
        });
        let (outcome, progress) = running.ask(Action::Reload);
        let response = outcome.unwrap().response;
        assert_eq!((response.kind, response.exit), (ResponseKind::Done, 0));
        assert_eq!(response.text, "reloaded");
        assert_eq!(response.lines, ["groups.1.drain: false → true"]);
        assert_eq!(progress, ["reading"]);
    });
}

#[test]
fn forming_a_cluster_is_asked_for_with_and_without_yes() {
    let (running, actions) = Running::start();
    for yes in [false, true] {
        thread::scope(|scope| {
            scope.spawn(|| {
                let reply = take(&actions, &Action::ClusterForm { yes });
                reply.done(format!("yes: {yes}"), vec!["a line".to_owned()]);
            });
            let response = running.ask(Action::ClusterForm { yes }).0.unwrap().response;
            assert_eq!(response.text, format!("yes: {yes}"));
            assert_eq!(response.lines, ["a line"]);
        });
    }
}

#[test]
fn what_is_to_be_formed_must_be_said_whole() {
    let (running, _orders) = Running::start();
    for line in [
        r#"{"command":"cluster_form"}"#,
        r#"{"command":{"cluster_form":{}}}"#,
        r#"{"command":{"cluster_form":{"yes":true,"now":true}}}"#,
    ] {
        let stream = running.connect();
        writeln!(&stream, "{line}").unwrap();
        assert_eq!(response_of(&stream).kind, ResponseKind::Failed, "{line}");
    }
}

#[test]
fn a_refused_reload_is_a_failure_with_its_reasons() {
    let (running, actions) = Running::start();
    thread::scope(|scope| {
        scope.spawn(|| {
            take(&actions, &Action::Reload).failed("refused", vec!["ports: a problem".to_owned()]);
        });
        let response = running.ask(Action::Reload).0.unwrap().response;
        assert_eq!((response.kind, response.exit), (ResponseKind::Failed, 1));
        assert_eq!(response.lines, ["ports: a problem"]);
    });
}

#[test]
fn a_dropped_reply_is_a_clear_failure() {
    let (running, actions) = Running::start();
    thread::scope(|scope| {
        scope.spawn(|| drop(actions.recv_timeout(LONG).unwrap()));
        let response = running.ask(Action::Reload).0.unwrap().response;
        assert_eq!(response.kind, ResponseKind::Failed);
        assert!(
            response.text.contains("without an answer"),
            "{}",
            response.text
        );
    });
}

#[test]
fn a_supervisor_that_has_gone_is_a_clear_failure() {
    let (running, actions) = Running::start();
    drop(actions);
    let response = running.ask(Action::Reload).0.unwrap().response;
    assert_eq!(response.kind, ResponseKind::Failed);
}

#[test]
fn stop_returns_only_when_the_lock_is_free() {
    let (mut running, actions) = Running::start();
    let (socket, pid_file) = (running.socket.take(), running.pid_file.take());
    let released = std::sync::atomic::AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let reply = take(&actions, &Action::Stop);
            reply.done_with_exit(5, "stopped; 3 connections were cut", Vec::new());
            socket.unwrap().close(LONG);
            thread::sleep(Duration::from_millis(100));
            released.store(true, std::sync::atomic::Ordering::SeqCst);
            pid_file.unwrap().release();
        });
        let response = running.ask(Action::Stop).0.unwrap().response;
        assert!(released.load(std::sync::atomic::Ordering::SeqCst));
        assert_eq!((response.kind, response.exit), (ResponseKind::Done, 5));
    });
}

#[test]
fn a_process_that_dies_in_a_stop_is_distinguished_from_one_that_answers() {
    let dir = tempfile::tempdir().unwrap();
    let pid_path = dir.path().join("tcpffee.pid");
    let pid_file = PidFile::acquire(&pid_path).unwrap();
    let listener = UnixListener::bind(socket_path(&pid_path)).unwrap();
    thread::scope(|scope| {
        scope.spawn(move || {
            drop(listener.accept().unwrap());
            drop(pid_file);
        });
        let error = request(&[pid_path], Action::Stop.into(), &mut |_| {}).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("ended without saying how"), "{text}");
    });
}

#[test]
fn no_process_a_stale_file_and_a_missing_socket_have_messages_of_their_own() {
    let dir = tempfile::tempdir().unwrap();
    let pid_path = dir.path().join("tcpffee.pid");
    let ask = || {
        let paths = [pid_path.clone()];
        let error = request(&paths, Action::Reload.into(), &mut |_| {}).unwrap_err();
        error.to_string()
    };
    assert!(ask().contains("there is no PID file"), "{}", ask());
    fs::write(&pid_path, "4711\n").unwrap();
    assert!(
        ask().contains("left over from a process that has ended (PID 4711)"),
        "{}",
        ask()
    );
    let _held = PidFile::acquire(&pid_path).unwrap();
    assert!(
        ask().contains("is running, but its control socket"),
        "{}",
        ask()
    );
    drop(UnixListener::bind(socket_path(&pid_path)).unwrap());
    assert!(ask().contains("Connection refused"), "{}", ask());
}

#[test]
fn of_two_pid_paths_the_one_with_a_live_process_is_asked() {
    let (running, actions) = Running::start();
    thread::scope(|scope| {
        scope.spawn(|| drop(actions.recv_timeout(LONG).unwrap()));
        let absent = running.pid_path.with_file_name("other.pid");
        let stale = running.pid_path.with_file_name("stale.pid");
        fs::write(&stale, "1\n").unwrap();
        let paths = [absent, stale, running.pid_path.clone()];
        assert!(request(&paths, Action::Reload.into(), &mut |_| {}).is_ok());
    });
}

#[test]
fn the_socket_replaces_a_stale_one_and_is_closed_to_others() {
    let dir = tempfile::tempdir().unwrap();
    let pid_path = dir.path().join("tcpffee.pid");
    let path = socket_path(&pid_path);
    drop(UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    let pid_file = PidFile::acquire(&pid_path).unwrap();
    let (sender, _orders) = unbounded();
    let socket = ControlSocket::listen(&pid_file, sender).unwrap();
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o660
    );
    socket.close(LONG);
    assert!(!path.exists());
}

#[test]
fn a_socket_path_that_is_too_long_is_a_clear_error() {
    let dir = tempfile::tempdir().unwrap();
    let pid_file = PidFile::acquire(&dir.path().join(format!("{}.pid", "x".repeat(120)))).unwrap();
    let error = ControlSocket::listen(&pid_file, unbounded().0).unwrap_err();
    assert!(error.to_string().contains("107 bytes"), "{error}");
}

#[test]
fn nonsense_is_answered_and_harmless() {
    let (running, actions) = Running::start();
    for request in [
        "\n",
        "{}\n",
        "{\"command\":\"format_disk\"}\n",
        "{\"command\":\"reload\",\"more\":1}\n",
        "\u{0}\u{1}\u{2}\n",
        "reload\n",
        "{\"command\":",
    ] {
        let mut stream = running.connect();
        stream.write_all(request.as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let response = response_of(&stream);
        assert_eq!(response.kind, ResponseKind::Failed, "{request:?}");
        assert!(
            response.text.contains("no such request"),
            "{}",
            response.text
        );
    }
    assert!(actions.is_empty());
}

#[test]
fn an_endless_request_is_cut_off() {
    let (running, _orders) = Running::start();
    let mut stream = running.connect();
    let junk = vec![b'x'; 64 * 1024];
    let deadline = Instant::now() + LONG;
    while Instant::now() < deadline {
        if let Err(error) = stream.write_all(&junk) {
            let kind = error.kind();
            assert!(
                matches!(kind, ErrorKind::BrokenPipe | ErrorKind::ConnectionReset),
                "{error}"
            );
            return;
        }
    }
    panic!("the request was read without end");
}

#[test]
#[ignore = "takes long"]
fn silent_clients_delay_nobody_and_are_bounded() {
    let (running, actions) = Running::start();
    let silent: Vec<_> = (0..8).map(|_| running.connect()).collect();
    thread::scope(|scope| {
        scope.spawn(|| drop(actions.recv_timeout(LONG).unwrap()));
        let started = Instant::now();
        assert!(running.ask(Action::Reload).0.is_ok());
        assert!(
            started.elapsed() < Duration::from_secs(4),
            "it waited for silent clients"
        );
    });
    // Connect more clients than `MAX_CLIENTS` allows. The extra clients must be rejected at once,
    // with a message.
    let more: Vec<_> = (0..12).map(|_| running.connect()).collect();
    let turned_away = more.iter().any(|stream| {
        stream
            .set_read_timeout(Some(Duration::from_millis(500)))
            .unwrap();
        let mut text = [0; 4_096];
        let read = (&mut &*stream).read(&mut text).unwrap_or(0);
        let text = String::from_utf8_lossy(&text[..read]);
        text.contains("try again") && text.contains(r#""exit":4"#)
    });
    assert!(turned_away);
    // Wait for the server to close the silent clients, which it does after five seconds.
    for stream in silent {
        let mut rest = Vec::new();
        let _ = (&mut &stream).read_to_end(&mut rest);
    }
}

#[test]
fn a_client_that_leaves_gives_its_place_back() {
    let (running, actions) = Running::start();
    let mut held = Vec::new();
    for _ in 0..40 {
        let deadline = Instant::now() + LONG;
        // Retry until the server has room for another client. It notices within a second that
        // earlier clients have left.
        loop {
            let mut stream = running.connect();
            // Ignore a write error, which occurs if the server has already rejected this client.
            let _ = stream.write_all(b"{\"command\":\"reload\"}\n");
            if let Ok(event) = actions.recv_timeout(Duration::from_millis(100)) {
                held.push(event);
                break;
            }
            assert!(Instant::now() < deadline, "no place came free");
        }
    }
    assert_eq!(held.len(), 40);
}

#[test]
fn progress_never_waits_for_the_client() {
    let (reply, answers) = Reply::new();
    for _ in 0..10_000 {
        reply.progress("x");
    }
    reply.done("end", Vec::new());
    let all: Vec<_> = answers.iter().collect();
    assert_eq!(all.len(), MAX_PENDING_RESPONSES);
    assert_eq!(all.last().unwrap().kind, ResponseKind::Done);
}

#[test]
fn the_socket_never_takes_the_place_of_the_pid_file() {
    assert_eq!(
        socket_path(Path::new("/run/tcpffee.pid")),
        Path::new("/run/tcpffee.sock")
    );
    assert_eq!(
        socket_path(Path::new("/run/a.sock")),
        Path::new("/run/a.sock.sock")
    );
    assert_eq!(
        socket_path(Path::new("/run/plain")),
        Path::new("/run/plain.sock")
    );
}

/// A fake status source. It reports two groups, and responds to a stick query by echoing its `ip`
/// filter.
struct Fake;

impl StatusSource for Fake {
    fn respond(&self, query: Query) -> Box<dyn Iterator<Item = Response> + '_> {
        let group = |id| Response::data(ResponseKind::Progress, serde_json::json!({ "group": id }));
        let done = |data| Response::data(ResponseKind::Done, data);
        let lines = match query {
            Query::Status => vec![
                group(1),
                group(2),
                done(serde_json::json!({ "overview": "well" })),
            ],
            Query::Sticks(SticksQuery { ip: Some(ip), .. }) => {
                vec![done(serde_json::json!({ "ip": ip }))]
            }
            _ => vec![Response::failed("no address")],
        };
        Box::new(lines.into_iter())
    }
}

#[test]
fn an_abandoned_command_delays_nobody_while_the_supervisor_is_busy() {
    let (running, actions) = Running::start();
    running
        .socket
        .as_ref()
        .unwrap()
        .set_status_source(Arc::new(Fake));
    for _ in 0..4 {
        let stream = running.connect();
        (&stream).write_all(b"{\"command\":\"reload\"}\n").unwrap();
        stream.shutdown(Shutdown::Both).unwrap();
    }
    let unanswered = Vec::from_iter((0..4).map(|_| take(&actions, &Action::Reload)));
    let response = running
        .ask(Command::Query(Query::Status))
        .0
        .unwrap()
        .response;
    assert_eq!(response.kind, ResponseKind::Done);
    drop(unanswered);
}

#[test]
fn status_is_answered_while_the_supervisor_is_busy() {
    // Never read the supervisor's queue, which simulates a busy supervisor.
    let (running, _orders) = Running::start();
    let response = running
        .ask(Command::Query(Query::Status))
        .0
        .unwrap()
        .response;
    assert_eq!(response.kind, ResponseKind::Failed);
    assert!(
        response.text.contains("still starting"),
        "{}",
        response.text
    );
    running
        .socket
        .as_ref()
        .unwrap()
        .set_status_source(Arc::new(Fake));
    let mut groups = Vec::new();
    let paths = [running.pid_path.clone()];
    let outcome = request(&paths, Command::Query(Query::Status), &mut |line| {
        groups.push(line.data.as_ref().unwrap()["group"].as_u64());
    });
    let response = outcome.unwrap().response;
    assert_eq!(groups, [Some(1), Some(2)]);
    assert_eq!(response.data.unwrap()["overview"], "well");
    let question = |ip: Option<&str>| {
        let ip = ip.map(str::to_owned);
        let sticks = Command::Query(Query::Sticks(SticksQuery {
            ip,
            ..SticksQuery::default()
        }));
        running.ask(sticks).0.unwrap().response
    };
    assert_eq!(question(Some("::1")).data.unwrap()["ip"], "::1");
    assert_eq!(
        (question(None).kind, question(None).exit),
        (ResponseKind::Failed, EXIT_FAILED)
    );
}

fn set_status(status: Status) -> Action {
    Action::SetStatus(StatusOrder::new(
        ChosenGroups::Group("birch".to_owned()),
        status,
    ))
}

#[test]
fn an_action_reaches_the_supervisor_as_it_was_given() {
    let (running, actions) = Running::start();
    for action in [
        set_status(Status::Draining),
        set_status(Status::Up),
        Action::SticksRemove {
            key: "::1/a\\x00".to_owned(),
        },
    ] {
        thread::scope(|scope| {
            scope.spawn(|| take(&actions, &action).done("done", Vec::new()));
            let response = running.ask(action.clone()).0.unwrap().response;
            assert_eq!(response.kind, ResponseKind::Done, "{response:?}");
        });
    }
}

/// The JSON of these commands must not change, because released versions both send and expect
/// exactly these lines.
#[test]
fn the_protocol_is_the_one_of_released_versions() {
    let group = || "birch".to_owned();
    let sticks = Command::Query(Query::Sticks(SticksQuery {
        group: Some(group()),
        ..SticksQuery::default()
    }));
    let remove = Action::SticksRemove {
        key: "::1".to_owned(),
    };
    for (command, line) in [
        (Action::Reload.into(), r#""reload""#),
        (Action::Stop.into(), r#""stop""#),
        (
            Action::ClusterForm { yes: true }.into(),
            r#"{"cluster_form":{"yes":true}}"#,
        ),
        (
            set_status(Status::Draining).into(),
            r#"{"set_status":{"groups":{"group":"birch"},"status":"Draining","keep":false,"unless_last":false,"waits":false}}"#,
        ),
        (remove.into(), r#"{"sticks_remove":{"key":"::1"}}"#),
        (Command::Query(Query::Status), r#""status""#),
        (sticks, r#"{"sticks":{"group":"birch"}}"#),
    ] {
        let line = format!(r#"{{"command":{line}}}"#);
        let written = serde_json::to_string(&Request { command: &command });
        assert_eq!(written.unwrap(), line);
        let read: Request<Command> = serde_json::from_str(&line).unwrap();
        assert_eq!(read.command, command);
    }
}

/// Released processes ignore `group` and `host` in `start`, so these options must not travel there.
#[test]
fn only_a_rebalance_of_all_groups_starts_as_in_released_versions() {
    let first_step = |group: Option<&str>| {
        serde_json::json!(rebalance::RebalanceStep::first(rebalance::Rebalance {
            idle: Duration::ZERO,
            close: false,
            service: None,
            group: group.map(str::to_owned),
            host: None,
            limit: None,
            dry_run: false,
        }))
    };
    let released = serde_json::json!({ "start": {
        "idle": { "secs": 0, "nanos": 0 }, "close": false, "service": null, "limit": null, "dry_run": false,
    }});
    assert_eq!(first_step(None), released);
    assert_eq!(first_step(Some("birch")).get("start"), None);
}

/// Simulates a hung process with a listener that never responds to its connections.
#[test]
#[ignore = "takes long"]
fn a_process_that_answers_nothing_is_given_up_within_seconds() {
    let dir = tempfile::tempdir().unwrap();
    let pid_path = dir.path().join("tcpffee.pid");
    let _held = PidFile::acquire(&pid_path).unwrap();
    let _listener = UnixListener::bind(socket_path(&pid_path)).unwrap();
    for command in [Command::Query(Query::Status), Action::Stop.into()] {
        let error = request(
            std::slice::from_ref(&pid_path),
            command.clone(),
            &mut |_| (),
        )
        .unwrap_err();
        std::assert_matches!(&error, RequestError::Hung { sent: Some(sent), .. } if **sent == command);
        let text = error.to_string();
        assert!(text.contains("does not answer: it is hung"), "{text}");
        assert!(
            text.contains(&format!("received `{command}`, and may still do it")),
            "{text}"
        );
    }
}

#[test]
fn a_process_that_is_busy_is_waited_for() {
    let (running, actions) = Running::start();
    thread::scope(|scope| {
        scope.spawn(|| {
            let reply = take(&actions, &Action::Reload);
            // Delay the result beyond `PROBE_AFTER`, so that the client checks whether the process
            // hangs and finds that it is only busy.
            thread::sleep(Duration::from_millis(2_500));
            reply.done("reloaded", Vec::new());
        });
        let (outcome, progress) = running.ask(Action::Reload);
        assert_eq!(outcome.unwrap().response.text, "reloaded");
        assert_eq!(progress, ["waiting: the process is busy"]);
    });
}
