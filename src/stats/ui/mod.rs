//! Serves the static files for browsers: the dashboard at `/`, and the API explorer at `/ui/v1/`.
//!
//! The files in this folder are embedded in the program, and served unchanged. No page has inline
//! scripts or styles, or loads anything from another host. Each response has a
//! `Content-Security-Policy` header, so that browsers enforce this.

mod explorer; // unpacks Swagger UI from its embedded archive
#[cfg(test)]
mod tests;

use std::borrow::Cow;

/// A static file of the dashboard or the API explorer, with the values for its response headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// The value of the `Content-Type` header.
    pub content_type: &'static str,
    /// The file's content, uncompressed.
    pub body: Cow<'static, [u8]>,
    /// The value of the `Content-Security-Policy` header.
    pub content_security_policy: &'static str,
}

/// The dashboard's Content-Security-Policy. The page may load only files from this server, and must
/// not be shown in a frame.
const STRICT: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The API explorer's Content-Security-Policy. It allows inline styles and `data:` images, because
/// Swagger UI uses `style` attributes and embeds its icons.
const EXPLORER: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
    connect-src 'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";
const TEXT: &str = "text/plain; charset=utf-8";

/// Embeds files from this folder. Each row gives the URL path, the content type, the
/// Content-Security-Policy and the file name.
macro_rules! files {
    ($($path:literal: $content_type:ident, $policy:ident, $file:literal;)*) => {
        &[$(($path, $content_type, $policy, include_bytes!($file))),*]
    };
}

type StaticFile = (&'static str, &'static str, &'static str, &'static [u8]);

const FILES: &[StaticFile] = files! {
    "/": HTML, STRICT, "dashboard/index.html";
    "/dashboard/dashboard.css": CSS, STRICT, "dashboard/dashboard.css";
    "/dashboard/cards.css": CSS, STRICT, "dashboard/cards.css";
    "/dashboard/icon.svg": SVG, STRICT, "dashboard/icon.svg";
    "/dashboard/api.js": SCRIPT, STRICT, "dashboard/api.js";
    "/dashboard/chart.js": SCRIPT, STRICT, "dashboard/chart.js";
    "/dashboard/checks.js": SCRIPT, STRICT, "dashboard/checks.js";
    "/dashboard/cluster.js": SCRIPT, STRICT, "dashboard/cluster.js";
    "/dashboard/dom.js": SCRIPT, STRICT, "dashboard/dom.js";
    "/dashboard/events.js": SCRIPT, STRICT, "dashboard/events.js";
    "/dashboard/failures.js": SCRIPT, STRICT, "dashboard/failures.js";
    "/dashboard/format.js": SCRIPT, STRICT, "dashboard/format.js";
    "/dashboard/group.js": SCRIPT, STRICT, "dashboard/group.js";
    "/dashboard/groups.js": SCRIPT, STRICT, "dashboard/groups.js";
    "/dashboard/main.js": SCRIPT, STRICT, "dashboard/main.js";
    "/dashboard/process.js": SCRIPT, STRICT, "dashboard/process.js";
    "/dashboard/search.js": SCRIPT, STRICT, "dashboard/search.js";
    "/dashboard/series.js": SCRIPT, STRICT, "dashboard/series.js";
    "/dashboard/services.js": SCRIPT, STRICT, "dashboard/services.js";
    "/dashboard/status_times.js": SCRIPT, STRICT, "dashboard/status_times.js";
    "/dashboard/targets.js": SCRIPT, STRICT, "dashboard/targets.js";
    "/dashboard/totals.js": SCRIPT, STRICT, "dashboard/totals.js";
    "/dashboard/health.js": SCRIPT, STRICT, "dashboard/health.js";
    "/ui/v1/": HTML, EXPLORER, "explorer/index.html";
    "/ui/v1/explorer.css": CSS, EXPLORER, "explorer/explorer.css";
    "/ui/v1/explorer.js": SCRIPT, EXPLORER, "explorer/explorer.js";
};

/// Returns the static file for this URL path, or `None` if there is no such file.
pub fn file(path: &str) -> Option<File> {
    let own = FILES.iter().find(|(own_path, ..)| *own_path == path);
    if let Some(&(_, content_type, content_security_policy, bytes)) = own {
        return Some(File {
            content_type,
            body: Cow::Borrowed(bytes),
            content_security_policy,
        });
    }
    let name = path.strip_prefix("/ui/v1/")?;
    let (content_type, bytes) = explorer::file(name)?;
    Some(File {
        content_type,
        body: Cow::Borrowed(bytes),
        content_security_policy: EXPLORER,
    })
}
