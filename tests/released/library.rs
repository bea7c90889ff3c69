//! The adapters of released Rust items do what those items did.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use clap::Parser;
use tcpffee::cli::{Arguments, SticksTask, Task};
use tcpffee::config::{self, Config, Environment, GroupId, KeyType};
use tcpffee::control::pid_file::PidFile;
use tcpffee::control::{self, Command, ControlSocket, Order, PendingOrder};
use tcpffee::groups::{GroupRegistry, SharedStatus};
use tcpffee::net::address::Port;
use tcpffee::proxy::{Generation, Health, Parts, Proxy};
use tcpffee::stick_table::replicated::command::{Batch, Op};
use tcpffee::stick_table::replicated::encode;
use tcpffee::stick_table::{
    Client, Key, Question, Route, RouteRequest, StickTable, Table, TableReader, Ticket,
};
use tcpffee::util::clock::{Clock, Millis};
use tcpffee_raft::ids::NodeId;

use crate::support::AddressBlock;

const SERVICES: &str = r#"
expiration = 9
ports = 80
deny = "10.0.0.0/8"
groups.3 = { portmap = "192.0.2.3", weight = 2 }
peers = [{ host = "127.0.0.1" }]

[services.dns]
udp_ports = 53
connect_timeout = 2
discover = "dns.test"
groups.near = { portmap = "192.0.2.5", udp_responses = 2, clients = "10.9.0.0/16" }
"#;

fn load(text: &str) -> Config {
    let loaded = config::load(text, Path::new("a.toml"), &Environment::default());
    loaded.expect("a valid configuration").config
}

fn all_up(_: GroupId) -> Arc<SharedStatus> {
    Arc::new(SharedStatus::up())
}

#[test]
fn a_config_has_its_services_and_side_tables() {
    let config = load(SERVICES);
    let [dns] = &config.services[..] else {
        panic!("{:?}", config.services);
    };
    assert_eq!(dns.service_name.as_deref(), Some("dns"));
    assert_eq!((&dns.udp_ports[..], &dns.deny), (&[53][..], &config.deny));
    assert_eq!(
        (dns.expiration.as_secs(), dns.connect_timeout.as_secs()),
        (9, 2)
    );
    assert!(dns.discovery.is_some() && dns.groups.is_empty());
    let responses = config
        .groups
        .iter()
        .map(|it| config.udp_of(it.id).responses);
    assert_eq!(Vec::from_iter(responses), [None, Some(2)]);
    assert_eq!(
        (config.peers.len(), config.peer_roles[0].witness),
        (1, false)
    );

    let registry = GroupRegistry::new(1);
    let generation = Generation::new(1, config.clone(), &registry, &all_up, &|_| Vec::new());
    assert_eq!(generation.config, config);
    assert!(generation.listens_on(Port::Tcp(80)) && !generation.listens_on(Port::Udp(53)));
    assert!(!generation.access.admits([10, 1, 1, 1].into()));
}

#[test]
fn a_changed_field_of_a_config_takes_effect() {
    let (old, mut new) = (load(SERVICES), load(SERVICES));
    assert_eq!(config::diff(&old, &new).changed, []);
    new.listen_backlog = 7;
    new.sticky = false;
    new.services[0].freebind = true;
    new.groups[0].weight = 5;
    new.group_udp.entry(new.groups[1].id).or_default().responses = None;
    new.peer_roles[0].witness = true;
    let changed = config::diff(&old, &new).changed;
    assert_eq!(
        Vec::from_iter(changed.iter().map(|it| &it.key)),
        [
            "listen_backlog",
            "sticky",
            "services.dns.freebind",
            "groups.3.weight",
            "services.dns.groups.near.udp_responses",
            "peers[0].witness"
        ]
    );
}

#[test]
fn a_table_answers_by_the_number_and_lists_by_the_stick_id() {
    let config = load(
        "expiration = 9\nports = 80\ngroups.0.portmap = '192.0.2.1:81'\ngroups.1.portmap = '192.0.2.2:81'",
    );
    let registry = Arc::new(GroupRegistry::new(1));
    registry.renumber(HashMap::from([
        (GroupId(0), GroupId(7)),
        (GroupId(1), GroupId(0)),
    ]));
    let table = Arc::new(Table::new((&config).into(), Arc::clone(&registry)));
    let generation = Generation::new(1, config, &registry, &all_up, &|_| Vec::new());
    let key = Key::parse("198.51.100.1").expect("a key");
    let request = RouteRequest {
        client: Client::Key(key.as_ref()),
        port: Port::Tcp(80),
        groups: &generation.groups,
        slot_in: None,
        ticket: Ticket {
            worker: 0,
            token: 0,
        },
        now: Millis(1),
    };
    let reader = TableReader::Standalone(Arc::clone(&table));
    let ids = |route| match route {
        Route::Group(it) => (it, reader.get(key.as_ref(), Millis(1)).map(|it| it.group)),
        other => panic!("{other:?}"),
    };
    let (first, listed) = ids(table.route(&request));
    assert_eq!((first.group, listed), (GroupId(0), Some(GroupId(7))));
    let (second, listed) = ids(table.connect_failed(&request, first, &[GroupId(0)]));
    assert_eq!((second.group, listed), (GroupId(1), Some(GroupId(0))));
}

#[test]
fn a_proxy_relays_by_a_table_that_it_is_given() {
    let block = AddressBlock::claim();
    let server = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (ip, target) = (block.proxy(), server.local_addr().expect("an address"));
    let config = load(&format!(
        "expiration = 9\nbind_addr = '{ip}'\nports = 5280\ngroups.0.portmap = '{target}'"
    ));
    let registry = Arc::new(GroupRegistry::new(1));
    registry.renumber(HashMap::from([(GroupId(0), GroupId(7))]));
    let table = Arc::new(Table::new((&config).into(), Arc::clone(&registry)));
    let parts = Parts {
        workers: 1,
        key_type: KeyType::Ip,
        sticks: Arc::clone(&table) as Arc<dyn StickTable>,
        registry: Arc::clone(&registry),
        clock: Clock::start(),
        failed_targets: crossbeam_channel::bounded(1).0,
        descriptor_limit: tcpffee::proxy::raise_limit(),
        statistics_descriptors: 0,
        event_log: Arc::default(),
        watched_loops: Default::default(),
        inherited: Default::default(),
    };
    let health = Health {
        of: &all_up,
        descriptors: 0,
    };
    let proxy = Proxy::start(config.clone(), parts, health, &|_| Vec::new()).expect("a start");
    proxy.resume();
    let mut client = TcpStream::connect((ip, 5280)).expect("the proxy listens");
    client.write_all(b"hello").expect("it takes data");
    let mut received = [0; 5];
    let (mut served, _) = server.accept().expect("the proxy connects");
    served.read_exact(&mut received).expect("the data comes");
    assert_eq!(
        (&received, registry.counters(GroupId(7)).sticks()),
        (b"hello", 1)
    );
    assert_eq!(proxy.generation().config, config);
    proxy.quit();
}

#[test]
fn an_order_goes_from_the_command_line_through_the_socket_to_the_queue() {
    let arguments = Arguments::parse_from(["tcpffee", "sticks", "remove", "192.0.2.7"]);
    let Task::Sticks {
        task: Some(SticksTask::Remove { key }),
        ..
    } = arguments.task()
    else {
        panic!("{arguments:?}");
    };
    let order = Order::SticksRemove { key };
    let command = Command::from(order.clone());
    let line = serde_json::to_string(&command).expect("JSON");
    assert_eq!(line, r#"{"sticks_remove":{"key":"192.0.2.7"}}"#);
    assert_eq!(
        serde_json::from_str::<Command>(&line).ok().as_ref(),
        Some(&command)
    );

    let folder = tempfile::tempdir().expect("a temporary directory");
    let pid_path = folder.path().join("tcpffee.pid");
    let pid_file = PidFile::acquire(&pid_path).expect("the PID file is free");
    let (orders, queue) = crossbeam_channel::bounded::<PendingOrder>(1);
    let _socket = ControlSocket::open(&pid_file, orders).expect("the socket opens");
    let supervisor = std::thread::spawn(move || {
        let PendingOrder { order, reply } = queue.recv().expect("an order");
        reply.done("removed", Vec::new());
        order
    });
    let outcome = control::request(&[pid_path], command, &mut |_| {}).expect("an answer");
    assert_eq!(outcome.response.text, "removed");
    assert_eq!(supervisor.join().ok(), Some(order));
}

#[test]
fn operations_are_read_as_they_were_written() {
    let key = Key::parse("192.0.2.7").expect("a key");
    let batch = Batch {
        from: NodeId(1),
        boot: 2,
        ops: vec![
            Op::Place {
                key,
                group: GroupId(3),
                close: true,
            },
            Op::Ask {
                id: 4,
                question: Question::InGroup(GroupId(5)),
            },
            Op::Witness,
        ],
    };
    assert_eq!(Batch::decode(&encode(&batch)), Ok(batch));
}
