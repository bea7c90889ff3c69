//! Tests that messages are unchanged after encoding and decoding.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::generated;
use crate::ids::{Index, NodeId, NodeTime, Term};
use crate::membership::{MAX_MEMBERS, Statement};
use crate::message::Message;
use crate::wire::fields::{get_text, put_text};
use crate::wire::frame::{AllowedFrames, Frame, FrameReader, FrameType, HEADER_BYTES};
use crate::wire::hello::Hello;
use crate::wire::message;
use crate::wire::proposal::{self, BATCH_BYTES, ProposalReply, ProposalRequest};
use crate::wire::rejection::Rejection;

/// Decodes `bytes` as a frame, and asserts that no bytes are left over.
fn read_frame(bytes: &[u8], allowed: AllowedFrames) -> Frame {
    let mut reader = FrameReader::new(allowed);
    reader.feed(bytes);
    let frame = reader.next_frame().expect("a frame").expect("all of it");
    assert_eq!(reader.buffered_bytes(), 0, "one frame and no more");
    frame
}

#[test]
fn a_text_is_cut_again_if_replaced_characters_make_it_longer() {
    for byte in [0xff, 0x07] {
        let mut bytes = 64_u16.to_le_bytes().to_vec();
        bytes.extend([byte; 64]);
        let text = get_text(&mut bytes.into(), 64).expect("it is within the limit");
        assert_eq!(text, "\u{fffd}".repeat(64 / 3));
        let mut again = Vec::new();
        put_text(&mut again, &text, 64);
        assert_eq!(get_text(&mut again.into(), 64), Ok(text));
    }
}

#[test]
fn the_statement_of_the_largest_cluster_fits_into_a_heartbeat_reply() {
    let message = Message::HeartbeatReply {
        round: 1,
        stamp: NodeTime(2),
        applied: Index(3),
        statement: Some(Statement {
            peers: (0..MAX_MEMBERS as u64).map(NodeId).collect(),
            version: 1,
        }),
    };
    let mut bytes = Vec::new();
    message::put(&mut bytes, Term(1), &message).expect("it fits");
    let frame = read_frame(&bytes, AllowedFrames::Messages);
    let decoded = message::get(frame.frame_type, frame.body);
    assert_eq!(decoded, Ok((Term(1), message)));
}

proptest! {
    #[test]
    fn messages((term, message) in generated(|source| source.message())) {
        let mut bytes = Vec::new();
        message::put(&mut bytes, term, &message).expect("it fits");
        let frame = read_frame(&bytes, AllowedFrames::Messages);
        prop_assert_eq!(frame.frame_type, message::frame_type(&message));
        prop_assert_eq!(message::get(frame.frame_type, frame.body), Ok((term, message)));
    }

    #[test]
    fn a_message_that_is_cut_short_or_too_long_is_an_error(
        (term, message) in generated(|source| source.message()),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut bytes = Vec::new();
        message::put(&mut bytes, term, &message).expect("it fits");
        let body = Bytes::from(bytes).slice(HEADER_BYTES..);
        let frame_type = message::frame_type(&message);
        // Skip snapshot chunks: their data extends to the end of the frame, so a shorter or longer
        // body can still be valid.
        if frame_type != FrameType::SnapshotChunk {
            let cut = body.slice(..cut.index(body.len()));
            prop_assert!(message::get(frame_type, cut).is_err());
            let longer: Vec<u8> = body.iter().copied().chain([0]).collect();
            prop_assert!(message::get(frame_type, longer.into()).is_err());
        }
    }

    #[test]
    fn queues_count_at_least_half_of_the_encoded_size(
        (term, message) in generated(|source| source.message()),
    ) {
        let mut bytes = Vec::new();
        message::put(&mut bytes, term, &message).expect("it fits");
        prop_assert!(message::size_bytes(&message) * 2 >= bytes.len());
    }

    #[test]
    fn proposals(requests in vec(generated(|source| source.request()), 0..20)) {
        let mut bytes = Vec::new();
        proposal::put_requests(&mut bytes, &requests).expect("they fit");
        let size: usize = requests.iter().map(ProposalRequest::size_bytes).sum();
        prop_assert_eq!(bytes.len(), HEADER_BYTES + 4 + size);
        let frame = read_frame(&bytes, AllowedFrames::Proposals);
        prop_assert_eq!(proposal::get_requests(frame.body), Ok(requests));
    }

    #[test]
    #[ignore = "takes long"]
    fn replies(replies in vec(generated(|source| source.reply()), 0..20)) {
        let mut bytes = Vec::new();
        proposal::put_replies(&mut bytes, &replies).expect("they fit");
        let size: usize = replies.iter().map(ProposalReply::size_bytes).sum();
        prop_assert!(bytes.len() <= HEADER_BYTES + 4 + size);
        let frame = read_frame(&bytes, AllowedFrames::Replies);
        prop_assert_eq!(proposal::get_replies(frame.body), Ok(replies));
    }

    #[test]
    fn batches_are_split_in_order_and_without_loss(
        sizes in vec(0..BATCH_BYTES * 3 / 2, 0..20),
    ) {
        let batches = proposal::split_batches(sizes.clone(), |size| *size);
        for batch in &batches {
            prop_assert!(batch.iter().sum::<usize>() <= BATCH_BYTES || batch.len() == 1);
            prop_assert!(!batch.is_empty());
        }
        prop_assert_eq!(batches.concat(), sizes);
    }

    #[test]
    fn hellos(hello in generated(|source| source.hello())) {
        let mut bytes = Vec::new();
        hello.put(&mut bytes);
        prop_assert!(bytes.len() <= FrameType::Hello.max_body_bytes());
        prop_assert_eq!(Hello::get(bytes.into()), Ok(hello));
    }

    #[test]
    fn rejections(reason in generated(|source| source.rejection())) {
        let mut bytes = Vec::new();
        reason.put(&mut bytes);
        prop_assert!(bytes.len() <= FrameType::Rejected.max_body_bytes());
        prop_assert_eq!(Rejection::get(&mut bytes.into()), Ok(reason));
    }
}
