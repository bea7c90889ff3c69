//! Tests the size limits of frames, and how `FrameReader` splits received bytes.

use proptest::collection::vec;
use proptest::prelude::*;

use crate::wire::frame::{
    AllowedFrames, Frame, FrameError, FrameReader, FrameType, HEADER_BYTES, MAX_BODY_BYTES,
    put_frame,
};

fn header(length: u32, version: u8, frame_type: u8) -> Vec<u8> {
    let mut bytes = length.to_le_bytes().to_vec();
    bytes.extend([version, frame_type]);
    bytes
}

fn first(bytes: &[u8], allowed: AllowedFrames) -> Result<Option<Frame>, FrameError> {
    let mut reader = FrameReader::new(allowed);
    reader.feed(bytes);
    reader.next_frame()
}

#[test]
fn a_length_beyond_the_limit_is_an_error_before_the_body_arrives() {
    for &frame_type in FrameType::ALL {
        let allowed = match frame_type {
            FrameType::Hello | FrameType::Accepted | FrameType::Rejected => {
                AllowedFrames::Handshake
            }
            FrameType::Proposals => AllowedFrames::Proposals,
            FrameType::Replies => AllowedFrames::Replies,
            _ => AllowedFrames::Messages,
        };
        let limit = frame_type.max_body_bytes() as u32 + 2;
        let longest = first(&header(limit, 1, frame_type as u8), allowed);
        assert!(
            longest.is_ok(),
            "{frame_type:?} of the greatest length: {longest:?}"
        );
        let error = first(&header(limit + 1, 1, frame_type as u8), allowed);
        assert!(
            matches!(error, Err(FrameError::TooLong { .. })),
            "{frame_type:?}: {error:?}"
        );
        assert!(first(&header(u32::MAX, 1, frame_type as u8), allowed).is_err());
    }
}

#[test]
fn too_short_unknown_and_newer_frames_are_errors() {
    assert_eq!(
        first(&header(1, 1, 25), AllowedFrames::Messages),
        Err(FrameError::TooShort(1))
    );
    assert_eq!(
        first(&header(2, 2, 25), AllowedFrames::Messages),
        Err(FrameError::Version(2))
    );
    assert_eq!(
        first(&header(2, 1, 99), AllowedFrames::Messages),
        Err(FrameError::UnknownType(99))
    );
}

#[test]
fn each_type_is_allowed_at_one_stage_only() {
    let stages = [
        AllowedFrames::Handshake,
        AllowedFrames::Messages,
        AllowedFrames::Proposals,
        AllowedFrames::Replies,
        AllowedFrames::Nothing,
    ];
    for &frame_type in FrameType::ALL {
        let allowed = stages.map(|stage| first(&header(2, 1, frame_type as u8), stage).is_ok());
        assert_eq!(
            allowed.iter().filter(|allowed| **allowed).count(),
            1,
            "{frame_type:?}"
        );
        assert!(!allowed[4], "{frame_type:?} where nothing is allowed");
    }
}

#[test]
fn nothing_longer_than_the_limit_is_written() {
    let mut out = vec![7];
    let error = put_frame(&mut out, FrameType::Append, |out| {
        out.resize(1 + HEADER_BYTES + MAX_BODY_BYTES + 1, 0);
    });
    std::assert_matches!(error, Err(FrameError::TooLong { .. }));
    assert_eq!(out, [7], "the buffer is unchanged");
}

#[test]
fn memory_is_used_only_for_bytes_that_have_arrived() {
    let mut reader = FrameReader::new(AllowedFrames::Messages);
    reader.feed(&header(MAX_BODY_BYTES as u32, 1, FrameType::Append as u8));
    assert_eq!(reader.next_frame(), Ok(None));
    assert!(reader.capacity_bytes() < 1024);
}

#[test]
fn a_large_buffer_is_freed_after_its_frame() {
    let mut bytes = Vec::new();
    let put = put_frame(&mut bytes, FrameType::Append, |out| {
        out.resize(MAX_BODY_BYTES, 0);
    });
    put.expect("it fits");
    let mut reader = FrameReader::new(AllowedFrames::Messages);
    reader.feed(&bytes);
    assert!(reader.next_frame().expect("a frame").is_some());
    assert_eq!(reader.capacity_bytes(), 0);
}

proptest! {
    #[test]
    fn frames_may_arrive_in_any_pieces(
        bodies in vec(vec(any::<u8>(), 0..300), 1..10),
        pieces in vec(1_usize..200, 1..50),
    ) {
        let mut bytes = Vec::new();
        for body in &bodies {
            let put = put_frame(&mut bytes, FrameType::Bootstrap, |out| out.extend(body));
            put.expect("it fits");
        }
        let mut reader = FrameReader::new(AllowedFrames::Messages);
        let mut read = Vec::new();
        let mut rest = &bytes[..];
        for piece in pieces.iter().cycle() {
            let (now, later) = rest.split_at((*piece).min(rest.len()));
            reader.feed(now);
            while let Some(frame) = reader.next_frame().expect("frames") {
                read.push(frame.body.to_vec());
            }
            rest = later;
            if rest.is_empty() {
                break;
            }
        }
        prop_assert_eq!(read, bodies);
        prop_assert_eq!(reader.buffered_bytes(), 0);
    }
}
