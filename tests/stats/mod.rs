//! Statistics: the API, and the metrics with Grafana's dashboard and the alerts.

mod api;
pub(crate) mod metrics;
mod requests;
