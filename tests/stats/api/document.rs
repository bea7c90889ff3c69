//! Responses match the OpenAPI document.

use std::process::Command;

use serde_json::Value;

use super::schema::violations;
use crate::stats::api::{PORT, keys, three_groups};
use crate::support::http::{self, HttpResponse};
use crate::support::{Proxy, client, eventually, long, long_factor, scaled};

/// The schema of a response.
fn schema(document: &Value, path: &str, answer: &HttpResponse) -> Option<Value> {
    let content_type = answer.header("content-type");
    let response = &document["paths"][path]["get"]["responses"][answer.status.to_string()];
    Some(response["content"].get(content_type)?["schema"].clone())
}

#[test]
fn every_response_matches_its_schema_in_the_openapi_document() {
    let (fleet, _ward, settings) = three_groups();
    let mut proxy = Proxy::start(&settings);
    let server = proxy.statistics();
    for client in 0..5 {
        fleet.served_by(client, PORT);
    }
    let (_, _open) = client::greet(fleet.block.client(9), fleet.listener(PORT)).unwrap();
    proxy.reload(&settings.clone().set("workers", 7));
    eventually("a check was made", || {
        let checks = http::json(server, "/api/v1/healthchecks");
        !checks[0]["targets"][0]["last_result"].is_null()
    });
    let document = http::json(server, "/spec/v1/");
    let paths = keys(&document["paths"]);
    for path in &paths {
        let concrete = path
            .replace("{id}", "1")
            .replace("{key}", &fleet.block.client(9).to_string());
        for (target, status) in [
            (
                concrete.replace(
                    "explain",
                    &format!("explain?client={}", fleet.block.client(9)),
                ),
                200,
            ),
            (format!("{concrete}?nonsense=1"), 400),
            (
                path.replace("{id}", "77").replace("{key}", "192.0.2.1"),
                404,
            ),
        ] {
            if status == 404 && target == *path {
                continue;
            }
            let answer = http::get(server, &target);
            assert_eq!(answer.status, status, "{target}");
            let schema = schema(&document, path, &answer);
            let schema = schema.unwrap_or_else(|| panic!("{target}: {status} is not documented"));
            let value = match answer.header("content-type").starts_with("text/") {
                true => Value::String(answer.text()),
                false => answer.json(),
            };
            let errors = violations(&document, &schema, &value);
            assert!(errors.is_empty(), "{target}: {errors:?} in {value}");
        }
    }
    // The document has all fields of the response.
    let overview = http::json(server, "/api/v1/");
    let schemas = &document["components"]["schemas"];
    let documented = keys(&schemas["Overview"]["properties"]);
    assert_eq!(keys(&overview), documented);
}

/// Where `.ci/packages` installs it.
const SCHEMATHESIS: &str = "target/schemathesis/bin/schemathesis";

#[test]
#[ignore = "needs schemathesis"]
fn schemathesis_finds_nothing() {
    let program = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(SCHEMATHESIS);
    if !program.is_file() {
        let missing = format!("{} is missing: .ci/packages installs it", program.display());
        crate::support::cannot_run(missing);
    }
    let (fleet, _ward, settings) = three_groups();
    let proxy = Proxy::start(&settings);
    for client in 0..5 {
        fleet.served_by(client, PORT);
    }
    let directory = tempfile::tempdir().unwrap();
    let seconds = scaled(60, 120 * long_factor());
    let timeout = seconds + scaled(60, 300);
    let mut command = Command::new("timeout");
    command
        .args(["--kill-after=5", &timeout.to_string()])
        .arg(&program)
        .args(["run", &format!("http://{}/spec/v1/", proxy.statistics())])
        .args([
            "--checks",
            "all",
            "--max-examples",
            "10",
            "--no-color",
            "--max-time",
            &seconds.to_string(),
        ])
        // Short runs always send the same requests. Long runs also follow links, until the time is over.
        .args([
            "--phases",
            scaled(
                "examples,coverage,fuzzing",
                "examples,coverage,fuzzing,stateful",
            ),
        ])
        .args(match long() {
            true => &[][..],
            false => &["--seed", "1"],
        })
        // Addresses and keys have more rules than a schema can express.
        .args(["--exclude-checks", "positive_data_acceptance"])
        .current_dir(directory.path());
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy_owned(output.stdout);
    assert!(
        output.status.success(),
        "{text}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    println!("{text}");
}
