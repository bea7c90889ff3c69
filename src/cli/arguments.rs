//! The command line: commands, options and their help texts. The shell completions are generated
//! from these definitions, and tests compare the man page with them.

use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgGroup, Args, CommandFactory, Parser, Subcommand, ValueHint};

use super::drain::Drain;
use super::enable::Enable;
use super::exit;
use super::import::Import;
use super::orders::GroupOrHost;
use super::status::GroupFilter;
use super::sticks::SticksFilter;
use crate::config::StateDir;
use crate::config::environment::Instance;
use crate::control::ConnectionsFilter;
use crate::control::action::Action;
use crate::control::command::ExplainQuery;
use crate::control::rebalance::Rebalance;

/// The headings of `--help`, each with its commands.
const HEADINGS: [(&str, &[&str]); 5] = [
    ("Get started", &["demo", "check", "help"]),
    ("Run the proxy", &["run", "reload", "upgrade", "stop"]),
    ("See what happens", &["status", "explain", "log"]),
    (
        "Manage servers and clients",
        &[
            "drain",
            "disable",
            "enable",
            "sticks",
            "connections",
            "check-list",
        ],
    ),
    ("Manage a cluster", &["evacuate", "cluster"]),
];

/// Returns the layout of `--help`. It lists the commands itself, because clap has only one heading
/// for them.
fn help_template() -> String {
    let mut program = Task::augment_subcommands(clap::Command::new("tcpffee"));
    program.build(); // adds the command `help`
    let styles = program.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in HEADINGS {
        text += &format!("\n{header}{heading}:{header:#}\n");
        for name in names {
            if let Some(about) = program.find_subcommand(name).and_then(|it| it.get_about()) {
                text += &format!("  {literal}{name:11}{literal:#}  {about}\n");
            }
        }
    }
    format!("{text}\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

/// Returns the text at the end of `--help`: examples, exit codes and environment variables.
fn after_help() -> String {
    [EXAMPLES, &exit::help(), MORE_HELP].join("\n\n")
}

const EXAMPLES: &str = "\
Examples:
  tcpffee demo                        try it: the proxy in front of three small servers
  tcpffee check new.toml              check a configuration file before you use it
  tcpffee run my.toml --state state   run in the foreground, as any user: all files in ./state
  tcpffee reload                      apply the changed file; no connection is cut
  tcpffee reload --dry-run            show what it would change, and how many clients would move
  tcpffee reload --lists              read only the files of allow_file and deny_file again
  tcpffee explain 192.0.2.7           show why this client can or cannot connect
  tcpffee stop                        stop the process, and return when it has ended
  tcpffee status --watch              health, groups, clients and connections, every second
  tcpffee drain birch                 send no new clients to a group, until `enable`
  tcpffee disable birch               move its known clients to other groups too
  tcpffee enable birch                undo either of them
  tcpffee drain birch --wait          drain, and return when the group has no clients
  tcpffee enable birch --wait         enable it once its checks pass, and return when it is Up
  tcpffee connections --group birch   show open connections
  tcpffee sticks --ip 192.0.2.0/24    show which client belongs to which group
  tcpffee sticks move 192.0.2.7 alder give a client this group
  tcpffee sticks remove 192.0.2.7     assign a client to a group again when it connects next
  tcpffee cluster form                show what forming a cluster by hand would do, and what is lost
  tcpffee --name licences status      ask the instance tcpffee@licences, one of several";

const MORE_HELP: &str = "\
Environment:
  TCPFFEE_CONFIG_PATH, TCPFFEE_STATE_DIR, TCPFFEE_KEY_TYPE, RUST_LOG and more: see
  `man tcpffee`. All commands except `run` and `demo` also read /etc/default/tcpffee, for
  variables that the environment does not set; with --name, /etc/default/tcpffee@NAME.

More: `man tcpffee` has a quick start and explains lines of the log, `man tcpffee.toml` every key of
the configuration.";

/// Shown at the end of `status --help`.
const STATUS_HELP: &str = "\
Examples:
  tcpffee status                                   a table
  tcpffee status --watch                           a table every second, with rates
  tcpffee status --json | jq .health.warnings      for programs";

/// Shown at the end of `sticks --help`.
const STICKS_HELP: &str = "\
Examples:
  tcpffee sticks                                   the whole table
  tcpffee sticks --group birch --limit 20          some clients of a group
  tcpffee sticks --ip 192.0.2.7                    every stick of an address
  tcpffee sticks --ip 192.0.2.0/24 --json          the sticks of a network, for programs";

/// Shown at the end of `connections --help`.
const CONNECTIONS_HELP: &str = "\
Examples:
  tcpffee connections --ip 192.0.2.7               the connections of one client
  tcpffee connections --group birch --json         those of a group, for programs
  tcpffee connections --service mail               those of a service
  tcpffee connections --source 10.0.0.1:33258      the client behind a line of a server's log
  tcpffee connections close --ip 192.0.2.7         close those of the client
  tcpffee connections close --host 192.0.2.20      close all to that machine";

/// Shown at the end of `drain --help`.
const DRAIN_HELP: &str = "\
Examples:
  tcpffee drain birch                              by name, until `tcpffee enable`
  tcpffee drain 1 --keep                           by id; even if it is removed and added again
  tcpffee drain --host 192.0.2.20                  that machine, in all services
  tcpffee drain birch --unless-last                only if another group can take its new clients
  tcpffee drain birch --wait --timeout 3600        return when it is empty, or after an hour";

/// Shown at the end of the help of `disable` and `enable`.
const GROUP_HELP: &str = "\
Examples:
  tcpffee drain birch            by name, until `tcpffee enable`
  tcpffee disable 1              by id
  tcpffee enable birch           undo either of them
  tcpffee enable birch --wait    the same, but only once its server passes its health checks";

/// Returns the text for `--version`: the version number, and the git commit if `build.rs` found
/// one.
fn long_version() -> &'static str {
    static TEXT: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        let commit = option_env!("SOURCE_COMMIT").filter(|it| !it.is_empty());
        let commit = commit.map(|it| format!(" (commit {it:.12})"));
        format!(
            "{}{}",
            env!("CARGO_PKG_VERSION"),
            commit.unwrap_or_default()
        )
    });
    &TEXT
}

/// A sticky TCP and UDP load balancer: one client, one server group, on every port.
#[derive(Debug, Parser)]
#[command(name = "tcpffee", version, long_version = long_version(), after_help = after_help())]
#[command(help_template = help_template())]
pub struct Arguments {
    /// Configuration file, instead of TCPFFEE_CONFIG_PATH or /etc/tcpffee/tcpffee.toml
    #[arg(long, short, value_name = "PATH", global = true, value_hint = ValueHint::FilePath)]
    pub config: Option<PathBuf>,

    /// Default folder for the files that the process writes, created if it is missing. Commands use
    /// it to find the process. Overrides TCPFFEE_STATE_DIR
    #[arg(long, short, value_name = "DIR", global = true, value_hint = ValueHint::DirPath)]
    state: Option<PathBuf>,

    /// Choose one of several tcpffee instances on this machine. The instance tcpffee@NAME reads
    /// /etc/tcpffee/NAME.toml and has its own state folder
    #[arg(long, short, value_name = "NAME", global = true, value_hint = ValueHint::Other)]
    name: Option<Instance>,

    #[command(subcommand)]
    task: Option<Task>,
}

/// The subcommand given on the command line.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum Task {
    /// Run the proxy in the foreground; this is the default command
    Run(ConfigFile),
    /// Check the configuration: print a summary, or everything that is wrong with it
    Check(ConfigFile),
    /// Check a downloaded list for `allow_file` or `deny_file`
    ///
    /// Exits with 0 if the file has an entry, has no bad line, and is within the limits. The command
    /// needs no running process, and reads no configuration.
    CheckList {
        /// The file, with one address or network on each line
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// A command that changes something in the running process, such as `reload` or `stop`.
    #[command(flatten)]
    Action(Action),
    /// Send no new clients to a group; it keeps serving its existing clients
    ///
    /// The group becomes Draining, and `drain_timeout` begins. The drain lasts through reloads and
    /// restarts, until `tcpffee enable` or until the group is removed.
    #[command(after_help = DRAIN_HELP)]
    Drain(Drain),
    /// Send no clients to a group; its clients get another group when they connect next
    ///
    /// The group becomes Disabled. Open connections are cut only if the group has
    /// `on_disabled = "reset"`. The group stays Disabled through reloads and restarts, until
    /// `tcpffee enable` or until it is removed.
    #[command(after_help = GROUP_HELP)]
    Disable {
        #[command(flatten)]
        which: GroupOrHost,
        /// Keep the order even if the group is removed and added again
        #[arg(long)]
        keep: bool,
    },
    /// Undo `drain` and `disable`, even if they are set in the configuration file
    ///
    /// A failing health check still applies: the group stays out of service until the check passes,
    /// and the output mentions this. The configuration file applies again after the next successful
    /// reload or restart.
    #[command(after_help = GROUP_HELP)]
    Enable(Enable),
    /// Show health, groups, clients and connections of the running process
    ///
    /// Exits with 0 if the node is healthy and with 1 if not, like /api/v1/health. Warnings do not
    /// affect the exit code.
    #[command(after_help = STATUS_HELP)]
    Status {
        /// Print one JSON object: `overview`, `groups`, `health` and `cluster`, with the fields of
        /// /api/v1/
        #[arg(long)]
        json: bool,
        /// Repeat every second until Ctrl-C, with rates; continues while the process restarts
        #[arg(long)]
        watch: bool,
        #[command(flatten)]
        groups: GroupFilter,
    },
    /// Show why a client can or cannot connect, and what to do about it
    ///
    /// For each service, shows what would happen to a new connection now, and lists the client's
    /// open and failed connections on this node. The command changes nothing.
    Explain {
        #[command(flatten)]
        query: ExplainQuery,
        /// Print one JSON object, with the fields of /api/v1/explain
        #[arg(long)]
        json: bool,
    },
    /// Show or change the log levels of the running process
    Log {
        /// Log levels as in the setting `log`; `info` adds a line for each connection, `default` undoes a
        /// change
        #[arg(value_hint = ValueHint::Other)]
        filter: Option<String>,
    },
    /// Show the stick table: which client belongs to which group
    #[command(args_conflicts_with_subcommands = true, after_help = STICKS_HELP)]
    Sticks {
        /// Options that select the sticks to print, and the output format.
        #[command(flatten)]
        filter: SticksFilter,
        /// A subcommand such as `remove` or `import`. Without a subcommand, the sticks are printed.
        #[command(subcommand)]
        task: Option<SticksTask>,
    },
    /// Show this node's open connections and UDP sessions
    #[command(args_conflicts_with_subcommands = true, after_help = CONNECTIONS_HELP)]
    Connections {
        /// Options that select the connections to print.
        #[command(flatten)]
        filter: ConnectionsFilter,
        /// Print one JSON object per line, with the fields of /api/v1/connections
        #[arg(long)]
        json: bool,
        /// The `close` subcommand, if given. Without it, the connections are printed.
        #[command(subcommand)]
        task: Option<ConnectionsTask>,
    },
    /// Manage a cluster of several proxies
    #[command(subcommand)]
    Cluster(ClusterTask),
    /// Run the proxy in front of three small servers, and print what to try
    Demo,
}

/// The optional `FILE` argument of `tcpffee run` and `tcpffee check`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct ConfigFile {
    /// Configuration file, the same as --config
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: Option<PathBuf>,
}

/// The subcommands of `tcpffee sticks`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum SticksTask {
    /// Remove a stick, so that the client is balanced again when it next connects; open connections
    /// stay
    ///
    /// Exits with 1 if there is no such stick.
    #[command(after_help = "\
Examples:
  tcpffee sticks remove 192.0.2.7
  tcpffee sticks remove '192.0.2.7/LOGIN\\x00'    with the slice, as `tcpffee sticks` shows it")]
    Remove {
        /// The client's key, as `tcpffee sticks` shows it
        #[arg(value_hint = ValueHint::Other)]
        key: String,
    },
    /// Assign a client to a group, on all nodes; the client need not have a stick yet
    ///
    /// Exits with 1 if the client has open connections to another group, unless --close is given.
    #[command(after_help = "\
Examples:
  tcpffee sticks move 192.0.2.7 birch
  tcpffee sticks move '*' writer/10.0.0.12 --close    switch the server of key = \"everybody\"")]
    Move {
        /// The client's key, as `tcpffee sticks` shows it
        #[arg(value_hint = ValueHint::Other)]
        key: String,
        /// The group's id, or its name
        #[arg(value_hint = ValueHint::Other)]
        group: String,
        /// First close the client's connections to other groups, on every node
        #[arg(long)]
        close: bool,
    },
    /// Even out the load: give each group that takes new clients its share by weight
    ///
    /// Moves the clients first that have been idle longest. Groups that an operator
    /// or the file has drained give up their clients. Groups that fail a health check keep theirs.
    #[command(after_help = "\
Examples:
  tcpffee sticks rebalance --dry-run
  tcpffee sticks rebalance --idle 5m
  tcpffee sticks rebalance --group birch
  tcpffee sticks rebalance --close --limit 100")]
    Rebalance(Rebalance),
    /// Print all sticks in the format of `sticks import`: one line per stick, with key, group and
    /// seconds left
    Export,
    /// Assign many clients to their groups on all nodes, from a file or from a running HAProxy
    ///
    /// A client with open connections is not moved, and sticks that the input does not list stay
    /// unchanged. Exits with 1 if every stick was skipped or if a line is invalid; in both cases
    /// nothing is imported.
    #[command(after_help = "\
Examples:
  tcpffee sticks export > sticks.txt
  tcpffee sticks import sticks.txt
  tcpffee sticks import --haproxy /run/haproxy/admin.sock")]
    Import(Import),
}

/// The subcommands of `tcpffee connections`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum ConnectionsTask {
    /// Reset the selected connections and UDP sessions on this node; the clients keep their groups
    #[command(group = ArgGroup::new("which").args(["ip", "group", "service", "host", "source"]).required(true).multiple(true))]
    Close(ConnectionsFilter),
}

/// The subcommands of `tcpffee cluster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum ClusterTask {
    /// Form a cluster by hand; without --yes, only show what would happen and what is lost
    ///
    /// A cluster forms by itself when all of its peers run for the first time. Use this command if
    /// that is not possible, or if a cluster has lost most of its nodes for good: the node that you
    /// run it on becomes the first of a new cluster.
    Form {
        /// Really form the cluster, instead of only showing what would happen
        #[arg(long)]
        yes: bool,
    },
}

impl Arguments {
    /// Parses the command line of this process. For `--help`, `--version` and wrong usage, prints a
    /// message and exits.
    pub fn from_command_line() -> Arguments {
        let arguments = Arguments::try_parse().unwrap_or_else(|error| with_hint(error).exit());
        arguments.with_config_file().unwrap_or_else(|message| {
            let error = Arguments::command().error(ErrorKind::ArgumentConflict, message);
            error.exit()
        })
    }

    /// Returns the subcommand to execute, which is `run` if the command line has none.
    pub(crate) fn task(&self) -> Task {
        let run = || Task::Run(ConfigFile::default());
        self.task.clone().unwrap_or_else(run)
    }

    /// Returns where the process keeps its files, as chosen by `--name` or `--state`.
    pub fn state_dir(&self) -> StateDir {
        let instance = self.name.clone().map(StateDir::OfInstance);
        let folder = self.state.clone().map(StateDir::Folder);
        instance.or(folder).unwrap_or_default()
    }

    /// Copies the `FILE` argument of `run` and `check` into the `config` field. Returns an error
    /// message if options contradict each other.
    fn with_config_file(mut self) -> Result<Arguments, String> {
        let task = self.task();
        if let (Some(_), Some(reason)) = (&self.config, task.why_config_is_unused()) {
            return Err(format!("--config cannot be used here: {reason}"));
        }
        if self.state.is_some() && task == Task::Demo {
            return Err("--state cannot be used here: `demo` has a folder of its own".to_owned());
        }
        if self.name.is_some() && task == Task::Demo {
            return Err("--name cannot be used here: `demo` is not an instance".to_owned());
        }
        if self.name.is_some() && self.state.is_some() {
            return Err("--name and --state both choose a process: use one of them".to_owned());
        }
        if let Task::Run(ConfigFile { file: Some(file) })
        | Task::Check(ConfigFile { file: Some(file) }) = task
        {
            if let Some(config) = &self.config
                && !is_same_file(config, &file)
            {
                return Err(format!(
                    "two configuration files are named, {} and --config {}: name one of them",
                    file.display(),
                    config.display()
                ));
            }
            self.config = Some(file);
        }
        Ok(self)
    }
}

impl Task {
    /// Returns the reason why this task does not accept `--config`, or `None` if it does.
    fn why_config_is_unused(&self) -> Option<&'static str> {
        match self {
            Task::Run(_)
            | Task::Check(_)
            | Task::Action(Action::ReloadWith { dry_run: true, .. }) => None,
            Task::CheckList { .. } => Some("`check-list` reads no configuration"),
            Task::Demo => Some("`demo` has a configuration of its own"),
            Task::Action(_)
            | Task::Drain(_)
            | Task::Disable { .. }
            | Task::Enable(_)
            | Task::Explain { .. }
            | Task::Log { .. }
            | Task::Connections { .. }
            | Task::Status { .. }
            | Task::Sticks { .. }
            | Task::Cluster(_) => Some("the running process has its own configuration file"),
        }
    }
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    one == other
        || matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

/// Adds the hint `tcpffee run FILE` to the error if the user gave an existing file in place of a
/// subcommand.
fn with_hint(mut error: clap::Error) -> clap::Error {
    let unknown = error.get(ContextKind::InvalidSubcommand).cloned();
    if let Some(ContextValue::String(word)) = unknown
        && Path::new(&word).is_file()
    {
        let hint = format!("to run with this file: tcpffee run {word}");
        let hints = ContextValue::StyledStrs(vec![hint.into()]);
        error.insert(ContextKind::Suggested, hints);
    }
    error
}

#[cfg(test)]
mod tests {
    use super::super::Exit;
    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        Arguments::command().debug_assert();
    }

    fn parsed(line: &[&str]) -> Result<Arguments, String> {
        let arguments = Arguments::try_parse_from(line).map_err(|error| error.to_string())?;
        arguments.with_config_file()
    }

    #[test]
    fn run_is_the_default() {
        let arguments = parsed(&["tcpffee"]).unwrap();
        assert_eq!(arguments.task(), Task::Run(ConfigFile::default()));
    }

    #[test]
    fn the_file_may_be_an_argument_or_an_option_anywhere() {
        for line in [
            &["tcpffee", "--config", "a.toml", "check"][..],
            &["tcpffee", "check", "-c", "a.toml"],
            &["tcpffee", "check", "a.toml"],
            &["tcpffee", "run", "a.toml"],
            &["tcpffee", "run", "a.toml", "--config", "a.toml"],
            &["tcpffee", "--state", "s", "run", "a.toml"],
        ] {
            assert_eq!(
                parsed(line).unwrap().config,
                Some("a.toml".into()),
                "{line:?}"
            );
        }
    }

    #[test]
    fn two_different_files_are_refused() {
        let refused = parsed(&["tcpffee", "-c", "a.toml", "check", "b.toml"]).unwrap_err();
        let expected = "two configuration files are named, b.toml and --config a.toml";
        assert!(refused.starts_with(expected), "{refused}");
    }

    #[test]
    fn the_help_has_every_exit_code() {
        for exit in Exit::ALL {
            let line = format!("\n  {}  ", exit as u8);
            assert!(after_help().contains(&line), "{exit:?}");
        }
    }
}
