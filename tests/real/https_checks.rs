//! HTTPS checks against nginx, with certificates made by openssl.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::fs;
use std::net::SocketAddr;

use tempfile::TempDir;

use crate::support::health::{status_log, wait_change};
use crate::support::real::{self, Server, User};
use crate::support::{AddressBlock, Proxy, Settings, http};

/// The port, the options of `listen`, the certificate and the TLS version of each server.
const SERVERS: [(u16, &str, &str, &str); 8] = [
    (8440, "ssl", "signed", "TLSv1.3"),
    (8441, "ssl", "signed", "TLSv1.2"),
    (8442, "ssl proxy_protocol", "signed", "TLSv1.3"),
    (8443, "ssl", "own", "TLSv1.3"),
    (8444, "ssl", "expired", "TLSv1.3"),
    (8445, "ssl", "version1", "TLSv1.3"),
    (8446, "", "signed", "TLSv1.3"),
    (8447, "ssl", "own-expired", "TLSv1.3"),
];
const NAME: &str = "http_tls_name = 'app.test'";

struct Site {
    server: Server,
    directory: TempDir,
    block: AddressBlock,
}

impl Site {
    fn start() -> Site {
        let (block, directory) = (AddressBlock::claim(), real::directory());
        let ip = block.backend(0);
        let new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout";
        let names = format!("-subj /CN=app -addext subjectAltName=DNS:app.test,IP:{ip}");
        let sign = "x509 -req -in request -CA ca -CAkey ca-key";
        for line in [
            format!("req -x509 {new_key} ca-key -subj /CN=authority -out ca"),
            format!("req -x509 {new_key} key {names} -out own"),
            "x509 -in own -key key -days -1 -out own-expired".to_owned(),
            format!("req -new -key key {names} -out request"),
            format!("{sign} -copy_extensions copy -out signed"),
            format!("{sign} -copy_extensions copy -days -1 -out expired"),
            format!("{sign} -out version1"),
        ] {
            let mut openssl = real::command(&real::find("openssl", "openssl"), User::Same);
            openssl.args(line.split(' ')).current_dir(directory.path());
            real::run(openssl);
        }
        let servers = SERVERS.map(|(port, options, certificate, version)| {
            format!(
                "server {{ listen {ip}:{port} {options}; ssl_certificate {certificate};
                 ssl_certificate_key key; ssl_protocols {version};
                 location / {{ return 200 ok; }}
                 location /named {{ set $names $ssl_server_name,$host;
                     if ($names = app.test,app.test) {{ return 200; }} return 421; }} }}"
            )
        });
        let text = format!(
            "daemon off; master_process off; pid pid; error_log stderr info; events {{}}
             http {{ access_log off; {} }}",
            servers.concat()
        );
        fs::write(directory.path().join("nginx.conf"), text).unwrap();
        let mut nginx = real::command(&real::find("nginx", "nginx"), User::Same);
        nginx
            .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
            .arg(directory.path());
        let places = SERVERS.map(|(port, ..)| SocketAddr::new(ip.into(), port));
        Site {
            server: Server::start(nginx, directory.path(), &places),
            directory,
            block,
        }
    }

    /// A check that trusts this file, or the system's if the name is empty.
    fn settings(&self, port: u16, ca_file: &str, keys: &str) -> Settings {
        let mut keys = format!("port = {port}\nhttp_tls = true\n{keys}\n");
        if !ca_file.is_empty() {
            keys += &format!(
                "http_tls_ca_file = {:?}",
                self.directory.path().join(ca_file)
            );
        }
        Settings::new(&self.block)
            .group(0, self.block.backend(0))
            .check(0, &keys)
    }
}

#[test]
#[ignore = "needs nginx and openssl"]
fn good_servers_pass_and_log_nothing() {
    let site = Site::start();
    let large_body = format!(
        "http_method = 'POST'\nhttp_body = '{}'",
        "x".repeat(200_000)
    );
    for (port, ca_file, keys) in [
        (8440, "ca", ""),
        (8440, "ca", &format!("{NAME}\nhttp_target = '/named'")),
        (
            8440,
            "ca",
            "http_headers = { host = 'app.test:1' }\nhttp_target = '/named'",
        ),
        (8440, "ca", &large_body),
        (8441, "ca", NAME),
        (8442, "ca", "send_proxy = 'v2'"),
        (8443, "own", NAME),
        (
            8444,
            "",
            "http_tls_verify = false\nhttp_tls_name = 'other.test'",
        ),
        (8445, "", "http_tls_verify = false"),
    ] {
        let proxy = Proxy::start(&site.settings(port, ca_file, keys));
        real::wait_check(&proxy, |target| target["last_result"] == "passed");
    }
    assert!(!site.server.output().contains("client"));
}

#[test]
#[ignore = "needs nginx and openssl"]
fn bad_servers_fail_with_the_cause() {
    let site = Site::start();
    let (untrusted, other) = (
        "not signed by a trusted authority",
        "http_tls_name = 'other.test'",
    );
    for (port, ca_file, keys, cause) in [
        (8440, "", "", untrusted),
        (8440, "own", "", untrusted),
        (8443, "ca", "", untrusted),
        (8440, "ca", other, "not valid for name \"other.test\""),
        (8443, "own", other, "not valid for name \"other.test\""),
        (8444, "ca", "", "xpired"),
        (8447, "own-expired", "", "xpired"),
        (8446, "ca", "", "the answer is not TLS"),
        (8440, "ca", "http_target = '/named'", "answered 421"),
        (8449, "ca", "timeout = 0.2", "no answer within 0.2 s"),
    ] {
        let _silent = (port == 8449)
            .then(|| std::net::TcpListener::bind((site.block.backend(0), port)).unwrap());
        real::wait_check_error(&Proxy::start(&site.settings(port, ca_file, keys)), cause);
    }
}

#[test]
#[ignore = "needs nginx and openssl"]
fn the_state_survives_a_restart_and_a_reload_reads_the_ca_file_again() {
    let site = Site::start();
    let path = |name| site.directory.path().join(name);
    fs::copy(path("own"), path("trusted")).unwrap();
    let settings = site.settings(
        8440,
        "trusted",
        &format!("{NAME}\ninterval = 0.5\nfall = 1\nrise = 1"),
    );
    let mut proxy = Proxy::start(&settings);
    wait_change(&proxy, 0, 0, "Up -> Draining");
    proxy.stop();
    let mut proxy = proxy.start_again(&settings);
    assert!(status_log(&proxy, 0)[0].contains("is Draining: health check HTTPS GET /"));

    fs::write(path("trusted"), "").unwrap();
    assert_ne!(proxy.reload(&settings).code, 0);
    fs::copy(path("ca"), path("trusted")).unwrap();
    proxy.reload_ok(&settings);
    wait_change(&proxy, 0, 0, "Draining -> Up");
    let check = &http::json(proxy.statistics(), "/api/v1/healthchecks")[0];
    let tls = serde_json::json!({ "verify": true, "name": "app.test", "ca_file": path("trusted") });
    assert_eq!(check["tls"], tls);
    assert_eq!(check["kind"], "https");
}
