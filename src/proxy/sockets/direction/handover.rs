//! A direction as the new process of an upgrade gets it. A pipe is passed on with its bytes in it.

use std::io;

use serde::{Deserialize, Serialize};

use super::{Buffer, Bytes, Direction, Flow};
use crate::net::channel::{ByteRange, Descriptor, Incoming, Outgoing};
use crate::proxy::limits::buffered_bytes::BufferedBytes;
use crate::proxy::sockets::pipes::{Pipe, PipePool};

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
    /// One that has moved so many bytes, and buffers none.
    pub fn without_buffer(bytes: u64) -> HandedDirection {
        HandedDirection {
            flow: Flow::Open,
            bytes,
            buffer: None,
        }
    }
}

impl Direction {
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
