//! A refused file shows its passwords nowhere.

use crate::layouts::{Site, in_both_layouts};
use crate::services::cluster::config;

in_both_layouts! {
    a_refused_reload_shows_no_password,
}

const FILE: &str = "ports = 5290\nservers = '$0'";

fn a_refused_reload_shows_no_password(mut site: Site) {
    site.start(FILE);
    let mut slips = vec![
        "healthchecks = [{ http_target = 'http://probe:sesame@db/up' }]",
        "healthchecks = [{ command = ['PGPASSWORD=sesame', 'psql'] }]",
    ];
    if !site.peers.is_empty() {
        slips.push("peer_secret_file = 'sesame'");
    }
    for slip in slips {
        let file = config(site.peers, &format!("{FILE}\n{slip}"));
        let reload = site.cluster.node_mut(1).reload(&file);
        assert_ne!(reload.code, 0, "{slip}");
        let mut shown = reload.text + &site.cluster.node(1).process().log.text();
        shown.extend(["reload --dry-run", "check", "status"].map(|it| site.command(it)));
        shown.extend(["", "health", "events"].map(|it| site.page(it).to_string()));
        assert!(shown.contains("the last reload was refused"), "{shown}");
        assert_eq!(shown.lines().find(|it| it.contains("sesame")), None);
    }
}
