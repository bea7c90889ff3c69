//! Looks up host names with the system's resolver (`getaddrinfo`).

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use dns_lookup::{AddrInfoHints, LookupErrorKind, getaddrinfo};

/// Returns the addresses of a host name, in the system's order of preference. Fails with
/// [`ErrorKind::NotFound`] if the name has no address.
///
/// `getaddrinfo` reports no error if only one of its A and AAAA queries was answered. So if an IP
/// family that occurs in `before` is missing from the result, that family is queried separately. If
/// that query fails, the family's addresses from `before` are kept.
pub(super) fn look_up(host: &str, before: &[IpAddr]) -> io::Result<Vec<IpAddr>> {
    let mut found = ask(host, libc::AF_UNSPEC)?;
    for (family, is_ipv4) in [(libc::AF_INET, true), (libc::AF_INET6, false)] {
        let has_family = |ip: &IpAddr| ip.is_ipv4() == is_ipv4;
        if before.iter().any(has_family) && !found.iter().any(has_family) {
            match ask(host, family) {
                Ok(more) => found.extend(more),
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

fn ask(host: &str, family: i32) -> io::Result<Vec<IpAddr>> {
    let hints = AddrInfoHints {
        address: family,
        socktype: libc::SOCK_STREAM,
        ..AddrInfoHints::default()
    };
    match getaddrinfo(Some(host), None, Some(hints)) {
        Ok(found) => Ok(found.flatten().map(|it| it.sockaddr.ip()).collect()),
        Err(error)
            if matches!(
                error.kind(),
                LookupErrorKind::NoName | LookupErrorKind::NoData
            ) =>
        {
            Ok(Vec::new())
        }
        Err(error) => Err(io::Error::other(io::Error::from(error))),
    }
}
