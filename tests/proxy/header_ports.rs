//! `send_proxy_ports`: only some ports of a service get the PROXY protocol header.

use std::io::Write;
use std::net::Shutdown;
use std::sync::mpsc::channel;

use crate::support::udp::{UdpClient, UdpServer};
use crate::support::{AddressBlock, Backend, PATIENCE, Proxy, Settings, client};

fn settings(block: &AddressBlock) -> Settings {
    let settings = Settings::new(block)
        .ports(&[5280, 5281])
        .group(0, block.backend(0));
    settings
        .group_set(0, "send_proxy", "v1")
        .set("send_proxy_ports", vec![5280])
}

#[test]
fn only_the_listed_ports_get_the_header() {
    let block = AddressBlock::claim();
    let _server = Backend::echo("g0", block.backend(0), &[5280, 5281]);
    let _udp_server = UdpServer::start("g0", block.backend(0), &[5281]);
    let _proxy = Proxy::start(&settings(&block).udp_ports(&[5281]));
    for (port, start) in [(5280, "g0\nPROXY TCP4 "), (5281, "g0\nupload")] {
        let mut stream = client::connect(block.client(0), (block.proxy(), port).into()).unwrap();
        stream.write_all(b"upload").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        assert!(
            client::read_to_end(&stream)
                .unwrap()
                .starts_with(start.as_bytes())
        );
    }
    assert_eq!(
        UdpClient::new(block.client(0), (block.proxy(), 5281)).ask(),
        "g0"
    );
}

#[test]
fn checks_send_the_header_to_the_targets_of_the_listed_ports() {
    for (check, port, start) in [
        ("", 5280, "PROXY"),
        ("", 5281, "hello"),
        ("port = 5280", 5280, "PROXY"),
        ("send_proxy = 'off'", 5280, "hello"),
    ] {
        let (block, (sender, lines)) = (AddressBlock::claim(), channel());
        let _server = Backend::start("g0", block.backend(0), &[port], move |conn| {
            _ = sender.send(client::read_line(&conn.stream))
        });
        let _proxy = Proxy::start(&settings(&block).check(
            0,
            &format!("{check}\nsteps = [{{ send = \"hello\\n\" }}, {{ expect = 'ok' }}]"),
        ));
        let line = lines.recv_timeout(PATIENCE).unwrap().unwrap();
        assert!(line.starts_with(start), "{check} at {port}: {line}");
    }
}

#[test]
fn a_list_without_effect_is_a_warning() {
    let block = AddressBlock::claim();
    let proxy = Proxy::start(
        &settings(&block)
            .group_set(0, "send_proxy", "off")
            .set("send_proxy_ports", vec![21]),
    );
    for part in ["without effect for 21", "no group has send_proxy"] {
        proxy.log.wait(part, |line| {
            line.contains("send_proxy_ports") && line.contains(part)
        });
    }
}
