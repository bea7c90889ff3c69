//! A running release refuses the options that it lacks. Ignoring them would move or reset clients.
//! This holds for 0.6.0 and older, so `.ci/released` skips this file for a later release.

use super::released_program;
use crate::operators::expect;
use crate::support::proxy::{self, CommandOutput};
use crate::support::{AddressBlock, Backend, Proxy, Settings, client};

#[test]
#[ignore = "needs the released program"]
fn a_release_without_the_maintenance_options_refuses_them() {
    let block = AddressBlock::claim();
    let _server = Backend::echo("a", block.backend(0), &[5280]);
    let settings = Settings::new(&block).group(0, block.backend(0));
    let release = Proxy::builder(&settings)
        .program(&released_program())
        .start();
    let run = |line: &str| -> CommandOutput {
        proxy::subcommand(release.state(), &Vec::from_iter(line.split(' ')))
    };
    let host = block.backend(0);
    for line in [
        "drain 0 --unless-last".to_owned(),
        format!("drain --host {host} --keep --unless-last"),
        "sticks rebalance --group 0".to_owned(),
        format!("sticks rebalance --host {host}"),
    ] {
        expect(
            &run(&line),
            1,
            &["nothing has changed", "is an older version without"],
        );
    }
    assert_eq!(
        client::ask(block.client(0), block.listener(5280)).unwrap(),
        "a"
    );
    expect(&run("drain 0"), 0, &["Up -> Draining"]);
}
