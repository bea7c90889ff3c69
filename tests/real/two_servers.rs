//! The set-up that the tests of several servers share.

use std::process::Command;

use crate::support::real::curl;
use crate::support::{AddressBlock, Proxy, Settings};

/// Two servers behind the proxy, each in a group of its own.
#[derive(Debug)]
pub struct TwoServers<S> {
    /// The addresses of the test.
    pub block: AddressBlock,
    /// The servers, by group.
    pub servers: [S; 2],
    _proxy: Proxy,
}

impl<S> TwoServers<S> {
    /// The proxy listens on `ports`, and connects to the same ports of the servers.
    pub fn start(ports: &[u16], server: impl Fn(&AddressBlock, u8) -> S) -> TwoServers<S> {
        let block = AddressBlock::claim();
        let servers = [0, 1].map(|number| server(&block, number));
        let mut settings = Settings::new(&block).ports(ports);
        for number in [0, 1] {
            settings = settings.group(u32::from(number), block.backend(number));
        }
        let proxy = Proxy::start(&settings);
        TwoServers {
            block,
            servers,
            _proxy: proxy,
        }
    }

    /// `curl` as the `client`th client.
    pub fn curl(&self, client: u32, url: &str, arguments: &[&str]) -> Command {
        let mut command = curl(self.block.client(client), url);
        command.args(arguments);
        command
    }
}
