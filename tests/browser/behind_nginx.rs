//! The nginx recipe of docs/STATISTICS.md, which publishes the statistics below a path, with a password.

use std::fs;
use std::net::SocketAddr;

use super::{execute, open, server};
use crate::real::nginx;
use crate::support::guide::{block, changed};
use crate::support::{Fleet, Proxy, http, real};

#[test]
#[ignore = "needs chromium and nginx"]
fn the_pages_work_below_a_path_with_the_password_in_their_address() {
    let fleet = Fleet::new(2);
    let mut proxy = Proxy::start(&fleet.settings);
    let directory = real::directory();
    let users = directory.path().join("users");
    fs::write(&users, "wall:{PLAIN}secret\n").unwrap();
    let recipe = block("STATISTICS.md", "location /lb/ {");
    let recipe = changed(&recipe, "127.0.0.1:2340", &server(&fleet).to_string());
    let recipe = changed(&recipe, "/etc/nginx/tcpffee.users", users.to_str().unwrap());
    let site = SocketAddr::new(fleet.block.backend(9).into(), 5280);
    let _nginx = nginx::serve(&directory, &[site], &recipe);
    assert_eq!(http::get(site, "/lb/api/v1/groups").status, 401);

    let mut browser = open();
    browser.go(&format!("http://wall:secret@{site}/lb/"));
    browser.wait_text("#link-state", "Live");
    browser.wait_text("#groups-summary", "2 up");
    // Without its final slash, this address is redirected.
    browser.go(&format!("http://wall:secret@{site}/lb/ui/v1"));
    browser.wait_text("#explorer", "stick_table");
    execute(&mut browser, "/api/v1/health", "\"ok\"");
    browser.wait_text(".curl-command", &format!("{site}/lb/api/v1/health"));

    browser.go(&format!("http://wall:secret@{site}/lb/"));
    browser.wait_text("#link-state", "Live");
    proxy.stop();
    browser.wait_text("#verdict-summary", "status 502");
}
