//! A client behind a link with a round trip of 40 ms that loses 1 % of its packets in each direction.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::Scene;
use crate::support::far_link::FarLink;
use crate::support::host::Host;
use crate::support::netns;

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 79, 0, 1));
const DELAY: Duration = Duration::from_millis(20);

pub struct FarClient {
    host: Host,
    _link: FarLink,
}

impl FarClient {
    /// The host of the other clients is its router.
    pub fn new(scene: &Scene) -> FarClient {
        let (host, router) = (Host::new().unwrap(), &scene.cluster.network.clients);
        let link = FarLink::new([&host, router], DELAY, 1);
        // Make room for whole TCP windows. On a busy machine, the default queue of 500 packets overflows,
        // and the link then loses far more than 1 %.
        for end in [&host, router] {
            end.ip("link set far txqueuelen 30000");
        }
        host.ip(format!("address add {ADDRESS}/32 dev far"));
        host.ip("route add default dev far");
        router.ip(format!("route add {ADDRESS} dev far"));
        router.run(|| netns::sysctl("net.ipv4.ip_forward", "1"));
        for &node in &scene.nodes {
            scene
                .host(node)
                .ip(format!("route add {ADDRESS} via 10.77.0.254"));
        }
        FarClient { host, _link: link }
    }

    pub fn place(&self) -> (&Host, IpAddr) {
        (&self.host, ADDRESS)
    }
}
