//! The settings for the response that an HTTP check expects: `http_status`, `http_expect` and
//! `http_expect_regex`.

use std::fmt;
use std::ops::RangeInclusive;

use super::steps::{self, Pattern};
use super::table::Entry;
use super::value::{Show, Value, show_as_displayed};

const ALL_STATUSES: RangeInclusive<u16> = 100..=599;

/// The HTTP status codes that make a check pass. There is at least one. Displays as `200, 300-399`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpStatuses(Vec<u16>);

impl HttpStatuses {
    pub(crate) fn contains(&self, status: u16) -> bool {
        self.0.binary_search(&status).is_ok()
    }

    pub(crate) fn lowest(&self) -> u16 {
        self.0[0]
    }
}

impl From<u16> for HttpStatuses {
    fn from(status: u16) -> HttpStatuses {
        HttpStatuses(vec![status])
    }
}

impl fmt::Display for HttpStatuses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&super::show_ports(self.0.iter().copied()))
    }
}

show_as_displayed!(HttpStatuses);

impl Value for HttpStatuses {
    fn read(entry: &Entry<'_>) -> Option<HttpStatuses> {
        let ranges: Vec<_> = entry.one_or_more().iter().map(read_statuses).collect();
        let ranges: Vec<_> = ranges.into_iter().collect::<Option<_>>()?;
        let is_listed = |status: &u16| ranges.iter().any(|range| range.contains(status));
        let statuses: Vec<u16> = ALL_STATUSES.filter(is_listed).collect();
        (!statuses.is_empty()).then_some(HttpStatuses(statuses))
    }
}

fn read_statuses(entry: &Entry<'_>) -> Option<RangeInclusive<u16>> {
    if entry.value.get_ref().is_str() {
        return entry.parsed(status_range);
    }
    let (first, last) = ALL_STATUSES.into_inner();
    let status = entry.integer_within(first.into(), last.into(), &entry.takes().expected())?;
    Some(status as u16..=status as u16)
}

/// Parses `204`, `200-399` or `2xx` into a range of HTTP status codes.
fn status_range(text: &str) -> Option<RangeInclusive<u16>> {
    let status = |text: &str| {
        text.trim()
            .parse()
            .ok()
            .filter(|it| ALL_STATUSES.contains(it))
    };
    if let Some(class) = text.to_ascii_lowercase().strip_suffix("xx") {
        return status(&format!("{class}00")).map(|first| first..=first + 99);
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(status(first)?..=status(last)?).filter(|range| !range.is_empty())
}

/// Reads `http_expect` or `http_expect_regex`. Backslash escapes in `http_expect` are not
/// processed, because response bodies are text and JSON has its own backslashes.
impl Value for Pattern {
    fn read(entry: &Entry<'_>) -> Option<Pattern> {
        let text = String::read(entry)?;
        if entry.path.ends_with("_regex") {
            steps::regex(&text).map_err(|why| entry.error(why)).ok()
        } else {
            Some(Pattern::Bytes(text.into_bytes()))
        }
    }
}

impl Show for Pattern {
    fn text(&self) -> Option<String> {
        Some(match self {
            Pattern::Bytes(bytes) => format!("\"{}\"", bytes.escape_ascii()),
            Pattern::Regex(..) => self.to_string(),
        })
    }
}

#[test]
fn statuses_are_single_ones_ranges_or_classes() {
    for (text, range) in [
        ("204", Some(204..=204)),
        ("200 - 399", Some(200..=399)),
        ("2XX", Some(200..=299)),
        ("6xx", None),
        ("xx", None),
        ("300-200", None),
        ("200-600", None),
        ("", None),
    ] {
        assert_eq!(status_range(text), range, "{text}");
    }
}
