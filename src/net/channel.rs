//! Messages between two processes, with descriptors and raw bytes attached.
//!
//! A frame starts with three little-endian `u32`: the length of the JSON, the number of attached
//! bytes, and the number of attached descriptors. The JSON and the attached bytes follow. The
//! descriptors are sent with the frame's first byte (SCM_RIGHTS, unix(7)).
//!
//! The frame format must never change, because different versions use it during an upgrade.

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

/// Maximum number of file descriptors in one message (the kernel's SCM_MAX_FD).
pub const MAX_DESCRIPTORS: usize = 253;
/// Size limit for a message's JSON, and separately for its attached bytes.
const MAX_BYTES: usize = 256 << 20;
const HEAD_BYTES: usize = 12;
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS));

/// The index of a file descriptor attached to a message. The message's JSON contains this index in
/// place of the descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor(usize);

/// The start and end of a range within a message's attached bytes. The message's JSON contains this
/// range in place of the bytes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ByteRange(usize, usize);

/// The file descriptors and raw bytes to attach to an outgoing message.
#[derive(Debug, Default)]
pub struct Outgoing<'a> {
    descriptors: Vec<BorrowedFd<'a>>,
    bytes: Vec<u8>,
}

impl<'a> Outgoing<'a> {
    /// Attaches a file descriptor, and returns the index to put into the message. The descriptor
    /// stays open in the sending process.
    pub fn descriptor(&mut self, descriptor: &'a impl AsFd) -> Descriptor {
        self.descriptors.push(descriptor.as_fd());
        Descriptor(self.descriptors.len() - 1)
    }

    /// Attaches a copy of `bytes`, and returns the range to put into the message.
    pub fn bytes(&mut self, bytes: &[u8]) -> ByteRange {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        ByteRange(start, self.bytes.len())
    }

    /// Returns the attached file descriptor with this index.
    pub(crate) fn descriptor_at(&self, Descriptor(at): Descriptor) -> BorrowedFd<'a> {
        self.descriptors[at]
    }

    /// Returns the attached bytes in this range.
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

/// The file descriptors and raw bytes that were attached to a received message.
#[derive(Debug)]
pub struct Incoming {
    descriptors: Vec<Option<OwnedFd>>,
    bytes: Vec<u8>,
}

impl Incoming {
    /// Creates attachments that have only bytes, for a message from another machine. File
    /// descriptors cannot be sent between machines, so the receiver recreates the sockets and adds
    /// them with [`Incoming::put`].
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

    /// Borrows an attached file descriptor. Returns `None` if it is missing or was already taken.
    pub(crate) fn borrow(&self, Descriptor(at): Descriptor) -> Option<&OwnedFd> {
        self.descriptors.get(at)?.as_ref()
    }

    /// Takes ownership of an attached file descriptor. Fails if it is missing or was already taken.
    pub fn descriptor(&mut self, Descriptor(at): Descriptor) -> io::Result<OwnedFd> {
        let descriptor = self.descriptors.get_mut(at).and_then(Option::take);
        descriptor.ok_or_else(|| invalid("a message names a descriptor that it does not have"))
    }

    /// Returns the attached bytes in this range. Fails if the range is out of bounds.
    pub fn bytes(&self, ByteRange(start, end): ByteRange) -> io::Result<&[u8]> {
        let bytes = self.bytes.get(start..end);
        bytes.ok_or_else(|| invalid("a message names bytes that it does not have"))
    }

    /// Returns the attached file descriptors that were not taken yet, and all attached bytes.
    pub fn into_parts(self) -> (Vec<OwnedFd>, Vec<u8>) {
        (self.descriptors.into_iter().flatten().collect(), self.bytes)
    }
}

/// One end of a Unix socket over which two processes exchange JSON messages and file descriptors.
#[derive(Debug)]
pub struct Channel(UnixStream);

impl From<UnixStream> for Channel {
    fn from(stream: UnixStream) -> Channel {
        Channel(stream)
    }
}

impl Channel {
    /// Makes sending and receiving fail with `WouldBlock` after `timeout` without progress.
    pub fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.0.set_read_timeout(Some(timeout))?;
        self.0.set_write_timeout(Some(timeout))
    }

    /// Sends a message without attachments.
    pub fn send(&self, message: &impl Serialize) -> io::Result<()> {
        self.send_with(message, &Outgoing::default())
    }

    /// Sends a message with attached descriptors and bytes. Only one thread at a time may send.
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
            // Report EMFILE: the kernel drops descriptors that exceed this process's limit.
            return Err(io::Error::from_raw_os_error(libc::EMFILE));
        }
        let (json, bytes) = (read(&self.0, json)?, read(&self.0, bytes)?);
        let message = serde_json::from_slice(&json).map_err(invalid)?;
        Ok((message, Incoming { descriptors, bytes }))
    }
}

/// Writes a message and its attached bytes to any stream, as one frame without file descriptors.
pub(crate) fn write_frame(
    to: &mut impl Write,
    message: &impl Serialize,
    bytes: &[u8],
) -> io::Result<()> {
    let (head, json) = encode(message, bytes, 0)?;
    to.write_all(&[head, json].concat())?;
    to.write_all(bytes)
}

/// Reads a frame that `write_frame` wrote. Returns the message and its attached bytes.
pub(crate) fn read_frame<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<(T, Vec<u8>)> {
    let mut head = [0; HEAD_BYTES];
    from.read_exact(&mut head)?;
    let [json, bytes, _] = lengths_in(head)?;
    let message = serde_json::from_slice(&read(&mut *from, json)?).map_err(invalid)?;
    Ok((message, read(from, bytes)?))
}

/// Serialises a message. Returns the frame's header, which has the three lengths, and the JSON.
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
    (json.max(bytes) <= MAX_BYTES && descriptors <= MAX_DESCRIPTORS)
        .ok_or_else(|| invalid("a message is too large"))
}

/// Creates the `InvalidData` error for a malformed or unexpected message.
pub fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.to_string())
}

/// Returns whether the error means that the other process has closed its end of the channel.
pub fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
    )
}
