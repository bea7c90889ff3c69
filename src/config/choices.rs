//! Settings with a fixed choice of words.

use super::key::ValueType;
use super::table::Entry;
use super::value::{Show, Value};

/// Declares a choice: each value with its word in the file.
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

            /// Its word in the configuration file.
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
    /// `balance`
    Balance {
        /// The group with the fewest clients for its weight.
        LeastSticks = "least-sticks",
        /// The group with the fewest open connections for its weight.
        LeastConnections = "least-connections",
        /// Each group in turn, as often as its weight.
        RoundRobin = "round-robin",
        /// Weighted rendezvous hash of the client's key.
        Hash = "hash",
    }
);

choice!(
    /// `stick_table_full`. In a cluster, the smallest value applies if none has a majority, and the
    /// default until a value is agreed.
    #[derive(Default, PartialOrd, Ord)]
    StickTableFull {
        /// New clients are reset.
        #[default]
        Refuse = "refuse",
        /// An entry without connections makes room.
        Evict = "evict",
    }
);

choice!(
    /// What happens to new clients without a leader (`no_quorum`).
    #[derive(serde::Serialize)]
    #[cfg_attr(test, derive(utoipa::ToSchema))]
    #[serde(rename_all = "lowercase")]
    NoQuorum {
        /// New clients get a group by rendezvous hash.
        Assign = "assign",
        /// All clients are reset.
        Refuse = "refuse",
    }
);

choice!(
    /// `groups.N.on_disabled`
    OnDisabled {
        /// Open connections stay.
        Keep = "keep",
        /// Open connections are reset.
        Reset = "reset",
    }
);

choice!(
    /// `groups.N.healthchecks[].fall_action`
    FallAction {
        /// The group takes no new clients.
        Draining = "Draining",
        /// The group serves no clients.
        Disabled = "Disabled",
        /// The result is shown and has no effect.
        Up = "Up",
    }
);

choice!(
    /// `groups.N.healthchecks[].http_method`
    HttpMethod {
        /// GET
        Get = "GET",
        /// POST
        Post = "POST",
        /// HEAD
        Head = "HEAD",
        /// OPTIONS
        Options = "OPTIONS",
    }
);

choice!(
    /// The transport protocol of a port or a health check.
    #[derive(PartialOrd, Ord, Hash)]
    Protocol {
        /// TCP
        Tcp = "tcp",
        /// UDP
        Udp = "udp",
    }
);

impl Protocol {
    /// Both.
    pub const ALL: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

    /// The other one.
    #[must_use]
    pub fn other(self) -> Protocol {
        match self {
            Protocol::Tcp => Protocol::Udp,
            Protocol::Udp => Protocol::Tcp,
        }
    }

    /// The text before its ports in messages. A port without one is a TCP port.
    pub fn label(self) -> &'static str {
        match self {
            Protocol::Tcp => "",
            Protocol::Udp => "UDP ",
        }
    }

    /// The key that lists its ports.
    pub(super) fn ports_key(self) -> &'static str {
        match self {
            Protocol::Tcp => "ports",
            Protocol::Udp => "udp_ports",
        }
    }
}

choice!(
    /// `send_proxy_udp`
    UdpHeader {
        /// In the first datagram of a session.
        First = "first",
        /// In every datagram.
        Every = "every",
    }
);

/// Version of the PROXY protocol header that is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyHeader {
    /// Text header.
    V1,
    /// Binary header.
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

/// `send_proxy`: a version, or `None` for `off`.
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

/// `groups.N.healthchecks[].send_proxy`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckHeader {
    /// Not set: as for the group's connections, but none if the check has a port of its own, where
    /// something else than the proxied service answers.
    AsConnections,
    /// As set; `None`: no header.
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

/// The value for a word, in any letter case; `values` are in the order of the words.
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

/// The known name that is most like `name`, if it is similar enough to be a misspelling.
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

/// A name in lower case, with underscores for hyphens: `Bind-Addr` becomes `bind_addr`.
pub(super) fn normalized(name: &str) -> String {
    name.to_lowercase().replace('-', "_")
}

choice!(
    /// Whose silence `idle_timeout` measures.
    IdleScope {
        /// That of each connection by itself.
        Connection = "connection",
        /// That of all connections and UDP sessions of the client.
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
