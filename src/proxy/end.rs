//! The reasons why a connection ends. The log (`end=`), the metrics and the API all use this list.

use crate::stick_table::Refusal;

macro_rules! reasons {
    ($($reason:ident = $name:literal: $explanation:literal,)*) => {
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
    ClientFinished = "client_finished": "both sides closed normally, the client first",
    TargetFinished = "target_finished": "both sides closed normally, the target first",
    ClientReset = "client_reset": "the client reset the connection",
    TargetReset = "target_reset": "the target reset the connection",
    ClientLost = "client_lost": "the client stopped answering (tcp_keepalive)",
    TargetLost = "target_lost": "the target stopped answering (tcp_keepalive)",
    ClientLeft = "client_left": "the client left before its target was connected",
    ProxyHeaderInvalid = "proxy_header_invalid":
        "it sent no valid PROXY protocol header (accept_proxy_from)",
    ProxyHeaderTimeout = "proxy_header_timeout":
        "it sent no complete PROXY protocol header within 5 s (accept_proxy_from)",
    ConnectFailed = "connect_failed": "the target refused the connection or could not be reached",
    ConnectTimeout = "connect_timeout": "the target did not answer within connect_timeout",
    NoPort = "no_port": "no local port is left for connections to the target (bind_source)",
    LocalError = "local_error": "this host has no file descriptor or memory left for it",
    NoGroup = "no_group": "no group is Up with a target for the port",
    NoTarget = "no_target": "its group has no target for the port",
    NotTransparent = "not_transparent":
        "no connection from its address can reach its group's target (transparent)",
    TableFull = "table_full": "the stick table is full (stick_table_max_entries)",
    Unanswered = "unanswered": "the stick table did not answer in time",
    NoQuorum = "no_quorum": "no leader of the cluster answers (no_quorum)",
    NodeRejected = "barred": "the cluster does not accept this node, see /api/v1/health",
    Unsettled = "unsettled": "its entry in the stick table kept changing",
    Denied = "denied": "its address is not allowed",
    ClientConnections = "client_connections": "the client reached max_connections_per_client",
    ClientRate = "client_rate":
        "the client reached max_new_connections_per_second_per_client",
    GroupFull = "group_full":
        "its group had no free slot within queue_timeout (groups.N.max_connections)",
    QueueFull = "queue_full":
        "it waited for a server, and another service needed its room (max_connections)",
    IdleTimeout = "idle_timeout": "no data for idle_timeout",
    HalfClosedTimeout = "half_closed_timeout":
        "one side had closed, and the other sent no data for half_closed_timeout",
    GroupDisabled = "group_disabled": "its group was disabled (on_disabled)",
    DrainTimeout = "drain_timeout": "drain_timeout of its group passed",
    Shutdown = "shutdown": "the process stopped",
    UdpTimeout = "udp_timeout": "no datagram in either direction for udp_timeout",
    UdpRefused = "udp_refused": "the target refused a datagram after it had answered earlier ones",
    UdpDisplaced = "udp_displaced":
        "a limit was reached, and a new session or connection needed the room",
    UdpAnswered = "udp_answered": "each datagram has had its answers (udp_responses)",
    Failback = "failback": "everybody leaves a backup group (failback), or an address that has left (discover)",
    ClosedByOperator = "closed_by_operator": "an operator closed it (connections close, sticks move --close)",
    Moved = "moved": "it goes on at another node (evacuate)",
    NotMoved = "not_moved": "its address went to another node, and it could not follow (evacuate)",
}

impl End {
    /// Returns whether this reason means that the connection was refused or failed before it
    /// reached a server. A client that left by itself is not a refusal.
    pub(crate) fn is_refusal(self) -> bool {
        (End::ProxyHeaderInvalid as u8..=End::QueueFull as u8).contains(&(self as u8))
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
