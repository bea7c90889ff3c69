//! The Debian package, installed on minimal Debian systems in namespaces. Systemd is their first
//! process, so the unit runs with its sandbox, as on users' machines.
//!
//! `TESTS_PACKAGE` is the path of the package (built by `packaging/deb`), `TESTS_DEBIAN` that of
//! the minimal Debian (made by `.ci/debian-root`).

pub mod container;
mod copyright;
mod deb;
mod evacuation;
mod hand_over;
mod install;
mod instances;
mod lint;
mod machine;
mod original_uses;
mod pid_link;
mod remove;
mod service;
mod setpriv;
mod system_updates;
mod tarball;
mod tutorials;
mod upgrade;
mod variables;
