//! What all example files have in common.

use super::page::{all_examples, pages, read};
use crate::package::container::file_for_kubernetes;

/// Whether a printed example is a whole file. Others show a few keys, or a section to append.
fn is_whole_file(text: &str) -> bool {
    let has = |keys: [&str; 2]| keys.iter().any(|key| text.contains(&format!("{key} = ")));
    has(["ports", "udp_ports"]) && has(["expiration", "sticky"]) && !text.starts_with('[')
}

/// The shipped files and the whole files in the manual, each with its place.
fn example_files() -> Vec<(String, String)> {
    let mut paths = vec!["tcpffee.toml".to_owned()];
    for folder in ["examples", "share", "container/config"] {
        let entries = std::fs::read_dir(format!("packaging/{folder}")).unwrap();
        paths.extend(entries.map(|it| it.unwrap().path().display().to_string()));
    }
    paths.retain(|path| path.ends_with(".toml"));
    let mut files = Vec::from_iter(paths.iter().map(|path| (path.clone(), read(path))));
    files.push(("kubernetes.yaml".to_owned(), file_for_kubernetes()));
    for page in pages() {
        let printed = all_examples(&page).into_iter().filter(|it| {
            // MIGRATING.md also shows a file of the original tcpffee.
            it.kind == "toml" && is_whole_file(&it.text) && !it.text.starts_with("# Before:")
        });
        files.extend(printed.map(|it| (page.clone(), it.text)));
    }
    files
}

/// With the default of 30 s, one open connection makes a restart refuse clients for that long.
#[test]
fn every_example_file_keeps_a_restart_short() {
    let files = example_files();
    assert!(files.len() >= 25, "only {} files were found", files.len());
    for (place, text) in files {
        let table: toml::Table = text.parse().unwrap();
        let expected: Option<toml::Value> = match &*place {
            "docs/PAIR.md" => Some(0.5.into()),
            // A pod has left its Service when it stops, so it refuses nobody while it waits.
            "kubernetes.yaml" => None,
            _ => Some(1.into()),
        };
        let found = table.get("shutdown_grace");
        assert_eq!(found, expected.as_ref(), "{place}:\n{text}");
    }
}
