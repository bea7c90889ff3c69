//! Tells what the lists of networks mean for a client's address, or for a whole network.

use super::forecast::{Forecast, Forecaster};
use super::question::Question;
use super::{Explanation, Outcome, ServiceExplanation};
use crate::config::access::{Access, Extent};
use crate::config::{IpNetwork, ServiceSettings};
use crate::net::address::Port;
use crate::proxy::End;
use crate::proxy::service::Service;

/// Explains which of the question's services keep `network` out, wholly or in part.
pub(super) fn explain_network(question: &Question<'_>, network: IpNetwork) -> Explanation {
    let explain = |service: &&Service| {
        let (config, mut forecast) = (&service.config, Forecast::default());
        let (outcome, why) = obstacle(config, network)?;
        forecast.warn(outcome, End::Denied, why);
        let ports = Port::of_service(config).filter(|&it| question.has_port(it));
        Some(ServiceExplanation {
            service: config.name.clone(),
            ports: Port::show(Vec::from_iter(ports)),
            outcome,
            now: forecast.lines,
            advice: forecast.advice,
            ..ServiceExplanation::default()
        })
    };
    let services = Vec::from_iter(question.services.iter().filter_map(explain));
    let found = if services.is_empty() {
        "and neither allow nor deny keeps any of it out"
    } else {
        "so only allow, deny and their files were looked at"
    };
    Explanation {
        is_network: true,
        notes: vec![format!(
            "{network} is a network, {found}; for more, ask for one address, or see `tcpffee sticks --ip {network}`"
        )],
        services,
        ..Explanation::default()
    }
}

/// Returns why `allow`, `deny` or their files keep clients of `network` out of the service. The
/// outcome is `Refused` if that holds for all of them, and `Doubtful` if it may hold for only some.
pub(super) fn obstacle(service: &ServiceSettings, network: IpNetwork) -> Option<(Outcome, String)> {
    let (extent, why) = Access::of(service).explain_network(&network)?;
    let outcome = match extent {
        Extent::Whole => Outcome::Refused,
        Extent::Part => Outcome::Doubtful,
    };
    Some((outcome, why))
}

impl Forecaster<'_> {
    /// Adds a line if `unlimited_clients` has the client's address.
    pub fn note_exemption(&self, forecast: &mut Forecast) {
        let exempt = self.service.config.unlimited_clients.get();
        if self
            .question
            .address
            .is_some_and(|it| exempt.sorted.contains(it))
        {
            forecast
                .note("unlimited_clients has this address, so no limit for each client applies");
        }
    }
}

#[test]
fn a_network_is_refused_wholly_partly_or_not_at_all() {
    let (all, some) = (Some(Outcome::Refused), Some(Outcome::Doubtful));
    for (lists, expected) in [
        ("", None),
        ("deny = '10.0.0.0/8'", all),
        ("deny = '10.1.0.0/16'", all),
        ("deny = '10.1.2.3'", some),
        ("deny = ['10.2.0.0/16', '::/0']", None),
        ("allow = '10.0.0.0/8'", None),
        ("allow = '10.1.2.0/24'", some),
        ("allow = '10.2.0.0/16'\ndeny = '10.1.2.3'", all),
        ("allow = '10.0.0.0/8'\ndeny = '10.1.2.3'", some),
    ] {
        let text = format!("ports = 1\nexpiration = 9\nservers = '192.0.2.1'\n{lists}");
        let network = crate::config::network("10.1.0.0/16").unwrap();
        let found = obstacle(crate::config::valid(&text).top_level(), network);
        assert_eq!(found.map(|it| it.0), expected, "{lists}");
    }
}

#[test]
fn deny_file_except_exempts_a_network_wholly_or_in_part() {
    let (all, some) = (Some(Outcome::Refused), Some(Outcome::Doubtful));
    let file = tempfile::NamedTempFile::new().unwrap();
    for (listed, except, expected) in [
        ("10.0.0.0/8", "10.2.0.0/16", all),
        ("10.0.0.0/8", "10.1.2.0/24", some),
        ("10.0.0.0/8", "10.1.0.0/16", None),
        ("10.1.2.3", "10.1.3.0/24", some),
        ("10.1.2.3", "10.1.2.0/24", None),
        ("10.2.0.0/16", "10.1.2.0/24", None),
    ] {
        std::fs::write(&file, listed).unwrap();
        let lists = format!(
            "deny_file = {:?}\ndeny_file_except = '{except}'",
            file.path()
        );
        let text = format!("ports = 1\nexpiration = 9\nservers = '192.0.2.1'\n{lists}");
        let network = crate::config::network("10.1.0.0/16").unwrap();
        let found = obstacle(crate::config::valid(&text).top_level(), network);
        assert_eq!(found.map(|it| it.0), expected, "{listed} except {except}");
    }
}
