//! Properties that the first-message parsers must have for any input. Property tests and the fuzz
//! target check them.

use std::sync::{Arc, LazyLock};

use super::{Missing, read};
use crate::config::{KeyRegex, MessagePart};

static PARTS: LazyLock<Vec<MessagePart>> = LazyLock::new(|| {
    let expressions = [r"user=(\w+)", r"(?s)^(.{3})", r"a(.*)b|c$", r"\b(\d+)\b\n"];
    let regex = |text| MessagePart::Regex(Arc::new(KeyRegex::new(text).expect("it is valid")));
    let protocols = [
        MessagePart::Slice(2..9),
        MessagePart::TlsServerName,
        MessagePart::MqttClientId,
        MessagePart::RdpUser,
        MessagePart::RadiusCallingStationId,
        MessagePart::RadiusUserName,
        MessagePart::SipCallId,
    ];
    protocols
        .into_iter()
        .chain(expressions.map(regex))
        .collect()
});

/// Checks that every parser gives a final result for the complete message `bytes`. For a prefix of
/// the message, the parser must give that same result or `NeedMore`.
///
/// # Panics
/// If a parser violates this.
pub fn message(bytes: &[u8]) {
    for part in PARTS.iter() {
        let whole = read(part, bytes, true);
        assert_ne!(whole, Err(Missing::NeedMore), "{part:?}");
        for length in (0..=bytes.len()).step_by(bytes.len() / 128 + 1) {
            let early = read(part, &bytes[..length], false);
            assert!(
                early == whole || early == Err(Missing::NeedMore),
                "{length} bytes: {early:?}, {whole:?}"
            );
        }
    }
}
