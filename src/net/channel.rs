//! Messages between two processes, with descriptors and raw bytes attached.
//!
//! A frame is three little-endian `u32` (bytes of JSON, attached bytes, attached descriptors), the
//! JSON, and the attached bytes. The descriptors travel with its first byte (SCM_RIGHTS, unix(7)).
//! Programs of different versions talk this way during an upgrade, so the frame never changes.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The most descriptors in one message (the kernel's SCM_MAX_FD).
pub const MAX_DESCRIPTORS: usize = 253;
/// The most bytes of JSON in one message, and the most attached bytes.
const MAX_BYTES: usize = 256 << 20;
const HEAD_BYTES: usize = 12;
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS));

/// Stands in a message for one of its descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor(usize);

/// Stands in a message for some of its attached bytes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ByteRange(usize, usize);

/// What is sent with a message.
#[derive(Debug, Default)]
pub struct Outgoing<'a> {
    descriptors: Vec<BorrowedFd<'a>>,
    bytes: Vec<u8>,
}

impl<'a> Outgoing<'a> {
    /// Attaches a descriptor. The sender keeps its own.
    pub fn descriptor(&mut self, descriptor: &'a impl AsFd) -> Descriptor {
        self.descriptors.push(descriptor.as_fd());
        Descriptor(self.descriptors.len() - 1)
    }

    /// Attaches bytes.
    pub fn bytes(&mut self, bytes: &[u8]) -> ByteRange {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        ByteRange(start, self.bytes.len())
    }

    /// A descriptor that was attached.
    pub(crate) fn descriptor_at(&self, Descriptor(at): Descriptor) -> BorrowedFd<'a> {
        self.descriptors[at]
    }

    /// Bytes that were attached.
    pub(crate) fn bytes_at(&self, ByteRange(start, end): ByteRange) -> &[u8] {
        &self.bytes[start..end]
    }

    pub(crate) fn byte_count(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// What was received with a message.
#[derive(Debug)]
pub struct Incoming {
    descriptors: Vec<Option<OwnedFd>>,
    bytes: Vec<u8>,
}

impl Incoming {
    /// Bytes whose descriptors are made by the receiver, and [put in](Incoming::put).
    pub(crate) fn of_bytes(bytes: Vec<u8>) -> Incoming {
        let descriptors = Vec::new();
        Incoming { descriptors, bytes }
    }

    pub(crate) fn put(
        &mut self,
        Descriptor(at): Descriptor,
        descriptor: OwnedFd,
    ) -> io::Result<()> {
        check([0, 0, at])?;
        let length = self.descriptors.len().max(at + 1);
        self.descriptors.resize_with(length, || None);
        self.descriptors[at] = Some(descriptor);
        Ok(())
    }

    /// A descriptor that was not taken out.
    pub(crate) fn borrow(&self, Descriptor(at): Descriptor) -> Option<&OwnedFd> {
        self.descriptors.get(at)?.as_ref()
    }

    /// Takes a descriptor out.
    pub fn descriptor(&mut self, Descriptor(at): Descriptor) -> io::Result<OwnedFd> {
        let descriptor = self.descriptors.get_mut(at).and_then(Option::take);
        descriptor.ok_or_else(|| invalid("a message names a descriptor that it does not have"))
    }

    /// Some of the bytes.
    pub fn bytes(&self, ByteRange(start, end): ByteRange) -> io::Result<&[u8]> {
        let bytes = self.bytes.get(start..end);
        bytes.ok_or_else(|| invalid("a message names bytes that it does not have"))
    }

    /// All descriptors that were not taken out, and all bytes.
    pub fn into_parts(self) -> (Vec<OwnedFd>, Vec<u8>) {
        (self.descriptors.into_iter().flatten().collect(), self.bytes)
    }
}

/// One end of a channel.
#[derive(Debug)]
pub struct Channel(UnixStream);

impl From<UnixStream> for Channel {
    fn from(stream: UnixStream) -> Channel {
        Channel(stream)
    }
}

impl Channel {
    /// Makes a call fail with `WouldBlock` if it makes no progress for this long.
    pub fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.0.set_read_timeout(Some(timeout))?;
        self.0.set_write_timeout(Some(timeout))
    }

    /// Sends a message without attachments.
    pub fn send(&self, message: &impl Serialize) -> io::Result<()> {
        self.send_with(message, &Outgoing::default())
    }

    /// Sends a message. Only one thread at a time may do this.
    pub fn send_with(&self, message: &impl Serialize, attached: &Outgoing<'_>) -> io::Result<()> {
        let (head, json) = encode(message, &attached.bytes, attached.descriptors.len())?;
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&attached.descriptors));
        let parts = [&head, &json, &attached.bytes].map(|part| IoSlice::new(part));
        let mut sent =
            retry_on_intr(|| sendmsg(&self.0, &parts, &mut control, SendFlags::NOSIGNAL))?;
        for part in &parts {
            let done = sent.min(part.len());
            sent -= done;
            (&self.0).write_all(&part[done..])?;
        }
        Ok(())
    }

    /// Waits for the next message.
    pub fn receive<T: DeserializeOwned>(&self) -> io::Result<(T, Incoming)> {
        let mut head = [0; HEAD_BYTES];
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let first = retry_on_intr(|| {
            let parts = &mut [IoSliceMut::new(&mut head)];
            recvmsg(&self.0, parts, &mut control, RecvFlags::CMSG_CLOEXEC)
        })?;
        let mut descriptors = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(received) = message {
                descriptors.extend(received.map(Some));
            }
        }
        (&self.0).read_exact(&mut head[first.bytes..])?;
        let [json, bytes, expected] = lengths_in(head)?;
        if descriptors.len() < expected {
            // The kernel drops those that exceed this process's limit.
            return Err(io::Error::from_raw_os_error(libc::EMFILE));
        }
        let (json, bytes) = (read(&self.0, json)?, read(&self.0, bytes)?);
        let message = serde_json::from_slice(&json).map_err(invalid)?;
        Ok((message, Incoming { descriptors, bytes }))
    }
}

/// Writes a frame without descriptors to any stream.
pub(crate) fn write_frame(
    to: &mut impl Write,
    message: &impl Serialize,
    bytes: &[u8],
) -> io::Result<()> {
    let (head, json) = encode(message, bytes, 0)?;
    to.write_all(&[head, json].concat())?;
    to.write_all(bytes)
}

/// Reads such a frame.
pub(crate) fn read_frame<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<(T, Vec<u8>)> {
    let mut head = [0; HEAD_BYTES];
    from.read_exact(&mut head)?;
    let [json, bytes, _] = lengths_in(head)?;
    let message = serde_json::from_slice(&read(&mut *from, json)?).map_err(invalid)?;
    Ok((message, read(from, bytes)?))
}

/// The head of a frame, and its JSON.
fn encode(
    message: &impl Serialize,
    bytes: &[u8],
    descriptors: usize,
) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let json = serde_json::to_vec(message)?;
    let lengths = [json.len(), bytes.len(), descriptors];
    check(lengths)?;
    Ok((
        lengths.map(|length| (length as u32).to_le_bytes()).concat(),
        json,
    ))
}

fn lengths_in(head: [u8; HEAD_BYTES]) -> io::Result<[usize; 3]> {
    let (numbers, _) = head.as_chunks();
    let lengths = [0, 1, 2].map(|at| u32::from_le_bytes(numbers[at]) as usize);
    check(lengths).map(|()| lengths)
}

fn read(mut from: impl Read, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn check([json, bytes, descriptors]: [usize; 3]) -> io::Result<()> {
    match json.max(bytes) <= MAX_BYTES && descriptors <= MAX_DESCRIPTORS {
        true => Ok(()),
        false => Err(invalid("a message is too large")),
    }
}

/// The error for a message that makes no sense.
pub fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.to_string())
}

/// Whether the error means that the other end is closed.
pub fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
    )
}
