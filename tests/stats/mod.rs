//! Statistics: the API, and the metrics with Grafana's dashboard and the alerts.

mod api;
mod metrics;
mod requests;
