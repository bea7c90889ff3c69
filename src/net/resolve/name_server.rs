//! Asks DNS itself about one name, with the C library's resolver.
//!
//! `getaddrinfo` reports only the result of the last source or search domain that it has tried. So
//! a DNS outage looks like "no such name" if `myhostname` follows `dns` in `/etc/nsswitch.conf`, or
//! if another spelling of the name does not exist.

use std::ffi::{CString, c_char, c_int};
use std::io;

const TYPE_A: c_int = 1;
const TYPE_AAAA: c_int = 28;

unsafe extern "C" {
    /// Defined in `name_server.c`.
    fn tcpffee_has_records(name: *const c_char, record_type: c_int) -> c_int;
}

/// Returns whether DNS has an address of `family` for `full_name`. Uses no search domain. On a host
/// that does not use DNS, returns `false` without a query.
///
/// # Errors
/// Fails unless a name server answers with NOERROR or NXDOMAIN.
pub(super) fn has_address(full_name: &str, family: i32) -> io::Result<bool> {
    if !uses_dns(&std::fs::read_to_string("/etc/nsswitch.conf").unwrap_or_default()) {
        return Ok(false);
    }
    let name = CString::new(full_name)?;
    let record_type = if family == libc::AF_INET {
        TYPE_A
    } else {
        TYPE_AAAA
    };
    // SAFETY: `name` ends with a zero byte, and outlives the call. Each thread has its own resolver.
    match unsafe { tcpffee_has_records(name.as_ptr(), record_type) } {
        -1 => Err(io::Error::other("no name server answers")),
        found => Ok(found == 1),
    }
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
