//! What operators use to find a fault: `explain`, `log`, `reload --dry-run`, and names in place of ids.

mod cluster;
mod dry_run;
mod explain;
mod names;
mod secrets;
mod status;
mod stranded;

use crate::support::Proxy;

/// Runs a command, which must end with this code and print all these parts.
#[track_caller]
fn expect(proxy: &Proxy, line: &str, code: i32, parts: &[&str]) -> String {
    let answer = proxy.subcommand(&Vec::from_iter(line.split(' ')));
    crate::operators::expect(&answer, code, parts);
    answer.text
}
