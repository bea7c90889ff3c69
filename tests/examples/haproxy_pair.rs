//! Step 5 of "A pair of HAProxy machines" in docs/MIGRATING.md: keepalived gets tcpffee's file.

use std::time::Duration;

use super::node_jobs::{
    await_keepalived, configure_keepalived, connect, keepalived_file, pair_with_keepalived,
    start_keepalived,
};
use crate::cluster::guides::pair_file;
use crate::support::{client, eventually};

/// A usual file for HAProxy. It has version 2 of VRRP, which ignores messages of version 3.
fn old_file(priority: u8) -> String {
    format!(
        "global_defs {{\n script_user nobody\n }}
        vrrp_script haproxy {{\n script /bin/true\n }}
        vrrp_instance VI_1 {{
            state BACKUP
            interface eth0
            virtual_router_id 77
            priority {priority}
            virtual_ipaddress {{\n 10.77.0.200/24\n }}
            track_script {{\n haproxy\n }}
        }}\n"
    )
}

#[test]
#[ignore = "takes long, needs root and keepalived"]
fn the_virtual_ip_stays_on_the_active_node_while_keepalived_gets_the_new_file() {
    let pair = pair_with_keepalived(&pair_file(), old_file);
    let [active, standby] = &pair.nodes;
    let (_, open) = connect(&pair.switch, 10);

    standby.ok("kill $(cat /run/keepalived.pid)");
    eventually("keepalived has stopped", || {
        !standby.shell("test -e /run/keepalived.pid").is_success
    });
    configure_keepalived(active, &keepalived_file(200));
    active.ok("kill -HUP $(cat /run/keepalived.pid)");
    await_keepalived(active, "VRRP_Script(tcpffee) succeeded");
    start_keepalived(standby, &keepalived_file(150));
    await_keepalived(standby, "(tcpffee) Entering BACKUP");

    // A standby that hears nothing takes the address after 3 s.
    std::thread::sleep(Duration::from_secs(5));
    for node in &pair.nodes {
        let log = node.ok("cat /run/keepalived.log");
        let since_reload = log.rsplit("Reloading").next().unwrap();
        assert!(!since_reload.contains("Entering MASTER"), "{log}");
    }
    assert!(active.ok("ip address").contains("10.77.0.200/"));
    client::exchange(&open, b"still here").unwrap();
}
