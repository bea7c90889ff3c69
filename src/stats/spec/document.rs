//! Generates the OpenAPI document from the API's response types and handlers.

use std::collections::{BTreeMap, BTreeSet};

use utoipa::openapi::response::Response;
use utoipa::openapi::{ContentBuilder, Ref, RefOr, ResponseBuilder, Schema};
use utoipa::{IntoResponses, Modify, OpenApi};

use crate::stats::api::{
    config, connections, events, explain, failures, groups, health, healthchecks, overview, peers,
    raft, ready, services, stick_table,
};
use crate::stats::response::{PROBLEM, Problem};
use crate::stats::routes::ROUTES;
use crate::stats::{metrics, spec};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "tcpffee",
        description = "Statistics of a tcpffee node, read-only. Fields may be added; within v1 none is \
                       renamed or removed. Durations are in seconds, sizes in bytes, times in RFC 3339 \
                       and UTC. Errors are problem documents (RFC 9457).",
    ),
    paths(
        overview::overview,
        services::services,
        groups::groups,
        groups::group,
        stick_table::stick_table,
        stick_table::stick,
        connections::connections,
        failures::failures,
        explain::explain,
        healthchecks::healthchecks,
        raft::raft,
        peers::peers,
        config::configuration,
        events::events,
        health::health,
        ready::ready,
        metrics::metrics,
        spec::specification,
    ),
    components(schemas(Problem)),
    modifiers(&WithoutDefaults),
    tags(
        (name = "node", description = "The node as a whole"),
        (name = "groups", description = "Server groups and their health checks"),
        (name = "stick table", description = "Which client belongs to which group"),
        (name = "cluster", description = "The nodes of the cluster"),
    ),
)]
struct Document;

/// Removes the effect of `serde(default)` from the schemas. That attribute only lets commands read an
/// older process; a response has every field that is no `Option`.
struct WithoutDefaults;

impl Modify for WithoutDefaults {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        for schema in document
            .components
            .iter_mut()
            .flat_map(|it| it.schemas.values_mut())
        {
            let RefOr::T(Schema::Object(object)) = schema else {
                continue;
            };
            for (name, field) in &mut object.properties {
                remove_default(field);
                let shape = serde_json::to_value(&*field).unwrap();
                let is_option = shape["type"].is_array() || shape["oneOf"].is_array();
                if !is_option && !object.required.contains(name) {
                    object.required.push(name.clone());
                }
            }
        }
    }
}

fn remove_default(schema: &mut RefOr<Schema>) {
    match schema {
        RefOr::Ref(it) => it.default = None,
        RefOr::T(Schema::Object(it)) => it.default = None,
        RefOr::T(Schema::Array(it)) => it.default = None,
        RefOr::T(Schema::OneOf(it)) => {
            it.default = None;
            it.items.iter_mut().for_each(remove_default);
        }
        RefOr::T(_) => {}
    }
}

/// Describes for OpenAPI the 4xx error responses that every path can return.
pub enum Refused {}

impl IntoResponses for Refused {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[
            (
                "400",
                "The request is malformed, or a parameter is unknown or invalid",
            ),
            (
                "405",
                "The method is not GET or HEAD (for health and ready also OPTIONS)",
            ),
            ("413", "The request has a body"),
            ("414", "The request line is too long"),
            ("421", "The Host header names another server"),
            ("431", "The head of the request is too large"),
        ])
    }
}

/// Describes for OpenAPI the 503 response of an overloaded server. The health and readiness pages
/// describe their 503 responses themselves.
pub enum Busy {}

impl IntoResponses for Busy {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[(
            "503",
            "Too many requests are waiting, or the response takes too long",
        )])
    }
}

fn problems(problems: &[(&str, &str)]) -> BTreeMap<String, RefOr<Response>> {
    let problem = |&(status, description): &(&str, &str)| {
        let schema = Ref::from_schema_name("Problem");
        let content = ContentBuilder::new().schema(Some(schema)).build();
        let response = ResponseBuilder::new().description(description);
        let response = response.content(PROBLEM, content).build();
        (status.to_owned(), RefOr::T(response))
    };
    problems.iter().map(problem).collect()
}

#[test]
fn the_openapi_document_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/stats/spec/openapi.json");
    let document = Document::openapi().to_pretty_json().unwrap() + "\n";
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &document).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == document,
        "{path} is out of date; run UPDATE_DOCS=1 cargo test --lib stats::spec"
    );
}

#[test]
fn every_path_is_documented_and_nothing_else() {
    let document = serde_json::to_value(Document::openapi()).unwrap();
    assert!(document["openapi"].as_str().unwrap().starts_with("3.1."));
    assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
    let paths = document["paths"].as_object().unwrap();
    let documented: BTreeSet<&str> = paths.keys().map(String::as_str).collect();
    let routed: BTreeSet<&str> = ROUTES.iter().map(|route| route.path).collect();
    assert_eq!(documented, routed);
    for (path, item) in paths {
        assert!(item["get"]["summary"].is_string(), "{path} has no summary");
    }
}
