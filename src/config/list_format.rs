//! Parses the text of an `allow_file` or `deny_file`, which has one address or network on each line.

use super::addresses::{IpNetwork, bits, network_around};
use super::text::BYTE_ORDER_MARK;
use crate::util::{counted, joined};

/// The most networks in one list file.
const MAX_LIST_NETWORKS: usize = 1_000_000;

/// The number of bad lines that an error quotes, and of characters in each.
const QUOTED_LINES: usize = 3;
const QUOTED_CHARACTERS: usize = 50;
/// The number of bad lines after which the rest of a file is not read.
const MAX_BAD_LINES: u64 = 1_000;

/// The reason why a line is not accepted.
enum BadLine {
    NoNetwork,
    /// The entry has bits beyond a very short prefix, and would stand for this huge network.
    Cut(IpNetwork),
}

/// Returns the networks of a list, sorted and each once. The error continues a sentence about the file.
pub(super) fn parse(text: &str) -> Result<Vec<IpNetwork>, String> {
    let (mut networks, mut quoted, mut bad_count) = (Vec::new(), Vec::new(), 0);
    for (number, line) in (1_u32..).zip(text.lines()) {
        let comment = line.bytes().position(|it| matches!(it, b'#' | b';'));
        let entry = line[..comment.unwrap_or(line.len())].trim_matches(is_padding);
        if entry.is_empty() {
            continue;
        }
        match parse_entry(entry) {
            Ok(network) => networks.push(network),
            Err(why) => {
                bad_count += 1;
                if quoted.len() < QUOTED_LINES {
                    quoted.push(quote(number, entry, &why));
                }
            }
        }
        if bad_count == MAX_BAD_LINES {
            break;
        }
        // Repeated entries do not count towards the limit, but must not fill the memory either.
        if networks.len() == 2 * MAX_LIST_NETWORKS {
            sort_and_count(&mut networks)?;
        }
    }
    if bad_count > 0 {
        let at_least = if bad_count == MAX_BAD_LINES {
            "at least "
        } else {
            ""
        };
        return Err(format!(
            "has {at_least}{} without a network: {}; expected one address, or one network such as \
             192.0.2.0/24, on each line",
            counted(bad_count, "line"),
            joined(quoted)
        ));
    }
    sort_and_count(&mut networks)?;
    networks.shrink_to_fit();
    Ok(networks)
}

/// Parses one entry. Published lists have entries such as `198.51.100.7/24`, so bits beyond the prefix
/// are accepted. But `198.51.100.0/2` is a line whose end is missing.
fn parse_entry(entry: &str) -> Result<IpNetwork, BadLine> {
    let (network, written) = network_around(entry).map_err(|_| BadLine::NoNetwork)?;
    let shortest_loose_prefix = if written.is_ipv4() { 8 } else { 16 };
    if network.prefix < shortest_loose_prefix && written != network.address {
        return Err(BadLine::Cut(network));
    }
    Ok(network)
}

fn quote(number: u32, entry: &str, why: &BadLine) -> String {
    let start = String::from_iter(entry.chars().take(QUOTED_CHARACTERS));
    match why {
        BadLine::NoNetwork => format!("line {number} is {start:?}"),
        BadLine::Cut(network) => format!(
            "line {number} is {start:?} (it has bits beyond its prefix, as a cut line does, and \
             would mean all of {network})"
        ),
    }
}

/// Sorts the networks, and removes repeated ones. Fails if too many remain.
fn sort_and_count(networks: &mut Vec<IpNetwork>) -> Result<(), String> {
    // These steps give the order of `IpNetwork` itself, in about half the time of one sort by all fields.
    networks.sort_unstable_by_key(|it| bits(it.address));
    networks.sort_by_key(|it| it.address.is_ipv6());
    for same_address in networks.chunk_by_mut(|a, b| a.address == b.address) {
        same_address.sort_unstable();
    }
    networks.dedup();
    if networks.len() > MAX_LIST_NETWORKS {
        return Err(format!(
            "has more than {MAX_LIST_NETWORKS} networks; split it into several files"
        ));
    }
    Ok(())
}

/// Returns whether a character around an entry means nothing. Joined files have a byte-order mark at the
/// start of each part, and DOS programs end a file with Ctrl-Z.
fn is_padding(character: char) -> bool {
    character.is_whitespace() || [BYTE_ORDER_MARK, '\u{200b}', '\u{1a}'].contains(&character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_sorted_by_family_address_and_prefix_and_listed_once() {
        let sorted =
            "0.0.0.0/0 0.0.0.1/32 10.0.0.0/8 10.0.0.0/16 ::/0 ::1/128 2001:db8::/32 2001:db8::/48";
        let lines = Vec::from_iter(sorted.split(' ').rev().chain(sorted.split(' ')));
        let networks = parse(&lines.join("\n")).unwrap();
        assert!(networks.is_sorted());
        assert_eq!(joined(networks), sorted.replace(' ', ", "));
    }
}
