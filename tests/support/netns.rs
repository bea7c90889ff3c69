//! Network namespaces. They have no names and end with their threads and processes, so nothing is
//! left behind however a test ends.

use std::net::Ipv6Addr;
use std::panic::resume_unwind;
use std::process::Command;

use rustix::thread::UnshareFlags;

use super::eventually;

/// Runs `body` in a new network namespace that has a loopback interface and nothing else. Threads
/// and processes that it starts belong to it too. The test fails if this process may not create
/// namespaces, see [`super::cannot_run`].
pub fn in_new_namespace(body: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| match enter() {
            Ok(()) => body(),
            Err(reason) => super::cannot_run(format_args!("no network namespace: {reason}")),
        });
        if let Err(panic) = thread.join() {
            resume_unwind(panic);
        }
    });
}

fn enter() -> Result<(), String> {
    // SAFETY: only the network namespace is left; the descriptor table stays shared.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }
        .map_err(|error| format!("unshare: {error}"))?;
    ip("link set lo up")
}

/// Runs `ip` with these arguments in the calling thread's namespace.
///
/// After `address add`, waits until an IPv6 address receives packets. The kernel adds the address's
/// local route in the background, even with `nodad`, and drops packets for the address until then.
pub fn ip(words: &str) -> Result<(), String> {
    output_of_ip(words)?;
    if let Some(address) = added_ipv6_address(words) {
        let show_route = format!("-6 route show table local {address}");
        eventually(&format!("{address} has its local route"), || {
            output_of_ip(&show_route).is_ok_and(|route| !route.is_empty())
        });
    }
    Ok(())
}

fn added_ipv6_address(words: &str) -> Option<Ipv6Addr> {
    let arguments = words.strip_prefix("address add ")?;
    arguments.split([' ', '/']).next()?.parse().ok()
}

fn output_of_ip(words: &str) -> Result<Vec<u8>, String> {
    let output = Command::new("ip")
        .args(words.split_whitespace())
        .output()
        .map_err(|error| format!("ip {words}: {error}"))?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(format!(
            "ip {words}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ))
    }
}

/// Sets a parameter of the calling thread's namespace, as in `net.ipv4.ip_local_port_range`.
pub fn sysctl(name: &str, value: &str) {
    let path = format!("/proc/sys/{}", name.replace('.', "/"));
    std::fs::write(&path, value).unwrap_or_else(|error| panic!("{path}: {error}"));
}
