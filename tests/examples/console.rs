//! Runs commands and compares their output with the printed one.

use super::stage::Machine;

/// Runs every command of an example and compares what it prints.
pub fn run(machine: &Machine, text: &str) {
    for (command, expected) in steps(text) {
        let output = machine.shell(&command);
        if expected.trim().is_empty() {
            assert!(output.is_success, "{command}\n{}", output.text);
        } else {
            assert!(
                is_like(&expected, &output.text),
                "{command}\n--- printed in the page\n{expected}\n--- found\n{}",
                output.text
            );
        }
    }
}

/// Commands begin with `$ ` and continue after a backslash. The following lines are their output.
pub fn steps(text: &str) -> Vec<(String, String)> {
    let mut steps: Vec<(String, String)> = Vec::new();
    let mut is_command = false;
    for line in text.lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            steps.push((command.to_owned(), String::new()));
            is_command = command.ends_with('\\');
            continue;
        }
        let (command, output) = steps.last_mut().expect("an example begins with a command");
        let part = if is_command { command } else { output };
        part.push('\n');
        part.push_str(line);
        is_command &= line.ends_with('\\');
    }
    steps
}

/// Whether an output equals the expected one, except for numbers, spaces, and the places of `…`.
pub fn is_like(expected: &str, found: &str) -> bool {
    let found = shape(found);
    let expected = shape(expected);
    let parts: Vec<&str> = expected.split('…').collect();
    let (first, last) = (parts[0], parts[parts.len() - 1]);
    if parts.len() == 1 {
        return found == expected;
    }
    let Some(mut rest) = found.strip_prefix(first) else {
        return false;
    };
    for part in &parts[1..parts.len() - 1] {
        let Some(at) = rest.find(part) else {
            return false;
        };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

/// The text without spaces, with `#` for each number.
fn shape(text: &str) -> String {
    let mut shape = String::new();
    let mut is_number = false;
    for letter in text.chars().filter(|letter| !letter.is_whitespace()) {
        let goes_on = letter.is_ascii_digit() || (is_number && letter == '.');
        if !goes_on {
            shape.push(letter);
        } else if !is_number {
            shape.push('#');
        }
        is_number = goes_on;
    }
    shape
}

#[test]
fn outputs_are_compared_but_for_numbers_and_gaps() {
    let text = "$ one \\\n    two\n{\"a\": 12.5,\n …}\n$ three\n";
    let expected = [
        (
            "one \\\n    two".to_owned(),
            "\n{\"a\": 12.5,\n …}".to_owned(),
        ),
        ("three".to_owned(), String::new()),
    ];
    assert_eq!(steps(text), expected);
    assert!(is_like("{\"a\": 12.5,\n …}", "{\"a\":7,\"b\":\"x\"}"));
    assert!(!is_like("{\"a\": 12.5,\n …}", "{\"b\":7}"));
    assert!(!is_like("up", "up and down"));
}
