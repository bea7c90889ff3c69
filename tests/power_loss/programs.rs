//! Real programs whose node loses power.

use std::io::Write;
use std::process::Command;

use super::{MOVABLE, PAIR, Scene};
use crate::cluster::guides::Program;
use crate::support::real;

fn command(line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Program::command(words.next().unwrap());
    command.args(words);
    command
}

fn pair() -> Scene {
    let service = "services.real = { ports = 1883, udp_ports = 5684, servers = ['10.77.0.100'] }";
    let mut scene = Scene::new(&[PAIR, MOVABLE, service]);
    scene.boot_pair();
    scene
}

fn fail_over(scene: &mut Scene) {
    scene.wait_listed();
    scene.cut_power(1);
    scene.give_virtual_ips(2);
}

fn wait_for(program: &Program, text: &str) {
    program.log.wait(text, |line| line.contains(text));
}

#[test]
#[ignore = "takes long, needs root"]
fn an_mqtt_subscriber_that_only_listens_reconnects() {
    real::require(&[
        ("mosquitto", "mosquitto"),
        ("mosquitto_sub", "mosquitto-clients"),
    ]);
    let mut scene = pair();
    let file = scene.disks[0].path("mosquitto.conf");
    std::fs::write(&file, "user root\nlistener 1883\nallow_anonymous true\n").unwrap();
    let broker = Program::start(
        "broker",
        &scene.servers,
        command(&format!("mosquitto -c {}", file.display())),
    );
    wait_for(&broker, "running");
    let subscriber = Program::start(
        "subscriber",
        &scene.clients,
        command("mosquitto_sub -h 10.77.0.200 -t news -k 3600"),
    );
    wait_for(&broker, "New client connected");
    fail_over(&mut scene);
    scene.servers.run(|| {
        real::run(command(
            "mosquitto_pub -h 10.77.0.100 -t news -r -m afterwards",
        ))
    });
    wait_for(&subscriber, "afterwards");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_dtls_session_continues_without_a_handshake() {
    real::require(&[("openssl", "openssl")]);
    let mut scene = pair();
    let start = |name, host, words| {
        let (input, keyboard) = std::io::pipe().unwrap();
        let line = format!("openssl {name} {words} -dtls1_2 -psk 0123456789abcdef");
        (
            Program::start_with_input(name, host, command(&line), input.into()),
            keyboard,
        )
    };
    let (server, mut at_server) = start(
        "s_server",
        &scene.servers,
        "-listen -nocert -accept 10.77.0.100:5684",
    );
    wait_for(&server, "ACCEPT");
    let (device, mut at_device) = start("s_client", &scene.clients, "-connect 10.77.0.200:5684");
    writeln!(at_device, "before").unwrap();
    wait_for(&server, "before");
    fail_over(&mut scene);
    scene.wait_counts(2, [0, 0, 1]);
    writeln!(at_server, "downlink").unwrap();
    wait_for(&device, "downlink");
    writeln!(at_device, "uplink").unwrap();
    wait_for(&server, "uplink");
}
