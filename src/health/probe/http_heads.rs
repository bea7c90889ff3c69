//! Reads the heads of HTTP responses before ureq does. ureq does not report interim responses, and
//! refuses some final ones that must not take a working server out.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use httparse::{Header, Response, Status};
use ureq::unversioned::transport::Buffers;

use crate::config::HttpStatuses;

/// The maximum number of headers in a response. ureq has the same limit.
const MAX_HEADERS: usize = 128;
const CHUNKED: &[u8] = b"chunked";

/// Looks for an expected status among the interim responses (1xx), and prepares the final response
/// for ureq.
#[derive(Debug)]
pub(super) struct ResponseHeads {
    expected: HttpStatuses,
    found_early: Arc<AtomicBool>,
}

impl ResponseHeads {
    /// `found_early` is set if an interim response has an `expected` status.
    pub fn new(expected: &HttpStatuses, found_early: &Arc<AtomicBool>) -> ResponseHeads {
        ResponseHeads {
            expected: expected.clone(),
            found_early: Arc::clone(found_early),
        }
    }

    /// Scans the input that ureq has not consumed yet. Returns whether more heads may follow.
    pub fn read(&self, buffers: &mut impl Buffers) -> bool {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut rest = buffers.input();
        loop {
            let mut response = Response::new(&mut headers);
            let length = match response.parse(rest) {
                Ok(Status::Complete(length)) => length,
                Ok(Status::Partial) => return true,
                // Stop scanning. ureq will run into the same parse error and report it.
                Err(_) => return false,
            };
            let status = response.code.unwrap_or_default();
            if status < 200 && self.expected.contains(status) {
                self.found_early.store(true, Ordering::Relaxed);
            }
            if status == 101 || status >= 200 {
                if let Some(input) = with_usual_transfer_encoding(buffers.input(), &response) {
                    buffers.input_consume(input.len());
                    buffers.input_append_buf()[..input.len()].copy_from_slice(&input);
                    buffers.input_appended(input.len());
                }
                return false;
            }
            rest = &rest[length..];
        }
    }
}

/// Returns a copy of `input` in which `response` has at most one `Transfer-Encoding`, a plain
/// `chunked`. ureq refuses any other, but old servers send `identity`, and gateways repeat the
/// header. Returns `None` if the response has no such header.
///
/// The copy has the same length, because ureq remembers how far it has searched the input.
fn with_usual_transfer_encoding(input: &[u8], response: &Response<'_, '_>) -> Option<Vec<u8>> {
    let is_encoding = |it: &&Header<'_>| it.name.eq_ignore_ascii_case("Transfer-Encoding");
    let is_chunked = |coding: &[u8]| coding.trim_ascii().eq_ignore_ascii_case(CHUNKED);
    let mut may_be_chunked = response.version == Some(1); // HTTP/1.0 has no chunks
    let mut copy = None;
    for header in response.headers.iter().filter(is_encoding) {
        let copy = copy.get_or_insert_with(|| input.to_vec());
        if may_be_chunked && header.value.split(|&byte| byte == b',').any(is_chunked) {
            let value = &mut copy[input.subslice_range(header.value)?];
            value.fill(b' ');
            value[..CHUNKED.len()].copy_from_slice(CHUNKED);
            may_be_chunked = false;
        } else {
            // Rename the header, so that ureq ignores it.
            copy[input.subslice_range(header.name.as_bytes())?].fill(b'x');
        }
    }
    copy
}
