//! Parses an `explain` request: which client, services and ports the operator means.

use std::net::{IpAddr, SocketAddr};

use super::lists::obstacle;
use crate::config::{
    self, IpNetwork, KeyType, MAX_SLICE_END, Protocol, ServiceSettings, no_such_service,
};
use crate::control::command::ExplainQuery;
use crate::net::address::Port;
use crate::proxy::generation::Generation;
use crate::proxy::service::Service;
use crate::proxy::{FailedSession, Selection};
use crate::stick_table::{AddressFilter, ClientIp, Key};
use crate::util::{listed, quoted};

pub(super) struct Question<'g> {
    pub address: Option<IpAddr>,
    /// The part of the client's key that comes from its first message, as the operator has typed
    /// it.
    pub message: Option<Vec<u8>>,
    /// The network, if the operator asks for one instead of a client.
    pub network: Option<IpNetwork>,
    pub services: Vec<&'g Service>,
    /// Whether the operator has named a service, by itself or in a key.
    has_named_service: bool,
    /// The ports to explain. An empty list means all ports.
    ports: Vec<Port>,
}

impl<'g> Question<'g> {
    pub fn parse(
        query: &ExplainQuery,
        generation: &'g Generation,
        key_type: KeyType,
    ) -> Result<Question<'g>, String> {
        if generation.config.is_witness {
            return Err(
                "this node is a witness, and serves no clients; ask one of the proxies".to_owned(),
            );
        }
        let text = query.client.trim();
        if text.is_empty() || text.len() > 4 * MAX_SLICE_END {
            return Err(format!(
                "client: found {}, expected an address or a key",
                quoted(text)
            ));
        }
        let all = generation.services.iter().map(|it| &**it);
        let mut question = Question {
            address: None,
            message: Some(text.into()),
            network: None,
            services: all.filter(|it| it.config.has_ports()).collect(),
            has_named_service: false,
            ports: query
                .port
                .as_deref()
                .map(ports)
                .transpose()?
                .unwrap_or_default(),
        };
        let names = Vec::from_iter(
            generation
                .config
                .services
                .iter()
                .filter_map(|it| it.name.as_deref()),
        );
        // Strip a port from the address, because operators may copy `address:port` from the log.
        let without_port = text
            .parse::<SocketAddr>()
            .or_else(|_| format!("{text}:0").parse())
            .map(|it| it.ip().to_string());
        let key = Key::parse(without_port.as_deref().unwrap_or(text)).ok();
        // Treat the text as a key only if it has no `SERVICE@` prefix, or the prefix names a
        // configured service. Other text with an `@`, such as a SIP Call-ID, merely looks like such
        // a key.
        let parts = key.as_ref().map(|it| it.as_ref().parts());
        let parts = parts.filter(|it| it.service.is_none_or(|name| names.contains(&name)));
        if let Some(parts) = parts {
            (question.address, question.message) = (
                parts.address.map(ClientIp::ip),
                parts.message.map(Vec::from),
            );
        }
        for name in query
            .service
            .as_deref()
            .into_iter()
            .chain(parts.and_then(|it| it.service))
        {
            question.has_named_service = true;
            question.keep(
                |it| it.name.as_deref() == Some(name),
                || {
                    if names.contains(&name) {
                        format!("the key belongs to service {name}")
                    } else {
                        no_such_service(name, &names)
                    }
                },
            )?;
        }
        if let Some(port) = &query.port {
            let wanted = question.ports.clone();
            let listened = listed(
                question
                    .services
                    .iter()
                    .map(|it| Port::show(Port::of_service(&it.config))),
                20,
            );
            question.keep(
                |service| {
                    wanted
                        .iter()
                        .any(|it| service.has_port(it.protocol(), it.number()))
                },
                || format!("port {port} is not listened on; the ports are {listened}"),
            )?;
        }
        let network = config::network(text).ok().filter(|_| text.contains('/'));
        let (has_address, has_message) = (question.address.is_some(), question.message.is_some());
        let fits = |service: &ServiceSettings| {
            let rule = service.client_key(key_type);
            if has_message {
                rule.message.is_some() && (rule.has_address || network.is_none())
            } else {
                has_address || rule.is_everybody()
            }
        };
        // A network also has the form of a key of an address and a message. Take it as such a key only
        // if no list keeps the network out.
        let services = || question.services.iter().map(|it| &it.config);
        question.network = network.filter(|&network| {
            !services().any(|it| fits(it)) || services().any(|it| obstacle(it, network).is_some())
        });
        if question.network.is_none() {
            question.keep(fits, || {
                format!(
                    "{} is no IP address, and no key of a service here",
                    quoted(text)
                )
            })?;
        }
        Ok(question)
    }

    /// Keeps only the services for which `fits` returns `true`. Fails with the message from `error`
    /// if no service is left.
    fn keep(
        &mut self,
        fits: impl Fn(&ServiceSettings) -> bool,
        error: impl FnOnce() -> String,
    ) -> Result<(), String> {
        self.services.retain(|it| fits(&it.config));
        (!self.services.is_empty()).ok_or_else(error)
    }

    pub fn has_port(&self, port: Port) -> bool {
        self.ports.is_empty() || self.ports.contains(&port)
    }

    pub fn is_about(&self, failed: &FailedSession) -> bool {
        let mut services = self.services.iter().map(|it| &it.config);
        let has_message = |typed| {
            services.any(|it| {
                it.id == failed.service() && failed.has_message(&it.message_in_key(typed))
            })
        };
        self.address.is_none_or(|it| it == failed.client.ip())
            && self.has_port(failed.port)
            && self.message.as_deref().is_none_or(has_message)
    }

    /// Selects the client's open sessions. Those of removed services are included, unless the operator
    /// has named a service.
    pub fn selection(&self) -> Selection {
        let is_everybody = self.address.is_none() && self.message.is_none();
        let services = self.services.iter().map(|it| it.config.id);
        Selection {
            address: self.address.map(AddressFilter::One),
            message: self.message.clone(),
            services: (self.has_named_service || is_everybody).then(|| services.collect()),
            ..Selection::default()
        }
    }
}

/// Parses the `port` parameter. A bare number means both TCP and UDP. Both `53/udp` (as in
/// `tcpffee connections`) and `udp/53` (as in a portmap) are accepted.
fn ports(text: &str) -> Result<Vec<Port>, String> {
    let lower = text.to_ascii_lowercase();
    let (number, protocols) = match lower.split_once('/') {
        Some(("tcp", number) | (number, "tcp")) => (number, &[Protocol::Tcp][..]),
        Some(("udp", number) | (number, "udp")) => (number, &[Protocol::Udp][..]),
        _ => (&*lower, &Protocol::ALL[..]),
    };
    let ports = |number| protocols.iter().map(|&it| Port::new(it, number)).collect();
    number.parse().map(ports).map_err(|_| {
        format!(
            "port: found {}, expected a port such as 5280 or udp/53",
            quoted(text)
        )
    })
}

/// Returns whether `text` may be a mistyped IP address or network, such as `192.0.2.256`,
/// `192,0,2,1`, `192.0.2/24`, `192.0.*.*`, `2001:db8:1` or `2001:db8:::1`. With enough separators, one
/// character may be wrong.
pub(super) fn resembles_address(text: &str) -> bool {
    let count = |is_wanted: &dyn Fn(char) -> bool| text.chars().filter(|&it| is_wanted(it)).count();
    let has_number_first = text.starts_with(|it: char| it.is_ascii_digit());
    let is_wildcard = |it| it == '*' || (has_number_first && "xX?".contains(it));
    let wrong =
        |radix| count(&|it| !it.is_digit(radix) && !".,:/[] ".contains(it) && !is_wildcard(it));
    let (dots, colons) = (count(&|it| ".,".contains(it)), count(&|it| it == ':'));
    let resembles_ipv4 = matches!((dots, wrong(10)), (1.., 0) | (2.., 1));
    // The IPv6 addresses in use begin with four digits, of which the first is 2, 3 or f.
    let first = text.trim_start_matches('[').split_once(':');
    let begins_like_ipv6 =
        first.is_some_and(|(it, _)| it.len() == 4 && it.starts_with(['2', '3', 'f', 'F']));
    // A MAC address, which is a plausible key, has five colons.
    let is_long = text.contains("::") || colons > 5;
    resembles_ipv4 || (is_long && wrong(16) <= 1) || (begins_like_ipv6 && wrong(16) == 0)
}

#[test]
fn typos_resemble_an_address_and_usual_keys_do_not() {
    let ipv4 = "127.0.0.256 127.0.9/24 127,0,9,1 127.0.9.l l27.0.9.1 127.0.9.1:99999 127.0.9-1";
    let ipv6 = "2001:db8:::1 2001:db8::g 2001:db8::/129 [2001:db8::1 2001:db8:0:0:0:0:1";
    let partial = "127.0.*.* 10.* 10.x.x.x *.*.9.1 2001:db8:1 2001:db8 fe80:1 2001:db8:*:*";
    for typo in [ipv4, ipv6, partial].join(" ").split(' ') {
        assert!(resembles_address(typo), "{typo}");
    }
    for key in
        "meter-17 4711 a.1 www.example.org 02:00:00:00:00:01 std::net bob@10.0.0.1 x.x lamp* face:book 2024:room7 12:30".split(' ')
    {
        assert!(!resembles_address(key), "{key}");
    }
}
