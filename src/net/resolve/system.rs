//! Looks up host names with the system's resolver (`getaddrinfo`).
//!
//! For an alias, or after a restart, a failing search domain can hide that a name was removed, or
//! make it look removed. Only six search domains are tested, so a seventh hides an outage.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;

use super::{AddressInfo, ResolvedName, name_server};

/// Returns the addresses of a host name, in the system's order of preference. Fails with
/// [`ErrorKind::NotFound`] if the name has no address.
///
/// `getaddrinfo` hides some failures, as when only one of its A and AAAA queries was answered. So
/// if an IP family that occurs in `before` is missing from the result, DNS itself is asked for that
/// family. If that query fails, the family's addresses from `before` are kept.
pub(super) fn look_up(name: &ResolvedName, before: &[IpAddr]) -> io::Result<Vec<IpAddr>> {
    let addresses = || {
        let found = AddressInfo::of(&name.host)?;
        if let Some(full_name) = found.canonical_name {
            name.full_name.store(Some(Arc::new(full_name)));
        }
        Ok(found.addresses)
    };
    let dns_has = |family| {
        let full_name = name.full_name.load_full();
        name_server::has_address(&name.host, full_name.as_deref().map(String::as_str), family)
    };
    let was_found_as_itself = || {
        let full_name = name.full_name.load_full();
        full_name.is_some_and(|it| name_server::is_spelling_of(&name.host, &it))
    };
    look_up_with(addresses, dns_has, was_found_as_itself, before)
}

fn look_up_with(
    mut addresses: impl FnMut() -> io::Result<Vec<IpAddr>>,
    dns_has: impl Fn(i32) -> io::Result<bool>,
    was_found_as_itself: impl Fn() -> bool,
    before: &[IpAddr],
) -> io::Result<Vec<IpAddr>> {
    let mut found = addresses()?;
    for (family, is_ipv4) in [(libc::AF_INET, true), (libc::AF_INET6, false)] {
        let has_family = |ip: &IpAddr| ip.is_ipv4() == is_ipv4;
        if before.iter().any(has_family) && !found.iter().any(has_family) {
            match dns_has(family) {
                Ok(false) => {}
                // Either `/etc/hosts` overrides DNS, or the first answer was incomplete, so ask again.
                Ok(true) => {
                    found.extend(addresses()?.into_iter().filter(has_family));
                    // The C library reports "no such name" if an earlier search domain does not answer.
                    // For an alias, DNS may have only its CNAME record, or only its former target.
                    if found.is_empty() && was_found_as_itself() {
                        let why = "DNS has the name, but the system's resolver does not find it";
                        return Err(io::Error::other(why));
                    }
                }
                Err(error) if found.is_empty() => return Err(error),
                Err(_) => found.extend(before.iter().copied().filter(has_family)),
            }
        }
    }
    not_empty(found)
}

pub(super) fn not_empty(found: Vec<IpAddr>) -> io::Result<Vec<IpAddr>> {
    if found.is_empty() {
        return Err(io::Error::new(
            ErrorKind::NotFound,
            "the name has no address",
        ));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_for_one_family_adds_no_address() {
        let ips = |text: &str| -> Vec<IpAddr> {
            text.split_whitespace()
                .map(|it| it.parse().unwrap())
                .collect()
        };
        let (new, both) = ("10.0.0.2", "10.0.0.2 fd00::1");
        for (case, dns_has_ipv6, second_answer, expected) in [
            ("record removed", Some(false), new, new),
            ("pinned in /etc/hosts", Some(true), new, new),
            ("one answer lost", Some(true), both, both),
            ("AAAA queries fail", None, new, both),
        ] {
            let mut answers = [new, second_answer].into_iter();
            let addresses = || Ok(ips(answers.next().unwrap()));
            let dns_has = |_| dns_has_ipv6.ok_or(ErrorKind::TimedOut.into());
            let found = look_up_with(addresses, dns_has, || true, &ips("10.0.0.1 fd00::1"));
            assert_eq!(found.unwrap(), ips(expected), "{case}");
        }
    }

    #[test]
    fn a_name_has_no_address_only_if_dns_agrees() {
        let before = [IpAddr::from([10, 0, 0, 1])];
        for (dns_has, second_answer, expected) in [
            (false, &[][..], Err(ErrorKind::NotFound)),
            (true, &[], Err(ErrorKind::Other)),
            (true, &before, Ok(before.to_vec())),
        ] {
            let mut answers = [&[][..], second_answer].into_iter();
            let addresses = || Ok(answers.next().unwrap().to_vec());
            let found = look_up_with(addresses, |_| Ok(dns_has), || true, &before);
            assert_eq!(found.map_err(|it| it.kind()), expected);
        }
    }

    #[test]
    fn an_alias_that_is_not_found_keeps_its_addresses_only_if_dns_fails() {
        let before = [IpAddr::from([10, 0, 0, 1])];
        for (dns_has, expected) in [
            (Some(true), ErrorKind::NotFound),
            (None, ErrorKind::TimedOut),
        ] {
            let dns_has = |_| dns_has.ok_or(ErrorKind::TimedOut.into());
            let found = look_up_with(|| Ok(Vec::new()), dns_has, || false, &before);
            assert_eq!(found.unwrap_err().kind(), expected);
        }
    }
}
