//! `discover`: a group for each address of a name.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::{Scene, distinct};
use crate::support::host::Host;
use crate::support::wait::eventually_within;
use crate::support::{HostNames, cannot_run, client, eventually};

const FILE: &str = "expiration = '1s'\nservices.app = { ports = 5281, discover = 'app.test:5280' }";

/// The promise is 10 s.
const SOON: Duration = Duration::from_secs(10);

fn on_a_host(body: impl FnOnce(HostNames) + Send + 'static) {
    let host = Host::new().unwrap_or_else(|reason| cannot_run(reason));
    host.run(|| body(HostNames::new()));
}

fn list(names: &HostNames, addresses: impl IntoIterator<Item = Ipv4Addr>) {
    names.set(&Vec::from_iter(
        addresses.into_iter().map(|ip| ("app.test", ip)),
    ));
}

fn count(scene: &Scene, status: &str) -> usize {
    let groups = scene.list("groups?limit=1000");
    groups.iter().filter(|it| it["status"] == status).count()
}

#[test]
#[ignore = "takes long, needs root"]
fn groups_follow_the_name_and_one_that_leaves_is_drained_then_forgotten() {
    on_a_host(|names| {
        let mut scene = Scene::start(FILE);
        let [a, b, c] = [0, 1, 2].map(|number| scene.block.backend(number));
        list(&names, [a]);
        eventually_within(SOON, "it is found", || count(&scene, "Up") == 1);
        let (server, open) = scene.open(0, 5281, b"");
        assert_eq!(server, "a");

        list(&names, [b, c]);
        eventually_within(SOON, "it has left", || count(&scene, "Draining") == 1);
        assert_eq!(distinct((1..9).map(|it| scene.ask(it, 5281))), ["b", "c"]);
        scene.proxy.upgrade();
        assert_eq!(scene.ask(0, 5281), "a");
        client::exchange(&open, b"it was never cut").unwrap();
        let named = format!("\"{a}:5280\"");
        assert!(scene.metrics().contains(&named));
        drop(open);
        eventually("it is forgotten", || scene.list("groups").len() == 2);
        assert!(!scene.metrics().contains(&named));

        // No answer removes nobody, not even at a restart.
        list(&names, []);
        let scene = scene.restart(FILE);
        std::thread::sleep(Duration::from_secs(6));
        assert_eq!(distinct((1..9).map(|it| scene.ask(it, 5281))), ["b", "c"]);
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn thousands_of_changes_leave_nothing_behind() {
    const AT_ONCE: u32 = 500;
    on_a_host(|names| {
        let scene = Scene::start(FILE);
        let round = |round: u32| {
            let first = u32::from(scene.block.address(100, 0)) + round * AT_ONCE;
            list(&names, (first..first + AT_ONCE).map(Ipv4Addr::from));
            let name = format!("{}:5280", Ipv4Addr::from(first));
            eventually("the new addresses are all that is left", || {
                let groups = scene.list("groups?limit=1000");
                groups.len() == AT_ONCE as usize && groups.iter().any(|it| it["name"] == name)
            });
            let saved = std::fs::metadata(scene.proxy.state().path("stick_table.groups"));
            (scene.metrics().lines().count(), saved.unwrap().len())
        };
        let (lines, bytes) = round(0);
        // Each round adds and removes 500 addresses.
        let mut memory = Vec::new();
        for number in 1..=crate::support::scaled(2, 10) {
            let (lines_now, bytes_now) = round(number);
            memory.push(scene.proxy.resident_bytes());
            assert_eq!(lines_now, lines);
            assert!(bytes_now < 5 * bytes / 2, "{bytes_now} bytes after {bytes}");
        }
        println!("memory after each round: {memory:?}");
        let (middle, last) = (memory[memory.len() / 2], memory[memory.len() - 1]);
        assert!(last < middle + middle / 4, "{memory:?}");
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn everybody_follows_the_name_and_never_has_two_servers() {
    on_a_host(|names| {
        let scene = Scene::start("ports = 5280\nkey = 'everybody'\ndiscover = 'app.test'");
        list(&names, [scene.block.backend(0)]);
        eventually("it is found", || count(&scene, "Up") == 1);
        let (_, open) = scene.open(0, 5280, b"");
        list(&names, [scene.block.backend(1)]);
        assert_eq!(client::drain(&open).1, client::StreamEnd::Reset);
        assert_eq!(scene.ask(0, 5280), "b");
        eventually("it is forgotten", || scene.list("groups").len() == 1);
    });
}
