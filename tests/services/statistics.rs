//! What the API shows of each service.

use serde_json::{Value, json};

use super::{Scene, settings};
use crate::support::{http, netns};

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
#[ignore = "needs root"]
fn a_lost_source_address_is_reported_with_its_services_and_blocks_no_reload() {
    let service = |name: &str, port: u16, source: &str| {
        format!("[services.{name}]\nports = {port}\nservers = '$b'\nbind_source = '{source}'\n")
    };
    let reason = |name| format!("this host holds no address of bind_source of service {name}");
    netns::in_new_namespace(move || {
        let mut file = "expiration = 9\nports = 5280\nservers = '$a'\n".to_owned();
        file += &service("db", 5281, "192.0.2.7");
        netns::ip("address add 192.0.2.7/32 dev lo").unwrap();
        let mut scene = Scene::start(&file);
        let reasons = |scene: &Scene| {
            http::get(scene.proxy.statistics(), "/api/v1/ready").json()["reasons"].take()
        };
        assert_eq!(reasons(&scene), json!([]));
        netns::ip("address del 192.0.2.7/32 dev lo").unwrap();
        assert_eq!(reasons(&scene), json!([reason("db")]));

        file += &service("web", 5282, "192.0.2.7");
        scene.reload(&file);
        assert_eq!(reasons(&scene), json!([reason("db"), reason("web")]));

        let mistyped = file + &service("mail", 5283, "192.0.2.8");
        let answer = scene.proxy.reload(&settings(&scene.block, &mistyped));
        assert_ne!(answer.code, 0);
        assert!(answer.text.contains("192.0.2.8"), "{}", answer.text);
    });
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
