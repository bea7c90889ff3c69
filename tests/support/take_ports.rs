//! Runs a command while the usual ports are taken on all addresses, as on a developer's machine.
//!
//! `.ci/newcomer` compiles this file with `rustc` alone, so it may use only the standard library.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::process::{Command, ExitCode};

const USUAL_PORTS: [u16; 47] = [
    1, 9, 21, 22, 25, 53, 80, 443, 1812, 1883, 3000, 3306, 5000, 5060, 5353, 5432, 5672, 6000,
    6001, 6379, 7000, 7001, 8000, 8080, 8081, 8082, 8088, 8443, 8888, 9000, 9090, 9100, 9200, 9300,
    9301, 9411, 10000, 10050, 10250, 11211, 15672, 20048, 25565, 27000, 27017, 28017, 29418,
];

fn main() -> ExitCode {
    // A port that cannot be bound is already taken, or is for root only.
    let addresses = USUAL_PORTS.map(|port| (Ipv4Addr::UNSPECIFIED, port));
    let _sockets = addresses.map(|it| (TcpListener::bind(it), UdpSocket::bind(it)));
    let mut words = std::env::args_os().skip(1);
    let program = words.next().expect("the arguments are a command");
    let status = Command::new(program).args(words).status();
    if status.expect("the command starts").success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
