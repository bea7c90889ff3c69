//! The `tcpffee` executable. All its code is in the library crate.

fn main() -> std::process::ExitCode {
    tcpffee::main()
}
