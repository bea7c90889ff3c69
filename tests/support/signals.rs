//! The signal settings of the programs that tests start.

use std::ffi::c_int;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{mem, ptr};

use rustix::process::Signal;

/// Signal settings that a proxy can inherit from its parent.
#[derive(Clone, Copy, Debug)]
pub enum Signals {
    Ignored(&'static [Signal]),
    AllBlocked,
}

impl Signals {
    pub(crate) fn apply_to(self, command: &mut Command) {
        // SAFETY: between fork and exec, the closure calls only async-signal-safe functions. All
        // zeros is a valid set of signals.
        unsafe {
            command.pre_exec(move || {
                match self {
                    Signals::Ignored(signals) => {
                        for signal in signals {
                            libc::signal(signal.as_raw(), libc::SIG_IGN);
                        }
                    }
                    Signals::AllBlocked => {
                        let mut all = mem::zeroed();
                        libc::sigfillset(&raw mut all);
                        libc::sigprocmask(libc::SIG_BLOCK, &raw const all, ptr::null_mut());
                    }
                }
                Ok(())
            });
        }
    }
}

/// Unblocks all signals, and gives each ignored signal a handler that does nothing. So this process still
/// ignores the signal, as `nohup` intends, but a program that it starts gets the default action.
pub(crate) fn reset() {
    extern "C" fn do_nothing(_: c_int) {}
    let handler = do_nothing as extern "C" fn(c_int) as libc::sighandler_t;
    // SAFETY: all zeros is a valid action and an empty set. The handler touches nothing.
    unsafe {
        for signal in 1..=libc::SIGSYS {
            let mut action: libc::sigaction = mem::zeroed();
            libc::sigaction(signal, ptr::null(), &raw mut action);
            if action.sa_sigaction == libc::SIG_IGN {
                libc::signal(signal, handler);
            }
        }
        libc::sigprocmask(libc::SIG_SETMASK, &mem::zeroed(), ptr::null_mut());
    }
}
