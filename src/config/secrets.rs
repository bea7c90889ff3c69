//! Removes passwords and tokens from the texts that configuration errors quote. Such errors are logged,
//! and appear in the statistics.

use std::ops::Range;
use std::path::Path;

const MASK: &str = "***";

/// Returns the position of the login in a URL, such as `user:password` in `https://user:password@host`.
/// Without a scheme, only a login with a password is recognised.
pub(crate) fn url_login(text: &str) -> Option<Range<usize>> {
    let start = text.find("://").map_or(0, |at| at + "://".len());
    let (login, _) = text[start..].rsplit_once('@')?;
    let password = login.split_once(':').unwrap_or_default().1;
    // The rest of `unix:/run/app@1.sock` is a path.
    let has_password = !password.is_empty() && !password.starts_with('/');
    (start > 0 || has_password).then(|| start..start + login.len())
}

/// Returns `text` without the login of a URL, and without all that follows the first `=`.
pub(super) fn masked(text: &str) -> String {
    let value = text.find('=').map(|at| at + 1);
    let shown = &text[..value.unwrap_or(text.len())];
    let end = value.map_or("", |_| MASK);
    match url_login(text).filter(|login| login.start < shown.len()) {
        None => format!("{shown}{end}"),
        Some(login) if login.end >= shown.len() => format!("{}{MASK}", &shown[..login.start]),
        Some(login) => format!(
            "{}{MASK}{}{end}",
            &shown[..login.start],
            &shown[login.end..]
        ),
    }
}

/// Returns the [`masked`] first word of a text that should be only a name or a path. The text may be a
/// whole command line or header instead.
pub(super) fn masked_name(text: &str) -> String {
    match text.split_once(char::is_whitespace) {
        Some((first, _)) => format!("{} {MASK}", masked(first)),
        None => masked(text),
    }
}

/// Returns whether the value of `peer_secret_file` may be the secret itself instead of a path.
pub(crate) fn may_be_peer_secret(path: &Path) -> bool {
    path.is_relative() && !path.exists()
}
