//! Builds the HTTP responses of the statistics server: JSON, files, and errors as problem documents
//! (RFC 9457).

use std::borrow::Cow;
use std::collections::HashMap;
use std::io::Write;
use std::sync::Mutex;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
#[cfg(test)]
use utoipa::ToSchema;

use crate::util::locks::Lock;

/// Bodies up to this size are not compressed.
const MIN_COMPRESSED_BYTES: usize = 1_024;

/// The `Content-Type` of a JSON response.
pub const JSON: &str = "application/json";
/// The `Content-Type` of an error response, which is a problem document (RFC 9457).
pub const PROBLEM: &str = "application/problem+json";

/// An HTTP response of the statistics server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status code.
    pub status: u16,
    /// The value of the `Content-Type` header.
    pub content_type: &'static str,
    /// The response body. It is borrowed if it is a file that is embedded in the program.
    pub body: Cow<'static, [u8]>,
    /// The names and values of the headers other than `Date`, `Content-Type` and `Content-Length`.
    pub headers: Vec<(&'static str, String)>,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Problem {
    /// Always `about:blank`. The HTTP status identifies the kind of problem.
    #[serde(rename = "type")]
    #[cfg_attr(test, schema(example = "about:blank"))]
    pub kind: String,
    /// The reason phrase of the HTTP status.
    #[cfg_attr(test, schema(example = "Not Found"))]
    pub title: String,
    /// The HTTP status code.
    #[cfg_attr(test, schema(example = 404))]
    pub status: u16,
    /// What is wrong with the request, and what to do.
    pub detail: String,
}

impl Response {
    /// Creates a response with status 200 and this body.
    pub fn ok(content_type: &'static str, body: impl Into<Cow<'static, [u8]>>) -> Response {
        Response {
            status: 200,
            content_type,
            body: body.into(),
            headers: Vec::new(),
        }
    }

    /// Creates a response with status 200 and `value` as its JSON body.
    pub fn json(value: &impl Serialize) -> Response {
        let body = serde_json::to_vec(value).expect("the API's types have string keys only");
        Response::ok(JSON, body)
    }

    /// Returns the response with another HTTP status code.
    pub fn with_status(mut self, status: u16) -> Response {
        self.status = status;
        self
    }

    /// Returns the response with an additional header.
    pub fn with_header(mut self, name: &'static str, value: impl Into<String>) -> Response {
        self.headers.push((name, value.into()));
        self
    }

    /// Creates an error response, whose body is a problem document (RFC 9457). `detail` should
    /// explain what is wrong and what to do.
    pub fn problem(status: u16, detail: impl Into<String>) -> Response {
        let mut response = Response::json(&Problem {
            kind: "about:blank".to_owned(),
            title: reason_phrase(status).to_owned(),
            status,
            detail: detail.into(),
        });
        response.content_type = PROBLEM;
        response.with_status(status)
    }

    /// Creates a permanent redirect (308) to the location `to`.
    pub fn moved(to: String) -> Response {
        Response::problem(308, format!("this is at {to}")).with_header("Location", to)
    }

    /// Adds the headers that every response has. Also compresses the body, if it is large enough
    /// and the client accepts gzip.
    pub fn finished(mut self, accepts_gzip: bool) -> Response {
        for (name, value) in [
            ("Server", "tcpffee"),
            ("Cache-Control", "no-store"),
            ("X-Content-Type-Options", "nosniff"),
        ] {
            self.headers.push((name, value.to_owned()));
        }
        if self.body.len() > MIN_COMPRESSED_BYTES {
            self = self.with_header("Vary", "Accept-Encoding");
            if accepts_gzip {
                self.body = match self.body {
                    Cow::Borrowed(body) => Cow::Borrowed(compressed_once(body)),
                    // Use the fastest level for generated bodies, to leave the CPU time to the
                    // proxy.
                    Cow::Owned(body) => Cow::Owned(compressed(&body, Compression::fast())),
                };
                self = self.with_header("Content-Encoding", "gzip");
            }
        }
        self
    }

    /// Serialises the response as HTTP/1.1. Omits the body if `is_head_only` is set, as for a HEAD
    /// request.
    pub fn to_bytes(&self, is_head_only: bool) -> Vec<u8> {
        let mut head = format!(
            "HTTP/1.1 {} {}\r\nDate: {}\r\nContent-Type: {}\r\nContent-Length: {}\r\n",
            self.status,
            reason_phrase(self.status),
            http_date(OffsetDateTime::now_utc()),
            self.content_type,
            self.body.len()
        );
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str("\r\n");
        let mut bytes = head.into_bytes();
        if !is_head_only {
            bytes.extend_from_slice(&self.body);
        }
        bytes
    }
}

/// Returns the gzipped form of a file that is embedded in the program. The first call compresses
/// the file. The result is cached for the life of the process, as there are few such files.
fn compressed_once(body: &'static [u8]) -> &'static [u8] {
    type AddressAndLength = (usize, usize);
    static CACHE: Mutex<Option<HashMap<AddressAndLength, &'static [u8]>>> = Mutex::new(None);
    let mut cache = CACHE.locked();
    let key = (body.as_ptr().addr(), body.len());
    let entry = cache.get_or_insert_default().entry(key);
    entry.or_insert_with(|| compressed(body, Compression::default()).leak())
}

fn compressed(body: &[u8], level: Compression) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), level);
    let written = encoder.write_all(body).and_then(|()| encoder.finish());
    written.expect("writing to memory does not fail")
}

/// Returns the reason phrase of an HTTP status code (RFC 9110, RFC 6585).
fn reason_phrase(status: u16) -> &'static str {
    match status {
        200 => "OK",
        308 => "Permanent Redirect",
        400 => "Bad Request",
        404 => "Not Found",
        405 => "Method Not Allowed",
        413 => "Content Too Large",
        414 => "URI Too Long",
        421 => "Misdirected Request",
        431 => "Request Header Fields Too Large",
        503 => "Service Unavailable",
        505 => "HTTP Version Not Supported",
        _ => "Error",
    }
}

/// Formats a time as an HTTP date, such as `Sun, 06 Nov 1994 08:49:37 GMT` (RFC 9110, section
/// 5.6.7).
fn http_date(time: OffsetDateTime) -> String {
    const FORMAT: &[BorrowedFormatItem<'_>] = format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
    );
    time.format(FORMAT).unwrap_or_default()
}

/// Returns whether the value of an `Accept-Encoding` header allows gzip (RFC 9110, section 12.5.3).
pub fn accepts_gzip(accept_encoding: &str) -> bool {
    let mut accepts_any = false;
    for part in accept_encoding.split(',') {
        let mut words = part.split(';').map(str::trim);
        let coding = words.next().unwrap_or_default();
        let weight = words.find_map(|word| word.strip_prefix("q=").or(word.strip_prefix("Q=")));
        let is_accepted = weight.is_none_or(|weight| {
            let weight: f32 = weight.trim().parse().unwrap_or(0.0);
            weight > 0.0
        });
        match coding.to_ascii_lowercase().as_str() {
            "gzip" | "x-gzip" => return is_accepted,
            "*" => accepts_any = is_accepted,
            _ => {}
        }
    }
    accepts_any
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn gzip_is_used_only_if_the_client_accepts_it() {
        for (header, expected) in [
            ("", false),
            ("gzip", true),
            ("deflate, GZIP;q=0.5, br", true),
            ("gzip;q=0", false),
            ("gzip; q=0.000, *", false),
            ("*", true),
            ("*;q=0", false),
            ("br, deflate", false),
            ("gzipped", false),
            ("gzip;q=nonsense", false),
        ] {
            assert_eq!(accepts_gzip(header), expected, "{header:?}");
        }
    }

    #[test]
    fn dates_are_in_the_format_of_http() {
        let time = OffsetDateTime::from_unix_timestamp(784_111_777).unwrap();
        assert_eq!(http_date(time), "Sun, 06 Nov 1994 08:49:37 GMT");
    }

    #[test]
    fn only_large_bodies_are_compressed() {
        let small = Response::ok(JSON, vec![b'1'; MIN_COMPRESSED_BYTES]);
        assert_eq!(small.clone().finished(true).body, small.body);
        let large = Response::ok(JSON, vec![b'1'; MIN_COMPRESSED_BYTES + 1]);
        let has = |response: &Response, name: &str| {
            let mut headers = response.headers.iter();
            headers.any(|(header, _)| *header == name)
        };
        let plain = large.clone().finished(false);
        assert!(plain.body == large.body && has(&plain, "Vary"));
        let packed = large.clone().finished(true);
        assert!(has(&packed, "Vary") && has(&packed, "Content-Encoding"));
        let mut unpacked = Vec::new();
        let mut decoder = flate2::read::GzDecoder::new(&*packed.body);
        decoder.read_to_end(&mut unpacked).unwrap();
        assert_eq!(unpacked, *large.body);
    }

    #[test]
    fn files_of_the_program_are_compressed_once() {
        static FILE: [u8; 4_096] = [b'1'; 4_096];
        let packed = || Response::ok(JSON, &FILE[..]).finished(true).body;
        let (first, second) = (packed(), packed());
        assert!(first.len() < 100);
        assert!(std::ptr::eq(&*first, &*second));
    }

    #[test]
    fn errors_are_problem_documents() {
        let response = Response::problem(404, "there is nothing").finished(false);
        let bytes = String::from_utf8(response.to_bytes(false)).unwrap();
        assert!(bytes.starts_with("HTTP/1.1 404 Not Found\r\n"), "{bytes}");
        assert!(bytes.contains("Content-Type: application/problem+json\r\n"));
        let body = bytes.split("\r\n\r\n").nth(1).unwrap();
        let expected = r#"{"type":"about:blank","title":"Not Found","status":404,"detail":"there is nothing"}"#;
        assert_eq!(body, expected);
        assert!(response.to_bytes(true).ends_with(b"\r\n\r\n"));
    }
}
