//! Every environment variable, declared once.
//!
//! To add one, declare it here and read it in [`Environment`](super::Environment). The tests ask for
//! its line in `packaging/debian/tcpffee.default` and its text in `man/tcpffee.8`.

/// One environment variable.
#[derive(Clone, Copy, Debug)]
pub struct Variable {
    /// Its name.
    pub name: &'static str,
    /// The values that it takes.
    pub values: &'static str,
    /// What applies if it is unset or empty.
    pub default: &'static str,
    /// What it does.
    pub about: &'static str,
}

/// How the names of tcpffee's own variables begin.
pub(super) const PREFIX: &str = "TCPFFEE_";

macro_rules! variables {
    ($($(#[doc = $about:literal])+ $variable:ident = $name:literal, $values:literal, $default:literal;)+) => {
        $(pub(super) const $variable: Variable = Variable {
            name: $name,
            values: $values,
            default: $default,
            // Each line of a comment begins with a space.
            about: concat!($($about),+).split_at(1).1,
        };)+

        /// Every environment variable.
        pub static VARIABLES: &[Variable] = &[$($variable),+];
    };
}

variables! {
    /// The configuration file; `--config` takes precedence.
    CONFIG_PATH = "TCPFFEE_CONFIG_PATH", "path", "/etc/tcpffee/tcpffee.toml";
    /// One folder for all files that the process writes, created if it is missing; `--state` takes
    /// precedence over it, and the four variables below over both.
    STATE_DIR = "TCPFFEE_STATE_DIR", "path", "none";
    /// File with the process's id; the control socket lies beside it. If it is unset, commands to a
    /// running process look at `/run/tcpffee/tcpffee.pid` first.
    PID_PATH = "TCPFFEE_PID_PATH", "path", "/run/tcpffee.pid";
    /// Where the state of the health checks is saved.
    HEALTHCHECK_SAVE_PATH = "TCPFFEE_HEALTHCHECK_SAVE_PATH", "path", "/var/lib/tcpffee/healthcheck_state";
    /// Where a standalone node saves its stick table.
    STICK_TABLE_SAVE_PATH = "TCPFFEE_STICK_TABLE_SAVE_PATH", "path", "/var/lib/tcpffee/stick_table";
    /// Directory of the cluster's logs.
    RAFT_PATH = "TCPFFEE_RAFT_PATH", "path", "/var/lib/tcpffee/raft";
    /// MAC address of this node, for containers and tests.
    MAC_ADDRESS = "TCPFFEE_MAC_ADDRESS", "MAC address", "found on the interfaces";
    /// What identifies a client: its address, its address and a slice of its first message,
    /// the slice alone, or nothing, so that everybody is one client.
    KEY_TYPE = "TCPFFEE_KEY_TYPE", "`IP`, `IP_WITH_FIRST_MESSAGE_SLICE`, `FIRST_MESSAGE_SLICE`, `NONE`", "IP";
    /// First byte of the slice, from 0. Required for keys with a slice.
    SLICE_START = "TCPFFEE_KEY_FIRST_MESSAGE_SLICE_START", "0 to 4095", "none";
    /// One past the last byte of the slice. Required for keys with a slice.
    SLICE_END = "TCPFFEE_KEY_FIRST_MESSAGE_SLICE_END", "1 to 4096, greater than the start", "none";
    /// What is logged: levels by module, such as `info,tcpffee::session=info`.
    RUST_LOG = "RUST_LOG", "filter", "info,tcpffee::session=off";
}
