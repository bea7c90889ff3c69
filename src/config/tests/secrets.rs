//! No error quotes a password or a token.

use super::fixtures::{errors, file};

fn refusal(lines: &str) -> String {
    errors(&file("", lines)).join("\n")
}

fn check(keys: &str) -> String {
    format!("[[groups.7.healthchecks]]\n{keys}")
}

#[test]
fn a_slip_in_a_check_shows_no_secret() {
    for keys in [
        "http_target = 'http://probe:sesame@10.0.0.11/health'",
        "http_target = 'https://sesame@10.0.0.11/health'",
        "http_target = 'http://probe:sesame=@sesame@10.0.0.11/health'",
        "http_target = 'health?sesame'",
        "http_target = '/health;token=sesame x'",
        "http_target = /health?token=a.sesame.b",
        "http_headers = { X-Token = a.sesame.b }",
        "http_headers = { X-Token = sesame/a== }",
        "http_headers = { 'Authorization: Bearer sesame' = '' }",
        "[groups.7.healthchecks.http_headers]\nX-Token = a.sesame.b",
        "http_body = probe:sesame",
        "token = a.sesame.b",
        "steps = [{ 'AUTH sesame' = '+OK' }]",
        "command = ['PGPASSWORD=sesame', 'psql']",
        "command = ['PGPASSWORD=sesame psql']",
        "command = [\n  '/bin/true',\n  probe:sesame,\n]",
    ] {
        let said = refusal(&check(keys));
        assert!(!said.contains("sesame"), "{keys}: {said}");
    }
}

#[test]
fn a_text_in_place_of_a_check_or_a_server_shows_no_secret() {
    for line in [
        "healthchecks = 'redis-cli -a sesame ping'",
        "healthchecks = ['AUTH sesame']",
        "portmap = 'postgres://app:sesame@db/app'",
        "portmap = 'app:sesame@db:5432'",
        "portmap = 'host=db password=sesame'",
        "portmap = redis://app:sesame@db",
        "portmap = { 5280 = 'redis://:sesame@db' }",
    ] {
        let said = refusal(line);
        assert!(!said.contains("sesame"), "{line}: {said}");
    }
}

#[test]
fn the_rest_of_a_refused_text_stays_readable() {
    for (lines, part) in [
        (check("http_target = 'health'"), r#"found "health""#),
        (
            check("http_target = 'http://a:b@db/up'"),
            r#"found "http://***@db/up""#,
        ),
        (check("http_target = /health"), "this text needs quotes"),
        (
            check("http_headers = { 'Accept:' = 'a' }"),
            r#"found "Accept:""#,
        ),
        (
            check("command = ['A=1', 'psql']"),
            r#""A=***" is not an absolute path"#,
        ),
        ("weight = 'unix:/run/app@1'".to_owned(), "unix:/run/app@1"),
    ] {
        let said = refusal(&lines);
        assert!(said.contains(part), "{lines}: {said}");
    }
}
