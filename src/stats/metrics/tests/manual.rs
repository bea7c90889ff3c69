//! Writes `docs/METRICS.md`, with `UPDATE_DOCS=1 cargo test --lib stats::metrics`.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use super::Exposition;
use super::snapshot::named_snapshot;
use crate::net::address::Port;
use crate::proxy::PortTraffic;

/// The page above the table.
const HEAD: &str = "\
# Metrics

<!-- Written by `UPDATE_DOCS=1 cargo test --lib stats::metrics`, from the metrics themselves. -->

## What to monitor

1. **The [health page](STATISTICS.md#apiv1health) of each node, `/api/v1/health`.** Alert on
   status 503 or no answer. Do not route traffic by this page, because all nodes can be unhealthy
   and still serve.
2. **The health page's `warnings`,** such as a failed server or a nearly full stick table. Warnings
   leave the HTTP status at 200.
3. **Each server, by a [health check](HEALTH_CHECKS.md).** Without checks, dead servers cause only a warning, never status 503.
4. **The service.** Connect to it from outside, as a client does.
5. **A pair's virtual IP.** [Node 1 should hold it](PAIR.md#move-the-address-back); check
   `tcpffee status`, `virtual_ips` in `/api/v1/`, or `tcpffee_virtual_ip_held`. Also check that keepalived runs on both nodes.

With Prometheus, load `alerts.yml` from `/usr/share/doc/tcpffee/examples/` (in the source, `packaging/monitoring/`). Its rules cover
servers, connections, limits, reloads, saved state, the cluster and its virtual IPs. The same folder has
`grafana-dashboard.json`.

## Mail without Prometheus

While other servers work, a dead server leaves the health page at 200, and `tcpffee status` exits
with 0. This command prints the page's reasons and warnings, or an error if tcpffee does not answer.
If all is well, it prints nothing.

```sh
curl -sS -m 10 http://127.0.0.1:2340/api/v1/health | jq -r '.reasons[], .warnings[]'
```

Run it from cron on each node, and set `MAILTO` in the crontab. cron then mails the output at each
run, until the fault is gone. The machine needs jq, and must be able to send mail.

## Scraping

`GET /metrics` on `stats_bind_socket` answers in Prometheus' text format 0.0.4:

```sh
curl -s http://127.0.0.1:2340/metrics | grep tcpffee_group_status
```

```yaml
scrape_configs:
  - job_name: tcpffee
    static_configs:
      - targets: [\"192.0.2.1:2340\"]
```

For a Prometheus on another machine, set `stats_bind_socket = \"0.0.0.0:2340\"` and restart. **That also exposes every client's
address,** so let a firewall admit only Prometheus. If Prometheus reaches this host by a public DNS
alias, add the alias to `stats_hosts`.

## All metrics

- Counters reset at a restart. A reload keeps all counters, and an upgrade keeps most.
- Only groups of a named service have the label `service`.
- Numbered groups, such as `[groups.1]`, have no `name` label, except in `tcpffee_group_status`.
- Each metric lists at most 1,000 ports, targets or groups separately. The rest are summed under the
  label value `other`. Removed groups are counted there too.
- The group `none` stands for connections that ended before they had a group.
- A standalone node has no `tcpffee_raft_*` or `tcpffee_cluster_*` metrics.

";

#[test]
fn the_documentation_lists_every_metric() {
    let mut snapshot = named_snapshot();
    // With so many ports, tcpffee_metrics_series_left_out has a series too.
    snapshot.ports = (0..3_000)
        .map(|port| (Port::Tcp(port), PortTraffic::default()))
        .collect();
    let exposition = Exposition::parse(&snapshot.to_text());
    let mut page = HEAD.to_owned();
    page += "| metric | type | labels | meaning |\n| --- | --- | --- | --- |\n";
    for family in &exposition.families {
        let labels: BTreeSet<&str> = exposition
            .samples
            .iter()
            .filter(|sample| sample.family == family.name)
            .flat_map(|sample| sample.labels.iter().map(|(label, _)| label.as_str()))
            .collect();
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        writeln!(
            page,
            "| `{}` | {} | {} | {} |",
            family.name,
            family.kind,
            labels.join(", "),
            family.help
        )
        .unwrap();
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/METRICS.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == page,
        "docs/METRICS.md is out of date: UPDATE_DOCS=1 cargo test --lib stats::metrics"
    );
}
