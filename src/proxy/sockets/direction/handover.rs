//! Serialises one direction of a connection for the new process of an upgrade, and rebuilds it
//! there. A pipe is passed as descriptors, with its bytes still in it.

use std::io;

use serde::{Deserialize, Serialize};

use super::{Buffer, Bytes, Direction, Flow};
use crate::net::channel::{ByteRange, Descriptor, Incoming, Outgoing};
use crate::proxy::limits::buffered_bytes::BufferedBytes;
use crate::proxy::sockets::pipes::{Pipe, PipePool};
use crate::proxy::sockets::repair::Rest;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HandedDirection {
    flow: Flow,
    pub bytes: u64,
    buffer: Option<HandedBuffer>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum HandedBuffer {
    Bytes {
        bytes: ByteRange,
        own: usize,
    },
    Piped {
        read: Descriptor,
        write: Descriptor,
        len: u32,
        capacity: u32,
    },
}

impl HandedDirection {
    /// Returns an open direction that has relayed `bytes` bytes and has nothing buffered.
    pub fn without_buffer(bytes: u64) -> HandedDirection {
        HandedDirection {
            flow: Flow::Open,
            bytes,
            buffer: None,
        }
    }

    /// Adds the bytes that an evacuation cannot copy as part of the sockets to this direction's
    /// buffer. `from` has such bytes of the sender's socket, and `to` has those of the receiver's
    /// socket.
    ///
    /// If the direction had ended but the receiver has not got everything, its flow is set back to
    /// `ending`. The direction must not have a pipe.
    pub fn take_rests(
        &mut self,
        [from, to]: [&Rest; 2],
        ending: Flow,
        attached: &mut Outgoing<'_>,
    ) {
        if !to.unsent.is_empty() || !from.unread.is_empty() {
            let (buffered, own) = match self.buffer {
                Some(HandedBuffer::Bytes { bytes, own }) => (attached.bytes_at(bytes), own),
                _ => (&[][..], 0),
            };
            let all = [&to.unsent, buffered, &from.unread].concat();
            self.buffer = Some(HandedBuffer::Bytes {
                bytes: attached.bytes(&all),
                own: own + to.unsent.len(), // the unsent bytes were counted when first written
            });
        }
        let is_undelivered = !to.unsent.is_empty() || to.is_end_unsent || ending == Flow::Resetting;
        self.flow = match self.flow {
            Flow::Ended if is_undelivered => ending,
            Flow::Open if from.is_closed && from.is_reset => Flow::Resetting,
            Flow::Open if from.is_closed => Flow::Finishing,
            same => same,
        };
    }
}

impl Direction {
    /// Moves the bytes in this direction's pipe into memory, because a pipe cannot be sent to
    /// another machine.
    pub fn empty_pipe(&mut self, pipes: &mut PipePool) -> io::Result<()> {
        let Buffer::Piped(pipe) = &mut self.buffer else {
            return Ok(());
        };
        // A single read returns all bytes that are in a pipe.
        let mut bytes = vec![0; pipe.len as usize];
        pipe.len -= rustix::io::read(&pipe.read, &mut bytes)? as u32;
        let in_memory = Buffer::Bytes(Box::new(Bytes {
            bytes,
            at: 0,
            own: 0,
        }));
        if let Buffer::Piped(pipe) = std::mem::replace(&mut self.buffer, in_memory) {
            pipes.give_back(pipe);
        }
        Ok(())
    }

    pub fn hand_over<'a>(&'a self, attached: &mut Outgoing<'a>) -> HandedDirection {
        let buffer = match &self.buffer {
            Buffer::Empty => None,
            Buffer::Bytes(buffer) => Some(HandedBuffer::Bytes {
                bytes: attached.bytes(self.buffered()),
                own: buffer.own,
            }),
            Buffer::Piped(pipe) => Some(HandedBuffer::Piped {
                read: attached.descriptor(&pipe.read),
                write: attached.descriptor(&pipe.write),
                len: pipe.len,
                capacity: pipe.capacity,
            }),
        };
        HandedDirection {
            flow: self.flow,
            bytes: self.bytes,
            buffer,
        }
    }

    pub fn take_over(
        handed: HandedDirection,
        attached: &mut Incoming,
        pipes: &mut PipePool,
        total: &BufferedBytes,
    ) -> io::Result<Direction> {
        let buffer = match handed.buffer {
            None => Buffer::Empty,
            Some(HandedBuffer::Bytes { bytes, own }) => {
                let bytes = attached.bytes(bytes)?.to_vec();
                Buffer::Bytes(Box::new(Bytes { bytes, at: 0, own }))
            }
            Some(HandedBuffer::Piped {
                read,
                write,
                len,
                capacity,
            }) => {
                let (read, write) = (attached.descriptor(read)?, attached.descriptor(write)?);
                pipes.count_existing();
                Buffer::Piped(Pipe {
                    read,
                    write,
                    len,
                    capacity,
                })
            }
        };
        let mut direction = Direction {
            flow: handed.flow,
            bytes: handed.bytes,
            buffer,
            ..Direction::default()
        };
        direction.count(total);
        Ok(direction)
    }
}
