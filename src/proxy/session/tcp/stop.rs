//! Leaves finished streams to the kernel when a stop closes their connections. The kernel keeps
//! delivering for about five minutes after the process has ended.

use super::{SIDES, Stage, Tcp};
use crate::proxy::session::{Session, Side, State, Step};
use crate::proxy::sockets::direction::Flow;
use crate::proxy::worker::Context;

impl Session<Tcp> {
    /// Writes the rest of each finished stream into its receiver's socket, as far as it fits.
    pub(in crate::proxy) fn write_finished_streams(&mut self, cx: &mut Context) -> Step {
        for receiver in SIDES {
            if self.has_fin_from(receiver.other()) {
                self.write_rest_to(cx, receiver)?;
            }
        }
        Ok(())
    }

    fn write_rest_to(&mut self, cx: &mut Context, receiver: Side) -> Step {
        if let Some(stream) = self.stream_mut(receiver) {
            stream.lift_send_limit();
        }
        while let State::Own(Stage::Relaying(relay)) = &mut self.state {
            // Serve this direction first, because the opposite one could use up the turn's budget.
            relay.to_client_first = receiver == Side::Client;
            let before = self.transport.direction_to(receiver).bytes;
            self.relay(cx)?;
            if self.transport.direction_to(receiver).bytes == before {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether the other side has finished its stream, and the socket of `receiver` has taken
    /// all of its bytes. Returns `false` if that stream was empty: a reset then costs `receiver` no
    /// bytes, and shows that the data which `receiver` is sending will not arrive.
    pub(super) fn has_written_all_to(&self, receiver: Side) -> bool {
        let direction = match receiver {
            Side::Client => &self.transport.to_client,
            Side::Target => &self.transport.to_target,
        };
        direction.flow == Flow::Ended && direction.bytes > 0 && self.has_fin_from(receiver.other())
    }
}
