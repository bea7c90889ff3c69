//! Either process is killed while each of the messages is on its way.

use rustix::process::Signal;

use crate::support::{PATIENCE, Proxy, client, eventually, http, parallel};
use crate::upgrade::PORT;
use crate::upgrade::failures::Serving;
use crate::upgrade::mediator::Mediator;

pub const STEPS: [&str; 14] = [
    "Hello",
    "Process",
    "Listeners",
    "Sticks",
    "Copied",
    "Ready",
    "Paused",
    "Sessions",
    "Complete",
    "Accepted",
    "Commit",
    "Running",
    "Released",
    "Started",
];

/// Runs the test for each of the steps from `first` to `last`.
fn at_each(first: &str, last: &str, test: impl Fn(Serving, Mediator) + Sync) {
    let [first, last] = [first, last].map(|name| STEPS.iter().position(|it| *it == name).unwrap());
    parallel(2, (last - first + 1) as u32, |step| {
        let serving = Serving::start();
        wait_saved(&serving.proxy, serving.open.len());
        let mut mediator = Mediator::start(&serving.proxy);
        mediator.hold(STEPS[first + step as usize]);
        test(serving, mediator);
    });
}

/// Any crash may lose the newest sticks, which the journal does not have yet.
fn wait_saved(proxy: &Proxy, sticks: usize) {
    eventually("the journal has all sticks", || {
        http::get(proxy.statistics(), "/metrics")
            .text()
            .contains(&format!("journal_records_total {sticks}\n"))
    });
}

/// As after any crash: connections have ended, and the next start finds ports free and sticks saved.
fn assert_restarts(mut serving: Serving) {
    for (_, stream) in &serving.open {
        assert_eq!(client::drain(stream).0, 0);
    }
    serving.proxy = serving.proxy.start_again(&serving.fleet.settings);
    serving.assert_same_servers();
}

#[test]
#[ignore = "takes long"]
fn the_old_process_continues_if_the_new_one_dies_before_the_commit() {
    at_each("Hello", "Accepted", |serving, mediator| {
        mediator.kill_new();
        serving.assert_failed(&mediator.hang_up(), 6, "the new process has ended");
    });
}

#[test]
fn sticks_survive_if_the_new_process_dies_after_the_commit() {
    at_each("Commit", "Started", |mut serving, mediator| {
        mediator.kill_new();
        let answer = mediator.hang_up();
        assert_eq!(answer.code, 1, "{}", answer.text);
        assert!(
            answer.text.contains("start tcpffee again"),
            "{}",
            answer.text
        );
        assert_eq!(serving.proxy.wait_exit(PATIENCE).code(), Some(1));
        assert_restarts(serving);
    });
}

#[test]
fn a_stick_from_before_the_release_of_the_files_survives_a_crash_before_the_first_save() {
    at_each("Released", "Released", |mut serving, mediator| {
        let in_the_way = serving.proxy.state().path("stick_table.new");
        std::fs::create_dir(in_the_way).unwrap(); // makes every full save fail
        let (from, to) = (serving.fleet.block.client(30), serving.fleet.listener(PORT));
        let _open = client::greet(from, to).unwrap();
        mediator.finish();
        serving.proxy.follow_upgrade();
        wait_saved(&serving.proxy, 31);
        serving.proxy.kill9();
        let proxy = serving.proxy.start_again(&serving.fleet.settings);
        assert!(proxy.log.text().contains(" 31 stick entries restored"));
    });
}

#[test]
#[ignore = "takes long"]
fn the_new_process_exits_if_the_old_one_dies_before_it_has_sent_everything() {
    at_each("Hello", "Complete", |mut serving, mediator| {
        serving.proxy.kill9();
        let log = mediator.log.clone();
        assert_eq!(mediator.hang_up().code, 4);
        log.wait_end();
        assert_restarts(serving);
    });
}

#[test]
fn the_new_process_goes_on_if_the_old_one_dies_later() {
    at_each("Accepted", "Started", |mut serving, mediator| {
        serving.proxy.kill9();
        assert_eq!(mediator.hang_up().code, 4);
        serving.proxy.follow_upgrade();
        serving.assert_undisturbed();
    });
}

#[test]
#[ignore = "takes long"]
fn the_new_process_ends_an_old_one_that_hangs_after_the_commit() {
    at_each("Running", "Running", |mut serving, _mediator| {
        serving.proxy.signal(Signal::STOP);
        assert!(!serving.proxy.follow_upgrade().success());
        serving.assert_undisturbed();
    });
}
