//! Parses an `explain` request: which client, services and ports the operator means.

use std::net::{IpAddr, SocketAddr};

use crate::config::{self, KeyType, MAX_SLICE_END, Protocol, ServiceSettings, no_such_service};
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
    pub services: Vec<&'g Service>,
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
            services: all.filter(|it| it.config.has_ports()).collect(),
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
        let is_network = text.contains('/') && config::network(text).is_ok();
        let (has_address, has_message) = (question.address.is_some(), question.message.is_some());
        let fits = |service: &ServiceSettings| {
            let rule = service.client_key(key_type);
            if has_message {
                rule.message.is_some() && (rule.has_address || !is_network)
            } else {
                has_address || rule.is_everybody()
            }
        };
        question.keep(fits, || {
            if is_network {
                format!(
                    "{text} is a network; ask for one address, or see `tcpffee sticks --ip {text}`"
                )
            } else {
                format!(
                    "{} is no IP address, and no key of a service here",
                    quoted(text)
                )
            }
        })?;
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

    pub fn selection(&self) -> Selection {
        Selection {
            address: self.address.map(AddressFilter::One),
            message: self.message.clone(),
            services: Some(self.services.iter().map(|it| it.config.id).collect()),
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
/// `192,0,2,1`, `192.0.2/24` or `2001:db8:::1`. With enough separators, one character may be wrong.
pub(super) fn resembles_address(text: &str) -> bool {
    let count = |is_wanted: &dyn Fn(char) -> bool| text.chars().filter(|&it| is_wanted(it)).count();
    let wrong = |radix| count(&|it| !it.is_digit(radix) && !".,:/[] ".contains(it));
    let (dots, colons) = (count(&|it| ".,".contains(it)), count(&|it| it == ':'));
    let resembles_ipv4 = matches!((dots, wrong(10)), (1.., 0) | (2.., 1));
    // A MAC address, which is a plausible key, has five colons.
    resembles_ipv4 || ((text.contains("::") || colons > 5) && wrong(16) <= 1)
}

#[test]
fn typos_resemble_an_address_and_usual_keys_do_not() {
    let ipv4 = "127.0.0.256 127.0.9/24 127,0,9,1 127.0.9.l l27.0.9.1 127.0.9.1:99999 127.0.9-1";
    let ipv6 = "2001:db8:::1 2001:db8::g 2001:db8::/129 [2001:db8::1 2001:db8:0:0:0:0:1";
    for typo in ipv4.split(' ').chain(ipv6.split(' ')) {
        assert!(resembles_address(typo), "{typo}");
    }
    for key in
        "meter-17 4711 a.1 www.example.org 02:00:00:00:00:01 std::net bob@10.0.0.1".split(' ')
    {
        assert!(!resembles_address(key), "{key}");
    }
}
