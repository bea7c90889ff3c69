//! `tcpffee explain`: why a client can or cannot connect.

use std::process::ExitCode;

use serde_json::Value;

use super::Exit;
use super::client::RunningProcess;
use super::output::{bytes, duration, print};
use super::pages::cell;
use crate::config::StateDir;
use crate::control::command::{Command, ExplainQuery};

/// The maximum number of services for which `explain` always prints all details. If there are more
/// services, `explain` prints only a title line for each unremarkable service: one that would serve
/// the client, and has no stick, connection or failure of that client.
const FEW_SERVICES: usize = 3;

pub(super) fn explain(state: &StateDir, query: ExplainQuery, json: bool) -> ExitCode {
    let process = RunningProcess::new(state);
    let answer = match process.request(Command::Explain(query), &mut |_| {}) {
        Ok(response) => response.data.unwrap_or_default(),
        Err(failure) => return failure.print(),
    };
    print(&if json {
        answer.to_string()
    } else {
        process.with_options(&text(&answer))
    });
    Exit::Done.into()
}

fn list<'v>(value: &'v Value, name: &str) -> &'v [Value] {
    value[name].as_array().map_or(&[], Vec::as_slice)
}

fn number(value: &Value, name: &str) -> f64 {
    value[name].as_f64().unwrap_or_default()
}

fn text(answer: &Value) -> String {
    let (services, mut lines) = (list(answer, "services"), Vec::new());
    for service in services {
        lines.push(title(&answer["client"], service));
        let is_unused = ["sticks", "connections", "failures", "history"]
            .iter()
            .all(|it| list(service, it).is_empty());
        if services.len() <= FEW_SERVICES || !is_unused || service["outcome"] != "served" {
            lines.extend(details(service));
            lines.push(String::new());
        }
    }
    lines.extend(
        list(answer, "notes")
            .iter()
            .map(|it| format!("note: {}", cell(it))),
    );
    lines.join("\n").trim_end().to_owned()
}

fn title(client: &Value, service: &Value) -> String {
    let outcome = match service["outcome"].as_str() {
        Some("served") => "would be served",
        Some("waits") => "would have to wait",
        Some("refused") => "would be refused",
        _ => "may fail",
    };
    let name = service["service"]
        .as_str()
        .map(|name| format!(" of service {name}"));
    format!(
        "{} {outcome} on port {}{}",
        cell(client),
        cell(&service["ports"]),
        name.unwrap_or_default()
    )
}

fn details(service: &Value) -> Vec<String> {
    let rows =
        |name, row: fn(&Value) -> String| Vec::from_iter(list(service, name).iter().map(row));
    let mut open = rows("connections", connection);
    open.extend(
        service["connections_left_out"]
            .as_u64()
            .filter(|&it| it > 0)
            .map(|it| format!("and {it} more")),
    );
    let parts = [
        ("now", rows("now", cell)),
        ("stick", rows("sticks", stick)),
        ("before", rows("history", former_group)),
        ("open", open),
        ("failed", rows("failures", failure)),
        ("advice", rows("advice", cell)),
    ];
    let labelled = |(mut label, rows): (&'static str, Vec<String>)| {
        rows.into_iter()
            .map(move |row| format!("  {:<8}{row}", std::mem::take(&mut label)))
    };
    parts.into_iter().flat_map(labelled).collect()
}

fn stick(stick: &Value) -> String {
    let left = stick["expires_in_seconds"]
        .as_f64()
        .map(|it| format!("expires in {}", duration(it.ceil())));
    format!(
        "{} {}",
        cell(&stick["key"]),
        left.as_deref().unwrap_or("is held")
    )
}

/// Formats the route of a session as client, listening port and target:
/// `192.0.2.7:51000 -> 5280/tcp -> 10.0.0.11:5280`.
fn route(session: &Value) -> String {
    let target = session["target"]
        .as_str()
        .map(|_| format!(" -> {}", cell(&session["target"])));
    format!(
        "{} -> {}/{}{}",
        cell(&session["client"]),
        session["port"],
        cell(&session["protocol"]),
        target.unwrap_or_default()
    )
}

fn connection(open: &Value) -> String {
    let [sent, received] = ["bytes_in", "bytes_out"].map(|it| bytes(number(open, it)));
    let traffic = if open["target"].is_null() {
        "no server yet".to_owned()
    } else {
        format!("{sent} in, {received} out")
    };
    format!(
        "for {}, {}: {traffic}",
        duration(number(open, "age_seconds")),
        route(open)
    )
}

fn failure(failed: &Value) -> String {
    let times = failed["count"]
        .as_u64()
        .filter(|&it| it > 1)
        .map(|it| format!(" ({it} times)"));
    let ago = duration(number(failed, "ago_seconds"));
    format!(
        "{ago} ago{}, {}: {}",
        times.unwrap_or_default(),
        route(failed),
        cell(&failed["cause"])
    )
}

fn former_group(left: &Value) -> String {
    let [key, group, cause] = ["key", "group", "cause"].map(|it| cell(&left[it]));
    let who = if key.contains('/') { &key } else { "it" };
    format!(
        "{} ago {who} left {group}: {cause}",
        duration(number(left, "ago_seconds"))
    )
}
