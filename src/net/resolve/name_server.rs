//! Asks DNS itself about one name, with the C library's resolver.
//!
//! `getaddrinfo` reports only the result of the last source or search domain that it has tried. So
//! a DNS outage looks like "no such name" if `myhostname` follows `dns` in `/etc/nsswitch.conf`, or
//! if another spelling of the name does not exist.

use std::ffi::{CStr, CString, c_char, c_int};
use std::io;

const TYPE_A: c_int = 1;
const TYPE_AAAA: c_int = 28;

unsafe extern "C" {
    /// Defined in `name_server.c`.
    fn tcpffee_has_records(name: *const c_char, record_type: c_int) -> c_int;
    /// Defined in `name_server.c`.
    safe fn tcpffee_search_domain(index: c_int) -> *const c_char;
}

/// Returns whether DNS has an address of `family` for `host`, which was last found as `found_as`.
/// On a host that does not use DNS, returns `false` without a query.
///
/// # Errors
/// Fails unless a name server answers each query with NOERROR or NXDOMAIN.
pub(super) fn has_address(host: &str, found_as: Option<&str>, family: i32) -> io::Result<bool> {
    if !uses_dns(&std::fs::read_to_string("/etc/nsswitch.conf").unwrap_or_default()) {
        return Ok(false);
    }
    let record_type = if family == libc::AF_INET {
        TYPE_A
    } else {
        TYPE_AAAA
    };
    for name in names_to_ask(host, found_as, &search_domains()) {
        let name = CString::new(name)?;
        // SAFETY: `name` ends with a zero byte, and outlives the call. Each thread has its own resolver.
        match unsafe { tcpffee_has_records(name.as_ptr(), record_type) } {
            0 => {}
            1 => return Ok(true),
            _ => return Err(io::Error::other("no name server answers")),
        }
    }
    Ok(false)
}

/// Returns whether `found_as` is `host` itself, with or without a search domain. Otherwise `host` is
/// an alias of `found_as`.
pub(super) fn is_spelling_of(host: &str, found_as: &str) -> bool {
    let spellings = spellings(host, &search_domains());
    spellings.iter().any(|it| is_same_name(it, found_as))
}

/// Returns the spelling of `host` under which it was last found, or else all its spellings and
/// `found_as`. An alias's target is not enough: its name servers may answer while the alias's fail.
fn names_to_ask(host: &str, found_as: Option<&str>, search_domains: &[String]) -> Vec<String> {
    let mut names = spellings(host, search_domains);
    let is_found = |it: &&String| found_as.is_some_and(|name| is_same_name(it, name));
    let found = names.iter().find(is_found).cloned();
    // The C library shows only six search domains, so `found_as` may be in a later one.
    names.extend(found_as.map(str::to_owned));
    found.map_or(names, |it| vec![it])
}

/// Returns the names under which the resolver searches for `host`.
fn spellings(host: &str, search_domains: &[String]) -> Vec<String> {
    let domains = search_domains.iter().filter(|_| !host.ends_with('.'));
    let in_domains = domains.map(|it| format!("{host}.{}", it.trim_matches('.')));
    in_domains.chain([host.to_owned()]).collect()
}

fn is_same_name(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|it| it.trim_end_matches('.'));
    one.eq_ignore_ascii_case(other)
}

fn search_domains() -> Vec<String> {
    let domains = (0..).map(|index| tcpffee_search_domain(index));
    let copy = |domain| {
        // SAFETY: the text ends with a zero byte, and is copied before this thread's resolver changes.
        let domain = unsafe { CStr::from_ptr(domain) };
        domain.to_string_lossy().into_owned()
    };
    domains.take_while(|it| !it.is_null()).map(copy).collect()
}

/// Returns whether this text of `/etc/nsswitch.conf` lets host names come from DNS.
fn uses_dns(nsswitch: &str) -> bool {
    let lines = nsswitch.lines().filter_map(|line| line.split('#').next());
    let mut hosts = lines.filter_map(|line| line.trim_start().strip_prefix("hosts"));
    hosts.next_back().is_none_or(|sources| {
        let mut words = sources.split(|it: char| !it.is_alphanumeric());
        words.any(|word| matches!(word, "dns" | "resolve"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_are_asked_unless_one_of_them_was_found() {
        let domains = ["one.test.", "two"].map(String::from);
        for (host, found_as, expected) in [
            ("db", Some("DB.two"), "db.two"),
            ("db", Some("db"), "db"),
            ("db", None, "db.one.test db.two db"),
            ("db", Some("db.seven"), "db.one.test db.two db db.seven"),
            ("db.test.", Some("db.test"), "db.test."),
            ("db.test.", Some("cloud.test"), "db.test. cloud.test"),
        ] {
            let names = names_to_ask(host, found_as, &domains);
            assert_eq!(names.join(" "), expected, "{found_as:?}");
        }
    }

    #[test]
    fn the_target_of_an_alias_is_no_spelling_of_the_alias() {
        assert!(is_spelling_of("db.test.", "DB.test"));
        assert!(!is_spelling_of("db.test.", "cloud.test"));
        assert!(!is_spelling_of("db.test.", "db.test.cloud.test"));
    }

    #[test]
    fn dns_is_used_unless_the_line_for_hosts_omits_it() {
        for (text, expected) in [
            ("", true),
            ("hosts: files dns myhostname", true),
            ("hosts:\tfiles resolve[!UNAVAIL=return]", true),
            ("# hosts: files\npasswd: files", true),
            ("hosts: files # dns\nnetworks: dns", false),
            ("hosts: files mdns4", false),
        ] {
            assert_eq!(uses_dns(text), expected, "{text}");
        }
    }
}
