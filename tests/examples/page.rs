//! The examples of a page.

use std::path::Path;

use crate::config::man::mdoc::Page;

/// Examples that other tests run: the page, how the example begins, and the file that runs it.
pub const ELSEWHERE: &[(&str, &str, &str)] = &[
    ("README.md", "cargo run -- demo", ".ci/newcomer"),
    ("README.md", "cargo install --locked cargo-deb", ".ci/long"),
    ("README.md", "packaging/release", ".ci/long"),
    ("README.md", "tar xf", "tests/package/tarball.rs"),
    (
        "docs/PRODUCTION.md",
        "tcpffee --name licences check",
        "tests/package/instances.rs",
    ),
    (
        "docs/PRODUCTION.md",
        "# /etc/tcpffee/licences.toml",
        "tests/package/instances.rs",
    ),
    // The command returns after the whole `expiration`.
    (
        "man/tcpffee.8",
        "tcpffee drain --host 10.0.0.12 --wait",
        "tests/config/man/examples.rs",
    ),
    (
        "docs/STATISTICS.md",
        "location /lb/ {",
        "tests/browser/behind_nginx.rs",
    ),
    (
        "docs/TRANSPARENT.md",
        "install -D -m 0644 /usr/share/doc/tcpffee/examples/transparent.conf",
        "tests/package/service.rs",
    ),
    ("docs/TRANSPARENT.md", "# on the server", ROUTES),
    ("docs/TRANSPARENT.md", "table inet tcpffee {", ROUTES),
    ("docs/TRANSPARENT.md", "# on the proxy's host", ROUTES),
    ("docs/TRANSPARENT.md", "table inet tcpffee_listen {", ROUTES),
    (MIGRATING, "# Before: /etc/haproxy/haproxy.cfg\n", HAPROXY),
    (
        MIGRATING,
        "# After: /etc/tcpffee/tcpffee.toml, in place of stick on src",
        HAPROXY,
    ),
    (
        MIGRATING,
        "# Before: /etc/haproxy/haproxy.cfg with an HTTP check",
        HAPROXY,
    ),
    (
        MIGRATING,
        "# After: /etc/tcpffee/tcpffee.toml with an HTTP check",
        HAPROXY,
    ),
    (
        MIGRATING,
        "# After: /etc/tcpffee/tcpffee.toml, in place of two sections",
        HAPROXY,
    ),
    (
        MIGRATING,
        "# After: a check in place of check-proto h2",
        HAPROXY,
    ),
    (
        MIGRATING,
        "# Before: /etc/haproxy/haproxy.cfg, the same on three nodes",
        "tests/cluster/migrating.rs",
    ),
    (
        MIGRATING,
        "# After: /etc/tcpffee/tcpffee.toml, the same on three nodes",
        "tests/cluster/migrating.rs",
    ),
    (
        MIGRATING,
        "tcpffee sticks import --haproxy",
        "tests/real/migrating/import.rs",
    ),
    (MIGRATING, "# Before: /etc/nginx/nginx.conf", NGINX),
    (
        MIGRATING,
        "# After: /etc/tcpffee/tcpffee.toml, in place of hash $remote_addr",
        NGINX,
    ),
    (
        MIGRATING,
        "# After: /etc/tcpffee/tcpffee.toml, in place of a virtual_server",
        "tests/real/migrating/backups.rs",
    ),
    (
        MIGRATING,
        "# Before: /etc/tcpffee/tcpffee.toml of the original",
        ORIGINAL,
    ),
    (
        MIGRATING,
        "# After: /etc/tcpffee/tcpffee.toml, carried on",
        ORIGINAL,
    ),
];

const ROUTES: &str = "tests/proxy/transparent_routes.rs";
const MIGRATING: &str = "docs/MIGRATING.md";
const HAPROXY: &str = "tests/real/migrating/haproxy.rs";
const NGINX: &str = "tests/real/migrating/nginx.rs";
const ORIGINAL: &str = "tests/real/migrating/original.rs";

/// One example.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Example {
    /// What stands behind the three backticks: `sh`, `console`, `toml`, ...
    pub kind: String,
    pub text: String,
}

/// A file of the project.
pub fn read(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The examples of a page, without those that other tests run.
pub fn examples(page: &str) -> Vec<Example> {
    let elsewhere = |example: &Example| {
        let mut listed = ELSEWHERE.iter();
        listed.any(|(of, begins, _)| *of == page && example.text.starts_with(begins))
    };
    let mut examples = all_examples(page);
    examples.retain(|example| !elsewhere(example));
    examples
}

pub fn all_examples(page: &str) -> Vec<Example> {
    match page.ends_with(".md") {
        true => of_markdown(&read(page)),
        false => of_manual(&read(page)),
    }
}

/// The literal displays.
fn of_manual(text: &str) -> Vec<Example> {
    let kind = |text: &str| match text {
        _ if text.starts_with("# /etc/tcpffee/tcpffee.toml\n") => "toml",
        // tests/config/man compares what the program says about it.
        _ if text.starts_with("# tcpffee.toml with mistakes\n") => "text",
        _ => "sh",
    };
    let displays = Page::parse(text).displays().into_iter();
    let example = |text: String| Example {
        kind: kind(&text).to_owned(),
        text,
    };
    displays.map(example).collect()
}

pub fn of_markdown(text: &str) -> Vec<Example> {
    let mut examples = Vec::new();
    let mut open: Option<Example> = None;
    for line in text.lines() {
        match (line.trim_start().strip_prefix("```"), &mut open) {
            (Some(_), Some(_)) => examples.extend(open.take()),
            (Some(kind), None) => {
                open = Some(Example {
                    kind: kind.to_owned(),
                    text: String::new(),
                });
            }
            (None, Some(example)) => {
                example.text.push_str(line);
                example.text.push('\n');
            }
            (None, None) => {}
        }
    }
    assert_eq!(open, None, "an example without its end");
    examples
}

/// The README, the pages in docs/ and the man pages.
pub fn pages() -> Vec<String> {
    let mut pages = vec!["README.md".to_owned()];
    for folder in ["docs", "man"] {
        let files = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        let names = names.filter(|name| !name.ends_with(".png"));
        pages.extend(names.map(|name| format!("{folder}/{name}")));
    }
    pages
}

/// A page is run here if one of these files names it.
#[test]
fn every_example_of_every_page_is_run() {
    let files = [
        "cluster.rs",
        "guides.rs",
        "manuals.rs",
        "../package/tutorials.rs",
    ];
    let tests = files.map(|name| read(&format!("tests/examples/{name}")));
    for page in pages() {
        let is_run = tests.concat().contains(&format!("\"{page}\""));
        let mut left = examples(&page);
        // Output and lines of the log.
        left.retain(|example| example.kind != "text");
        assert!(is_run || left.is_empty(), "no test runs {page}: {left:?}");
    }
}

#[test]
fn examples_that_run_elsewhere_exist_and_are_used_there() {
    for (page, begins, by) in ELSEWHERE {
        let found = all_examples(page);
        let found = found.iter().filter(|found| found.text.starts_with(begins));
        assert_eq!(found.count(), 1, "{page}: {begins}");
        let first = begins.lines().next().unwrap();
        assert!(
            read(by).contains(first),
            "{by} does not use {page}: {first}"
        );
    }
}
