//! Grafana's dashboard and the alerts use metrics that exist.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::{Fleet, Proxy, http, real};

/// The program that knows Prometheus' formats, and its package.
const PROMTOOL: (&str, &str) = ("promtool", "prometheus");

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_alerts_and_every_query_of_the_dashboard() {
    real::require(&[PROMTOOL]);
    check_rules(&monitoring("alerts.yml"));
    let rules: Vec<Value> = queries()
        .iter()
        .enumerate()
        .map(|(number, query)| {
            let query = query.replace("$__rate_interval", "5m");
            serde_json::json!({"record": format!("query:{number}"), "expr": query})
        })
        .collect();
    // JSON is valid YAML.
    let file = serde_json::json!({"groups": [{"name": "dashboard", "rules": rules}]});
    check_rules(&file.to_string());
}

#[test]
#[ignore = "needs promtool"]
fn each_alert_fires_only_for_its_condition() {
    real::require(&[PROMTOOL]);
    let mut command = Command::new(real::find(PROMTOOL.0, PROMTOOL.1));
    command
        .args(["test", "rules", "tests/stats/metrics/alerts_test.yml"])
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    real::run(command);
    let tests = include_str!("alerts_test.yml");
    for line in monitoring("alerts.yml").lines() {
        if let Some(alert) = line.trim().strip_prefix("- alert: ") {
            assert!(tests.contains(&format!("alertname: {alert}\n")), "{alert}");
        }
    }
}

#[test]
fn graphs_name_groups_and_nodes_instead_of_showing_their_ids() {
    let dashboard = monitoring("grafana-dashboard.json");
    for id in ["{{group}}", "{{member}}", "by (group"] {
        assert!(!dashboard.contains(id), "{id}");
    }
}

/// Checks that exactly these alerts would fire if a proxy's metrics stayed as they are for 15 minutes.
pub(crate) fn assert_alerts(statistics: SocketAddr, alerts: &[&str]) {
    let metrics = http::get(statistics, "/metrics").text();
    let samples = metrics.lines().filter(|it| !it.starts_with('#'));
    let series = samples.filter_map(|it| it.rsplit_once(' ')).map(
        |(series, value)| serde_json::json!({"series": series, "values": format!("{value}+0x15")}),
    );
    let expected = alerts
        .iter()
        .map(|name| serde_json::json!({"labels": format!("{{alertname=\"{name}\"}}"), "value": 1}));
    let file = serde_json::json!({
        "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/monitoring/alerts.yml")],
        "tests": [{
            "interval": "1m",
            "input_series": Vec::from_iter(series),
            "promql_expr_test": [{
                "expr": "group by (alertname) (ALERTS)",
                "eval_time": "15m",
                "exp_samples": Vec::from_iter(expected),
            }],
        }],
    });
    let directory = real::directory();
    let path = directory.path().join("test.yml");
    std::fs::write(&path, file.to_string()).unwrap();
    let mut command = Command::new(real::find(PROMTOOL.0, PROMTOOL.1));
    command.args(["test", "rules"]).arg(path);
    real::run(command);
}

fn check_rules(rules: &str) {
    let directory = real::directory();
    let path = directory.path().join("rules.yml");
    std::fs::write(&path, rules).unwrap();
    let mut command = Command::new(real::find(PROMTOOL.0, PROMTOOL.1));
    command.args(["check", "rules"]).arg(path);
    real::run(command);
}

#[test]
fn every_metric_of_the_dashboard_and_the_alerts_exists() {
    let fleet = Fleet::new(1);
    let proxy = Proxy::start(&fleet.settings);
    // Every node describes all metrics, also those of which it has no series.
    let mut existing = BTreeSet::new();
    for family in super::scrape(proxy.statistics()).families {
        if family.kind == "histogram" {
            existing.extend(["bucket", "sum", "count"].map(|it| format!("{}_{it}", family.name)));
        } else {
            existing.insert(family.name);
        }
    }
    let alerts = monitoring("alerts.yml");
    let expressions = alerts
        .lines()
        .filter_map(|line| line.trim().strip_prefix("expr: "));
    let mut all = queries();
    all.extend(expressions.map(str::to_owned));
    let named: BTreeSet<&str> = all.iter().flat_map(|query| metrics_in(query)).collect();
    assert!(named.len() > 40, "{named:?}");
    for name in named {
        assert!(existing.contains(name), "{name} is not a metric");
    }
}

/// The names of metrics in a query.
fn metrics_in(query: &str) -> impl Iterator<Item = &str> {
    let words = query.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("tcpffee_") || word.starts_with("process_"))
}

/// Every query of the dashboard's panels.
fn queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&monitoring("grafana-dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels
        .iter()
        .filter_map(|panel| panel["targets"].as_array());
    let queries: Vec<String> = targets
        .flatten()
        .map(|target| target["expr"].as_str().unwrap().to_owned())
        .collect();
    assert!(queries.len() > 30);
    queries
}

fn monitoring(file: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/monitoring");
    std::fs::read_to_string(directory.join(file)).unwrap()
}
