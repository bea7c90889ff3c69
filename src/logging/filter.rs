//! Parses and applies a log filter, as in `RUST_LOG`. It lists levels by module, optionally followed by a slash and a
//! regular expression for the message, as in `info,tcpffee::session=info/port=5280`.
//!
//! `env_filter` parses the levels. Its support for regular expressions needs the large `regex`
//! crates, which would slow down every build, so `regex-lite` is used instead. That crate accepts
//! the same patterns except for Unicode classes (`\p{…}`).

use log::{Level, LevelFilter, Metadata, Record};
use regex_lite::Regex;

const MAX_FILTER_BYTES: usize = 4_096;

/// An invalid `RUST_LOG`.
#[derive(Debug, thiserror::Error)]
#[error(
    "RUST_LOG: found `{found}` ({reason}), expected levels such as `info`, \
     or a list such as `info,tcpffee::session=debug`"
)]
pub struct FilterError {
    found: String,
    reason: String,
}

/// Decides which records are logged.
#[derive(Debug)]
pub(crate) struct Filter {
    /// The text from which this filter was parsed.
    pub spec: String,
    levels: env_filter::Filter,
    text: Option<Regex>,
}

impl PartialEq for Filter {
    fn eq(&self, other: &Filter) -> bool {
        self.spec == other.spec
    }
}

impl Filter {
    /// The warning about a filter without a general level.
    pub const SILENCES_OTHERS: &str =
        "all other modules log nothing now, not even errors; put `info,` in front";

    /// Parses a filter more strictly than `RUST_LOG`: a lone word must be a level or start with
    /// `tcpffee`. Otherwise a mistyped level would be read as a module name and switch the log off.
    pub fn parse_strictly(spec: &str) -> Result<Filter, String> {
        if spec.len() > MAX_FILTER_BYTES {
            return Err(format!(
                "the filter is longer than {MAX_FILTER_BYTES} bytes"
            ));
        }
        let is_valid = |it: &str| is_level(it) || it.contains('=') || it.starts_with("tcpffee");
        let wrong = directives(spec).find(|it| !is_valid(it));
        if let Some(word) = wrong.or(spec.is_empty().then_some(spec)) {
            return Err(format!(
                "{word:?} is no level; expected off, error, warn, info, debug or trace"
            ));
        }
        Filter::parse(spec).map_err(|error| error.to_string().replacen("RUST_LOG: ", "", 1))
    }

    /// Returns whether the filter has a level for the modules that it does not name.
    pub fn has_general_level(&self) -> bool {
        directives(&self.spec).any(is_level)
    }

    /// Parses a value of `RUST_LOG`.
    pub fn parse(spec: &str) -> Result<Filter, FilterError> {
        let refused = |reason: String| FilterError {
            found: spec.to_owned(),
            reason,
        };
        let (levels, text) = match spec.split_once('/') {
            None => (spec, None),
            Some((_, text)) if text.contains('/') => return Err(refused("too many '/'s".into())),
            Some((levels, text)) => (levels, Some(text)),
        };
        let levels = env_filter::Builder::new()
            .try_parse(levels)
            .map_err(|error| refused(error.to_string()))?
            .build();
        let text = text.map(Regex::new).transpose();
        let text = text.map_err(|error| refused(format!("invalid regular expression: {error}")))?;
        Ok(Filter {
            spec: spec.to_owned(),
            levels,
            text,
        })
    }

    /// Returns the most detailed level that is enabled for any module.
    pub fn max_level(&self) -> LevelFilter {
        self.levels.filter()
    }

    /// Returns whether the record's level is enabled for its module. Ignores the text pattern.
    pub fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // ureq logs whole requests, and those of health checks may contain passwords and tokens.
        self.levels.enabled(metadata) && !metadata.target().starts_with("ureq")
    }

    /// Returns whether the record passes both the level filter and the text pattern. The pattern hides
    /// no warning or error.
    pub fn matches(&self, record: &Record<'_>) -> bool {
        let pattern = self.text.as_ref().filter(|_| record.level() > Level::Warn);
        self.enabled(record.metadata())
            && pattern.is_none_or(|it| it.is_match(&record.args().to_string()))
    }
}

fn directives(spec: &str) -> impl Iterator<Item = &str> {
    let levels = spec.split_once('/').map_or(spec, |(levels, _)| levels);
    levels.split(',').map(str::trim).filter(|it| !it.is_empty())
}

fn is_level(word: &str) -> bool {
    word.parse::<LevelFilter>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logs(spec: &str, target: &str, level: Level, text: &str) -> bool {
        let filter = Filter::parse(spec).unwrap();
        let mut record = Record::builder();
        let record = record.target(target).level(level);
        filter.matches(&record.args(format_args!("{text}")).build())
    }

    #[test]
    fn levels_hold_for_modules_and_a_pattern_for_the_text() {
        let spec = "info,tcpffee::session=debug/port=52[0-9]+ ";
        assert!(logs(
            spec,
            "tcpffee::session",
            Level::Debug,
            "port=5280 end=x"
        ));
        assert!(!logs(
            spec,
            "tcpffee::session",
            Level::Debug,
            "port=21 end=x"
        ));
        assert!(!logs(
            spec,
            "tcpffee::proxy",
            Level::Debug,
            "port=5280 end=x"
        ));
        assert!(logs("info", "tcpffee::proxy", Level::Info, "anything"));
    }

    #[test]
    fn only_a_level_hides_warnings_and_errors() {
        let has_line = |spec, level| logs(spec, "tcpffee::proxy", level, "a server has failed");
        assert!(has_line("info/port=22", Level::Error));
        assert!(has_line("info/port=22", Level::Warn));
        assert!(!has_line("info/port=22", Level::Info));
        assert!(!has_line("error/failed", Level::Warn));
    }

    #[test]
    fn the_requests_of_http_checks_are_not_logged_at_any_level() {
        assert!(!logs("debug", "ureq::run", Level::Debug, "GET /?token=x"));
        assert!(!logs("trace", "ureq_proto::util", Level::Trace, "token"));
        assert!(logs("trace", "tcpffee::health", Level::Trace, "passed"));
    }

    #[test]
    fn bad_values_are_refused_with_their_reason() {
        for (spec, reason) in [
            ("info/a/b", "too many '/'s"),
            ("info/(", "invalid regular expression"),
            ("tcpffee=loud", "loud"),
        ] {
            let error = Filter::parse(spec).unwrap_err().to_string();
            assert!(error.contains(reason), "{spec}: {error}");
        }
    }
}
