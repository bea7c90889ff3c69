//! Tests the parser of request heads with valid, invalid and randomly mutated input.

use proptest::prelude::*;

use super::*;

fn parsed(text: &str) -> Result<Option<RequestHead>, Response> {
    parse(text.as_bytes(), &is_own)
}

fn is_own(name: &str) -> bool {
    name.eq_ignore_ascii_case("proxy.example.com")
}

fn whole(text: &str) -> RequestHead {
    match parsed(text) {
        Ok(Some(head)) => head,
        other => panic!("{text:?}: {other:?}"),
    }
}

fn refused(text: &str) -> u16 {
    match parsed(text) {
        Err(response) => response.status,
        other => panic!("{text:?}: {other:?}"),
    }
}

#[test]
fn a_request_is_complete_only_with_its_last_byte() {
    let text = "GET /api/v1/groups?limit=3 HTTP/1.1\r\nHost: 127.0.0.1:2340\r\n\
                Accept-Encoding: br, gzip\r\n\r\n";
    let expected = RequestHead {
        is_head: false,
        target: "/api/v1/groups?limit=3".to_owned(),
        access: Access::Full,
        accepts_gzip: true,
        keep_alive: true,
        length: text.len(),
    };
    assert_eq!(whole(text), expected);
    assert_eq!(whole(&format!("{text}rest")).length, text.len());
    for end in 0..text.len() {
        assert_eq!(parsed(&text[..end]), Ok(None), "{end}");
    }
}

#[test]
fn keep_alive_depends_on_the_version_and_the_connection_header() {
    for (version, connection, expected) in [
        ("1.1", "", true),
        ("1.1", "Connection: close\r\n", false),
        ("1.1", "Connection: Foo, CLOSE\r\n", false),
        ("1.0", "", false),
        ("1.0", "Connection: Keep-Alive\r\n", true),
    ] {
        let head = whole(&format!(
            "HEAD / HTTP/{version}\r\nHost: localhost\r\n{connection}\r\n"
        ));
        assert!(
            head.is_head && head.keep_alive == expected,
            "{version} {connection}"
        );
    }
}

#[test]
fn the_host_in_an_absolute_target_counts() {
    assert_eq!(
        whole("GET http://127.0.0.1 HTTP/1.1\r\nHost: evil.example\r\n\r\n").target,
        "/"
    );
    assert_eq!(
        whole("GET HTTP://localhost:1/api/v1/?x=1 HTTP/1.1\r\n\r\n").target,
        "/api/v1/?x=1"
    );
    assert_eq!(
        refused("GET http://evil.example/ HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"),
        421
    );
}

#[test]
fn each_error_has_its_status() {
    let long = "a".repeat(MAX_LINE_BYTES);
    let large = "a".repeat(MAX_HEAD_BYTES);
    let many = "A: b\r\n".repeat(MAX_HEADERS + 1);
    let host = "Host: localhost\r\n";
    for (text, status) in [
        (format!("GET / HTTP/1.1\r\n{host}{host}\r\n"), 400),
        ("GET / HTTP/1.1\r\n\r\n".to_owned(), 400),
        (
            "GET / HTTP/1.1\r\nHost: evil.example\r\n\r\n".to_owned(),
            421,
        ),
        (
            "GET / HTTP/1.0\r\nHost: evil.example\r\n\r\n".to_owned(),
            421,
        ),
        ("GET / HTTP/1.1\r\nHost: a b\r\n\r\n".to_owned(), 421),
        (
            format!("POST / HTTP/1.1\r\n{host}Content-Length: 5\r\n\r\n"),
            405,
        ),
        (format!("get / HTTP/1.1\r\n{host}\r\n"), 405),
        (format!("OPTIONS /api/v1/ HTTP/1.1\r\n{host}\r\n"), 405),
        (format!("POST /api/v1/health HTTP/1.1\r\n{host}\r\n"), 405),
        (
            format!("GET / HTTP/1.1\r\n{host}Content-Length: 0\r\nContent-Length: 0\r\n\r\n"),
            400,
        ),
        (format!("GET * HTTP/1.1\r\n{host}\r\n"), 400),
        (format!("GET api HTTP/1.1\r\n{host}\r\n"), 400),
        (format!("GET /\u{e4} HTTP/1.1\r\n{host}\r\n"), 400),
        (
            format!("GET / HTTP/1.1\r\n{host}Content-Length: 5\r\n\r\n"),
            413,
        ),
        (
            format!("GET / HTTP/1.1\r\n{host}Content-Length: -5\r\n\r\n"),
            400,
        ),
        (
            format!("GET / HTTP/1.1\r\n{host}Content-Length: \r\n\r\n"),
            400,
        ),
        (
            format!("GET / HTTP/1.1\r\n{host}Transfer-Encoding: chunked\r\n\r\n"),
            400,
        ),
        (format!("GET / HTTP/2.0\r\n{host}\r\n"), 505),
        (
            format!("GET / HTTP/1.1\r\n{host}Bad Header: x\r\n\r\n"),
            400,
        ),
        (format!("GET / HTTP/1.1\r\n{host}{many}\r\n"), 431),
        (format!("GET /{long}"), 414),
        (format!("GET /{long} HTTP/1.1\r\n{host}\r\n"), 414),
        (format!("GET / HTTP/1.1\r\n{host}A: {large}"), 431),
        ("\u{0}\u{1}\u{2}".to_owned(), 400),
        ("\u{16}\u{3}\u{1}\u{2}\u{0}".to_owned(), 400),
    ] {
        assert_eq!(refused(&text), status, "{text:?}");
    }
}

#[test]
fn lists_may_be_spread_over_several_headers() {
    let head = whole(
        "GET / HTTP/1.1\r\nHost: localhost\r\nAccept: text/plain\r\nAccept: */*\r\n\
         Accept-Encoding: br\r\nAccept-Encoding: gzip\r\nConnection: TE\r\nConnection: close\r\n\r\n",
    );
    assert!(head.accepts_gzip && !head.keep_alive);
    let refuses = "Accept-Encoding: gzip;q=0\r\nAccept-Encoding: *\r\n";
    assert!(!whole(&format!("GET / HTTP/1.0\r\n{refuses}\r\n")).accepts_gzip);
}

#[test]
fn health_is_answered_under_any_host_name() {
    for request in [
        "OPTIONS / HTTP/1.0\r\n\r\n",
        "OPTIONS * HTTP/1.1\r\nHost: localhost\r\n\r\n",
        "OPTIONS /api/v1/health HTTP/1.0\r\n\r\n",
        "GET /api/v1/health HTTP/1.1\r\nHost:\r\n\r\n",
    ] {
        let head = whole(request);
        assert_eq!(
            (head.target.as_str(), head.access, head.is_head),
            (HEALTH_PATH, Access::Full, false),
            "{request}"
        );
    }
    for request in [
        "GET /api/v1/health HTTP/1.1\r\nHost: lb.example.net\r\n\r\n",
        "OPTIONS / HTTP/1.1\r\nHost: lb.example.net\r\n\r\n",
        "GET http://lb.example.net/api/v1/health HTTP/1.1\r\n\r\n",
    ] {
        let head = whole(request);
        assert_eq!(
            (head.target.as_str(), head.access),
            (HEALTH_PATH, Access::StatusOnly)
        );
    }
    for path in [
        "/",
        "/api/v1/healthchecks",
        "/api/v1/health/",
        "/metrics?/api/v1/health",
    ] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: lb.example.net\r\n\r\n");
        assert_eq!(refused(&request), 421, "{path}");
    }
}

#[test]
fn the_refusal_of_a_host_name_names_the_setting_that_accepts_it() {
    let detail = |host: &str| match parsed(&format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n")) {
        Err(response) => {
            let problem: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
            problem["detail"].as_str().unwrap().to_owned()
        }
        other => panic!("{other:?}"),
    };
    let found = detail("Metrics.Example.Net.:2340");
    assert!(
        found.contains("stats_hosts = [\"metrics.example.net\"]"),
        "{found}"
    );
    assert!(!detail("a:b:c").contains("stats_hosts"));
}

#[test]
fn a_content_length_of_zero_is_accepted_and_http_1_0_needs_no_host() {
    whole("GET / HTTP/1.0\r\nContent-Length: 00\r\n\r\n");
}

const GOOD: &str = "GET /api/v1/stick_table?limit=10&ip=10.0.0.1 HTTP/1.1\r\nHost: 127.0.0.1:2340\r\n\
                    User-Agent: curl/8\r\nAccept: */*\r\nAccept-Encoding: gzip;q=0.5\r\n\
                    Connection: keep-alive\r\n\r\n";

proptest! {
    /// Parsing a mutated request must yield `Incomplete`, an error with a documented status, or a
    /// request within the limits.
    #[test]
    fn mutated_requests_are_parsed_or_refused(
        changes in prop::collection::vec((0..GOOD.len(), any::<u8>(), 0..3_u8), 0..12),
        cut in 0..=GOOD.len(),
    ) {
        let mut bytes = GOOD.as_bytes().to_vec();
        for (at, byte, how) in changes {
            let at = at.min(bytes.len().saturating_sub(1));
            match how {
                0 => bytes[at] = byte,
                1 => bytes.insert(at, byte),
                _ => { bytes.remove(at); }
            }
            if bytes.is_empty() {
                break;
            }
        }
        bytes.truncate(cut.max(1));
        check(&bytes)?;
    }

    #[test]
    #[ignore = "takes long"]
    fn random_bytes_are_parsed_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..40_000)) {
        check(&bytes)?;
    }
}

fn check(bytes: &[u8]) -> Result<(), TestCaseError> {
    match parse(bytes, &is_own) {
        Ok(None) => prop_assert!(bytes.len() < MAX_HEAD_BYTES),
        Err(response) => {
            prop_assert!([400, 405, 413, 414, 421, 431, 505].contains(&response.status));
            prop_assert!(serde_json::from_slice::<serde_json::Value>(&response.body).is_ok());
        }
        Ok(Some(head)) => {
            prop_assert!(head.length <= bytes.len() && head.length < MAX_HEAD_BYTES);
            prop_assert!(head.target.starts_with('/'));
            prop_assert!(head.target.bytes().all(|byte| byte.is_ascii_graphic()));
        }
    }
    Ok(())
}
