//! The command of docs/METRICS.md whose output cron sends as a mail.

use super::jobs::Site;
use super::page::examples;
use crate::support::eventually;

#[test]
#[ignore = "needs root, curl and jq"]
fn the_command_for_cron_prints_faults_and_nothing_else() {
    let mut examples = examples("docs/METRICS.md").into_iter();
    let command = examples.find(|it| it.text.contains("/health")).unwrap();
    let mut site = Site::start(
        "bind_addr = '127.0.0.1'\nports = 5280\nexpiration = 300
        servers = ['127.0.0.11', '127.0.0.12']
        healthchecks = [{ interval = 1, timeout = 1, fall = 2 }]",
    );
    let mail = |site: &Site| site.machine.shell(&command.text).text;
    assert_eq!(mail(&site), "");

    site.servers.retain(|it| it.name() != "birch");
    eventually("the mail names the dead server", || {
        mail(&site).contains("127.0.0.12")
    });
    // The exit code and the HTTP status do not show that fault.
    site.run("tcpffee status; curl --fail http://127.0.0.1:2340/api/v1/health");

    site.servers.clear();
    eventually("the mail has the reason of an unhealthy node", || {
        mail(&site).contains("no group is Up")
    });
    site.run("tcpffee stop");
    eventually("the mail says that tcpffee does not answer", || {
        mail(&site).starts_with("curl: (7)")
    });
}
