//! Runs the fuzz targets on some random inputs as part of the normal tests.

use proptest::collection::vec;
use proptest::prelude::*;

use super::generated;
use crate::wire::frame::{FrameType, put_frame};
use crate::wire::fuzz;
use crate::wire::fuzz::endpoint::{Endpoint, SECRET, exchange, local_node, secrets};
use crate::wire::{Purpose, message, proposal};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn random_bytes_as_frames_do_no_harm(bytes in vec(any::<u8>(), 0..400)) {
        fuzz::frames(&bytes);
    }

    #[test]
    fn any_message_survives_encoding_and_does_no_harm_if_damaged(
        bytes in vec(any::<u8>(), 0..400),
    ) {
        fuzz::frames(&[&[fuzz::GENERATED, 0], &bytes[..]].concat());
    }

    #[test]
    #[ignore = "takes long"]
    fn frames_with_a_few_changed_bytes_do_no_harm(
        (term, message) in generated(|source| source.message()),
        requests in vec(generated(|source| source.request()), 1..4),
        replies in vec(generated(|source| source.reply()), 1..4),
        hello in generated(|source| source.hello()),
        reason in generated(|source| source.rejection()),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
    ) {
        // Start each input with the two bytes that `fuzz::frames` reads as settings: the allowed
        // frame types and the chunk size.
        let mut messages = vec![1, 50];
        message::put(&mut messages, term, &message).expect("it fits");
        let mut proposals = vec![2, 255];
        proposal::put_requests(&mut proposals, &requests).expect("they fit");
        let mut results = vec![3, 0];
        proposal::put_replies(&mut results, &replies).expect("they fit");
        let mut handshake = vec![0, 7];
        put_frame(&mut handshake, FrameType::Hello, |out| hello.put(out)).expect("it fits");
        put_frame(&mut handshake, FrameType::Rejected, |out| reason.put(out)).expect("it fits");
        for mut bytes in [messages, proposals, results, handshake] {
            for (at, byte) in &changes {
                let at = at.index(bytes.len());
                bytes[at] = *byte;
            }
            fuzz::frames(&bytes);
        }
    }
}

proptest! {
    // Run only a few cases, because generating a key pair takes milliseconds in an unoptimised
    // build.
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    #[ignore = "takes long"]
    fn random_bytes_on_an_encrypted_connection_do_no_harm(
        setting: u8,
        piece: u8,
        bytes in vec(any::<u8>(), 0..400),
    ) {
        fuzz::noise(&[&[setting, piece], &bytes[..]].concat());
        fuzz::noise(&[&[1, piece], &bytes[..]].concat());
    }

    #[test]
    fn random_bytes_as_a_handshake_do_no_harm(bytes in vec(any::<u8>(), 0..400)) {
        fuzz::handshake(&bytes);
        let preamble = [&bytes[..bytes.len().min(2)], b"TCPFRF\x01\x01", &bytes].concat();
        fuzz::handshake(&preamble);
    }

    #[test]
    fn nodes_that_fit_accept_each_other_but_not_with_a_secret_and_a_changed_byte(
        bytes in vec(any::<u8>(), 0..60),
    ) {
        fuzz::handshake(&[&[fuzz::GENERATED, 0], &bytes[..]].concat());
    }

    #[test]
    fn a_changed_first_message_never_opens_a_connection_with_a_secret(
        at in any::<prop::sample::Index>(),
        flip in 1_u8..,
        encrypted: bool,
    ) {
        let node = |id| {
            let mut local = local_node(id);
            if encrypted {
                local.secrets = secrets(&[SECRET]);
            }
            local
        };
        let mut a = Endpoint::connecting(node(1), 2, Purpose::Logs);
        let mut b = Endpoint::accepting(node(2), Purpose::Logs);
        let mut bytes = a.take_output();
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        b.receive(&bytes, usize::MAX);
        exchange(&mut a, &mut b, usize::MAX);
        if encrypted {
            prop_assert!(!a.open || !b.open);
        }
        fuzz::handshake(&[&[u8::from(encrypted), 20][..], &bytes].concat());
    }
}
