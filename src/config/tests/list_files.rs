//! `allow_file` and `deny_file`.

use std::net::Ipv4Addr;
use std::sync::Arc;

use tempfile::NamedTempFile;

use super::fixtures::{errors, file, problems, valid};
use crate::config::access::{Access, Rejection, Role};
use crate::config::{ListFile, ProcessSettings, changes};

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

/// Returns the setting `deny_file` with these files.
fn deny_files(lists: &[&NamedTempFile]) -> String {
    let paths = Vec::from_iter(lists.iter().map(|it| it.path()));
    format!("deny_file = {paths:?}\n")
}

/// Returns the networks in `deny` and `deny_file` of the service with `port`.
fn denied(config: &ProcessSettings, port: u16) -> Vec<String> {
    let service = config.services.iter().find(|it| it.ports == [port]);
    let lists = service.unwrap().access_lists();
    let networks = lists.flat_map(|it| it.get().networks.clone());
    networks.map(|it| it.to_string()).collect()
}

/// Returns why the service with `port` rejects the address.
fn rejection(config: &ProcessSettings, port: u16, ip: &str, role: Role) -> Option<Rejection> {
    let service = config.services.iter().find(|it| it.ports == [port]);
    Access::of(service.unwrap()).rejection(ip.parse().unwrap(), role)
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
    // The top level has no ports here, and only passes the file on.
    let top = format!("expiration = 9\n{}", setting("allow_file", &empty));
    let [error] = errors(&(top + &service(1, ""))).try_into().unwrap();
    assert!(error.contains("has no entry"), "{error}");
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
    let lists = Vec::from_iter(files.map(|it| it.list().get()));
    assert_eq!(lists.len(), 3);
    assert!(lists.iter().all(|it| Arc::ptr_eq(it, &lists[0])));
    let [warning] = problems(&text.concat()).try_into().unwrap();
    assert!(warning.contains("s3.deny_file: replaces"), "{warning}");
}

#[test]
fn a_service_whose_own_allow_has_entries_does_not_inherit_allow_file() {
    let country = list("192.0.2.0/24");
    let top = format!("expiration = 9\n{}", setting("allow_file", &country));
    let office = "allow = '198.51.100.7'\n";
    for (lines, expected) in [
        (office.to_owned(), [true, false, false]),
        (
            office.to_owned() + &setting("allow_file", &country),
            [true, true, false],
        ),
        (String::new(), [false, true, false]),
        ("allow = []".to_owned(), [false, true, false]),
    ] {
        let text = top.clone() + &service(1, &lines);
        let is_served = |ip| rejection(&valid(&text), 1, ip, Role::Client).is_none();
        let served = ["198.51.100.7", "192.0.2.1", "203.0.113.1"].map(is_served);
        assert_eq!((served, problems(&text)), (expected, Vec::new()), "{lines}");
    }
}

#[test]
fn an_inherited_allow_that_widens_an_own_allow_file_gives_a_warning() {
    let office = list("198.51.100.7");
    let own = service(1, &setting("allow_file", &office));
    let text = format!("expiration = 9\nallow = '192.0.2.0/24'\n{own}");
    let [warning] = problems(&text).try_into().unwrap();
    assert!(warning.contains("so 192.0.2.0/24 may use"), "{warning}");
    assert_eq!(problems(&(text + "allow = []")).concat(), "");
}

#[test]
fn deny_file_except_is_inherited_and_outranks_only_deny_file() {
    use Rejection::{InDeny, InDenyFile, NotInAllow};
    let private = list("10.0.0.0/8");
    let top = "expiration = 9\ndeny = '10.1.0.6'\ndeny_file_except = '10.1.0.0/16'\n";
    let config = valid(
        &[
            top.to_owned() + &setting("deny_file", &private),
            service(1, ""),
            service(2, "deny_file_except = '10.2.0.0/16'"),
            service(3, "allow = '192.0.2.0/24'"),
        ]
        .concat(),
    );
    for (port, role, expected) in [
        (1, Role::Client, [None, Some(InDeny), Some(InDenyFile)]),
        (1, Role::Balancer, [None, Some(InDeny), None]),
        (2, Role::Client, [Some(InDenyFile), Some(InDeny), None]),
        (
            3,
            Role::Client,
            [Some(NotInAllow), Some(InDeny), Some(InDenyFile)],
        ),
        (
            3,
            Role::Balancer,
            [Some(NotInAllow), Some(InDeny), Some(NotInAllow)],
        ),
    ] {
        let found =
            ["10.1.0.5", "10.1.0.6", "10.2.0.5"].map(|ip| rejection(&config, port, ip, role));
        assert_eq!(found, expected, "{port}, {role:?}");
    }
}

#[test]
fn no_warning_says_that_deny_file_resets_a_balancer_or_an_exception() {
    let private = list("10.0.0.0/8");
    let warnings =
        |lines: &str| problems(&file(&(setting("deny_file", &private) + lines), "")).concat();
    assert_eq!(warnings("accept_proxy_from = '10.0.0.5'"), "");
    assert_eq!(
        warnings("allow = '10.1.0.0/16'\ndeny_file_except = '10.1.2.0/24'"),
        ""
    );
    assert!(warnings("allow = '10.1.0.0/16'").contains("no client is served"));
}

#[test]
fn bits_beyond_a_very_short_prefix_are_a_cut_line() {
    for (entry, meant) in [
        ("198.51.100.0/2", Some("192.0.0.0/2")),
        ("198.51.100.0/7", Some("198.0.0.0/7")),
        ("2001:db8::/15", Some("2000::/15")),
        ("198.51.100.0/8", None),
        ("224.0.0.0/3", None),
        ("2001:db8::/16", None),
        ("fc00::/7", None),
    ] {
        let error = ListFile::read(list(entry).path()).err();
        assert_eq!(error.is_some(), meant.is_some(), "{entry}: {error:?}");
        if let Some((error, meant)) = error.zip(meant) {
            let parts = [entry, "bits beyond its prefix", meant];
            assert!(parts.iter().all(|it| error.contains(it)), "{error}");
        }
    }
}

#[test]
fn a_file_in_another_encoding_is_refused_by_name() {
    let without_mark = Vec::from_iter("192.0.2.1".encode_utf16().flat_map(u16::to_le_bytes));
    let error = ListFile::read(list(without_mark).path()).unwrap_err();
    assert!(
        error.contains("UTF-16 without a byte-order mark"),
        "{error}"
    );
}

#[test]
fn a_relative_path_is_refused_even_if_the_file_exists() {
    let error = only_error("deny_file = 'Cargo.toml'");
    assert!(error.contains("expected an absolute path"), "{error}");
}

#[test]
fn a_setting_takes_up_to_16_files() {
    let lists = Vec::from_iter((1..=17).map(|it| list(format!("192.0.2.{it}"))));
    let lists = Vec::from_iter(&lists);
    let config = valid(&(file("", "") + &service(1, &deny_files(&lists[..16]))));
    assert_eq!(denied(&config, 1).len(), 16);
    assert!(only_error(&deny_files(&lists)).contains("(at most 16)"));
}

#[test]
fn a_reload_compares_files_by_path() {
    let (published, own) = (&list("::1"), &list("::2\n::3"));
    let config = |lists: &[_]| valid(&(file(&deny_files(lists), "") + &service(1, "")));
    let [one, both, swapped] =
        [&[published][..], &[own, published], &[published, own, own]].map(config);
    let shown =
        |old, new| Vec::from_iter(changes(old, new).changed.iter().map(ToString::to_string));
    let own = format!("{} (2 networks)", own.path().display());
    assert_eq!(shown(&one, &both), [format!("deny_file: added {own}")]);
    assert_eq!(shown(&both, &swapped), [""; 0]);
    assert_eq!(shown(&swapped, &one), [format!("deny_file: removed {own}")]);
}

#[test]
fn reading_the_lists_again_reports_every_bad_file() {
    let [allowed, blocked, own] = ["::1", "::2", "::3"].map(list);
    let top = setting("allow_file", &allowed) + &deny_files(&[&blocked, &own]);
    let config = valid(&file(&top, ""));
    for (list, content) in [(&allowed, ""), (&blocked, "?"), (&own, "")] {
        std::fs::write(list, content).unwrap();
    }
    let errors = config.read_lists_again().unwrap_err().concat();
    let is_named = |list: &NamedTempFile| errors.contains(list.path().to_str().unwrap());
    assert_eq!(
        [&allowed, &blocked, &own].map(is_named),
        [true, true, false]
    );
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
fn a_file_that_is_too_large_or_no_list_is_not_read_to_its_end() {
    let large = list("");
    large.as_file().set_len((64 << 20) + 1).unwrap();
    let error = ListFile::read(large.path()).unwrap_err();
    assert!(error.contains("is larger than 64 MiB"), "{error}");
    let error = ListFile::read(list("?\n".repeat(2_000)).path()).unwrap_err();
    assert!(error.contains("has at least 1000 lines without"), "{error}");
}

#[test]
#[ignore = "takes long"]
fn each_file_may_have_a_million_networks_and_the_sum_has_no_limit() {
    let line = |at: u32| format!("{}\n", Ipv4Addr::from((20 << 24) + at));
    let lines = String::from_iter((0..1_000_000).map(line));
    let (full, own) = (list(lines.clone() + "20.0.0.1"), list("21.0.0.1"));
    let top = deny_files(&[&full, &own]) + "deny = '22.0.0.1'";
    let config = valid(&file(&top, ""));
    assert_eq!(config.top_level().deny_file[0].content().count, 1_000_000);
    let error = ListFile::read(list(lines + "21.0.0.1").path()).unwrap_err();
    assert!(error.contains("more than 1000000 networks"), "{error}");
}
