//! `drain --wait` for a machine that other groups, or removed groups, use too.

use super::{expect, words};
use crate::layouts::{PORT, SECOND, Site, greet, greeting, in_both_layouts};
use crate::services::cluster::config;
use crate::support::cluster::network;

in_both_layouts! {
    a_machine_is_empty_only_when_no_group_has_connections_to_it,
}

/// Returns a file in which the service `name` has the server `$0`, and so has the service `ssh`.
fn file(name: &str) -> String {
    format!(
        "[services.{name}]\nports = {PORT}\nsticky = false\nservers = '$0'\n\
         [services.ssh]\nports = {SECOND}\nservers = ['$0', '$1']\n"
    )
}

fn a_machine_is_empty_only_when_no_group_has_connections_to_it(mut site: Site) {
    let _server = site.server(0, &[PORT], greet);
    site.start(&file("licences"));
    let (used, idle) = (network::server(0), network::server(1));
    let all = Vec::from_iter(1..=site.peers.len().max(1));
    let open = site.connect(0, PORT);
    assert_eq!(greeting(&open), "0");
    // In a cluster, the commands run on a node that does not have the connection.
    let run = |site: &Site, line: String| site.cluster.node(all.len()).subcommand(&words(&line));
    let connection = format!("1 connection of group licences/{used}");
    let warns_without_host = |site: &Site| {
        let parts = [
            "is empty",
            "warning: its machine",
            &connection,
            &format!("--host {used}"),
        ];
        expect(&run(site, format!("drain ssh/{used} --wait")), 0, &parts);
    };
    warns_without_host(&site);
    for which in [format!("ssh/{idle}"), format!("--host {idle}")] {
        let answer = run(&site, format!("drain {which} --wait"));
        expect(&answer, 0, &["is empty"]);
        assert!(!answer.text.contains("its machine"), "{}", answer.text);
    }

    let waits_with_host = |site: &Site| {
        let answer = run(site, format!("drain --host {used} --wait --timeout 1"));
        let remedy = format!("connections close --host {used}");
        expect(&answer, 1, &["is not empty", &connection, &remedy]);
        assert!(!answer.text.contains("is empty"), "{}", answer.text);
    };
    site.cluster.reload(&config(site.peers, &file("cad")), &all);
    warns_without_host(&site);
    waits_with_host(&site);
    let without_machine = file("cad").replace("'$0'", "'$2'");
    site.cluster
        .reload(&config(site.peers, &without_machine), &all);
    waits_with_host(&site);
    drop(open);
    site.expect(
        &format!("drain --host {used} --wait --timeout 1m"),
        &["is empty"],
    );
}
