//! What the API shows of each service.

use serde_json::{Value, json};

use super::Scene;
use crate::support::http;

fn page(scene: &Scene, path: &str) -> Value {
    http::json(scene.proxy.statistics(), &format!("/api/v1/{path}"))
}

#[test]
fn the_configuration_has_the_ports_of_all_services() {
    let scene = Scene::start(
        "expiration = 9\nports = 5280\nservers = '$a'\n[services.db]\nports = 5282\nservers = '$b'",
    );
    assert_eq!(page(&scene, "config")["ports"], "5280, 5282");
}

#[test]
fn the_stick_of_everybody_outlasts_the_expiration_of_the_file_and_no_drain_ends_it() {
    let file = "expiration = 0.001\nports = 5280\nkey = 'everybody'\n\
                groups.0.portmap = '$a'\ngroups.1.portmap = '$b'";
    let scene = Scene::start(file);
    let settings = page(&scene, "config")["settings"].clone();
    let expiration = json!({ "key": "expiration", "value": "0.001 s" });
    assert!(
        settings.as_array().unwrap().contains(&expiration),
        "{settings}"
    );

    assert_eq!(scene.ask(0, 5280), "a");
    scene.command("drain 0 --keep");
    let draining = &page(&scene, "groups/0")["draining"];
    assert_eq!(draining["sticks"], 1);
    assert_eq!(draining["drained_in_at_most_seconds"], Value::Null);
    let mut scene = scene.restart(file);
    scene.proxy.upgrade();
    assert_eq!(scene.ask(1, 5280), "a");
}
