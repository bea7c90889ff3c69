//! Socket options that socket2 and rustix lack.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use libc::c_int;

/// Sets a socket option whose value is an `int`.
pub fn set_int(socket: impl AsFd, level: c_int, option: c_int, value: c_int) -> io::Result<()> {
    let (socket, length) = (socket.as_fd(), size_of_val(&value) as libc::socklen_t);
    let pointer = (&raw const value).cast();
    // SAFETY: the value lives for the call, and the kernel only reads it.
    if unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, pointer, length) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
