//! `allow_file` and `deny_file`.

use std::net::Ipv4Addr;
use std::sync::Arc;

use tempfile::NamedTempFile;

use super::fixtures::{errors, file, problems, valid};
use crate::config::{ProcessSettings, changes};

fn list(content: impl AsRef<[u8]>) -> NamedTempFile {
    let list = NamedTempFile::new().unwrap();
    std::fs::write(&list, content).unwrap();
    list
}

fn setting(key: &str, list: &NamedTempFile) -> String {
    format!("{key} = {:?}\n", list.path())
}

fn service(port: u16, lines: &str) -> String {
    format!("[services.s{port}]\nports = {port}\nservers = '192.0.2.1'\n{lines}\n")
}

/// Returns the denied networks of the service with `port`.
fn denied(config: &ProcessSettings, port: u16) -> Vec<String> {
    let service = config.services.iter().find(|it| it.ports == [port]);
    let denied = service.unwrap().denied();
    denied.networks().map(|it| it.1.to_string()).collect()
}

fn only_error(top: &str) -> String {
    let [error] = errors(&file(top, "")).try_into().unwrap();
    error
}

#[test]
fn a_list_is_read_as_it_is_published() {
    let text = "\u{feff}; Last-Modified: today\r\n\r\n  198.51.100.7/24 ; SBL1\r\n2001:DB8::1\t# caf\u{e9}\r\n\
                \u{feff}198.51.100.0/24\r\n::ffff:203.0.113.9";
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    let without_marks = text.replace('\u{feff}', "");
    let latin1 = Vec::from_iter(without_marks.chars().map(|it| it as u8));
    let old_mac = text.replace('\n', "").into_bytes();
    for content in [text.as_bytes(), &utf16, &latin1, &old_mac] {
        let list = list(content);
        let config = valid(&(file("", "") + &service(1, &setting("deny_file", &list))));
        let expected = ["198.51.100.0/24", "203.0.113.9/32", "2001:db8::1/128"];
        assert_eq!(denied(&config, 1), expected);
    }
}

#[test]
fn a_failed_download_is_refused_once_with_the_file_and_its_first_bad_lines() {
    let page = list("<html>\n192.0.2.1\n\x1b[2J\n192.0.2.0/33\n</html>\n");
    let text = file(&setting("deny_file", &page), "") + &service(1, "");
    let [error] = errors(&text).try_into().unwrap();
    let expected = format!(
        r#"{:?} has 4 lines without a network: line 1 is "<html>", line 3 is "\u{{1b}}[2J", line 4 is "192.0.2.0/33";"#,
        page.path()
    );
    assert!(error.contains(&expected), "{error}");
    let missing = only_error("allow_file = '/nonexistent/list'");
    assert!(missing.contains(r#""/nonexistent/list" cannot be read"#));
    assert!(only_error("deny_file = '/dev/zero'").contains("not a regular file"));
}

#[test]
fn only_a_file_of_denied_clients_may_be_empty() {
    let empty = list("# no entries today\n");
    valid(&file(&setting("deny_file", &empty), ""));
    let error = only_error(&(setting("allow_file", &empty) + "allow = '192.0.2.0/24'"));
    assert!(error.contains(empty.path().to_str().unwrap()), "{error}");
}

#[test]
fn services_share_one_copy_of_a_file_and_inherit_it_beside_their_own_list() {
    let blocked = list("198.51.100.1");
    let deny_file = setting("deny_file", &blocked);
    let text = [
        file(&deny_file, ""),
        service(1, "deny = '203.0.113.1'"),
        service(2, &deny_file),
        service(3, "deny_file = ''"),
    ];
    let config = valid(&text.concat());
    assert_eq!(denied(&config, 1), ["203.0.113.1/32", "198.51.100.1/32"]);
    assert!(denied(&config, 3).is_empty());
    let files = config.services.iter().flat_map(|it| &it.deny_file);
    let lists = Vec::from_iter(files.map(|it| it.list.get()));
    assert_eq!(lists.len(), 3);
    assert!(lists.iter().all(|it| Arc::ptr_eq(it, &lists[0])));
    let [warning] = problems(&text.concat()).try_into().unwrap();
    assert!(warning.contains("s3.deny_file: replaces"), "{warning}");
}

#[test]
fn an_inherited_allow_file_that_widens_a_service_gives_a_warning() {
    let country = list("192.0.2.0/24");
    let top = format!("expiration = 9\n{}", setting("allow_file", &country));
    let warnings = |lines: &str| problems(&(top.clone() + &service(1, lines))).concat();
    let narrow = "allow = '198.51.100.7'\n";
    let warning = warnings(narrow);
    assert!(
        warning.contains("so 192.0.2.0/24 may use this service too"),
        "{warning}"
    );
    for lines in [
        String::new(),
        narrow.to_owned() + &setting("allow_file", &country),
        narrow.to_owned() + "allow_file = ''",
    ] {
        assert_eq!(warnings(&lines), "", "{lines}");
    }
}

#[test]
fn a_reload_reports_once_how_many_networks_came_and_went() {
    let blocked = list("");
    let text = file(&setting("deny_file", &blocked), "") + &service(1, "");
    let [old, reordered, new] = ["::1\n::2", "::2\n::1\n::2", "::2\n::3\n::4"].map(|content| {
        std::fs::write(&blocked, content).unwrap();
        valid(&text)
    });
    assert_eq!(changes(&old, &reordered).changed, []);
    let [change] = changes(&old, &new).changed.try_into().unwrap();
    let path = blocked.path().display();
    let expected =
        format!("deny_file: {path} (2 networks) → {path} (3 networks), 2 added and 1 removed");
    assert_eq!(change.to_string(), expected);
}

#[test]
fn a_file_counts_towards_the_most_networks_of_its_list() {
    let line = |at: u32| format!("{}\n", Ipv4Addr::from((20 << 24) + at));
    let full = list(String::from_iter((0..200_000).map(line)));
    let top = setting("deny_file", &full);
    valid(&file(&format!("{top}deny = '20.0.0.1'"), ""));
    let error = only_error(&format!("{top}deny = '21.0.0.1'"));
    assert!(error.contains("200001 networks together"), "{error}");
}
