//! How long a stick lives after its client has become quiet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::ClientIp;
use crate::config::{LONGEST_EXPIRATION, ProcessSettings, ServiceId};
use crate::util::clock::in_ms;

/// In milliseconds, for the named services whose `expiration` differs from the top level's.
pub(crate) type ServiceExpirations = Arc<BTreeMap<ServiceId, u64>>;

/// The `expiration` of each service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Expirations {
    /// That of the top level. It also applies to the sticks of removed services.
    pub default_ms: u64,
    pub of_services: ServiceExpirations,
}

impl From<&ProcessSettings> for Expirations {
    fn from(config: &ProcessSettings) -> Expirations {
        let default = config.top_level().expiration;
        let others = config
            .services
            .iter()
            .filter(|it| it.sticky && it.expiration != default);
        Expirations {
            default_ms: in_ms(default),
            of_services: Arc::new(others.map(|it| (it.id, in_ms(it.expiration))).collect()),
        }
    }
}

impl Expirations {
    /// The same for all services.
    pub fn all(default_ms: u64) -> Expirations {
        Expirations {
            default_ms,
            of_services: Arc::default(),
        }
    }

    pub fn ms_of(&self, service: ServiceId) -> u64 {
        *self.of_services.get(&service).unwrap_or(&self.default_ms)
    }

    pub fn of(&self, service: ServiceId) -> Duration {
        Duration::from_millis(self.ms_of(service))
    }

    pub fn lifetime(&self, client: ClientIp) -> Lifetime {
        client.lifetime(self.of(client.service()))
    }

    /// Every value, in no order.
    pub fn values_ms(&self) -> impl Iterator<Item = u64> {
        self.of_services.values().copied().chain([self.default_ms])
    }

    pub fn shortest(&self) -> Duration {
        Duration::from_millis(self.values_ms().fold(u64::MAX, u64::min))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Limited(Duration),
    /// That of `key = "everybody"`. Otherwise a quiet night would bring everybody back to the former
    /// server.
    Endless,
}

impl ClientIp {
    /// The lifetime of the sticks whose keys begin with this, in a service with this `expiration`.
    pub(crate) fn lifetime(self, expiration: Duration) -> Lifetime {
        if self.has_endless_stick() {
            Lifetime::Endless
        } else {
            Lifetime::Limited(expiration)
        }
    }

    /// Whether their lifetime is endless, which does not depend on `expiration`.
    pub(crate) fn has_endless_stick(self) -> bool {
        self.is_everybody()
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
