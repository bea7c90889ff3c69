//! Changes the log filter of the running process, for the command `tcpffee log`.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use log::LevelFilter;

use super::filter::Filter;

const MAX_FILTER_BYTES: usize = 4_096;

/// The current log filter, and the filter with which the process started.
static FILTERS: OnceLock<(Arc<ArcSwap<Filter>>, Arc<Filter>)> = OnceLock::new();

/// Registers the logger's filter, so that the command `tcpffee log` can replace it.
pub(super) fn install(filter: &Arc<ArcSwap<Filter>>) {
    FILTERS.get_or_init(|| (Arc::clone(filter), filter.load_full()));
}

/// Replaces the log filter with `spec`, or only reads it if `spec` is `None`. The value `default`
/// restores the filter with which the process started. Returns the filter that now applies, and
/// remarks to show to the operator.
pub(crate) fn change_filter(spec: Option<&str>) -> Result<(String, Vec<String>), String> {
    let (in_force, of_start) = FILTERS.get().ok_or("this process has no log of its own")?;
    let new = match spec.map(str::trim) {
        None => return Ok((in_force.load().spec.clone(), Vec::new())),
        Some("default") => Arc::clone(of_start),
        Some(spec) => Arc::new(parse(spec)?),
    };
    let mut remarks = Vec::new();
    if !directives(&new.spec).any(is_level) {
        remarks.push(
            "warning: all other modules log nothing now, not even errors; put `info,` in front"
                .to_owned(),
        );
    }
    if new.spec != of_start.spec {
        remarks
            .push("this applies until a restart, an upgrade, or `tcpffee log default`".to_owned());
    }
    log::info!("the log filter becomes `{}`", new.spec);
    log::set_max_level(new.max_level());
    in_force.store(Arc::clone(&new));
    Ok((new.spec.clone(), remarks))
}

/// Parses a filter more strictly than `RUST_LOG`: a lone word must be a level or start with
/// `tcpffee`. Otherwise a mistyped level would be read as a module name and switch the log off.
fn parse(spec: &str) -> Result<Filter, String> {
    if spec.len() > MAX_FILTER_BYTES {
        return Err(format!(
            "the filter is longer than {MAX_FILTER_BYTES} bytes"
        ));
    }
    if let Some(word) =
        directives(spec).find(|it| !is_level(it) && !it.contains('=') && !it.starts_with("tcpffee"))
    {
        return Err(format!(
            "{word:?} is no level; expected off, error, warn, info, debug, trace or default"
        ));
    }
    Filter::parse(spec).map_err(|error| error.to_string().replacen("RUST_LOG: ", "", 1))
}

fn directives(spec: &str) -> impl Iterator<Item = &str> {
    spec.split('/')
        .take(1)
        .flat_map(|levels| levels.split(','))
        .map(str::trim)
}

fn is_level(word: &str) -> bool {
    word.parse::<LevelFilter>().is_ok()
}
