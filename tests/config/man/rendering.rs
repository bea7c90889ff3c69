//! mandoc and man show the pages without warnings, and the examples can be copied.

use std::path::Path;
use std::process::{Command, Output};

use super::{file_page, program_page};

const PAGES: [&str; 2] = ["man/tcpffee.8", "man/tcpffee.toml.5"];

/// Runs a program on a page.
fn run(program: &str, arguments: &[&str], width: u32, page: &str) -> Output {
    let output = Command::new(program)
        .args(arguments)
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(page))
        .env("MANWIDTH", width.to_string())
        .env("LC_ALL", "C.UTF-8")
        .output();
    output.unwrap_or_else(|error| {
        let missing = format!("{program} cannot be run: {error}; see .ci/packages");
        crate::support::cannot_run(missing)
    })
}

fn is_silent(output: &Output, page: &str) {
    let messages = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && messages.is_empty(),
        "{page}: {messages}"
    );
}

/// A page as a terminal of that width shows it.
fn shown(page: &str, width: u32) -> String {
    let output = run("man", &["-l", "-E", "UTF-8", "-Tutf8"], width, page);
    is_silent(&output, page);
    let mut text = String::new();
    for c in String::from_utf8_lossy(&output.stdout).chars() {
        match c {
            // Bold and underlined letters are struck twice.
            '\u{8}' => drop(text.pop()),
            _ => text.push(c),
        }
    }
    without_colours(&text)
}

/// The text without what sets a terminal's colours and weights.
fn without_colours(text: &str) -> String {
    let mut pieces = text.split("\u{1b}[");
    let mut plain = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        plain += piece.split_once('m').map_or("", |(_, rest)| rest);
    }
    plain
}

#[test]
#[ignore = "needs man and mandoc"]
fn mandoc_has_no_warnings() {
    for page in PAGES {
        let output = run("mandoc", &["-Tlint", "-Wwarning"], 80, page);
        let messages = String::from_utf8_lossy(&output.stdout);
        assert!(messages.is_empty(), "{messages}");
        is_silent(&output, page);
    }
}

#[test]
#[ignore = "needs man and mandoc"]
fn man_has_no_warnings() {
    for page in PAGES {
        let arguments = ["--warnings", "-E", "UTF-8", "-l", "-Tutf8", "-Z"];
        let output = run("man", &arguments, 80, page);
        is_silent(&output, page);
    }
}

#[test]
#[ignore = "needs man and mandoc"]
fn examples_can_be_copied_from_the_terminal() {
    for (page, source) in PAGES.iter().zip([program_page(), file_page()]) {
        let shown = shown(page, 80);
        let trimmed = |text: &str| -> Vec<String> {
            text.lines().map(|line| line.trim().to_owned()).collect()
        };
        let shown = trimmed(&shown);
        for display in source.displays() {
            let lines = trimmed(&display);
            let is_shown = shown.windows(lines.len()).any(|window| window == lines);
            assert!(is_shown, "{page} does not show as it stands:\n{display}");
        }
    }
}

/// A bare `-` or `'` is a hyphen or a typographic quote to some formatters.
#[test]
fn examples_have_no_typographic_characters() {
    for page in [program_page(), file_page()] {
        let mut is_display = false;
        for line in page.lines() {
            is_display &= line != ".Ed";
            let copied = match line.split_once("Ql ") {
                Some((_, quoted)) if line.starts_with('.') => quoted,
                _ if is_display => line,
                _ => "",
            };
            let bare = copied.replace("\\-", "");
            assert!(!bare.contains(['-', '\'', '`', '~', '^']), "{line}");
            is_display |= line.starts_with(".Bd");
        }
    }
}

#[test]
#[ignore = "needs man and mandoc"]
fn no_name_is_hyphenated() {
    for page in PAGES {
        for width in [72, 80, 100, 120] {
            let shown = shown(page, width);
            for line in shown.lines().filter(|line| line.ends_with('\u{2010}')) {
                let word = line.rsplit(' ').next().unwrap_or(line);
                let is_name = word.contains(['_', '"', '/', '.', '=']);
                assert!(!is_name, "{page} at {width} columns: {line}");
            }
        }
    }
}

#[test]
fn examples_fit_a_terminal() {
    for (page, source) in PAGES.iter().zip([program_page(), file_page()]) {
        for display in source.displays() {
            for line in display.lines() {
                let columns = line.chars().count();
                assert!(columns <= 74, "{page}: {columns} columns: {line}");
            }
        }
    }
}
