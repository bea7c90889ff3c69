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
    look_up_with(|family| ask(host, family), before)
}

fn look_up_with(
    mut ask: impl FnMut(i32) -> io::Result<Vec<IpAddr>>,
    before: &[IpAddr],
) -> io::Result<Vec<IpAddr>> {
    let mut found = ask(libc::AF_UNSPEC)?;
    for (family, is_ipv4) in [(libc::AF_INET, true), (libc::AF_INET6, false)] {
        let has_family = |ip: &IpAddr| ip.is_ipv4() == is_ipv4;
        if before.iter().any(has_family) && !found.iter().any(has_family) {
            match ask(family) {
                Ok(addresses) if addresses.is_empty() => {}
                // These addresses may be another host's: asked for one family, glibc goes on to the
                // next source or search domain. Or the first answer was incomplete, so ask again.
                Ok(_) => found.extend(ask(libc::AF_UNSPEC)?.into_iter().filter(has_family)),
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
        for (case, ipv6_alone, second_answer, expected) in [
            ("record removed", Some(""), new, new),
            ("pinned in /etc/hosts", Some("fd00::1"), new, new),
            ("later search domain", Some("fd00::2"), new, new),
            ("one answer lost", Some("fd00::1"), both, both),
            ("AAAA queries fail", None, new, both),
        ] {
            let mut answers = [new, second_answer].into_iter();
            let ask = |family| match family {
                libc::AF_UNSPEC => Ok(ips(answers.next().unwrap())),
                _ => ipv6_alone.map(ips).ok_or(ErrorKind::TimedOut.into()),
            };
            let found = look_up_with(ask, &ips("10.0.0.1 fd00::1"));
            assert_eq!(found.unwrap(), ips(expected), "{case}");
        }
    }
}
