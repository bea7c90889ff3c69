//! Serves read-only statistics over HTTP on `stats_bind_socket`: a dashboard, a JSON API and
//! Prometheus metrics.
//!
//! ```text
//! client → server: request head, queue → routes: path → api, metrics, spec, ui: response → client
//! ```
//!
//! To add a statistic, add a field to the response type in [`api`], and fill the field in the
//! function below that type. If Prometheus should get the value too, also add a row to [`metrics`].
//!
//! Tests generate the OpenAPI document from the response types, and the manual's tables from the
//! metric rows. Run `UPDATE_DOCS=1 cargo test --lib stats::`.

pub mod api; // the JSON API: one file per path
pub(crate) mod comeback; // reports what `tcpffee enable --wait` must still wait for
mod control_socket; // supplies statistics to commands such as `tcpffee status` and `tcpffee sticks`
mod export; // supplies the data for `tcpffee sticks export`
mod file_watch; // detects that the configuration file differs from the running configuration
pub mod metrics; // the page /metrics, for Prometheus
pub(crate) mod remaining; // counts the clients that a draining group still has
mod request; // parses the path parameter and the query of a request
mod response; // builds HTTP responses: JSON, files and errors
mod routes; // maps each path to its handler
mod server; // the HTTP server, which protects the handlers from slow and hostile clients
mod spec; // the OpenAPI document
pub mod ui; // files for browsers: the dashboard and the API explorer

pub use api::handover::HandedStatistics;
pub use api::{Sources, Statistics};
pub(crate) use server::try_bind;
pub use server::{ListenError, Server, descriptors, listen};
