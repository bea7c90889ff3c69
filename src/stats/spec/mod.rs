//! `/spec/v1/`: the OpenAPI document. It is a file in the sources, so that only tests need the code that
//! writes it.

#[cfg(test)]
pub(super) mod document; // writes it

use super::request::Request;
use super::response::{JSON, Response};
#[cfg(test)]
use document::{Busy, Refused};

const DOCUMENT: &[u8] = include_bytes!("openapi.json");

/// This document
#[cfg_attr(test, utoipa::path(get, path = "/spec/v1/", tag = "node",
    responses((status = 200, description = "OpenAPI 3.1", body = Object), Refused, Busy)))]
pub(super) fn specification(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::ok(JSON, DOCUMENT))
}
