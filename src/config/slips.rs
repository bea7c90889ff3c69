//! Hints for mistakes that come from the habits of other programs' configuration files: values
//! without quotes, and times in milliseconds.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use toml::de::DeValue;

use super::table::Entry;

/// Returns a hint on what to write instead if the TOML syntax error at byte offset `at` is a common
/// mistake, such as an address without quotes.
pub(super) fn correction(text: &str, at: usize) -> Option<String> {
    /// The maximum length of a word or a list that gets a hint.
    const MAX_WORD_BYTES: usize = 80;
    let is_part = |it: char| it.is_ascii_alphanumeric() || ".:/-_%*".contains(it);
    let (before, after) = text.split_at_checked(at)?;
    let start = before.trim_end_matches(is_part).len();
    let end = text.len() - after.trim_start_matches(is_part).len();
    let (word, line) = (&text[start..end], text[..start].rsplit('\n').next()?);
    let is_value =
        text[..start].trim_end().ends_with(['=', '[', ',']) && !line.trim_start().starts_with('[');
    let is_key = text[end..].trim_start().starts_with('=');
    let is_in_quotes =
        line.matches(['"', '\'']).count() % 2 == 1 || text[end..].starts_with(['"', '\'']);
    let is_range = word
        .split_once('-')
        .is_some_and(|(first, last)| first.parse::<u16>().and(last.parse::<u16>()).is_ok());
    let is_time = super::milliseconds(word).is_some() && word.ends_with(char::is_alphabetic);
    let (key, value) = text[start - line.len()..]
        .lines()
        .next()?
        .split_once('=')
        .unwrap_or_default();
    let (key, value) = (key.trim(), value.split('#').next()?.trim());
    match &*value.to_ascii_lowercase() {
        "yes" | "on" => return Some(format!("{value} is not TOML: write true")),
        "no" | "off" => return Some(format!("{value} is not TOML: write false")),
        list if list.contains(',')
            && list.split(',').all(|it| it.trim().parse::<u16>().is_ok())
            && list.len() <= MAX_WORD_BYTES =>
        {
            return Some(format!("a list needs brackets: write [{value}]"));
        }
        _ => {}
    }
    let is_name_key = ["servers", "discover", "portmap", "host"].contains(&key);
    let is_address = word.contains([':', '/'])
        || word.matches('.').count() > 1
        || word.starts_with(char::is_alphabetic) && is_name_key;

    let needs_quotes = if is_key {
        word.contains([':', '/'])
    } else {
        is_value && (is_range || is_time || is_address)
    };
    // Repeat only a word that cannot be a password or a token.
    let is_server = is_name_key && !value.contains(['@', '?']);
    let is_harmless = is_range || is_time || is_server || is_ip_or_port(word);
    (needs_quotes && !is_in_quotes && word.len() <= MAX_WORD_BYTES).then(|| {
        if is_harmless {
            format!("{word} needs quotes: write \"{word}\"")
        } else {
            "this text needs quotes".to_owned()
        }
    })
}

/// Returns whether `word` is an IP address, alone or with a port or a prefix length, or a key such as
/// `udp/53`.
fn is_ip_or_port(word: &str) -> bool {
    let (first, numbers) = word.split_once('/').unwrap_or((word, ""));
    let is_ip = first.parse::<IpAddr>().is_ok() || first.parse::<SocketAddr>().is_ok();
    (is_ip || ["tcp", "udp"].contains(&first))
        && numbers.chars().all(|it| it.is_ascii_digit() || it == '-')
}

/// Returns the IPv4 address in a header such as `[groups.10.0.0.11]`, which TOML reads as four
/// nested tables. `name` and `entry` are the outermost of them. Returns `None` if the tables do not
/// spell an address.
pub(super) fn dotted_address(name: &str, entry: &Entry<'_>) -> Option<String> {
    let (mut address, mut table) = (name.to_owned(), entry.as_table()?);
    for _ in 0..3 {
        let (part, inner) = table.entries().next()?;
        (address, table) = (format!("{address}.{part}"), inner.as_table()?);
    }
    address.parse::<Ipv4Addr>().is_ok().then_some(address)
}

/// Returns a hint if the number of seconds in `key` looks as if milliseconds were meant, as in
/// HAProxy.
pub(super) fn milliseconds_hint(key: &str, value: &DeValue<'_>) -> Option<String> {
    let number: u64 = value.as_integer()?.as_str().parse().ok()?;
    // Suspect that milliseconds were meant if the number is typical of milliseconds, such as 500 or
    // 30000. Exempt numbers that are whole hours or days when read as seconds.
    let is_suspect = match key {
        "interval"
        | "timeout"
        | "connect_timeout"
        | "queue_timeout"
        | "first_message_timeout"
        | "no_quorum_after" => number.is_multiple_of(250) && !number.is_multiple_of(3_600),
        "idle_timeout"
        | "half_closed_timeout"
        | "udp_timeout"
        | "slow_start"
        | "drain_timeout"
        | "shutdown_delay"
        | "shutdown_grace" => number.is_multiple_of(5_000) && !number.is_multiple_of(86_400),
        _ => false,
    };
    is_suspect.then(|| format!("a number is in seconds; for milliseconds write \"{number}ms\""))
}
