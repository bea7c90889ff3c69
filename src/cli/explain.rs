//! `tcpffee explain`: why a client can or cannot connect.

use std::process::ExitCode;

use serde::Deserialize;

use super::Exit;
use super::client::{Failure, RunningProcess};
use super::output::{bytes, duration, escaped, print};
use crate::config::StateDir;
use crate::control::command::{ExplainQuery, Query};
use crate::stats::api::connections::Connection;
use crate::stats::api::explain::history::FormerGroup;
use crate::stats::api::explain::{Explanation, Outcome, ServiceExplanation};
use crate::stats::api::failures;
use crate::stats::api::stick_table::Stick;

/// The maximum number of services for which `explain` always prints all details. If there are more
/// services, `explain` prints only a title line for each unremarkable service: one that would serve
/// the client, and has no stick, connection or failure of that client.
const FEW_SERVICES: usize = 3;

pub(super) fn explain(state: &StateDir, query: ExplainQuery, json: bool) -> ExitCode {
    let process = RunningProcess::new(state);
    let answer = match process.request(Query::Explain(query), &mut |_| {}) {
        Ok(response) => response.data.unwrap_or_default(),
        Err(failure) => return failure.print(),
    };
    match Explanation::deserialize(&answer) {
        _ if json => print(&answer.to_string()),
        Ok(explanation) => print(&process.with_options(&text(&explanation))),
        Err(error) => return Failure::bad_response("explain", &error).print(),
    }
    Exit::Done.into()
}

fn text(explanation: &Explanation) -> String {
    let (services, mut lines) = (&explanation.services, Vec::new());
    let client = if explanation.resembles_address {
        format!("the key {:?}", explanation.client)
    } else {
        explanation.client.clone()
    };
    for service in services {
        lines.push(title(&client, service));
        let is_unused = service.sticks.is_empty()
            && service.connections.is_empty()
            && service.failures.is_empty()
            && service.history.is_empty();
        if services.len() <= FEW_SERVICES || !is_unused || service.outcome != Outcome::Served {
            lines.extend(details(service));
            lines.push(String::new());
        }
    }
    for open in &explanation.connections_of_removed_services {
        let service = open.service.as_deref().unwrap_or("at the top level");
        lines.push(format!(
            "open in the removed service {service}: {}",
            connection(open)
        ));
    }
    lines.extend(explanation.notes.iter().map(|it| format!("note: {it}")));
    let lines = Vec::from_iter(lines.iter().map(|it| escaped(it)));
    lines.join("\n").trim_end().to_owned()
}

fn title(client: &str, service: &ServiceExplanation) -> String {
    let outcome = match service.outcome {
        Outcome::Served => "would be served",
        Outcome::Waits => "would have to wait",
        Outcome::Doubtful => "may fail",
        Outcome::Refused => "would be refused",
    };
    let name = service
        .service
        .as_ref()
        .map(|name| format!(" of service {name}"));
    format!(
        "{client} {outcome} on port {}{}",
        service.ports,
        name.unwrap_or_default()
    )
}

fn details(service: &ServiceExplanation) -> Vec<String> {
    let mut open = Vec::from_iter(service.connections.iter().map(connection));
    let left_out = service.connections_left_out;
    open.extend((left_out > 0).then(|| format!("and {left_out} more")));
    let parts = [
        ("now", service.now.clone()),
        ("stick", service.sticks.iter().map(stick).collect()),
        ("before", service.history.iter().map(former_group).collect()),
        ("open", open),
        ("failed", service.failures.iter().map(failure).collect()),
        ("advice", service.advice.clone()),
    ];
    let labelled = |(mut label, rows): (&'static str, Vec<String>)| {
        rows.into_iter()
            .map(move |row| format!("  {:<8}{row}", std::mem::take(&mut label)))
    };
    parts.into_iter().flat_map(labelled).collect()
}

fn stick(stick: &Stick) -> String {
    match stick.expires_in_seconds {
        Some(seconds) => format!("{} expires in {}", stick.key, duration(seconds.ceil())),
        None => format!("{} is held", stick.key),
    }
}

/// Formats the route of a session as client, listening port and target:
/// `192.0.2.7:51000 -> 5280/tcp -> 10.0.0.11:5280`.
fn route(client: &str, port: u16, protocol: &str, target: Option<&str>) -> String {
    let target = target.map(|it| format!(" -> {it}"));
    format!(
        "{client} -> {port}/{protocol}{}",
        target.unwrap_or_default()
    )
}

fn connection(open: &Connection) -> String {
    let [sent, received] = [open.bytes_in, open.bytes_out].map(|it| bytes(it as f64));
    let traffic = if open.target.is_none() {
        "no server yet".to_owned()
    } else {
        format!("{sent} in, {received} out")
    };
    let route = route(
        &open.client,
        open.port,
        &open.protocol,
        open.target.as_deref(),
    );
    format!("for {}, {route}: {traffic}", duration(open.age_seconds))
}

fn failure(failed: &failures::Failure) -> String {
    let times = (failed.count > 1).then(|| format!(" ({} times)", failed.count));
    let route = route(
        &failed.client,
        failed.port,
        &failed.protocol,
        failed.target.as_deref(),
    );
    let (ago, times) = (duration(failed.ago_seconds), times.unwrap_or_default());
    format!("{ago} ago{times}, {route}: {}", failed.cause)
}

fn former_group(left: &FormerGroup) -> String {
    let who = if left.key.contains('/') {
        &left.key
    } else {
        "it"
    };
    let ago = duration(left.ago_seconds);
    format!("{ago} ago {who} left {}: {}", left.group, left.cause)
}
