//! Health checks that run a program. The program inherits this process's user and resource limits,
//! but not its environment, file descriptors or capabilities.

use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{self, Pid, WaitId, WaitIdOptions};
use rustix::thread::{CapabilitySet, CapabilitySets};

use super::secrets::quoted_output;
use super::{Deadline, Failure, NotRun, Outcome, children, to_the_millisecond};
use crate::config::{CheckCommand, Pattern, Protocol, Step, TargetAddr};
use crate::net::address::Endpoint;
use crate::net::sys;
use crate::util::threads;

/// The exit codes with which shells, `env` and the dynamic loader report that they could not start
/// a program.
const NOT_STARTED: [i32; 2] = [126, 127];

/// The maximum output that is read from a check's program. A program that writes more is killed.
const MAX_OUTPUT_BYTES: usize = 1024 * 1024;

/// The shortest and the longest pause between two polls of whether the program has exited. The
/// pause doubles after each poll.
const PAUSE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(50));

/// The names and values of the environment variables that describe a check's target.
type Variables = [(&'static str, String); 4];

/// A health check that runs a program against one target.
#[derive(Debug)]
pub(super) struct CommandProbe {
    command: CheckCommand,
    /// The patterns that the program's output must contain, in this order.
    steps: Vec<Step>,
    /// The target's host name, or `None` if the target is an IP address or a Unix socket.
    host: Option<String>,
    protocol: Protocol,
}

impl CommandProbe {
    pub fn new(
        command: &CheckCommand,
        steps: &[Step],
        target: &TargetAddr,
        protocol: Protocol,
    ) -> CommandProbe {
        CommandProbe {
            command: command.clone(),
            steps: steps.to_vec(),
            host: match target {
                TargetAddr::Name { host, .. } => Some(host.clone()),
                TargetAddr::Socket(_) | TargetAddr::Unix(_) => None,
            },
            protocol,
        }
    }

    /// Runs the program for one address of the target, and kills it at `deadline`. `timeout` is the
    /// time until `deadline`, used in error messages.
    pub fn run(&self, endpoint: &Endpoint, deadline: Deadline, timeout: Duration) -> Outcome {
        let variables = self.variables_for(endpoint);
        let started = io::pipe().and_then(|(output, writer)| {
            rustix::io::ioctl_fionbio(&output, true)?;
            let command = self.command_with(&variables, writer)?;
            Ok((children::start(|| spawn_without_rights(command))?, output))
        });
        let (child, output) = match started {
            Ok(started) => started,
            Err(error) => return Outcome::NotRun(why_not_started(&error)),
        };
        let mut program = Program {
            child,
            pipe: Some(output),
            output: Vec::new(),
        };
        let has_ended = program.await_end(deadline);
        let (status, output) = (children::finish(program.child), program.output);
        let code = status.as_ref().ok().and_then(ExitStatus::code);
        let what = match status.map(|it| (it.code(), it.signal())) {
            _ if output.len() > MAX_OUTPUT_BYTES => {
                format!("wrote more than {} KiB", MAX_OUTPUT_BYTES / 1024)
            }
            _ if !has_ended => format!("did not end within {} s", to_the_millisecond(&timeout)),
            Ok((Some(0), _)) => match self.first_missing(&output) {
                Some(pattern) => format!("did not print {pattern}"),
                None => return Outcome::Passed,
            },
            Ok((Some(code), _)) => format!("exited with {code}"),
            Ok((None, signal)) => format!("was killed by signal {}", signal.unwrap_or_default()),
            Err(error) => return Outcome::NotRun(NotRun::Command(error.to_string())),
        };
        let why = match output.trim_ascii() {
            [] => what,
            output => {
                let expand = |text: &str| expanded(text, &variables);
                let quoted = quoted_output(output, &self.command.arguments, expand);
                format!("{what}: {quoted}")
            }
        };
        // Interpreters have no common exit code for a missing script, so look for the script.
        if code.is_some_and(|it| NOT_STARTED.contains(&it) || self.command.check_script().is_err())
        {
            return Outcome::NotRun(NotRun::Command(why));
        }
        Outcome::Failed(Failure::Command(why))
    }

    /// Returns the first expected pattern that is missing from `output`, or `None` if all are
    /// found. Each search begins after the previous match.
    fn first_missing(&self, mut output: &[u8]) -> Option<&Pattern> {
        for step in &self.steps {
            if let Step::Expect(pattern) = step {
                let Some(end) = pattern.end_in(output) else {
                    return Some(pattern);
                };
                output = &output[end..];
            }
        }
        None
    }

    fn variables_for(&self, endpoint: &Endpoint) -> Variables {
        let (address, port) = match endpoint {
            Endpoint::Ip(address) => (address.ip().to_string(), address.port().to_string()),
            Endpoint::Unix(path) => (path.path().display().to_string(), String::new()),
        };
        [
            (
                "TARGET_HOST",
                self.host.as_ref().unwrap_or(&address).clone(),
            ),
            ("TARGET_ADDRESS", address),
            ("TARGET_PORT", port),
            ("TARGET_PROTOCOL", self.protocol.as_str().to_owned()),
        ]
    }

    fn command_with(&self, variables: &Variables, output: PipeWriter) -> io::Result<Command> {
        let arguments = self.command.arguments.iter();
        let arguments = arguments.map(|it| expanded(it, variables));
        let mut command = Command::new(&self.command.program);
        command.args(arguments).current_dir("/").process_group(0);
        command
            .env_clear()
            .env("PATH", CheckCommand::PATH)
            .envs(variables.clone());
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        Ok(command)
    }
}

/// Returns `text` with `${TARGET_HOST}` and the like replaced by their values.
fn expanded(text: &str, variables: &Variables) -> String {
    let replace =
        |text: String, (name, value): &(&str, String)| text.replace(&format!("${{{name}}}"), value);
    variables.iter().fold(text.to_owned(), replace)
}

fn why_not_started(error: &io::Error) -> NotRun {
    let hint = match Errno::from_io_error(error) {
        Some(errno @ (Errno::AGAIN | Errno::NOMEM | Errno::MFILE | Errno::NFILE)) => {
            return NotRun::Local(errno);
        }
        Some(Errno::NOENT) => {
            "; a binary also needs its loader, and a script its interpreter and Unix line ends"
        }
        Some(Errno::NOEXEC) => "; a script must begin with #!, without a byte-order mark",
        _ => "",
    };
    NotRun::Command(format!("{error}{hint}"))
}

/// Starts the program without capabilities or inherited file descriptors.
///
/// Capabilities belong to a thread, so a new thread drops them and then starts the program.
/// Dropping them between fork(2) and exec(2) would require copying this process's page tables,
/// which would stall its workers.
fn spawn_without_rights(mut command: Command) -> io::Result<Child> {
    let spawn = move || {
        sys::close_descriptors_at_exec();
        rustix::thread::set_no_new_privs(true)?;
        rustix::thread::clear_ambient_capability_set()?;
        let none = CapabilitySets {
            effective: CapabilitySet::empty(),
            permitted: CapabilitySet::empty(),
            inheritable: CapabilitySet::empty(),
        };
        // A sandbox may forbid this call. Treat that as an error only for root: other users pass on
        // only ambient capabilities, which are already cleared.
        match rustix::thread::set_capabilities(None, none) {
            Err(error) if process::geteuid().is_root() => Err(error.into()),
            _ => command.spawn(),
        }
    };
    let ended = threads::spawn_new("check-command", spawn)?.join();
    ended.expect("a panic ends the process")
}

/// A running program of a check, with the output collected so far.
struct Program {
    child: Child,
    /// The pipe from the program's standard output and standard error, or `None` once the pipe has
    /// reached its end.
    pipe: Option<PipeReader>,
    output: Vec<u8>,
}

impl Program {
    /// Collects the program's output until the program exits, the deadline passes, or the output is
    /// too large. Returns whether the program has exited. The program is not reaped, so that its
    /// process id cannot be reused yet.
    fn await_end(&mut self, deadline: Deadline) -> bool {
        let only_look = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let mut pause = PAUSE.0;
        loop {
            let left = deadline.left();
            let has_ended = !matches!(
                process::waitid(WaitId::Pid(Pid::from_child(&self.child)), only_look),
                Ok(None)
            );
            let was_open = self.pipe.is_some();
            self.read_output();
            if has_ended || left.is_zero() || self.output.len() > MAX_OUTPUT_BYTES {
                return has_ended;
            }
            if was_open && self.pipe.is_none() {
                // Poll again soon, because the program has closed its output and is about to exit.
                pause = PAUSE.0;
            }
            let pipes = self.pipe.iter().map(|it| PollFd::new(it, PollFlags::IN));
            let timeout = Timespec::try_from(pause.min(left)).unwrap_or_default();
            let _ = poll(&mut Vec::from_iter(pipes), Some(&timeout));
            pause = (pause * 2).min(PAUSE.1);
        }
    }

    fn read_output(&mut self) {
        let room = (MAX_OUTPUT_BYTES + 1).saturating_sub(self.output.len()) as u64;
        self.pipe.take_if(|pipe| {
            let read = pipe.take(room).read_to_end(&mut self.output);
            !read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        });
    }
}
