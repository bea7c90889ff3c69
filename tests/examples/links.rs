//! Links between the pages lead somewhere.

use std::path::Path;

use super::page::{pages, read};

/// The anchors of a page's headings, as GitHub makes them.
fn anchors(text: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let mut title = heading.trim_start_matches('#').trim().to_lowercase();
        title.retain(|letter| letter.is_alphanumeric() || " -_".contains(letter));
        title.replace(' ', "-")
    };
    let prose = text.split("```").step_by(2).flat_map(str::lines);
    let headings = prose.filter(|line| line.starts_with('#'));
    headings.map(anchor).collect()
}

fn exists(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let mut path = page.to_owned();
    if !file.is_empty() {
        path.set_file_name(file);
    }
    if anchor.is_empty() {
        return path.exists();
    }
    std::fs::read_to_string(path).is_ok_and(|text| anchors(&text).contains(&anchor.to_owned()))
}

/// Returns the relative links of a page whose file or heading does not exist.
pub fn broken_links(page: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(page).unwrap();
    (text.split("](").skip(1))
        .map(|rest| rest.split_once(')').unwrap().0)
        .filter(|link| !link.contains("://") && !exists(page, link))
        .map(|link| format!("{}: {link}", page.display()))
        .collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let pages = pages().into_iter().chain(["CHANGELOG.md".to_owned()]);
    let broken: Vec<_> = pages.flat_map(|it| broken_links(&root.join(it))).collect();
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_man_pages_name_only_pages_that_exist() {
    let pages = pages();
    for page in pages.iter().filter(|page| page.starts_with("man/")) {
        for rest in read(page).split("docs/").skip(1) {
            let (name, _) = rest.split_once(".md").unwrap();
            assert!(pages.contains(&format!("docs/{name}.md")), "{page}: {name}");
        }
    }
}

#[test]
fn paths_that_are_named_for_developers_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut missing = Vec::new();
    for (file, folder) in [
        ("docs/ARCHITECTURE.md", ""),
        ("docs/DEVELOPMENT.md", ""),
        ("Cargo.toml", ""),
        ("crates/raft/Cargo.toml", "crates/raft"),
    ] {
        let text = read(file);
        let words = text.split(|letter: char| letter.is_whitespace() || "`\"(),;".contains(letter));
        let tops = ["src/", "tests/", "crates/", "packaging/", ".ci/"];
        let paths = words.filter(|word| tops.iter().any(|top| word.starts_with(top)));
        for path in paths.filter(|path| !path.contains(['*', ']'])) {
            if !root.join(folder).join(path).exists() {
                missing.push(format!("{file}: {path}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}
