//! Targets that are host names: sessions follow the address in use.

use std::net::Ipv4Addr;

use crate::proxy::common::{HostNames, on_a_host};
use crate::support::backend::Unresponsive;
use crate::support::wait::eventually_some;
use crate::support::{AddressBlock, Backend, Settings, client};
use crate::udp::*;

const NAME: &str = "pair.test";

/// A name for these of two servers, which are called `0` and `1`.
fn with_name(
    listed: &'static [u8],
    body: fn(&AddressBlock, &HostNames, Settings, &[UdpServer; 2]),
) {
    on_a_host(move || {
        let (block, names) = (AddressBlock::claim(), HostNames::new());
        let lines: Vec<(&str, Ipv4Addr)> =
            listed.iter().map(|&it| (NAME, block.backend(it))).collect();
        names.set(&lines);
        let servers =
            [0, 1].map(|it| UdpServer::start(&it.to_string(), block.backend(it), &[PORT]));
        let settings = Settings::new(&block).ports(&[PORT]).udp_ports(&[PORT]);
        let settings = settings.set("connect_timeout", 1).set("udp_timeout", 600);
        body(
            &block,
            &names,
            settings.group_set(0, "portmap", NAME),
            &servers,
        );
    });
}

fn session(block: &AddressBlock, number: u32) -> UdpClient {
    UdpClient::new(block.client(number), block.listener(PORT))
}

#[test]
#[ignore = "takes long, needs root"]
fn senders_follow_a_name_to_its_new_address_and_an_answered_session_stays() {
    with_name(&[0], |block, names, settings, servers| {
        let mut proxy = Proxy::start(&settings);
        let (steady, game) = (session(block, 0), session(block, 1));
        let send = || {
            steady.send(b"one-way steady");
            session(block, 2).send(b"one-way new port");
            assert_eq!(game.ask(), "0");
        };
        send();
        names.set(&[(NAME, block.backend(1))]);
        proxy.reload_ok(&settings);
        let has = |bytes: &[u8]| servers[1].count(bytes) > 0;
        eventually("both follow", || {
            send();
            has(b"one-way steady") && has(b"one-way new port")
        });
        servers[0].freeze();
        assert_eq!(eventually_some("an answer", || game.try_ask()), "1");
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn sessions_leave_a_silent_address_when_tcp_does() {
    with_name(&[0, 1], |block, _, settings, servers| {
        let _silent = Unresponsive::start((block.backend(0), PORT).into());
        let _working = Backend::echo("1", block.backend(1), &[PORT]);
        let _proxy = Proxy::start(&settings);
        let (idle, game) = (session(block, 0), session(block, 0));
        assert_eq!([idle.ask(), game.ask()], ["0", "0"]);
        servers[0].freeze();
        let by_tcp = || client::ask(block.client(0), block.listener(PORT)).ok();
        assert_eq!(eventually_some("TCP is served", by_tcp), "1");
        assert_eq!(eventually_some("an answer", || game.try_ask()), "1");
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn sessions_leave_a_silent_address_when_the_checks_do() {
    with_name(&[0, 1], |block, _, settings, servers| {
        let check = "protocol = 'udp'\ninterval = 2\nsteps = [{ send = 'x' }, { expect = 'x' }]";
        let proxy = Proxy::start(&settings.check(0, check));
        let game = session(block, 0);
        assert_eq!(game.ask(), "0");
        servers[0].freeze();
        assert_eq!(eventually_some("an answer", || game.try_ask()), "1");
        assert_eq!(session(block, 1).ask(), "1");
        assert!(!proxy.log.text().contains("Draining"));
    });
}
