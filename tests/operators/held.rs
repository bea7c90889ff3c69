//! Every command that reads the stick table sees a connected client as held.

use crate::layouts::*;
use crate::support::cluster::network;

in_both_layouts! {
    a_connected_client_is_held_at_once_and_a_departed_one_is_not,
}

fn a_connected_client_is_held_at_once_and_a_departed_one_is_not(mut site: Site) {
    let _servers = [0, 1].map(|it| site.server(it, &[PORT], greet));
    let file = "ports = 5290\ngroups.0.portmap = '$0'\ngroups.1.portmap = '$1'";
    site.start(file);
    site.import(0..2, 0, 100);
    site.wait_sticks(2);
    let open = site.connect(0, PORT);
    assert_eq!(greeting(&open), "0");
    let [connected, departed] = [0, 1].map(|it| network::client(it).to_string());
    let row = |command, client: &str| {
        let text = site.command(command);
        let row = text.lines().find(|it| it.starts_with(client));
        Vec::from_iter(row.expect(&text).split_whitespace().map(str::to_owned))
    };
    assert_eq!(row("sticks", &connected)[2..4], ["held", "1"]);
    assert_ne!(row("sticks", &departed)[2], "held");
    let exported = |client| row("sticks export", client)[2].parse::<u32>().unwrap();
    assert_eq!(exported(&connected), 300);
    assert!(exported(&departed) <= 100);

    site.command("drain 0");
    let report = site.command("sticks rebalance --dry-run --idle 0");
    assert!(report.contains("1 client would move, 1 cannot"), "{report}");

    // Only a client without connections can lose its stick to a shorter `expiration`.
    let path = site.cluster.node(1).path("tcpffee.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replace("expiration = 300", "expiration = 3")).unwrap();
    let forecast = site.command("reload --dry-run");
    assert!(forecast.contains("up to 1 of 2 clients"), "{forecast}");
}
