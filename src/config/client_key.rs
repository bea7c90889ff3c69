//! Two settings about clients: `key` defines what identifies the clients of a service, and
//! `clients` lists the clients for which a group is reserved.

use std::fmt;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

use regex_automata::dfa::{StartKind, dense};
use regex_automata::nfa::thompson::{self, pikevm::PikeVM};
use regex_automata::util::syntax;

use super::addresses::{self, IpNetwork};
use super::choices::nearest;
use super::environment::MAX_SLICE_END;
use super::key_type::KeyType;
use super::table::Entry;
use super::value::{Show, Value};

/// The memory limit for compiling the regular expression in a `key` setting. It applies to the NFA
/// and to the DFA separately.
const MAX_REGEX_BYTES: usize = 1 << 20;

/// The `key` setting of a service: what identifies a client.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientKey {
    /// Whether the client's IP address is part of the key. If this is false and `message` is
    /// `None`, all clients share one key.
    pub(crate) has_address: bool,
    pub(crate) message: Option<MessagePart>,
}

/// The part of a client's first message that is used in the client's key.
#[derive(Clone, Debug, PartialEq)]
pub enum MessagePart {
    /// A fixed range of bytes of the first message.
    Slice(Range<usize>),
    /// The part that a regular expression finds: the first capture group of its first match, or the
    /// whole match if the expression has no capture group.
    Regex(Arc<KeyRegex>),
    /// The server name (SNI) in a TLS ClientHello.
    TlsServerName,
    /// The client id of an MQTT CONNECT.
    MqttClientId,
    /// The user name in an RDP connection request.
    RdpUser,
    /// The attribute Calling-Station-Id of a RADIUS request.
    RadiusCallingStationId,
    /// The attribute User-Name of a RADIUS request.
    RadiusUserName,
    /// The Call-ID of a SIP message.
    SipCallId,
}

const PROTOCOLS: [(&str, MessagePart); 6] = [
    ("tls-server-name", MessagePart::TlsServerName),
    ("mqtt-client-id", MessagePart::MqttClientId),
    ("rdp-user", MessagePart::RdpUser),
    (
        "radius-calling-station-id",
        MessagePart::RadiusCallingStationId,
    ),
    ("radius-user-name", MessagePart::RadiusUserName),
    ("sip-call-id", MessagePart::SipCallId),
];

pub(super) const EXPECTED_KEY: &str = "\"address\", \"everybody\", \"tls-server-name\", \
    \"mqtt-client-id\", \"rdp-user\", \"radius-calling-station-id\", \"radius-user-name\", \
    \"sip-call-id\", { slice = [0, 8] } or { regex = 'user=(\\w+)' }; or a list of \"address\" and \
    another one";

/// A compiled regular expression that extracts a key from the bytes of a client's first message.
#[derive(Debug)]
pub struct KeyRegex {
    written: String,
    /// A DFA for the expression. It detects when further bytes can no longer change the match.
    pub(crate) automaton: dense::DFA<Vec<u32>>,
    pub(crate) groups: PikeVM,
}

impl KeyRegex {
    /// Compiles an expression as written in the configuration file.
    ///
    /// # Errors
    /// Returns a message if the expression is invalid or too complex.
    pub fn new(written: &str) -> Result<KeyRegex, String> {
        let limit = Some(MAX_REGEX_BYTES);
        let nfa = thompson::Compiler::new()
            .syntax(syntax::Config::new().unicode(false).utf8(false))
            .configure(thompson::Config::new().utf8(false).nfa_size_limit(limit))
            .build(written)
            .map_err(|error| last_line(&error))?;
        let config = dense::Config::new().start_kind(StartKind::Unanchored);
        let automaton = dense::Builder::new()
            .configure(config.dfa_size_limit(limit).determinize_size_limit(limit))
            .build_from_nfa(&nfa)
            .map_err(|_| "it is too complex; begin it with ^, or use fewer repetitions")?;
        Ok(KeyRegex {
            written: written.to_owned(),
            automaton,
            groups: PikeVM::new_from_nfa(nfa).map_err(|error| last_line(&error))?,
        })
    }
}

/// Returns the last line of a regex error, which states the cause. The earlier lines only mark the
/// position in the expression.
fn last_line(error: &dyn std::error::Error) -> String {
    let text = error.source().unwrap_or(error).to_string();
    let line = text.lines().last().unwrap_or_default();
    line.trim_start_matches("error: ").to_owned()
}

impl PartialEq for KeyRegex {
    fn eq(&self, other: &KeyRegex) -> bool {
        self.written == other.written
    }
}

impl MessagePart {
    /// Returns whether each UDP datagram carries its own key. This holds for RADIUS and SIP, where
    /// one client socket serves many devices or calls.
    pub(crate) fn is_per_datagram(&self) -> bool {
        use MessagePart::{RadiusCallingStationId, RadiusUserName, SipCallId};
        matches!(self, RadiusCallingStationId | RadiusUserName | SipCallId)
    }

    /// Returns whether the protocol treats this field as case-insensitive. Such keys are stored in
    /// lower case.
    pub(crate) fn ignores_case(&self) -> bool {
        matches!(self, MessagePart::TlsServerName | MessagePart::RdpUser)
    }
}

impl ClientKey {
    pub(crate) const ADDRESS: ClientKey = ClientKey {
        has_address: true,
        message: None,
    };

    pub(crate) fn is_everybody(&self) -> bool {
        !self.has_address && self.message.is_none()
    }

    /// Returns whether the key is the TLS server name alone, which identifies a web site instead of
    /// a single user.
    pub(crate) fn is_site(&self) -> bool {
        !self.has_address && self.message == Some(MessagePart::TlsServerName)
    }

    /// Returns the `KeyType` under which these client keys are stored and compared between nodes.
    /// `KeyType` has no variant for protocol fields or regular expressions, so such a key is
    /// represented as the longest possible byte range of the first message.
    pub(super) fn key_type(&self) -> KeyType {
        let Range { start, end } = match &self.message {
            None if self.has_address => return KeyType::Ip,
            None => return KeyType::None,
            Some(MessagePart::Slice(slice)) => slice.clone(),
            Some(_) => 0..MAX_SLICE_END,
        };
        if self.has_address {
            KeyType::IpWithFirstMessageSlice { start, end }
        } else {
            KeyType::FirstMessageSlice { start, end }
        }
    }

    fn read_one(entry: &Entry<'_>) -> Option<ClientKey> {
        let of_message = |part| ClientKey {
            has_address: false,
            message: Some(part),
        };
        if let Some(table) = entry.as_table() {
            return match (table.values.len(), table.get("slice"), table.get("regex")) {
                (1, Some(slice), _) => read_slice(&slice),
                (1, _, Some(regex)) => read_regex(&regex),
                _ => {
                    entry.reject();
                    None
                }
            }
            .map(of_message);
        }
        let word = entry.text()?.to_ascii_lowercase();
        match (
            word.as_str(),
            PROTOCOLS.iter().find(|(name, _)| *name == word),
        ) {
            ("address", _) => Some(ClientKey::ADDRESS),
            ("everybody", _) => Some(KeyType::None.into()),
            (_, Some((_, part))) => Some(of_message(part.clone())),
            (_, None) => {
                let names = PROTOCOLS.iter().map(|(name, _)| *name);
                match nearest(&word, names.chain(["address", "everybody"])) {
                    Some(near) => entry.reject_for(format!("\"{near}\", or {EXPECTED_KEY}")),
                    None => entry.reject(),
                }
                None
            }
        }
    }
}

fn read_slice(entry: &Entry<'_>) -> Option<MessagePart> {
    let expected = format!("the first byte and the end, such as [0, 8], from 0 to {MAX_SLICE_END}");
    let bound = |it: &Entry<'_>| it.integer_within(0, MAX_SLICE_END as u64, &expected);
    if let Some([start, end]) = entry.elements().as_deref() {
        let (start, end) = (bound(start)? as usize, bound(end)? as usize);
        if start < end {
            return Some(MessagePart::Slice(start..end));
        }
    }
    entry.reject_for(expected);
    None
}

fn read_regex(entry: &Entry<'_>) -> Option<MessagePart> {
    let regex = KeyRegex::new(entry.text_for(|| "a regular expression such as 'user=(\\w+)'")?);
    match regex {
        Ok(regex) if regex.groups.get_nfa().has_empty() => {
            entry.error("the expression matches an empty message, so it would find no key");
        }
        Ok(regex) => return Some(MessagePart::Regex(Arc::new(regex))),
        Err(why) => entry.error(format!("not a usable regular expression: {why}")),
    }
    None
}

impl From<KeyType> for ClientKey {
    fn from(key_type: KeyType) -> ClientKey {
        ClientKey {
            has_address: matches!(
                key_type,
                KeyType::Ip | KeyType::IpWithFirstMessageSlice { .. }
            ),
            message: key_type.slice().map(MessagePart::Slice),
        }
    }
}

impl Value for ClientKey {
    fn read(entry: &Entry<'_>) -> Option<ClientKey> {
        let parts = entry.elements().unwrap_or_else(|| vec![entry.clone()]);
        let parts: Option<Vec<_>> = parts.iter().map(ClientKey::read_one).collect();
        match &parts?[..] {
            [only] => Some(only.clone()),
            [address, other] | [other, address]
                if *address == ClientKey::ADDRESS && other.message.is_some() =>
            {
                let message = other.message.clone();
                Some(ClientKey {
                    message,
                    ..ClientKey::ADDRESS
                })
            }
            _ => {
                entry.reject_for("one key, or \"address\" and a part of the first message");
                None
            }
        }
    }
}

impl fmt::Display for ClientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(part) = &self.message else {
            return f.write_str(if self.has_address {
                "address"
            } else {
                "everybody"
            });
        };
        if self.has_address {
            f.write_str("address and ")?;
        }
        match part {
            MessagePart::Slice(slice) => write!(f, "slice [{}, {}]", slice.start, slice.end),
            MessagePart::Regex(regex) => write!(f, "regex {:?}", regex.written),
            _ => {
                let named = PROTOCOLS.iter().find(|(_, protocol)| protocol == part);
                f.write_str(named.map_or("", |(name, _)| name))
            }
        }
    }
}

impl Show for ClientKey {
    fn text(&self) -> Option<String> {
        Some(self.to_string())
    }
}

/// One element of a group's `clients` setting, which reserves the group for the matching clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientPattern {
    /// Matches clients whose address is in this network.
    Network(IpNetwork),
    /// Matches clients by the key that is read from their first message, such as a TLS server name.
    /// A `*` at the start or end of the pattern matches any text.
    Key(String),
}

/// How specifically an element of a group's `clients` setting matches a client. A greater value is
/// a more specific match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Closeness {
    /// A network matched. The value is its prefix length.
    Network(u8),
    /// A pattern with `*` matched the client's key. The value is the pattern's length.
    Wildcard(usize),
    Key,
}

impl ClientPattern {
    /// Returns how specifically this pattern matches a client, or `None` if it does not match.
    /// `key` is the part of the client's first message that identifies the client.
    pub(crate) fn closeness(
        &self,
        address: Option<IpAddr>,
        key: Option<&[u8]>,
    ) -> Option<Closeness> {
        match self {
            ClientPattern::Network(network) => {
                let address = address?;
                let prefix = if address.is_ipv4() { 32 } else { 128 };
                let covers = network.covers(&IpNetwork { address, prefix });
                covers.then_some(Closeness::Network(network.prefix))
            }
            ClientPattern::Key(pattern) => {
                let (key, wildcard) = (key?, Closeness::Wildcard(pattern.len()));
                match pattern.as_bytes() {
                    [b'*', end @ ..] => key.ends_with(end).then_some(wildcard),
                    [start @ .., b'*'] => key.starts_with(start).then_some(wildcard),
                    whole => (key == whole).then_some(Closeness::Key),
                }
            }
        }
    }

    fn read(element: &Entry<'_>) -> Option<ClientPattern> {
        let text = element.text()?;
        let address = text.split('/').next().unwrap_or(text);
        let is_dotted =
            |it: &str| it.contains('.') && it.bytes().all(|it| b"0123456789.".contains(&it));
        if address.parse::<IpAddr>().is_ok() || is_dotted(address) {
            let network = addresses::network(text).map_err(|expected| element.reject_for(expected));
            return network.ok().map(ClientPattern::Network);
        }
        let fixed = text.strip_prefix('*').or(text.strip_suffix('*'));
        if text.is_empty() || fixed.unwrap_or(text).contains('*') || text.contains(char::is_control)
        {
            element.reject_for("a network, or a key with at most one *, at its start or end");
            return None;
        }
        Some(ClientPattern::Key(text.to_owned()))
    }
}

impl Value for Vec<ClientPattern> {
    fn read(entry: &Entry<'_>) -> Option<Vec<ClientPattern>> {
        Some(
            entry
                .one_or_more()
                .iter()
                .filter_map(ClientPattern::read)
                .collect(),
        )
    }
}

impl fmt::Display for ClientPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientPattern::Network(network) => network.fmt(f),
            ClientPattern::Key(key) => f.write_str(key),
        }
    }
}
