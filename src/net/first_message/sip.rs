//! Extracts the Call-ID from a SIP request or response, and classifies the message by its effect on
//! the call (RFC 3261, section 7).

use super::{Missing, Result, require};

/// The effect of a SIP message on the call, registration or subscription that has its Call-ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// A request that starts a call, registration or subscription, or shows that one exists.
    Begins,
    CallAnswered,
    Rejected,
    Bye,
    /// A request outside any SIP dialog, such as phones send to keep a NAT mapping open.
    KeepAlive,
    Other,
}

pub(crate) fn classify(message: &[u8]) -> Message {
    let mut words = message.trim_ascii_start().split(|&byte| byte == b' ');
    let answers =
        |method: &str| header(message, &[b"CSeq"]).is_ok_and(|it| it.ends_with(method.as_bytes()));
    let is_in_dialog = || {
        header(message, &[b"To", b"t"])
            .is_ok_and(|to| to.windows(4).any(|it| it.eq_ignore_ascii_case(b"tag=")))
    };
    match (
        words.next().unwrap_or_default(),
        words.next().unwrap_or_default(),
    ) {
        (b"INVITE" | b"REGISTER" | b"SUBSCRIBE" | b"REFER" | b"UPDATE" | b"INFO", _) => {
            Message::Begins
        }
        (b"BYE", _) => Message::Bye,
        (b"OPTIONS" | b"NOTIFY" | b"PING", _) if !is_in_dialog() => Message::KeepAlive,
        (b"SIP/2.0", [b'2', ..]) if answers("INVITE") => Message::CallAnswered,
        (b"SIP/2.0", [b'3'..=b'6', ..])
            if ["INVITE", "REGISTER", "SUBSCRIBE", "REFER"]
                .into_iter()
                .any(answers) =>
        {
            Message::Rejected
        }
        _ => Message::Other,
    }
}

pub(super) fn call_id(message: &[u8]) -> Result<&[u8]> {
    header(message, &[b"Call-ID", b"i"])
}

/// Returns the value of the first SIP header that has one of these names.
fn header<'m>(message: &'m [u8], names: &[&[u8]]) -> Result<&'m [u8]> {
    // Skip leading empty lines, which SIP clients send as keep-alives.
    let message = message.trim_ascii_start();
    require(message.first().is_none_or(u8::is_ascii_alphabetic))?;
    let lines = message.split_inclusive(|&byte| byte == b'\n');
    let mut lines = lines.take_while(|line| line.ends_with(b"\n"));
    let mut next_line = || lines.next().ok_or(Missing::NeedMore);
    let first = next_line()?.trim_ascii().to_ascii_uppercase();
    require(first.starts_with(b"SIP/2.0 ") || first.ends_with(b" SIP/2.0"))?;
    loop {
        let line = next_line()?.trim_ascii_end();
        require(!line.is_empty())?;
        let Some(colon) = line.iter().position(|&byte| byte == b':') else {
            continue;
        };
        let name = line[..colon].trim_ascii_end();
        if !names.iter().any(|it| name.eq_ignore_ascii_case(it)) {
            continue;
        }
        let value = line[colon + 1..].trim_ascii();
        if !value.is_empty() {
            return Ok(value);
        }
        let folded = next_line()?;
        require(matches!(folded.first(), Some(b' ' | b'\t')))?;
        return Ok(folded.trim_ascii());
    }
}
