//! The man pages `man/tcpffee.8` and `man/tcpffee.toml.5` agree with the program, and their examples
//! work.

mod examples; // their configurations and commands work
pub mod mdoc; // parses the pages
mod program; // tcpffee(8) agrees with the command line, the variables and the log
mod rendering; // mandoc and man show them well

use mdoc::Page;

/// The page of the program.
fn program_page() -> Page {
    Page::read("tcpffee.8")
}

/// The page of the configuration file.
fn file_page() -> Page {
    Page::read("tcpffee.toml.5")
}

#[test]
fn the_pages_are_of_this_version() {
    for page in [program_page(), file_page()] {
        let version = concat!("tcpffee ", env!("CARGO_PKG_VERSION"));
        assert_eq!(page.macros("Os"), [version]);
    }
}
