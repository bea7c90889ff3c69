//! Changes the log filter of the running process. The first of these applies: the command
//! `tcpffee log`, the variable `RUST_LOG`, the setting `log`, and the default.

use std::sync::{Arc, Mutex, OnceLock};

use arc_swap::ArcSwap;

use super::filter::Filter;
use crate::util::locks::Lock;

static FILTERS: OnceLock<Mutex<Filters>> = OnceLock::new();

/// The filters from all sources.
struct Filters {
    /// The filter that the logger reads.
    in_force: Arc<ArcSwap<Filter>>,
    of_command: Option<Arc<Filter>>,
    of_variable: Option<Arc<Filter>>,
    of_file: Option<Arc<Filter>>,
    default: Arc<Filter>,
}

impl Filters {
    /// Returns the filter that applies without the command `tcpffee log`.
    fn configured(&self) -> &Arc<Filter> {
        let given = self.of_variable.as_ref().or(self.of_file.as_ref());
        given.unwrap_or(&self.default)
    }

    fn chosen(&self) -> &Arc<Filter> {
        self.of_command.as_ref().unwrap_or(self.configured())
    }

    fn apply(&self) {
        log::set_max_level(self.chosen().max_level());
        self.in_force.store(Arc::clone(self.chosen()));
    }
}

/// Sets the first filter of the process, and returns the place from which the logger reads it.
pub(super) fn install(of_variable: Option<Filter>, default: Filter) -> Arc<ArcSwap<Filter>> {
    let default = Arc::new(default);
    let filters = Filters {
        in_force: Arc::new(ArcSwap::new(Arc::clone(&default))),
        of_command: None,
        of_variable: of_variable.map(Arc::new),
        of_file: None,
        default,
    };
    filters.apply();
    let in_force = Arc::clone(&filters.in_force);
    FILTERS.get_or_init(|| Mutex::new(filters));
    in_force
}

/// Applies the setting `log` of the configuration that is now in force.
pub(crate) fn follow_setting(filter: Option<&Arc<Filter>>) {
    if let Some(filters) = FILTERS.get() {
        let mut filters = filters.locked();
        filters.of_file = filter.cloned();
        filters.apply();
    }
}

/// Replaces the log filter with `spec`, or only reads it if `spec` is `None`. The value `default`
/// undoes an earlier replacement. Returns the filter that now applies, and remarks to show to the
/// operator.
pub(crate) fn change_filter(spec: Option<&str>) -> Result<(String, Vec<String>), String> {
    let filters = FILTERS.get().ok_or("this process has no log of its own")?;
    let mut filters = filters.locked();
    filters.of_command = match spec.map(str::trim) {
        None => return Ok((filters.chosen().spec.clone(), Vec::new())),
        Some("default") => None,
        Some(spec) => Some(Arc::new(Filter::parse_strictly(spec)?)),
    };
    let new = filters.chosen();
    let mut remarks = Vec::new();
    if !new.has_general_level() {
        remarks.push(format!("warning: {}", Filter::SILENCES_OTHERS));
    }
    if new != filters.configured() {
        remarks
            .push("this applies until a restart, an upgrade, or `tcpffee log default`".to_owned());
    }
    log::info!("the log filter becomes `{}`", new.spec);
    filters.apply();
    Ok((new.spec.clone(), remarks))
}
