//! HTTPS checks against nginx, with certificates made by openssl.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::fs;
use std::net::SocketAddr;

use tempfile::TempDir;

use crate::support::health::{status_log, wait_change};
use crate::support::real::{self, Server, User};
use crate::support::{AddressBlock, Proxy, Settings, http};

/// The port, the options of `listen`, the certificate and the TLS version of each server.
const SERVERS: [(u16, &str, &str, &str); 15] = [
    (8440, "ssl", "signed", "TLSv1.3"),
    (8441, "ssl", "signed", "TLSv1.2"),
    (8442, "ssl proxy_protocol", "signed", "TLSv1.3"),
    (8443, "ssl", "own", "TLSv1.3"),
    (8444, "ssl", "expired", "TLSv1.3"),
    (8445, "ssl", "version1", "TLSv1.3"),
    (8446, "", "signed", "TLSv1.3"),
    (8447, "ssl", "own-expired", "TLSv1.3"),
    (
        8450,
        "ssl",
        "signed",
        "TLSv1.3; ssl_client_certificate ca; ssl_verify_client on",
    ),
    (
        8451,
        "ssl",
        "signed",
        "TLSv1.2; ssl_ciphers ECDHE-ECDSA-AES256-SHA384",
    ),
    (8452, "ssl", "authority", "TLSv1.3"),
    (8453, "ssl", "nameless", "TLSv1.3"),
    (8454, "ssl", "sha512", "TLSv1.3"),
    (8455, "ssl", "p521", "TLSv1.3"),
    (
        8456,
        "ssl",
        "signed",
        "TLSv1.1; ssl_ciphers ALL:@SECLEVEL=0",
    ),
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
            format!("{sign} -copy_extensions copy -sha512 -out sha512"),
            format!("req -x509 -key key {names} -CA ca -CAkey ca-key -out authority"),
            "req -x509 -key key -subj /CN=app.test -addext basicConstraints=CA:FALSE -CA ca -CAkey ca-key -out nameless".to_owned(),
            format!("req -x509 {} p521-key {names} -out p521", new_key.replace("256", "521")),
            "pkey -in key -aes128 -passout pass:1234 -out locked-key".to_owned(),
        ] {
            let mut openssl = real::command(&real::find("openssl", "openssl"), User::Same);
            openssl.args(line.split(' ')).current_dir(directory.path());
            real::run(openssl);
        }
        let servers = SERVERS.map(|(port, options, certificate, version)| {
            let key = if certificate == "p521" {
                "p521-key"
            } else {
                "key"
            };
            format!(
                "server {{ listen {ip}:{port} {options}; ssl_certificate {certificate};
                 ssl_certificate_key {key}; ssl_protocols {version};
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
        (8452, "authority", ""),
        (8455, "", "http_tls_verify = false"),
        (8440, "ca", "http_method = 'HEAD'"),
        (
            8440,
            "ca",
            "http_method = 'OPTIONS'\nhttp_status = [404, '2xx']",
        ),
        (8440, "ca", "http_expect = 'ok'\nhttp_expect_regex = '^o.$'"),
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
        (8445, "ca", "", "has version 1"),
        (
            8450,
            "ca",
            "",
            "asks for a client certificate; set tls_cert_file",
        ),
        (8451, "ca", "", "cannot use CBC"),
        (8452, "ca", "", "marked as an authority (CA:TRUE)"),
        (8453, "ca", NAME, "a name in the CN does not count"),
        (8454, "ca", "", "ECDSA with SHA-512"),
        (8455, "ca", "", "P-521"),
        (8456, "ca", "", "neither TLS 1.2 nor 1.3"),
        (
            8440,
            "ca",
            "http_status = ['201-299', 404]",
            "answered 200, expected 201-299, 404",
        ),
        (
            8440,
            "ca",
            "http_expect = 'ready'",
            "the body lacks \"ready\": received \"ok\"",
        ),
        (
            8440,
            "ca",
            "http_expect_regex = '^o$'",
            "the body lacks /^o$/",
        ),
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

/// A check with these keys, in which `@` stands for the folder of the certificates.
fn with_keys(site: &Site, keys: &str) -> Settings {
    let keys = keys.replace('@', site.directory.path().to_str().unwrap());
    Settings::new(&site.block)
        .group(0, site.block.backend(0))
        .check(0, &keys)
}

#[test]
#[ignore = "needs nginx and openssl"]
fn steps_and_http_use_tls_with_a_client_certificate() {
    let site = Site::start();
    let trusting =
        |keys: &str| with_keys(&site, &format!("tls = true\ntls_ca_file = '@/ca'\n{keys}"));
    let get = r"steps = [{ send = 'GET / HTTP/1.0\r\n\r\n' }, { expect = '200 OK' }]";
    let certificate = "tls_cert_file = '@/signed'\ntls_key_file = '@/key'";
    // It refuses only after the handshake of TLS 1.3.
    let mut strict = real::command(&real::find("openssl", "openssl"), User::Same);
    let place = SocketAddr::new(site.block.backend(0).into(), 8460);
    let options =
        "s_server -www -cert signed -key key -CAfile ca -Verify 1 -verify_return_error -accept";
    strict
        .args(options.split(' '))
        .arg(place.to_string())
        .current_dir(site.directory.path());
    let directory = real::directory();
    let _strict = Server::start(strict, directory.path(), &[place]);
    for keys in [
        "port = 8440".to_owned(),
        format!("port = 8441\n{get}"),
        format!("port = 8442\nsend_proxy = 'v2'\n{get}"),
        format!("port = 8450\n{certificate}\n{get}"),
        format!("port = 8450\n{certificate}\nhttp_target = '/named'\ntls_name = 'app.test'"),
        format!("port = 8460\n{certificate}"),
    ] {
        real::wait_check(&Proxy::start(&trusting(&keys)), |it| {
            it["last_result"] == "passed"
        });
    }
    for (keys, cause) in [
        ("port = 8444".to_owned(), "xpired"),
        (format!("port = 8450\n{get}"), "400 Bad Request"),
        ("port = 8460".to_owned(), "set tls_cert_file"),
        (
            "port = 8460\ntls_cert_file = '@/own'\ntls_key_file = '@/key'".to_owned(),
            "may not accept",
        ),
    ] {
        real::wait_check_error(&Proxy::start(&trusting(&keys)), cause);
    }
    for (keys, why) in [
        ("tls_cert_file = '@/signed'", "has no private key"),
        (
            "tls_cert_file = '@/signed'\ntls_key_file = '@/ca-key'",
            "does not belong",
        ),
        (
            "tls_cert_file = '@/signed'\ntls_key_file = '@/locked-key'",
            "password",
        ),
        ("tls_key_file = '@/key'", "set tls_cert_file"),
        ("http_tls = false", "the same setting as http_tls"),
        ("http_method = 'HEAD'\nhttp_expect = 'ok'", "has no body"),
    ] {
        let (_, text) = Proxy::builder(&trusting(keys)).expect_failure();
        assert!(text.contains(why), "{keys}: {text}");
    }
}

#[test]
#[ignore = "needs nginx and openssl"]
fn pem_files_are_read_as_windows_saves_them_and_also_from_ssl_cert_file() {
    let site = Site::start();
    let path = |name| site.directory.path().join(name);
    let marked = |name| {
        format!(
            "\u{feff}{}",
            fs::read_to_string(path(name))
                .unwrap()
                .replace('\n', "\r\n")
        )
    };
    fs::write(path("joined"), marked("own") + &marked("ca")).unwrap();
    let wide = (marked("signed") + &marked("key"))
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect::<Vec<_>>();
    fs::write(path("wide"), wide).unwrap();
    let check = "port = 8450\nhttp_tls = true\ntls_cert_file = '@/wide'";
    let passes = |proxy: Proxy| drop(real::wait_check(&proxy, |it| it["last_result"] == "passed"));
    passes(Proxy::start(&with_keys(
        &site,
        &format!("{check}\ntls_ca_file = '@/joined'"),
    )));
    let with_variable = |name| {
        Proxy::builder(&with_keys(&site, check)).env("SSL_CERT_FILE", path(name).to_str().unwrap())
    };
    passes(with_variable("joined").start());
    assert!(
        with_variable("missing")
            .expect_failure()
            .1
            .contains("SSL_CERT_FILE")
    );
}
