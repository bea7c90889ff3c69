//! The reasons why a connection ends. The log (`end=`), the metrics and the API all use this list.

use crate::stick_table::Refusal;

#[derive(PartialEq, Eq)]
enum Kind {
    /// The connection was refused or failed before it reached a server.
    Refused,
    /// The connection had reached its server, or the client left by itself.
    Ended,
}

macro_rules! reasons {
    ($($kind:ident $reason:ident = $name:literal: $explanation:literal,)*) => {
        /// Why a connection ended.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum End {
            $(#[doc = $explanation] $reason,)*
        }

        impl End {
            /// All reasons, in the order in which arrays of counters store them.
            pub const ALL: [End; [$($name),*].len()] = [$(End::$reason),*];

            /// Returns the reason's name as it appears in the log, the metrics and the API.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(End::$reason => $name,)*
                }
            }

            fn kind(self) -> Kind {
                match self {
                    $(End::$reason => Kind::$kind,)*
                }
            }

            /// Returns a sentence that explains the reason, for log lines and `tcpffee explain`.
            pub fn explanation(self) -> &'static str {
                match self {
                    $(End::$reason => $explanation,)*
                }
            }
        }
    };
}

reasons! {
    Ended ClientFinished = "client_finished": "both sides closed normally, the client first",
    Ended TargetFinished = "target_finished": "both sides closed normally, the target first",
    Ended ClientReset = "client_reset": "the client reset the connection",
    Ended TargetReset = "target_reset": "the target reset the connection",
    Ended ClientLost = "client_lost": "the client stopped answering (tcp_keepalive)",
    Ended TargetLost = "target_lost": "the target stopped answering (tcp_keepalive)",
    Ended ClientLeft = "client_left": "the client left before its target was connected",
    Refused ProxyHeaderInvalid = "proxy_header_invalid":
        "it sent no valid PROXY protocol header (accept_proxy_from)",
    Refused ProxyHeaderTimeout = "proxy_header_timeout":
        "it sent no complete PROXY protocol header within 5 s (accept_proxy_from)",
    Refused ConnectFailed = "connect_failed": "the target refused the connection or could not be reached",
    Refused ConnectTimeout = "connect_timeout": "the target did not answer within connect_timeout",
    Refused NoPort = "no_port": "no local port is left for connections to the target (bind_source)",
    Refused LocalError = "local_error": "this host has no file descriptor or memory left for it",
    Refused NoGroup = "no_group": "no group is Up with a target for the port",
    Refused NoTarget = "no_target": "its group has no target for the port",
    Refused NotTransparent = "not_transparent":
        "no connection from its address can reach its group's target (transparent)",
    Refused TableFull = "table_full": "the stick table is full (stick_table_max_entries)",
    Refused Unanswered = "unanswered": "the stick table did not answer in time",
    Refused NoQuorum = "no_quorum": "no leader of the cluster answers (no_quorum)",
    Refused NodeRejected = "barred": "the cluster does not accept this node, see /api/v1/health",
    Refused Unsettled = "unsettled": "its entry in the stick table kept changing",
    Refused Denied = "denied": "its address is not allowed",
    Refused ClientConnections = "client_connections": "the client reached max_connections_per_client",
    Refused ClientRate = "client_rate":
        "the client reached max_new_connections_per_second_per_client",
    Refused GroupFull = "group_full":
        "its group had no free slot within queue_timeout (groups.N.max_connections)",
    Refused Evicted = "queue_full":
        "it waited for a server, and another service needed its room (max_connections)",
    Ended IdleTimeout = "idle_timeout": "no data for idle_timeout",
    Ended HalfClosedTimeout = "half_closed_timeout":
        "one side had closed, and the other sent no data for half_closed_timeout",
    Ended GroupDisabled = "group_disabled": "its group was disabled (on_disabled)",
    Ended DrainTimeout = "drain_timeout": "drain_timeout of its group passed",
    Ended Shutdown = "shutdown": "the process stopped",
    Ended UdpTimeout = "udp_timeout": "no datagram in either direction for udp_timeout",
    Ended UdpRefused = "udp_refused": "the target refused a datagram after it had answered earlier ones",
    Ended UdpDisplaced = "udp_displaced":
        "a limit was reached, and a new session or connection needed the room",
    Ended UdpAnswered = "udp_answered": "each datagram has had its answers (udp_responses)",
    Ended Failback = "failback": "everybody leaves a backup group (failback), or an address that has left (discover)",
    Ended ClosedByOperator = "closed_by_operator": "an operator closed it (connections close, sticks move --close)",
    Ended Moved = "moved": "it goes on at another node (evacuate)",
    Ended NotMoved = "not_moved": "its address went to another node, and it could not follow (evacuate)",
}

impl End {
    /// Returns whether this reason means that the connection was refused or failed before it
    /// reached a server. A client that left by itself is not a refusal.
    pub(crate) fn is_refusal(self) -> bool {
        self.kind() == Kind::Refused
    }

    pub(crate) fn of_refusal(refusal: Refusal) -> End {
        match refusal {
            Refusal::NoGroup => End::NoGroup,
            Refusal::NoTarget => End::NoTarget,
            Refusal::TableFull => End::TableFull,
            Refusal::NoQuorum => End::NoQuorum,
            Refusal::Rejected => End::NodeRejected,
            Refusal::ConnectFailed => End::ConnectFailed,
        }
    }
}

impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}
