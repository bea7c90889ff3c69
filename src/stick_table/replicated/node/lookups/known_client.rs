//! Decides whether a known client leaves a group that its connection cannot use.

/// The facts about a client that cannot simply be moved, because its stick is not new.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownClient {
    /// Whether the connect to the group's server has failed.
    pub is_refused: bool,
    /// Whether health checks have taken the group out.
    pub is_server_dead: bool,
    /// Whether the client has had no traffic for `expiration`.
    pub is_overdue: bool,
    /// Whether an earlier lookup for this connection has returned the same group again. A further
    /// request to leave could then repeat for ever.
    pub was_led_back: bool,
    /// Whether the log has given the client a group that this connection has not tried.
    pub has_new_group: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The client leaves its group, because the server is dead.
    Dead,
    /// The client leaves its group, because only its failed attempts have kept its stick alive.
    Overdue,
    /// Another node has found the server dead first. The connection looks the client up again.
    AlreadyMoved,
    /// The client keeps its group, and the connection is refused.
    Stays,
}

impl KnownClient {
    /// Returns what becomes of the client. `may_leave` tells whether the client is without open
    /// connections and can get another group. It searches the groups, so it is called only if needed.
    pub fn judge(self, may_leave: impl FnOnce() -> bool) -> Fate {
        if !self.is_refused {
            return Fate::Stays;
        }
        let may_leave = may_leave();
        if may_leave && self.is_server_dead {
            Fate::Dead
        } else if may_leave && self.is_overdue && !self.was_led_back {
            Fate::Overdue
        } else if self.is_server_dead && self.has_new_group {
            Fate::AlreadyMoved
        } else {
            Fate::Stays
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_client_leaves_only_after_a_failed_connect_and_for_a_reason() {
        for (facts, expected) in [
            ("refused may_leave dead", Fate::Dead),
            (
                "refused may_leave dead overdue led_back new_group",
                Fate::Dead,
            ),
            ("refused may_leave overdue", Fate::Overdue),
            ("refused may_leave overdue new_group", Fate::Overdue),
            ("refused may_leave overdue led_back", Fate::Stays),
            ("refused may_leave", Fate::Stays),
            ("refused dead new_group", Fate::AlreadyMoved),
            ("refused dead overdue", Fate::Stays),
            ("refused new_group", Fate::Stays),
            ("may_leave dead overdue new_group", Fate::Stays),
        ] {
            let client = KnownClient {
                is_refused: facts.contains("refused"),
                is_server_dead: facts.contains("dead"),
                is_overdue: facts.contains("overdue"),
                was_led_back: facts.contains("led_back"),
                has_new_group: facts.contains("new_group"),
            };
            let fate = client.judge(|| facts.contains("may_leave"));
            assert_eq!(fate, expected, "{facts}");
        }
    }
}
