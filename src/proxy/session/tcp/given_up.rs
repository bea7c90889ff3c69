//! Detects a client that *gives up*: it waits in vain for a group, a slot or a server, and then resets.
//!
//! Such a client's request must not be forwarded. It could overtake the client's next request, and
//! a server would work on it outside its group's `max_connections`. But a sender that wants no answer
//! may reset too, right after its last byte, and its message must arrive.

use std::time::Duration;

use super::Tcp;
use crate::net::sys;
use crate::proxy::session::failure::MIN_WAIT;
use crate::proxy::session::{Session, State};
use crate::proxy::worker::Context;

impl Session<Tcp> {
    /// Returns whether the client has given up. Call this only at the event that first reports a
    /// reset, because the kernel does not record when the reset arrived.
    pub(super) fn has_just_given_up(&self, cx: &Context) -> bool {
        let client = &self.transport.client;
        let since_last_byte =
            |it: libc::tcp_info| Duration::from_millis(it.tcpi_last_data_recv.into());
        client.is_cut()
            && !matches!(self.state, State::Own(_))
            && cx.now >= self.accepted + MIN_WAIT
            // After a pause, the reset may be much older than its event.
            && !cx.was_paused_within(MIN_WAIT)
            && sys::tcp_info(&client.socket).is_ok_and(|it| since_last_byte(it) >= MIN_WAIT)
    }
}
