//! The filters of `/api/v1/connections`.

use crate::services::Scene;
use crate::support::http;

#[test]
fn connections_are_found_by_their_source_and_by_their_host() {
    let mut scene = Scene::start(
        "expiration = 300\nservices.web = { ports = 5280, servers = '$a' }\n\
         services.mail = { ports = 5281, servers = '$b' }",
    );
    let _open = [5280, 5281].map(|port| scene.open(0, port, b""));
    // A connection is found even after its group is gone.
    scene.reload("expiration = 300\nservices.web = { ports = 5280, servers = '$a' }");
    let ports = |query: &str| {
        let found = scene.list(&format!("connections?{query}"));
        Vec::from_iter(found.iter().map(|it| it["port"].as_u64().unwrap()))
    };
    for (server, port) in [(0, 5280), (1, 5281)] {
        let host = format!("host={}", scene.block.backend(server));
        assert_eq!(ports(&host), [port]);
        let found = scene.list(&format!("connections?{host}"));
        let source = found[0]["source"].as_str().unwrap();
        // Connections to different servers can have the same source.
        assert!(ports(&format!("source={source}")).contains(&port));
        assert!(ports(&format!("{host}&source=127.0.0.1:1")).is_empty());
    }
    for (query, words) in [
        ("source=127.0.0.1", "an address with a port"),
        ("host=192.0.2.1", "no group has a target at that host"),
        ("host=", "no group has a target at that host"),
    ] {
        let path = format!("/api/v1/connections?{query}");
        let answer = http::get(scene.proxy.statistics(), &path);
        assert_eq!(answer.status, 400, "{query}");
        assert!(answer.text().contains(words), "{}", answer.text());
    }
}
