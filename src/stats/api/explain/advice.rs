//! Advice for operators on each reason (`End`) for which a connection can fail.

use crate::proxy::End;

/// Returns whether `Forecaster` can tell if the cause of this kind of failure still exists. If so,
/// a forecast without obstacles means that the problem is over.
pub(super) fn is_predicted(end: End) -> bool {
    use End::*;
    matches!(
        end,
        Denied | NoTarget | NoQuorum | NodeRejected | ConnectFailed | ConnectTimeout | UdpRefused
    )
}

/// Returns whether this kind of failure can recur on the next connection even if `Forecaster` finds
/// no obstacle.
pub(super) fn may_repeat(end: End) -> bool {
    use End::*;
    matches!(
        end,
        TargetReset
            | TargetFinished
            | ClientFinished
            | ClientReset
            | UdpTimeout
            | ProxyHeaderInvalid
            | ProxyHeaderTimeout
            | NoPort
            | LocalError
            | NotTransparent
            | TableFull
    )
}

pub(super) fn about(end: End) -> Option<&'static str> {
    use End::*;
    Some(match end {
        TargetReset | TargetFinished => {
            "read the server's log; the server may expect a PROXY protocol header or none \
            (send_proxy), or may not admit this host's address"
        }
        ClientFinished | ClientReset | UdpTimeout => {
            "the server may hang; a health check with steps or http_target notices that"
        }
        ConnectFailed | UdpRefused => {
            "start the server, and compare its address and port with the file"
        }
        ConnectTimeout | TargetLost => {
            "see whether the server's machine runs, and whether a firewall drops packets to it"
        }
        ClientLost => {
            "look at the client's network; if a firewall forgets idle connections, lower tcp_keepalive"
        }
        ProxyHeaderInvalid | ProxyHeaderTimeout => {
            "have the load balancer at this address send a PROXY protocol header, \
            or take the address out of accept_proxy_from"
        }
        NoPort => "widen net.ipv4.ip_local_port_range, or add addresses to bind_source",
        LocalError => {
            "the log names what this host lacks: descriptors, memory, or an address of bind_source"
        }
        NoGroup => {
            "one group must be able to take this client; `tcpffee status` shows what keeps each out"
        }
        NoTarget => {
            "give the group a target for this port, or move the client with `tcpffee sticks move`"
        }
        NotTransparent => {
            "the target needs an address of the client's IP family; see docs/TRANSPARENT.md"
        }
        TableFull => "raise stick_table_max_entries, or lower expiration",
        Unanswered | Unsettled | NoQuorum => {
            "see with `tcpffee status` which nodes are missing, and start them"
        }
        NodeRejected => "`tcpffee status` shows why the cluster does not accept this node",
        Denied => "to let it in, change allow, deny or their files, and reload",
        ClientConnections => {
            "raise max_connections_per_client; if many users share this address, list it in unlimited_clients"
        }
        ClientRate => {
            "raise max_new_connections_per_second_per_client; if many users share this address, list it in unlimited_clients"
        }
        GroupFull | Evicted => "raise max_connections, or add a server",
        IdleTimeout => "raise idle_timeout, or have the client send keep-alives",
        HalfClosedTimeout => "raise half_closed_timeout",
        UdpDisplaced => {
            "raise max_connections, or end sessions sooner with udp_responses or udp_timeout"
        }
        NotMoved => "`tcpffee evacuate --dry-run` shows beforehand which connections cannot move",
        ClientLeft | GroupDisabled | DrainTimeout | Failback | ClosedByOperator | Shutdown
        | UdpAnswered | Moved => return None,
    })
}

#[test]
fn every_refusal_has_advice() {
    for end in End::ALL.into_iter().filter(|it| it.is_refusal()) {
        assert!(about(end).is_some(), "{end}");
    }
}
