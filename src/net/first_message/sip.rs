//! The Call-ID of a SIP request or response (RFC 3261, section 7).

use super::{Missing, Result, require};

pub(super) fn call_id(message: &[u8]) -> Result<&[u8]> {
    // Empty lines may come first, as keep-alives.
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
        if !name.eq_ignore_ascii_case(b"Call-ID") && !name.eq_ignore_ascii_case(b"i") {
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
