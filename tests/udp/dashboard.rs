//! UDP on the dashboard, in a real browser.

use crate::browser::chromium::Browser;
use crate::support::real;
use crate::udp::*;

#[test]
#[ignore = "needs chromium"]
fn the_dashboard_shows_udp_sessions_and_targets() {
    let scene = Scene::new(1);
    let proxy = Proxy::start(&scene.settings());
    scene.client(1, PORT).ask();
    let mut browser = Browser::start(&real::find("chromium", "chromium"));
    browser.go(&format!("http://{}/", proxy.statistics()));
    browser.wait_text("#tiles", "1 session, 0 dropped");
    browser.wait_text(".targets", "UDP 5280, 5290");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}
