//! Serves `/api/v1/connections`, which lists this node's open connections and UDP sessions.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::stick_table::parse_cursor;
use super::{Statistics, seconds};
use crate::config::{GroupId, canonical};
use crate::groups::Machine;
use crate::proxy::{OpenSession, SelectError, Selection, View, WorkerBusy};
use crate::stats::request::{Query, Request};
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::stick_table::{AddressFilter, Cursor};

/// Lists the open connections
///
/// Returns this node's TCP connections and UDP sessions in pages. To get the following page, pass
/// the value of `next` as the parameter `after`. A connection that stays open during paging is
/// listed exactly once.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/connections", tag = "node",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000,
            description = "Most connections on the page; 100 by default"),
        ("after" = Option<String>, Query, pattern = "^[0-9]{1,19}$",
            description = "`next` of the previous page"),
        ("group" = Option<String>, Query,
            description = "Only connections of the group with this id or name"),
        ("service" = Option<String>, Query,
            description = "Only connections of the service with this name"),
        ("ip" = Option<String>, Query,
            description = "Only connections from this address or network (`192.0.2.0/24`)"),
        ("host" = Option<String>, Query,
            description = "Only connections to the machine with this address, or with this name in the configuration"),
        ("source" = Option<String>, Query,
            description = "Only the connection that its server sees coming from this address and port (`10.0.0.1:33258`)"),
    ),
    responses((status = 200, description = "A page of connections", body = ConnectionPage), Refused, Busy)))]
pub(in crate::stats) fn connections(request: &Request<'_>) -> Result<Response, Response> {
    let (mut query, statistics) = (Query::parse(request.query)?, request.statistics);
    let (limit, after) = (query.limit()?, query.take("after", parse_cursor)?);
    let group = query.take("group", |it| request.statistics.group_id(it))?;
    let generation = statistics.sources.proxy.generation();
    let host = query.take("host", |it| Ok(machine(it)))?;
    let service = query.take("service", |it| Ok(it.to_owned()))?;
    let mut selection = Selection {
        address: query.take("ip", AddressFilter::parse)?,
        groups: group.map(|id| vec![generation.groups.stick_id_for(GroupId(id))]),
        source: query.take("source", parse_source)?,
        ..Selection::default()
    };
    query.finish()?;
    let machine = host.map(|it| statistics.sources.proxy.select_machine(it));
    selection.machine = machine.transpose().map_err(refusal)?;
    let service = service.map(|it| statistics.sources.proxy.select_service(&it));
    selection.services = service.transpose().map_err(refusal)?.map(|id| vec![id]);
    // A removed group is known for as long as it has connections.
    if let Some(id) = group.filter(|_| after.is_none())
        && let Err(unknown) = generation.groups.find(&id.to_string())
    {
        let of_group = Selection {
            groups: selection.groups.clone(),
            ..Selection::default()
        };
        if matches!(
            statistics.sources.proxy.count_sessions(&of_group, false),
            Ok(0)
        ) {
            return Err(Response::problem(400, unknown));
        }
    }
    let page = statistics.connections_page(&selection, after, limit);
    Ok(Response::json(&page.map_err(|busy| {
        Response::problem(503, busy.to_string())
    })?))
}

/// Returns the machine that the parameter `host` names. Unlike the command, the API looks no name up,
/// because a request must not wait for DNS.
fn machine(host: &str) -> Machine {
    let host = host.trim_matches(['[', ']']);
    let address = host.parse().ok().map(|it: IpAddr| it.to_canonical());
    Machine::new(host, address.as_slice())
}

fn parse_source(text: &str) -> Result<SocketAddr, String> {
    let expected = "an address with a port, such as 10.0.0.1:33258 or [2001:db8::1]:33258";
    text.parse().map(canonical).map_err(|_| expected.to_owned())
}

fn refusal(error: SelectError) -> Response {
    let status = match error {
        SelectError::Name(_) => 400,
        SelectError::Busy(_) => 503,
    };
    Response::problem(status, error.to_string())
}

/// One page of this node's open connections and UDP sessions.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub(in crate::stats) struct ConnectionPage {
    /// The connections on this page, at most `limit`.
    pub entries: Vec<Connection>,
    /// Number of all open connections on this node, regardless of filters.
    total: u64,
    /// The value to pass as `after` to get the next page; null on the last page.
    next: Option<String>,
}

/// An open TCP connection or UDP session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Connection {
    /// The client's address and port.
    #[cfg_attr(test, schema(example = "192.0.2.77:51000"))]
    pub client: String,
    /// The key that identifies the client in the stick table.
    pub key: String,
    /// The transport protocol: `tcp` or `udp`.
    pub protocol: String,
    /// The listening port that the client has connected to.
    pub port: u16,
    /// The name of the port's service; null for the service at the top level of the configuration
    /// file.
    pub service: Option<String>,
    /// The id of the connection's group; null until a group is chosen.
    pub group: Option<u32>,
    /// The name of the connection's group; null if there is no group yet, or the group has no name.
    pub group_name: Option<String>,
    /// The server's address; null until the connection to the server is established.
    pub target: Option<String>,
    /// The address and port that the server sees as its client; null without a socket to the
    /// server, and for a Unix socket.
    #[cfg_attr(test, schema(example = "10.0.0.1:33258"))]
    pub source: Option<String>,
    /// Seconds since the connection began.
    pub age_seconds: f64,
    /// Seconds since data was last relayed in either direction.
    pub idle_seconds: f64,
    /// Bytes relayed from the client to the server.
    pub bytes_in: u64,
    /// Bytes relayed from the server to the client.
    pub bytes_out: u64,
    /// Whether the client's connection has ended. Its last bytes then still wait for the server.
    pub client_gone: bool,
}

impl Statistics {
    pub(in crate::stats) fn connections_page(
        &self,
        selection: &Selection,
        after: Option<Cursor>,
        limit: usize,
    ) -> Result<ConnectionPage, WorkerBusy> {
        let proxy = &self.sources.proxy;
        let (sessions, next) = proxy.sessions(selection, after.unwrap_or_default(), limit)?;
        Ok(ConnectionPage {
            entries: sessions.into_iter().map(|it| shown(it, proxy)).collect(),
            total: proxy.connections(),
            next: next.map(|next| next.to_u64().to_string()),
        })
    }
}

pub(super) fn shown(session: OpenSession, proxy: &View) -> Connection {
    let groups = &proxy.generation().groups;
    let named = session.group.and_then(|id| proxy.group_name(id));
    let (service, group_name) = named.map_or_default(|it| (it.service, it.name));
    Connection {
        client: canonical(session.client).to_string(),
        key: session.key.as_ref().to_string(),
        protocol: if session.port.is_udp() { "udp" } else { "tcp" }.to_owned(),
        port: session.port.number(),
        // After an upgrade, only the group's name still has the name of a removed service.
        service: session.service.or(service),
        group: session.group.map(|id| groups.number_for(id).0),
        group_name,
        target: session.target.map(|it| it.to_string()),
        source: session.source.map(|it| it.to_string()),
        age_seconds: seconds(session.age),
        idle_seconds: seconds(session.idle),
        bytes_in: session.bytes.0,
        bytes_out: session.bytes.1,
        client_gone: session.is_client_gone,
    }
}
