//! Maps the path of a request to the function that handles it.
//!
//! The HTTP server has already checked the request's method and `Host` header.

use super::api::{
    Statistics, config, connections, events, explain, failures, groups, health, healthchecks,
    overview, peers, raft, ready, services, stick_table,
};
use super::request::{Access, HEALTH_PATH, Plus, READY_PATH, Request, percent_decoded};
use super::response::Response;
use super::server::Handler;
use super::{metrics, spec, ui};
use crate::util::quoted;

/// A path of the API with its handler. A name in braces at the end of the path, such as `{id}`, is
/// a placeholder for a parameter.
pub struct Route {
    /// The path pattern, written as in the OpenAPI document.
    pub path: &'static str,
    answer: fn(&Request<'_>) -> Result<Response, Response>,
}

const fn route(
    path: &'static str,
    answer: fn(&Request<'_>) -> Result<Response, Response>,
) -> Route {
    Route { path, answer }
}

/// All paths that the server handles, except the static files for browsers ([`ui`]).
pub static ROUTES: &[Route] = &[
    route("/api/v1/", overview::overview),
    route("/api/v1/services", services::services),
    route("/api/v1/groups", groups::groups),
    route("/api/v1/groups/{id}", groups::group),
    route("/api/v1/stick_table", stick_table::stick_table),
    route("/api/v1/stick_table/{key}", stick_table::stick),
    route("/api/v1/connections", connections::connections),
    route("/api/v1/failures", failures::failures),
    route("/api/v1/explain", explain::explain),
    route("/api/v1/healthchecks", healthchecks::healthchecks),
    route("/api/v1/raft", raft::raft),
    route("/api/v1/peers", peers::peers),
    route("/api/v1/config", config::configuration),
    route("/api/v1/events", events::events),
    route(HEALTH_PATH, health::health),
    route(READY_PATH, ready::ready),
    route("/metrics", metrics::metrics),
    route("/spec/v1/", spec::specification),
];

impl Handler for Statistics {
    fn respond(&self, target: &str, access: Access) -> Response {
        respond(self, target, access).unwrap_or_else(|error| error)
    }

    fn accepts_host(&self, name: &str) -> bool {
        let generation = self.sources.proxy.generation();
        let mut hosts = generation.config.stats_hosts.iter();
        hosts.any(|host| host.matches(name))
    }

    fn accepts_proxy_header(&self, from: std::net::IpAddr) -> bool {
        let generation = self.sources.proxy.generation();
        generation
            .services
            .iter()
            .any(|it| it.balancers.contains(from))
    }

    fn answers_only_probes(&self) -> bool {
        self.is_rejoining()
    }

    fn tick(&self) {
        self.note_recent_problems();
        self.note_milestones();
        self.watch_virtual_ips();
        self.decide_ready();
    }
}

fn respond(statistics: &Statistics, target: &str, access: Access) -> Result<Response, Response> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    for route in ROUTES {
        if let Some(parameter) = path_parameter(route.path, path) {
            return (route.answer)(&Request {
                statistics,
                path_parameter: &percent_decoded(parameter, Plus::IsPlus)?,
                query,
                access,
            });
        }
    }
    if let Some(file) = ui::file(path) {
        let response = Response::ok(file.content_type, file.body)
            .with_header("Content-Security-Policy", file.content_security_policy)
            .with_header("Referrer-Policy", "no-referrer");
        return Ok(response);
    }
    if let Some(path_there) = with_slash_changed(path) {
        let query = target.strip_prefix(path).unwrap_or_default();
        return Ok(Response::moved(format!("{path_there}{query}")));
    }
    let path = quoted(path);
    let detail = format!("there is nothing at {path}; /api/v1/ lists all paths");
    Err(Response::problem(404, detail))
}

/// Matches `path` against a route's `pattern`, and returns the value of the pattern's parameter.
/// The value may contain slashes if it is a stick key or a group name. Returns an empty string if
/// the pattern has no parameter, and `None` if the path does not match.
fn path_parameter<'a>(pattern: &str, path: &'a str) -> Option<&'a str> {
    let Some(at) = pattern.find('{') else {
        return (pattern == path).then_some("");
    };
    let parameter = path.strip_prefix(&pattern[..at])?;
    let may_have_slashes = pattern.ends_with("{key}")
        || (!parameter.ends_with('/') && parameter.split('/').next()?.parse::<u32>().is_err());
    let is_valid = !parameter.is_empty() && (may_have_slashes || !parameter.contains('/'));
    is_valid.then_some(parameter)
}

/// Adds or removes the trailing slash of `path`, for a redirect. Returns the new path only if the
/// server handles it.
fn with_slash_changed(path: &str) -> Option<String> {
    let changed = match path.strip_suffix('/') {
        Some(without) => without.to_owned(),
        None => format!("{path}/"),
    };
    let mut routes = ROUTES.iter();
    let exists = routes.any(|route| path_parameter(route.path, &changed).is_some())
        || ui::file(&changed).is_some();
    exists.then_some(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_has_one_route() {
        let found = |path: &str| -> Option<(&str, String)> {
            ROUTES.iter().find_map(|route| {
                let parameter = path_parameter(route.path, path)?.to_owned();
                Some((route.path, parameter))
            })
        };
        for (path, expected) in [
            ("/api/v1/", Some(("/api/v1/", ""))),
            ("/api/v1/groups", Some(("/api/v1/groups", ""))),
            ("/api/v1/groups/", None),
            ("/api/v1/groups/7", Some(("/api/v1/groups/{id}", "7"))),
            ("/api/v1/groups/7/", None),
            ("/api/v1/groups/7/8", None),
            ("/api/v1/stick_table/", None),
            (
                "/api/v1/stick_table/::1/a/",
                Some(("/api/v1/stick_table/{key}", "::1/a/")),
            ),
            ("/API/v1/", None),
            ("//api/v1/", None),
        ] {
            let expected = expected.map(|(path, parameter)| (path, parameter.to_owned()));
            assert_eq!(found(path), expected, "{path}");
        }
    }

    #[test]
    fn every_path_has_a_section_in_the_documentation() {
        let page = include_str!("../../docs/STATISTICS.md");
        let headings: Vec<&str> = page
            .lines()
            .filter(|line| line.starts_with("## "))
            .collect();
        for route in ROUTES {
            let quoted = format!("`{}`", route.path);
            let found = headings.iter().any(|heading| heading.contains(&quoted));
            assert!(found, "{quoted} has no section");
        }
    }

    #[test]
    fn a_missing_or_surplus_slash_redirects_only_to_existing_paths() {
        for (path, expected) in [
            ("/api/v1", Some("/api/v1/")),
            ("/spec/v1", Some("/spec/v1/")),
            ("/ui/v1", Some("/ui/v1/")),
            ("/api/v1/groups/", Some("/api/v1/groups")),
            ("/api/v1/groups/7/", Some("/api/v1/groups/7")),
            ("/api/v1/stick_table/", Some("/api/v1/stick_table")),
            ("//evil.example/", None),
            ("//", Some("/")),
            ("/nothing", None),
        ] {
            assert_eq!(with_slash_changed(path).as_deref(), expected, "{path}");
        }
    }
}
