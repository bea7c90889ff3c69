//! Parses and validates the head of an HTTP request. The result is a request or an error response.
//! This module does no I/O.

use super::host::HostHeader;
use crate::config::HostPattern;
use crate::stats::request::{Access, HEALTH_PATH, is_probe};
use crate::stats::response::{Response, accepts_gzip};

/// The maximum size of a request head: the request line and all headers.
pub const MAX_HEAD_BYTES: usize = 32 * 1_024;
/// The maximum length of the request line. It must fit a stick key with up to 4,096 bytes from a
/// first message, each of which can take six characters, such as `%5Cx00`.
pub const MAX_LINE_BYTES: usize = 28 * 1_024;
/// The maximum number of headers in a request.
pub const MAX_HEADERS: usize = 64;

/// The parsed head of a complete, valid HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHead {
    /// Whether the method is HEAD, so that the response is sent without its body.
    pub is_head: bool,
    /// The request's path and query. It is printable ASCII, and begins with a slash.
    pub target: String,
    /// Whether the request may see everything, or only the health or readiness status.
    pub access: Access,
    /// Whether the client accepts a response that is compressed with gzip.
    pub accepts_gzip: bool,
    /// Whether the client wants the connection to stay open after the response.
    pub keep_alive: bool,
    /// The length of the head in bytes. Any bytes after it belong to the next request.
    pub length: usize,
}

/// A callback that returns whether a public host name, given without a trailing dot, belongs to
/// this server.
type IsOwn<'n> = &'n dyn Fn(&str) -> bool;

/// Parses and checks the head of a request. Returns `None` if more bytes are needed. After an error,
/// the caller must send that response, and close the connection.
pub fn parse(bytes: &[u8], is_own: IsOwn<'_>) -> Result<Option<RequestHead>, Response> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(bytes).map_err(malformed)? {
        httparse::Status::Complete(length) => check(&request, length, bytes, is_own).map(Some),
        httparse::Status::Partial => too_long(bytes, bytes.len()).map_or(Ok(None), Err),
    }
}

/// Returns an error response if the request line or the whole head is too long. `bytes` is the data
/// received so far, and `length` is the length of the head within it.
fn too_long(bytes: &[u8], length: usize) -> Option<Response> {
    let line = &bytes[..bytes.len().min(MAX_LINE_BYTES + 1)];
    if line.len() > MAX_LINE_BYTES && !line.contains(&b'\n') {
        let detail = format!("the request line is longer than {MAX_LINE_BYTES} bytes");
        return Some(Response::problem(414, detail));
    }
    (length >= MAX_HEAD_BYTES).then(|| {
        let detail = format!("the head of the request is longer than {MAX_HEAD_BYTES} bytes");
        Response::problem(431, detail)
    })
}

fn malformed(error: httparse::Error) -> Response {
    match error {
        httparse::Error::TooManyHeaders => Response::problem(
            431,
            format!("the request has more than {MAX_HEADERS} headers"),
        ),
        httparse::Error::Version => {
            Response::problem(505, "expected HTTP/1.1 or HTTP/1.0 in the request line")
        }
        error => Response::problem(400, format!("this is not an HTTP request: {error}")),
    }
}

fn check(
    request: &httparse::Request<'_, '_>,
    length: usize,
    bytes: &[u8],
    is_own: IsOwn<'_>,
) -> Result<RequestHead, Response> {
    if let Some(response) = too_long(bytes, length) {
        return Err(response);
    }
    let is_http_1_0 = request.version == Some(0);
    let (authority, target) = split_target(request.path.unwrap_or_default());
    let method = request.method.unwrap_or_default();
    // Serve the health page for `OPTIONS /` and `OPTIONS *`, because HAProxy's `option httpchk`
    // sends `OPTIONS /` by default.
    let target = match (method, target) {
        ("OPTIONS", "/" | "*") => HEALTH_PATH,
        _ => target,
    };
    let is_health = is_probe(target);
    let host = authority.or(single_header(request, "Host")?);
    let access = match check_host(host, is_http_1_0, is_own)? {
        Ok(()) => Access::Full,
        Err(_) if is_health => Access::StatusOnly,
        Err(refusal) => return Err(refusal),
    };
    let is_head = match method {
        "GET" => false,
        "HEAD" => true,
        "OPTIONS" if is_health => false,
        _ => return Err(method_not_allowed(method, is_health)),
    };
    check_has_no_body(request)?;
    if !target.starts_with('/') || !target.bytes().all(|byte| byte.is_ascii_graphic()) {
        let detail = "expected a path that begins with a slash, in printable ASCII; percent-encode \
                      other characters";
        return Err(Response::problem(400, detail));
    }
    let connection = list_header(request, "Connection")?;
    let has_option = |wanted: &str| {
        let mut options = connection.split(',').map(str::trim);
        options.any(|option| option.eq_ignore_ascii_case(wanted))
    };
    Ok(RequestHead {
        is_head,
        target: target.to_owned(),
        access,
        accepts_gzip: accepts_gzip(&list_header(request, "Accept-Encoding")?),
        keep_alive: !has_option("close") && (!is_http_1_0 || has_option("keep-alive")),
        length,
    })
}

/// Splits a request target in absolute form (`http://host/path`) into authority and path. Any other
/// target is returned unchanged, with `None` as the authority.
fn split_target(target: &str) -> (Option<&str>, &str) {
    const SCHEME: &str = "http://";
    let is_absolute = target
        .get(..SCHEME.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(SCHEME));
    if !is_absolute {
        return (None, target);
    }
    let rest = &target[SCHEME.len()..];
    match rest.find(['/', '?', '#']) {
        Some(at) => (Some(&rest[..at]), &rest[at..]),
        None => (Some(rest), "/"),
    }
}

/// Checks whether the `Host` header has an accepted value. If not, returns `Ok(Err(response))` with
/// a 421 response. The caller ignores that response for the health and readiness pages, and serves
/// them without details.
///
/// # Errors
/// Returns a 400 response if an HTTP/1.1 request has no `Host` header.
fn check_host(
    host: Option<&str>,
    is_http_1_0: bool,
    is_own: IsOwn<'_>,
) -> Result<Result<(), Response>, Response> {
    let host = match host {
        Some(host) => HostHeader::parse(host.trim()),
        None if is_http_1_0 => HostHeader::Private,
        None => {
            let detail = "a request by HTTP/1.1 needs a Host header";
            return Err(Response::problem(400, detail));
        }
    };
    Ok(match host {
        HostHeader::Private => Ok(()),
        HostHeader::Public(name) if is_own(name) => Ok(()),
        HostHeader::Public(name) => Err(misdirected(HostPattern::parse(name))),
        HostHeader::Invalid => Err(misdirected(None)),
    })
}

/// Builds the 421 response for a `Host` header that does not name this server. If `name` is given,
/// the text shows the `stats_hosts` setting that would allow it.
fn misdirected(name: Option<HostPattern>) -> Response {
    let remedy = match name {
        Some(name) => format!(
            "{name} is not a name of this server; to accept it, add it to stats_hosts in the \
             configuration file and reload: stats_hosts = [\"{name}\"]"
        ),
        None => "the Host header does not name a server".to_owned(),
    };
    let detail = format!(
        "{remedy}. IP addresses, names without a dot and this host's own name are always accepted. \
         Others are not, so that no web page can read statistics under a name of its own (DNS \
         rebinding)"
    );
    Response::problem(421, detail)
}

fn method_not_allowed(method: &str, is_health: bool) -> Response {
    let method: String = method.chars().take(32).collect();
    let detail = format!("{method} is not supported: statistics are read-only, use GET or HEAD");
    let allowed = match is_health {
        true => "GET, HEAD, OPTIONS",
        false => "GET, HEAD",
    };
    Response::problem(405, detail).with_header("Allow", allowed)
}

fn check_has_no_body(request: &httparse::Request<'_, '_>) -> Result<(), Response> {
    if single_header(request, "Transfer-Encoding")?.is_some() {
        return Err(Response::problem(
            400,
            "expected a request without a body (Transfer-Encoding)",
        ));
    }
    match single_header(request, "Content-Length")?.map(str::trim) {
        None => Ok(()),
        Some(length) if length.is_empty() || !length.bytes().all(|b| b.is_ascii_digit()) => {
            Err(Response::problem(400, "Content-Length is not a number"))
        }
        Some(length) if length.bytes().all(|byte| byte == b'0') => Ok(()),
        Some(_) => Err(Response::problem(413, "expected a request without a body")),
    }
}

/// Returns the value of the header `name`, or `None` if it is absent. Fails with a 400 response if
/// the header is repeated.
fn single_header<'a>(
    request: &httparse::Request<'_, 'a>,
    name: &'static str,
) -> Result<Option<&'a str>, Response> {
    let mut values = header_values(request, name);
    let first = values.next().transpose()?;
    match values.next() {
        None => Ok(first),
        Some(_) => {
            let detail = format!("the header {name} appears twice");
            Err(Response::problem(400, detail))
        }
    }
}

/// Returns the values of all headers called `name`, joined with commas (RFC 9110, section 5.3).
/// Returns an empty string if there is no such header.
fn list_header(
    request: &httparse::Request<'_, '_>,
    name: &'static str,
) -> Result<String, Response> {
    let values: Result<Vec<_>, _> = header_values(request, name).collect();
    Ok(values?.join(","))
}

fn header_values<'a>(
    request: &httparse::Request<'_, 'a>,
    name: &'static str,
) -> impl Iterator<Item = Result<&'a str, Response>> {
    let headers = request.headers.iter();
    let headers = headers.filter(move |header| header.name.eq_ignore_ascii_case(name));
    headers.map(move |header| {
        let value = std::str::from_utf8(header.value);
        value.map_err(|_| Response::problem(400, format!("{name} is not text")))
    })
}

#[cfg(test)]
mod tests;
