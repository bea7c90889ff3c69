use proptest::proptest;

use super::*;

fn read(text: &str) -> DefaultsFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    DefaultsFile::read(file.path())
}

fn value(file: &DefaultsFile) -> Option<String> {
    Some(file.get("A")?.0.into_string().unwrap())
}

#[test]
fn lines_that_systemd_reads_as_they_are_meant_cause_no_warning() {
    for (text, expected) in [
        ("  # a comment\n; another\n\nA=b", "b"),
        ("A = b \t\r\n", "b"),
        ("B=c\rA=b\r", "b"),
        ("A='two # words'", "two # words"),
        (r#"A="say \"hi\" \n""#, r#"say "hi" \n"#),
        (r"A=two\ words", "two words"),
        ("A=a#b", "a#b"),
        ("A=info,\\\ntcpffee=debug", "info,tcpffee=debug"),
        ("A='two\nlines'", "two\nlines"),
        ("# C:\\\\\nA=b", "b"),
        ("A=", ""),
    ] {
        let file = read(text);
        assert_eq!(file.problems, [], "{text:?}");
        assert_eq!(value(&file).unwrap(), expected, "{text:?}");
    }
}

#[test]
fn a_warning_quotes_no_value_of_another_program() {
    for (name, is_quoted) in [("RUST_LOG", true), ("PGPASSWORD", false)] {
        let warning = read(&format!("{name}=sesame\u{a0}")).problems[0].to_string();
        assert_eq!(warning.contains(r"sesame\u{a0}"), is_quoted, "{warning}");
    }
}

#[test]
fn a_line_that_systemd_reads_differently_causes_a_warning() {
    for (text, meant, by_systemd, part) in [
        ("export A=b", Some("b"), None, "`export`"),
        ("A=b # why", Some("b"), Some("b # why"), "a line of its own"),
        (
            "A='b' # why",
            Some("b"),
            Some("b# why"),
            "a line of its own",
        ),
        ("A= # why", Some(""), Some("# why"), "a line of its own"),
        ("A=a'b c'd", Some("ab cd"), Some("a'b c'd"), "whole value"),
        ("A=b C=d", Some("b C=d"), Some("b C=d"), "several words"),
        ("A=b\\\nC=d", Some("b"), Some("bC=d"), "backslash"),
        ("A='b\nC=d", Some("b"), Some("b\nC=d"), "closing quote"),
        ("# why \\\nA=b", Some("b"), Some("b"), "version 254"),
        ("\u{a0}A=b", Some("b"), None, "invisible"),
        ("A=b\u{a0}", Some("b"), Some("b\u{a0}"), "quotes"),
        (
            "B='two\nlines'\r\nA",
            None,
            None,
            ":3:1: warning: systemd ignores",
        ),
        ("1A=b", None, None, "ignores"),
        ("=b", None, None, "ignores"),
    ] {
        let file = read(text);
        assert_eq!(value(&file).as_deref(), meant, "{text:?}");
        assert_eq!(
            value(&file.as_systemd_reads_it()).as_deref(),
            by_systemd,
            "{text:?}"
        );
        assert_eq!(file.problems.len(), 1, "{text:?}");
        assert!(
            file.problems[0].to_string().contains(part),
            "{:?}",
            file.problems
        );
    }
}

proptest! {
    #[test]
    fn no_syntax_causes_an_error(text in "[Aä=#; \t\r\n'\"\\\\\u{feff}]{0,24}") {
        assert!(read(&text).problems.iter().all(|it| it.severity == Severity::Warning));
    }
}
