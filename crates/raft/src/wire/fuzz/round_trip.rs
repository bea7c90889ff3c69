//! A fuzz check that any message is unchanged after encoding and decoding, and that decoding a
//! corrupted copy does not panic.

use bytes::Bytes;

use super::Source;
use crate::bootstrap;
use crate::ids::Term;
use crate::message::Message;
use crate::wire::frame::{AllowedFrames, FrameReader, FrameType, put_frame};
use crate::wire::hello::Hello;
use crate::wire::proposal::{ProposalReply, ProposalRequest};
use crate::wire::rejection::Rejection;
use crate::wire::{message, proposal};

/// A generated value of any kind that a frame can carry.
enum Content {
    Message(Term, Message),
    Bootstrap(bootstrap::Message),
    Proposals(Vec<ProposalRequest>),
    Replies(Vec<ProposalReply>),
    Hello(Hello),
    Rejected(Rejection),
}

/// Generates a frame's content from `bytes`, and checks that it is unchanged after encoding and
/// decoding. Then decodes a corrupted copy of the frame.
pub(super) fn run(bytes: &[u8]) {
    let mut source = Source::new(bytes);
    let (which, piece, at, flip) = (source.byte(), source.byte(), source.short(), source.byte());
    let content = Content::generate(which, &mut source);
    let mut frame = Vec::new();
    content.put(&mut frame);
    content.check(&frame);
    let at = usize::from(at) % frame.len();
    match flip {
        // Overwrite a run of bytes with 0xff, so that any string in that run becomes invalid UTF-8.
        0 => {
            let end = frame.len().min(at + usize::from(piece));
            frame[at..end].fill(0xff);
        }
        _ => frame[at] ^= flip,
    }
    super::decode_frames(content.allowed(), &frame, usize::from(piece) + 1);
}

impl Content {
    fn generate(which: u8, source: &mut Source<'_>) -> Content {
        match which % 8 {
            0 => Content::Bootstrap(source.bootstrap_message()),
            1 => Content::Proposals(source.list(Source::request)),
            2 => Content::Replies(source.list(Source::reply)),
            3 => Content::Hello(source.hello()),
            4 => Content::Rejected(source.rejection()),
            _ => {
                let (term, message) = source.message();
                Content::Message(term, message)
            }
        }
    }

    fn allowed(&self) -> AllowedFrames {
        match self {
            Content::Message(..) | Content::Bootstrap(_) => AllowedFrames::Messages,
            Content::Proposals(_) => AllowedFrames::Proposals,
            Content::Replies(_) => AllowedFrames::Replies,
            Content::Hello(_) | Content::Rejected(_) => AllowedFrames::Handshake,
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        let put = match self {
            Content::Message(term, message) => message::put(out, *term, message),
            Content::Bootstrap(message) => put_frame(out, FrameType::Bootstrap, |out| {
                out.extend(message.encode())
            }),
            Content::Proposals(requests) => proposal::put_requests(out, requests),
            Content::Replies(replies) => proposal::put_replies(out, replies),
            Content::Hello(hello) => put_frame(out, FrameType::Hello, |out| hello.put(out)),
            Content::Rejected(why) => put_frame(out, FrameType::Rejected, |out| why.put(out)),
        };
        put.expect("it is far below the limit");
    }

    /// Asserts that decoding `frame` yields exactly this content.
    fn check(&self, frame: &[u8]) {
        const SAME: &str = "encoded and decoded";
        let mut reader = FrameReader::new(self.allowed());
        reader.feed(frame);
        let frame = reader.next_frame().expect("a frame").expect("all of it");
        assert_eq!(reader.buffered_bytes(), 0, "one frame and no more");
        let mut body: Bytes = frame.body;
        match self {
            Content::Message(term, message) => {
                let decoded = message::get(frame.frame_type, body);
                assert_eq!(decoded, Ok((*term, message.clone())), "{SAME}");
            }
            Content::Bootstrap(message) => {
                let decoded = bootstrap::Message::decode(body);
                assert_eq!(decoded.as_ref(), Ok(message), "{SAME}");
            }
            Content::Proposals(requests) => {
                let decoded = proposal::get_requests(body);
                assert_eq!(decoded.as_ref(), Ok(requests), "{SAME}");
            }
            Content::Replies(replies) => {
                assert_eq!(proposal::get_replies(body).as_ref(), Ok(replies), "{SAME}");
            }
            Content::Hello(hello) => assert_eq!(Hello::get(body).as_ref(), Ok(hello), "{SAME}"),
            Content::Rejected(why) => {
                assert_eq!(Rejection::get(&mut body).as_ref(), Ok(why), "{SAME}");
                assert!(body.is_empty(), "{SAME}");
            }
        }
    }
}
