//! The request that an API handler receives, and the parsing of its path parameter and query.

use std::borrow::Cow;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use super::api::Statistics;
use super::response::Response;
use crate::util::quoted;

/// The path of the page that reports whether this node is healthy.
pub const HEALTH_PATH: &str = "/api/v1/health";
/// The path of the page that reports whether this node should get the traffic.
pub const READY_PATH: &str = "/api/v1/ready";

/// Returns whether the request target is the health or readiness page. Load balancers use these
/// pages for their checks, so the pages are served under any host name, and also for the OPTIONS
/// method.
pub fn is_probe(target: &str) -> bool {
    matches!(target.split('?').next(), Some(HEALTH_PATH | READY_PATH))
}

/// How much of the statistics a request may see, depending on its `Host` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The request may see everything, because its `Host` header has an accepted value.
    Full,
    /// The request may see only the status of the health or readiness page. Its `Host` header is
    /// not an accepted name of this host, so an attacker's web page may have sent the request
    /// through DNS rebinding.
    StatusOnly,
}

/// A request for one of the API's paths.
pub struct Request<'a> {
    /// The source of the data for the response.
    pub statistics: &'a Statistics,
    /// The percent-decoded path segment that matches `{id}` or `{key}` in the route. Empty if the
    /// route has no parameter.
    pub path_parameter: &'a str,
    /// The query string, without the question mark.
    pub query: &'a str,
    /// Whether the request may see everything, or only the health or readiness status.
    pub access: Access,
}

impl Request<'_> {
    /// Checks that the request has no query parameters.
    ///
    /// # Errors
    /// Returns a 400 response if the query has a parameter.
    pub fn expect_no_query(&self) -> Result<(), Response> {
        Query::parse(self.query)?.finish()
    }
}

/// The parameters of a query string, which a handler takes out by name. Unknown, repeated and
/// invalid parameters cause a 400 response; they are never ignored.
#[derive(Debug)]
pub struct Query<'a> {
    remaining: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    known: Vec<&'static str>,
}

impl<'a> Query<'a> {
    /// Parses a query string, given without the question mark.
    ///
    /// # Errors
    /// Returns a 400 response if a parameter is repeated or badly encoded.
    pub fn parse(text: &'a str) -> Result<Query<'a>, Response> {
        let mut remaining: Vec<(Cow<'a, str>, Cow<'a, str>)> = Vec::new();
        for part in text.split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let name = percent_decoded(name, Plus::IsSpace)?;
            if remaining.iter().any(|(other, _)| *other == name) {
                let detail = format!("the parameter {} appears twice", quoted(&name));
                return Err(Response::problem(400, detail));
            }
            remaining.push((name, percent_decoded(value, Plus::IsSpace)?));
        }
        Ok(Query {
            remaining,
            known: Vec::new(),
        })
    }

    /// Removes the parameter `name`, and converts its value with `parse`. Returns `None` if the
    /// parameter is absent. For an invalid value, `parse` must return a description of the valid
    /// values.
    ///
    /// # Errors
    /// Returns a 400 response if the value is invalid.
    pub fn take<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Response> {
        self.known.push(name);
        let Some(at) = self.remaining.iter().position(|(other, _)| other == name) else {
            return Ok(None);
        };
        let (_, value) = self.remaining.swap_remove(at);
        let refused = |expected| {
            let detail = format!("{name}: found {}, expected {expected}", quoted(&value));
            Response::problem(400, detail)
        };
        parse(&value).map(Some).map_err(refused)
    }

    /// Removes the parameter `name`, and parses it as an integer. Returns `None` if it is absent.
    ///
    /// # Errors
    /// Returns a 400 response if the value is not an integer in `range`.
    pub fn number<N>(
        &mut self,
        name: &'static str,
        range: RangeInclusive<N>,
    ) -> Result<Option<N>, Response>
    where
        N: FromStr + PartialOrd + Display,
    {
        self.take(name, |text| {
            let has_only_digits = text.bytes().all(|byte| byte.is_ascii_digit());
            let number = text.parse().ok();
            let number = number.filter(|number| has_only_digits && range.contains(number));
            let (first, last) = (range.start(), range.end());
            number.ok_or_else(|| format!("an integer from {first} to {last}"))
        })
    }

    /// Removes the parameter `limit`, the number of entries per page, and returns its value or the
    /// default.
    ///
    /// # Errors
    /// Returns a 400 response if the value is out of range.
    pub fn limit(&mut self) -> Result<usize, Response> {
        const MAX: usize = 1_000;
        const DEFAULT: usize = 100;
        Ok(self.number("limit", 1..=MAX)?.unwrap_or(DEFAULT))
    }

    /// Checks that the handler has taken every parameter of the query.
    ///
    /// # Errors
    /// Returns a 400 response that names the first unknown parameter.
    pub fn finish(self) -> Result<(), Response> {
        let Some((name, _)) = self.remaining.first() else {
            return Ok(());
        };
        let known = match self.known.as_slice() {
            [] => "this path takes none".to_owned(),
            known => format!("known here: {}", known.join(", ")),
        };
        let detail = format!("there is no parameter {}; {known}", quoted(name));
        Err(Response::problem(400, detail))
    }
}

/// How percent-decoding treats a plus sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plus {
    /// A plus sign is decoded as a space, as in query strings.
    IsSpace,
    /// A plus sign stays a plus sign, as in paths.
    IsPlus,
}

/// Decodes percent-encoded text.
///
/// # Errors
/// Returns a 400 response if the encoding is invalid, or the result is not UTF-8.
pub fn percent_decoded(text: &str, plus: Plus) -> Result<Cow<'_, str>, Response> {
    // The decoder would leave a malformed escape as it is.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        let detail = format!("% needs two hexadecimal digits in {}", quoted(text));
        return Err(Response::problem(400, detail));
    }
    let decoded = if plus == Plus::IsSpace && text.contains('+') {
        let spaced = text.replace('+', " ");
        let decoded = percent_decode_str(&spaced).decode_utf8();
        decoded.map(|it| Cow::Owned(it.into_owned()))
    } else {
        percent_decode_str(text).decode_utf8()
    };
    decoded.map_err(|_| Response::problem(400, "the percent-encoded text is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detail(response: Response) -> String {
        assert_eq!(response.status, 400);
        let value: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        value["detail"].as_str().unwrap().to_owned()
    }

    #[test]
    fn parameters_are_found_by_name() {
        let mut query = Query::parse("limit=10&&ip=2001%3Adb8%3a%3A1&x=a+b%2B").unwrap();
        assert_eq!(query.number("limit", 1..=1_000_u32).unwrap(), Some(10));
        assert_eq!(query.number("after", 0..=9_u64).unwrap(), None);
        let text = |text: &str| Ok::<_, String>(text.to_owned());
        assert_eq!(query.take("ip", text).unwrap().unwrap(), "2001:db8::1");
        assert_eq!(query.take("x", text).unwrap().unwrap(), "a b+");
        query.finish().unwrap();
        Query::parse("").unwrap().finish().unwrap();
    }

    #[test]
    fn errors_name_the_parameter() {
        for bad in [
            "0",
            "1001",
            "-1",
            "+1",
            "x",
            "",
            "1.0",
            "99999999999999999999",
            "%31%",
        ] {
            let text = format!("limit={}", bad.replace('+', "%2B"));
            let result =
                Query::parse(&text).and_then(|mut query| query.number("limit", 1..=1_000_u32));
            let detail = detail(result.unwrap_err());
            assert!(detail.contains("limit") || detail.contains('%'), "{detail}");
        }
        let mut query = Query::parse("limit=5&limits=6").unwrap();
        query.number("limit", 1..=9_u32).unwrap();
        let unknown = detail(query.finish().unwrap_err());
        assert_eq!(
            unknown,
            "there is no parameter \"limits\"; known here: limit"
        );
        assert!(detail(Query::parse("a=1&a=2").unwrap_err()).contains("twice"));
        assert!(detail(Query::parse("a=%ff").unwrap_err()).contains("UTF-8"));
        assert!(detail(Query::parse("a").unwrap().finish().unwrap_err()).contains("takes none"));
    }

    #[test]
    fn an_escape_needs_two_digits_and_is_decoded_once() {
        for bad in ["%", "a%4", "%4g", "%%41", "%+1", "%é", "%4%41"] {
            let detail = detail(percent_decoded(bad, Plus::IsSpace).unwrap_err());
            assert!(detail.contains("two hexadecimal digits"), "{bad}: {detail}");
        }
        let decoded = percent_decoded("%2541+%c3%A9é", Plus::IsSpace);
        assert_eq!(decoded.unwrap(), "%41 éé");
    }

    #[test]
    fn a_plus_in_a_path_is_a_plus() {
        assert_eq!(percent_decoded("a+b%20c", Plus::IsPlus).unwrap(), "a+b c");
    }
}
