//! `packaging/debian/copyright`: the authors and licences of all linked crates.
//!
//! The middle part of the file is generated from cargo's data by `UPDATE_DOCS=1 cargo test --test
//! integration package::copyright`. This uses only crates that the build has downloaded, so it works without a
//! network.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::package::deb::succeed;

const BEGIN: &str =
    "# Crates that are linked into the binary, written by tests/package/copyright.rs.\n";
const END: &str = "# End of the crates.\n";

/// The preferred licences of crates that offer several, in this order.
const TERMS: [(&str, &str); 5] = [
    ("MIT", "Expat"),
    ("BSD-3-Clause", "BSD-3-clause"),
    ("Zlib", "Zlib"),
    ("Apache-2.0", "Apache-2.0"),
    ("ISC", "ISC"),
];

/// The package's platform. Other platforms link other crates.
const TARGET: &str = "x86_64-unknown-linux-gnu";

#[test]
#[ignore = "needs the sources of the crates for x86_64 in cargo's registry"]
fn the_copyright_file_names_every_crate_that_is_linked() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/debian/copyright");
    let file = std::fs::read_to_string(&path).unwrap();
    let (head, rest) = file.split_once(BEGIN).expect("the crates begin");
    let (_, tail) = rest.split_once(END).expect("the crates end");
    let expected = format!("{head}{BEGIN}{}{END}{tail}", stanzas());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    assert!(
        file == expected || std::env::var_os("UPDATE_DOCS").is_some(),
        "{} differs from the crates that are linked; run UPDATE_DOCS=1 cargo test --test integration \
         package::copyright -- --ignored",
        path.display()
    );
    // The file has the full text of each licence.
    let used = expected
        .lines()
        .filter_map(|line| line.strip_prefix("License: "));
    for terms in used {
        for short in terms.split(" and ") {
            let paragraph = format!("\nLicense: {short}\n ");
            assert!(expected.contains(&paragraph), "no text for {short}");
        }
    }
}

fn stanzas() -> String {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    command.args(["tree", "--locked", "--offline", "--package", "tcpffee"]);
    command.args(["--edges", "normal", "--target", TARGET]);
    let tree = succeed(command.args(["--prefix", "none", "--format", "{p}|{l}"]));
    let mut crates = BTreeMap::new();
    for line in tree.lines() {
        let (package, licences) = line.trim_end_matches(" (*)").split_once('|').unwrap();
        let (name, version) = package.split_once(" v").unwrap();
        let version = version.split(' ').next().unwrap();
        if !name.starts_with("tcpffee") {
            crates.insert(name.to_owned(), (terms(licences), authors(name, version)));
        }
    }
    let stanza = |(name, (terms, authors)): (&String, &(String, String))| {
        format!("Files: crates/{name}/*\nCopyright: {authors}\nLicense: {terms}\n\n")
    };
    crates.iter().map(stanza).collect()
}

/// Debian's short name of a licence.
fn terms(licences: &str) -> String {
    if licences == "(MIT OR Apache-2.0) AND Unicode-3.0" {
        return "Expat and Unicode-3.0".to_owned();
    }
    if licences == "Apache-2.0 AND ISC" {
        return "Apache-2.0 and ISC".to_owned();
    }
    let offered: Vec<&str> = licences.split([' ', '/']).collect();
    let taken = TERMS.iter().find(|(name, _)| offered.contains(name));
    let taken = taken.unwrap_or_else(|| panic!("unknown licence: {licences}"));
    taken.1.to_owned()
}

/// The authors of a crate, from its Cargo.toml in cargo's cache.
fn authors(name: &str, version: &str) -> String {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    let sources = home.unwrap().join("registry/src");
    let registries = std::fs::read_dir(&sources)
        .unwrap_or_else(|error| panic!("{}: {error}", sources.display()));
    let manifests = registries.map(|registry| {
        registry
            .unwrap()
            .path()
            .join(format!("{name}-{version}/Cargo.toml"))
    });
    let text = { manifests }.find_map(|manifest| std::fs::read_to_string(manifest).ok());
    let text = text.unwrap_or_else(|| panic!("no {name} {version} in {}", sources.display()));
    let manifest: toml::Table = text.parse().unwrap();
    let authors = manifest["package"].get("authors");
    let authors = authors.and_then(toml::Value::as_array);
    let names = authors
        .into_iter()
        .flatten()
        .filter_map(toml::Value::as_str);
    match names.collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => format!("the authors of {name}"),
        names => names,
    }
}
