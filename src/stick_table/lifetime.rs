//! How long a stick lives after its client has become quiet.

use std::time::Duration;

use super::ClientIp;
use crate::config::LONGEST_EXPIRATION;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Limited(Duration),
    /// That of `key = "everybody"`. Otherwise a quiet night would bring everybody back to the former
    /// server.
    Endless,
}

impl ClientIp {
    /// The lifetime of the sticks whose keys begin with this, in a table with this `expiration`.
    pub(crate) fn lifetime(self, expiration: Duration) -> Lifetime {
        if self.is_everybody() {
            Lifetime::Endless
        } else {
            Lifetime::Limited(expiration)
        }
    }

    /// Whether their lifetime is endless, which does not depend on `expiration`.
    pub(crate) fn has_endless_stick(self) -> bool {
        self.lifetime(Duration::ZERO) == Lifetime::Endless
    }
}

impl Lifetime {
    /// For formats and pages that have only times. An endless stick counts a year from its last use.
    pub fn duration(self) -> Duration {
        match self {
            Lifetime::Limited(time) => time,
            Lifetime::Endless => LONGEST_EXPIRATION,
        }
    }
}
