//! Serves `/spec/v1/`, the OpenAPI document. The document is a generated file in the repository, so
//! the code that generates it is compiled only for tests.

#[cfg(test)]
pub(super) mod document; // generates openapi.json

use super::request::Request;
use super::response::{JSON, Response};
#[cfg(test)]
use document::{Busy, Refused};

const DOCUMENT: &[u8] = include_bytes!("openapi.json");

/// Returns the OpenAPI document of this API
#[cfg_attr(test, utoipa::path(get, path = "/spec/v1/", tag = "node",
    responses((status = 200, description = "OpenAPI 3.1", body = Object), Refused, Busy)))]
pub(super) fn specification(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::ok(JSON, DOCUMENT))
}
