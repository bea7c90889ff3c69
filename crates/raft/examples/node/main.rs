//! One node as a process, for tests and measurements. The cluster stores named values.
//!
//! ```text
//! node --id 1 --directory /tmp/1 --clients 127.0.0.1:9303 --form \
//!      --peer 1=127.0.0.1:9301,127.0.0.1:9302 --peer 2=127.0.0.2:9301,127.0.0.2:9302
//! ```
//!
//! Clients send lines over TCP, see `clients`. The log goes to standard error. A signal ends the
//! process.

mod arguments;
mod clients;
mod config;
mod load;
mod register;
mod stderr;

use std::net::TcpListener;
use std::process::ExitCode;

use tcpffee_raft::driver;
use tcpffee_raft::store::files::SystemFiles;

use arguments::Arguments;
use clients::Clients;
use register::Register;

fn main() -> ExitCode {
    stderr::install_logger();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("node: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<(), String> {
    let arguments = Arguments::parse(std::env::args().skip(1))?;
    let address = arguments.clients;
    let listener = TcpListener::bind(address)
        .map_err(|error| format!("cannot listen for clients at {address}: {error}"))?;
    let directory = arguments.directory.clone();
    let mut config = config::config("values", arguments.id, &arguments.peers, directory);
    if !arguments.form {
        // Without a list of peers, the node waits until a cluster adds it.
        config.statement.peers.clear();
    }
    if let Some(bytes) = arguments.snapshot_after_bytes {
        config.snapshot_after_bytes = bytes;
    }
    let register = Register::default();
    let machine = register.clone();
    let node = driver::start(
        SystemFiles,
        config,
        Box::new(move || machine.new_machine()),
        driver::StartOptions::default(),
        Box::new(|event| log::info!("{event:?}")),
    )
    .map_err(|error| error.to_string())?;
    let clients = Clients {
        node,
        register,
        local_reads: arguments.local_reads,
        timeout_ms: arguments.timeout_ms,
    };
    clients.serve(&listener);
    Ok(())
}
