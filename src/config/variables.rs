//! Every environment variable, declared once.
//!
//! To add a variable, declare it here and read it in [`Environment`](super::Environment). A test
//! requires a line for it in `packaging/share/tcpffee.default`, and running the tests with
//! `UPDATE_DOCS=1` updates the manual.

/// The description of one environment variable, for parsing and for the manual.
#[derive(Clone, Copy, Debug)]
pub struct Variable {
    /// The variable's name, such as `TCPFFEE_PID_PATH`.
    pub name: &'static str,
    /// A description of the accepted values, for the manual.
    pub values: &'static str,
    /// The default that applies if the variable is unset or empty: a value, or a description in
    /// words.
    pub default: &'static str,
    /// The variable's text in the manual, in Markdown. The first paragraph describes the variable,
    /// and any further paragraph gives advice.
    pub about: &'static str,
}

/// The prefix of the names of tcpffee's own environment variables.
pub(super) const PREFIX: &str = "TCPFFEE_";

macro_rules! variables {
    ($($(#[doc = $about:literal])+ $variable:ident = $name:literal, $values:literal, $default:literal;)+) => {
        $(pub(super) const $variable: Variable = Variable {
            name: $name,
            values: $values,
            default: $default,
            about: concat!($($about, "\n"),+).trim_ascii(),
        };)+

        /// All environment variables that configure tcpffee.
        pub static VARIABLES: &[Variable] = &[$($variable),+];
    };
}

variables! {
    /// Path of the configuration file; `--config` takes precedence.
    CONFIG_PATH = "TCPFFEE_CONFIG_PATH", "path", "/etc/tcpffee/tcpffee.toml";
    /// One folder for all files that the process writes. `--state` overrides this variable. To put
    /// one file elsewhere, set that file's variable, such as `TCPFFEE_PID_PATH`.
    STATE_DIR = "TCPFFEE_STATE_DIR", "path", "none";
    /// Path of the PID file. By default, commands look for `/run/tcpffee/tcpffee.pid` (used under
    /// systemd), then for `/run/tcpffee.pid`.
    PID_PATH = "TCPFFEE_PID_PATH", "path", "/run/tcpffee.pid";
    /// Where the states of health checks are saved.
    HEALTHCHECK_SAVE_PATH = "TCPFFEE_HEALTHCHECK_SAVE_PATH", "path", "/var/lib/tcpffee/healthcheck_state";
    /// Where a standalone node saves its stick table.
    STICK_TABLE_SAVE_PATH = "TCPFFEE_STICK_TABLE_SAVE_PATH", "path", "/var/lib/tcpffee/stick_table";
    /// Directory of the cluster's Raft logs.
    RAFT_PATH = "TCPFFEE_RAFT_PATH", "path", "/var/lib/tcpffee/raft";
    /// Tells a node which `mac_address` in `[[peers]]` is its own. Set it if no local interface has
    /// that address. Leave it unset if the node's entry has no `mac_address`.
    ///
    /// With this variable, the node no longer finds its entry by `host`. A value that is no peer's
    /// id prevents the start.
    MAC_ADDRESS = "TCPFFEE_MAC_ADDRESS", "MAC address", "found on the interfaces";
    /// Default for the top-level `key`, which identifies a client, see docs/SERVICES.md. It must be
    /// the same on all nodes.
    ///
    /// A slice (a byte range) of the first message distinguishes users behind one address. With
    /// `NONE`, everybody is one client, so only one server is active.
    KEY_TYPE = "TCPFFEE_KEY_TYPE", "`IP`, `IP_WITH_FIRST_MESSAGE_SLICE`, `FIRST_MESSAGE_SLICE`, `NONE`", "IP";
    /// Offset in a client's first message at which its key starts, counted from 0. Required for the
    /// `FIRST_MESSAGE_SLICE` key types.
    SLICE_START = "TCPFFEE_KEY_FIRST_MESSAGE_SLICE_START", "0 to 4095", "none";
    /// Offset in a client's first message before which its key ends. With start 0 and end 8, the key is
    /// the first 8 bytes. Required for the `FIRST_MESSAGE_SLICE` key types.
    SLICE_END = "TCPFFEE_KEY_FIRST_MESSAGE_SLICE_END", "1 to 4096, greater than the start", "none";
    /// Log levels by module, see docs/LOG.md. It outranks the setting `log`.
    ///
    /// `info` adds a line for each connection.
    RUST_LOG = "RUST_LOG", "filter", "info,tcpffee::session=off";
}
