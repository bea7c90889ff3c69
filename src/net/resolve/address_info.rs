//! Calls `getaddrinfo`. The standard library cannot do that here: it gives neither the canonical name
//! nor the error code.

use std::ffi::{CStr, CString, c_int};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::ptr;

/// The answer of the system's resolver for one host name. It is empty if the name has no address.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AddressInfo {
    /// The addresses, in the system's order of preference.
    pub addresses: Vec<IpAddr>,
    /// The fully qualified name, as `hostname --fqdn` shows it. Bytes that are not UTF-8 are replaced,
    /// because `/etc/hosts` may have any encoding.
    pub canonical_name: Option<String>,
}

impl AddressInfo {
    /// Asks the system's resolver about `host`, which may block for long.
    pub fn of(host: &str) -> io::Result<AddressInfo> {
        let host = CString::new(host)?;
        // SAFETY: an all-zero `addrinfo` is valid: its pointers are null, and no flags are set.
        let mut hints: libc::addrinfo = unsafe { std::mem::zeroed() };
        (hints.ai_flags, hints.ai_socktype) = (libc::AI_CANONNAME, libc::SOCK_STREAM);
        let mut list = ptr::null_mut();
        // SAFETY: `host` ends with a zero byte, and all arguments outlive the call.
        match unsafe { libc::getaddrinfo(host.as_ptr(), ptr::null(), &hints, &raw mut list) } {
            0 => {}
            libc::EAI_NONAME | libc::EAI_NODATA => return Ok(AddressInfo::default()),
            code => return Err(error_of(code)),
        }
        // SAFETY: `getaddrinfo` has returned the list, which is not used after it is freed.
        unsafe {
            let info = AddressInfo::copied_from(list);
            libc::freeaddrinfo(list);
            Ok(info)
        }
    }

    /// # Safety
    /// `next` must be a list that `getaddrinfo` has returned, and that is not freed yet.
    unsafe fn copied_from(mut next: *const libc::addrinfo) -> AddressInfo {
        let mut info = AddressInfo::default();
        // SAFETY: `ai_next` is null or leads to an entry. In each entry, `ai_canonname` is null or ends
        // with a zero byte, and `ai_addr` points to a socket address of the family `ai_family`.
        unsafe {
            while let Some(entry) = next.as_ref() {
                if !entry.ai_canonname.is_null() {
                    let name = CStr::from_ptr(entry.ai_canonname).to_string_lossy();
                    info.canonical_name.get_or_insert(name.into_owned());
                }
                match entry.ai_family {
                    libc::AF_INET => {
                        let socket = entry.ai_addr.cast::<libc::sockaddr_in>().read_unaligned();
                        let ip = Ipv4Addr::from(socket.sin_addr.s_addr.to_ne_bytes());
                        info.addresses.push(ip.into());
                    }
                    libc::AF_INET6 => {
                        let socket = entry.ai_addr.cast::<libc::sockaddr_in6>().read_unaligned();
                        info.addresses.push(socket.sin6_addr.s6_addr.into());
                    }
                    _ => {}
                }
                next = entry.ai_next;
            }
        }
        info
    }
}

/// Converts an error code of `getaddrinfo`. The error never has the kind `NotFound`, which callers
/// reserve for a name without addresses.
fn error_of(code: c_int) -> io::Error {
    if code == libc::EAI_SYSTEM {
        return io::Error::other(io::Error::last_os_error());
    }
    // SAFETY: for every code, `gai_strerror` returns a static text that ends with a zero byte.
    let text = unsafe { CStr::from_ptr(libc::gai_strerror(code)) }.to_string_lossy();
    io::Error::other(format!("failed to lookup address information: {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The canonical name of an IP address is the address itself, so this test needs no DNS server.
    #[test]
    fn the_resolver_gives_the_addresses_and_the_full_name() {
        for ip in ["192.0.2.1", "2001:db8::1"] {
            let expected = AddressInfo {
                addresses: vec![ip.parse().unwrap()],
                canonical_name: Some(ip.to_owned()),
            };
            assert_eq!(AddressInfo::of(ip).unwrap(), expected);
        }
        assert!(AddressInfo::of("a\0b").is_err());
    }
}
