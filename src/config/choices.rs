//! The enums for settings that take one of a fixed set of words, such as `balance`.

use super::key::ValueType;
use super::table::Entry;
use super::value::{Show, Value};

/// Declares an enum for a setting with a fixed set of values. Each variant is given with the word
/// that selects it in the configuration file.
macro_rules! choice {
    (
        $(#[$about:meta])*
        $type:ident { $($(#[$value_about:meta])* $value:ident = $word:literal,)+ }
    ) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $type {
            $($(#[$value_about])* $value,)+
        }

        impl $type {
            pub(super) const WORDS: &'static [&'static str] = &[$($word),+];

            /// Returns the word that selects this value in the configuration file.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($type::$value => $word,)+
                }
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl Value for $type {
            fn read(entry: &Entry<'_>) -> Option<$type> {
                read_choice(entry, &[$($type::$value),+])
            }
        }

        impl Show for $type {
            fn text(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    };
}

choice!(
    /// The `balance` setting: how the group for a new client is chosen.
    Balance {
        /// Choose the group with the fewest sticks relative to its weight.
        LeastSticks = "least-sticks",
        /// Choose the group with the fewest open connections relative to its weight.
        LeastConnections = "least-connections",
        /// Choose the groups in turn, in proportion to their weights.
        RoundRobin = "round-robin",
        /// Choose the group by a weighted rendezvous hash of the client's key.
        Hash = "hash",
    }
);

choice!(
    /// The `stick_table_full` setting: what happens to a new client when the stick table is full.
    ///
    /// A cluster uses the value that a majority of its nodes has configured, and keeps its current
    /// value if there is no majority. It starts with `Refuse` until the nodes agree.
    #[derive(Default, PartialOrd, Ord)]
    StickTableFull {
        /// While the stick table is full, the connections of new clients are reset.
        #[default]
        Refuse = "refuse",
        /// If the stick table is full, a stick without open connections is evicted to make room.
        Evict = "evict",
    }
);

choice!(
    /// What a node does with new connections while the cluster has no leader (`no_quorum`).
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    #[cfg_attr(test, derive(utoipa::ToSchema))]
    #[serde(rename_all = "lowercase")]
    NoQuorum {
        /// Without a leader, the node keeps serving, and chooses the group for a new client by a
        /// hash.
        #[default]
        Assign = "assign",
        /// Without a leader, the node resets all new connections, even those of clients with a
        /// stick.
        Refuse = "refuse",
    }
);

choice!(
    /// The `on_disabled` setting: what happens to a group's open connections when the group becomes
    /// Disabled.
    OnDisabled {
        /// The group's open connections stay open.
        Keep = "keep",
        /// The group's open connections are reset.
        Reset = "reset",
    }
);

choice!(
    /// The `fall_action` setting: the status that a group gets while one of its health checks is
    /// failing.
    FallAction {
        /// While the check fails, the group keeps its clients but takes no new clients.
        Draining = "Draining",
        /// While the check fails, the group serves no clients.
        Disabled = "Disabled",
        /// The group stays Up even if the check fails. The check's result is only displayed.
        Up = "Up",
    }
);

choice!(
    /// The `http_method` setting: the request method of an HTTP health check.
    HttpMethod {
        /// The check sends a GET request.
        Get = "GET",
        /// The check sends a POST request.
        Post = "POST",
        /// The check sends a HEAD request.
        Head = "HEAD",
        /// The check sends an OPTIONS request.
        Options = "OPTIONS",
    }
);

choice!(
    /// The transport protocol of a port or a health check.
    #[derive(PartialOrd, Ord, Hash)]
    Protocol {
        /// The port or check uses TCP.
        Tcp = "tcp",
        /// The port or check uses UDP.
        Udp = "udp",
    }
);

impl Protocol {
    /// Both protocols, TCP first.
    pub const ALL: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

    /// Returns UDP for TCP, and TCP for UDP.
    #[must_use]
    pub fn other(self) -> Protocol {
        match self {
            Protocol::Tcp => Protocol::Udp,
            Protocol::Udp => Protocol::Tcp,
        }
    }

    /// Returns the prefix for port numbers in messages: `"UDP "` for UDP, and an empty string for
    /// TCP.
    pub fn label(self) -> &'static str {
        match self {
            Protocol::Tcp => "",
            Protocol::Udp => "UDP ",
        }
    }

    /// Returns the name of the setting that lists the listening ports of this protocol.
    pub(super) fn ports_key(self) -> &'static str {
        match self {
            Protocol::Tcp => "ports",
            Protocol::Udp => "udp_ports",
        }
    }
}

choice!(
    /// The `send_proxy_udp` setting: which UDP datagrams begin with a PROXY protocol header.
    UdpHeader {
        /// Only the first datagram of a UDP session has the PROXY protocol header.
        First = "first",
        /// Every datagram of a UDP session has the PROXY protocol header.
        Every = "every",
    }
);

/// The version of the PROXY protocol header that is sent to servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyHeader {
    /// Version 1, the text header.
    V1,
    /// Version 2, the binary header.
    V2,
}

impl std::fmt::Display for ProxyHeader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ProxyHeader::V1 => "v1",
            ProxyHeader::V2 => "v2",
        })
    }
}

/// The words that the `send_proxy` setting accepts. `"off"` is read as `None`.
pub(super) const SEND_PROXY: &[&str] = &["off", "v1", "v2"];

impl Value for Option<ProxyHeader> {
    fn read(entry: &Entry<'_>) -> Option<Option<ProxyHeader>> {
        read_choice(entry, &[None, Some(ProxyHeader::V1), Some(ProxyHeader::V2)])
    }
}

impl Show for Option<ProxyHeader> {
    fn text(&self) -> Option<String> {
        Some(self.map_or_else(|| "off".to_owned(), |version| version.to_string()))
    }
}

/// The `send_proxy` setting of a health check: which PROXY protocol header the check sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckHeader {
    /// The check has no `send_proxy` setting, so it sends the same PROXY protocol header as the
    /// group's connections. If the check has its own `port`, it sends no header, because a
    /// different program may listen there.
    AsConnections,
    /// The check's own `send_proxy` setting gives the header version. `None` means `"off"`.
    Given(Option<ProxyHeader>),
}

impl Value for CheckHeader {
    fn read(entry: &Entry<'_>) -> Option<CheckHeader> {
        Option::<ProxyHeader>::read(entry).map(CheckHeader::Given)
    }

    fn absent() -> Option<CheckHeader> {
        Some(CheckHeader::AsConnections)
    }
}

impl Show for CheckHeader {
    fn text(&self) -> Option<String> {
        match self {
            CheckHeader::AsConnections => None,
            CheckHeader::Given(header) => header.text(),
        }
    }
}

/// Reads a setting that is one of a fixed set of words, ignoring letter case. `values` holds the
/// result for each word, in the order in which the setting declares the words. Reports an unknown
/// word and returns `None`.
fn read_choice<T: Copy>(entry: &Entry<'_>, values: &[T]) -> Option<T> {
    let takes = entry.takes();
    let ValueType::Choice(words) = *takes else {
        unreachable!("{} is declared as a choice", entry.path);
    };
    let text = entry.text()?;
    let found = words
        .iter()
        .position(|word| word.eq_ignore_ascii_case(text));
    if found.is_none() {
        let choice = takes.expected();
        entry.reject_for(match nearest(text, words.iter().copied()) {
            Some(nearest) => format!("{choice}; did you mean \"{nearest}\"?"),
            None => choice,
        });
    }
    found.map(|at| values[at])
}

/// Returns the known name that is most similar to `name`, if `name` is close enough to be a
/// misspelling of it.
pub(super) fn nearest<'k>(name: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    const LONGEST_NAME: usize = 100;
    if name.len() > LONGEST_NAME {
        return None;
    }
    let name = normalized(name);
    known
        .into_iter()
        .map(|candidate| {
            let distance = strsim::damerau_levenshtein(&name, &normalized(candidate));
            (distance, candidate)
        })
        .filter(|(distance, candidate)| *distance <= 1.max(candidate.len() / 3))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// Converts a name to lower case and replaces hyphens by underscores: `Bind-Addr` becomes
/// `bind_addr`.
pub(super) fn normalized(name: &str) -> String {
    name.to_lowercase().replace('-', "_")
}

choice!(
    /// The `idle_timeout_scope` setting: whether `idle_timeout` applies per connection or per
    /// client.
    IdleScope {
        /// A connection times out when it has itself been idle, regardless of the client's other
        /// connections.
        Connection = "connection",
        /// A connection times out only when all connections and UDP sessions of its client have
        /// been idle.
        Client = "client",
    }
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_name_finds_the_nearest_one() {
        let known = ["weight", "drain", "disabled", "portmap"];
        assert_eq!(nearest("wieght", known), Some("weight"));
        assert_eq!(nearest("disable", known), Some("disabled"));
        assert_eq!(nearest("Port-Map", known), Some("portmap"));
        assert_eq!(nearest("colour", known), None);
        assert_eq!(nearest(&"x".repeat(1000), known), None);
    }
}
