//! How long a stick lives after its client's last activity.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::ClientIp;
use crate::config::{LONGEST_EXPIRATION, ProcessSettings, ServiceId};
use crate::util::clock::in_ms;

/// The `expiration` in milliseconds of each service whose value differs from the top-level
/// `expiration`.
pub(crate) type ServiceExpirations = Arc<BTreeMap<ServiceId, u64>>;

/// The `expiration` of each service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expirations {
    /// The top-level `expiration`. It also applies to the sticks of removed services.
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
    /// Gives all services the same `expiration`.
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

    /// Returns all configured `expiration` values, including the default, in no particular order.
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
    /// The stick never expires. This applies to `key = "everybody"`, where all clients share one
    /// stick. If that stick expired during a quiet night, an earlier failover would be undone.
    Endless,
}

impl ClientIp {
    /// Returns the lifetime of sticks whose keys have this address: endless for
    /// `key = "everybody"`, and otherwise the given `expiration`.
    pub(crate) fn lifetime(self, expiration: Duration) -> Lifetime {
        if self.has_endless_stick() {
            Lifetime::Endless
        } else {
            Lifetime::Limited(expiration)
        }
    }

    /// Returns whether sticks whose keys have this address never expire. This is true only for the
    /// placeholder address of `key = "everybody"`.
    pub(crate) fn has_endless_stick(self) -> bool {
        self.is_everybody()
    }
}

impl Lifetime {
    /// Returns the lifetime as a duration, for formats and pages that cannot express "endless". An
    /// endless lifetime is reported as one year.
    pub fn duration(self) -> Duration {
        match self {
            Lifetime::Limited(time) => time,
            Lifetime::Endless => LONGEST_EXPIRATION,
        }
    }
}
