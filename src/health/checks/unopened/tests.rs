//! Tests of ports that the servers have not opened yet, without threads.

use super::*;
use crate::config::{GroupId, valid};
use crate::groups::{FirstCheck, Status};
use crate::health::checks::SaveMode;
use crate::health::plan::Plan;
use crate::health::probe::{Failure, NotRun};

const CHECK: &str = "healthchecks = [{ fall = 1, rise = 1 }]";

/// The checks of the groups 1 to 3, whose servers are 192.0.2.1 to 192.0.2.3.
struct Service {
    checks: Checks,
    plan: Plan,
}

fn plan(ports: &str, lines: &str) -> Plan {
    let groups = (1..=3).map(|it| format!("groups.{it}.portmap = '192.0.2.{it}'\n"));
    let groups = String::from_iter(groups);
    Plan::from(&valid(&format!(
        "expiration = 9\nports = [{ports}]\n{groups}{lines}"
    )))
}

impl Service {
    fn start(ports: &str, lines: &str) -> Service {
        let plan = plan(ports, lines);
        let checks = Checks::default().for_plan(&plan);
        Service { checks, plan }
    }

    /// Returns a service that has worked on port 80, and to which a reload has added port 81.
    fn with_added_port(lines: &str) -> Service {
        let mut service = Service::start("80", lines);
        service.run(80, "+++");
        service.reload("80, 81", lines);
        service
    }

    fn reload(&mut self, ports: &str, lines: &str) {
        self.plan = plan(ports, lines);
        self.checks = self.checks.for_plan(&self.plan);
    }

    fn restarted(&self, lines: &str) -> Service {
        self.restarted_with(plan("80, 81", lines))
    }

    fn upgraded(&mut self, lines: &str) -> Service {
        self.upgraded_with(plan("80, 81", lines))
    }

    fn restarted_with(&self, plan: Plan) -> Service {
        let mut checks = Checks::default().for_plan(&plan);
        checks.restore(&self.checks.saved(SaveMode::Stop));
        Service { checks, plan }
    }

    fn upgraded_with(&mut self, plan: Plan) -> Service {
        let message = serde_json::to_string(&self.checks.hand_over()).unwrap();
        let mut checks = Checks::default().for_plan(&plan);
        checks.take_over(serde_json::from_str(&message).unwrap());
        Service { checks, plan }
    }

    /// Returns the results of applying a new plan by a reload, by a restart and by an upgrade.
    fn changed_to(&mut self, new_plan: impl Fn() -> Plan) -> [Service; 3] {
        let plan = new_plan();
        let checks = self.checks.for_plan(&plan);
        [
            Service { checks, plan },
            self.restarted_with(new_plan()),
            self.upgraded_with(new_plan()),
        ]
    }

    fn ignores_a_port(&self) -> bool {
        self.checks.targets().any(|(.., it)| it.is_ignored)
    }

    /// Records one result for each group at the servers' `port`: `+` passes, `-` fails, `h` fails only
    /// the HTTP checks, `?` cannot run, and a space has no run. Returns the first letters of the groups'
    /// statuses.
    fn run(&mut self, port: u16, results: &str) -> String {
        for (group, result) in (1..).map(GroupId).zip(results.chars()) {
            let targets = self.checks.targets();
            let due = targets.filter(|(id, _, it)| *id == group && it.target.port() == Some(port));
            let due = Vec::from_iter(due.map(|(_, check, it)| (it.key, check.http().is_some())));
            for (key, is_http) in due {
                let outcome = match (result, is_http) {
                    ('+', _) | ('h', false) => Outcome::Passed,
                    ('-' | 'h', _) => Outcome::Failed(Failure::Refused),
                    ('?', _) => Outcome::NotRun(NotRun::NotHere([192, 0, 2, 9].into())),
                    _ => continue,
                };
                self.checks.note(key, &outcome, Duration::ZERO, Millis(1));
            }
        }
        let letter = |group| match self.plan.status(GroupId(group)).status() {
            Status::Up => 'U',
            _ => 'D',
        };
        (1..=3).map(letter).collect()
    }

    fn first_check(&self, group: u32) -> FirstCheck {
        self.plan.status(GroupId(group)).first_check()
    }
}

#[test]
fn an_added_port_counts_for_good_once_half_of_the_servers_have_passed() {
    let mut service = Service::with_added_port(CHECK);
    assert_eq!(service.run(81, "---"), "UUU");
    assert_eq!(service.run(81, "+--"), "UUU");
    assert_eq!(service.run(81, "+--"), "UUU", "a server counts once");
    assert_eq!(service.first_check(3), FirstCheck::Passed);
    assert_eq!(service.plan.status(GroupId(3)).failed_checks(), None);
    service.run(81, "++");
    assert_eq!(service.first_check(3), FirstCheck::Failed);
    assert_eq!(service.run(81, "++-"), "UUD");
    service.reload("80, 81", "healthchecks = [{ fall = 1, http_target = '/' }]");
    assert_eq!(service.run(81, "---"), "DDD");
}

#[test]
fn the_open_port_still_takes_a_server_out() {
    let mut service = Service::with_added_port(CHECK);
    service.run(81, "---");
    assert_eq!(service.run(80, "++-"), "UUD");
    assert_eq!(service.run(80, "+++"), "UUU");
}

#[test]
fn nothing_is_ignored_without_an_open_port() {
    assert_eq!(Service::start("80, 81", CHECK).run(81, "---"), "DDD");
    let mut service = Service::with_added_port(CHECK);
    service.reload("81", CHECK);
    assert_eq!(service.run(81, "---"), "DDD");
}

#[test]
fn all_ports_count_at_a_first_start_and_afterwards() {
    let mut service = Service::start("80, 81", CHECK);
    assert_eq!(service.run(80, "+++"), "UUU");
    for mut next in service.changed_to(|| plan("80, 81", CHECK)) {
        assert_eq!(next.run(81, "--+"), "DDU");
    }
    assert_eq!(service.run(81, "--+"), "DDU");
}

#[test]
fn a_port_can_be_added_by_a_reload_a_restart_or_an_upgrade() {
    for mut next in Service::start("80", CHECK).changed_to(|| plan("80, 81", CHECK)) {
        assert_eq!(next.run(81, "--+"), "UUU");
    }
}

#[test]
fn a_start_saves_the_tested_ports_before_any_result() {
    let service = Service::start("80", "").restarted(CHECK);
    assert!(service.checks.is_unsaved);
    assert_eq!(service.checks.saved(SaveMode::Running).len(), 6);
}

#[test]
fn all_ports_count_for_the_first_check_of_a_service() {
    for before in ["", "healthchecks = [{ port = 80 }]"] {
        for mut next in Service::start("80", before).changed_to(|| plan("80, 81", CHECK)) {
            next.run(80, "+++");
            assert_eq!(next.run(81, "--+"), "DDU", "{before}");
        }
    }
}

#[test]
fn all_ports_count_when_the_servers_are_replaced() {
    let groups = (1..=3).map(|it| format!("groups.{it}.portmap = '192.0.2.10{it}'\n"));
    let groups = String::from_iter(groups);
    let text = format!("expiration = 9\nports = [80, 81]\n{groups}{CHECK}");
    for mut next in Service::start("80, 81", CHECK).changed_to(|| Plan::from(&valid(&text))) {
        next.run(80, "+++");
        assert_eq!(next.run(81, "--+"), "DDU");
    }
}

#[test]
fn a_port_is_not_added_if_another_service_has_tested_its_targets() {
    let two_services = |ports: &str, other_ports: &str| {
        let other = format!("[services.other]\nports = [{other_ports}]\nservers = ['192.0.2.1']");
        plan(ports, &format!("{CHECK}\n{other}\n{CHECK}"))
    };
    for (other_ports, is_ignored) in [("81, 90", false), ("90", true)] {
        let plan = two_services("80", other_ports);
        let checks = Checks::default().for_plan(&plan);
        for next in (Service { checks, plan }).changed_to(|| two_services("80, 81", "90")) {
            assert_eq!(next.ignores_a_port(), is_ignored, "{other_ports}");
        }
    }
}

#[test]
fn only_the_latest_run_of_a_server_helps_to_open_a_port() {
    let mut service = Service::with_added_port(CHECK);
    service.run(81, "+--");
    assert_eq!(service.run(81, "-+-"), "UUU");
    assert_eq!(service.run(81, "++-"), "UUD");
}

#[test]
fn servers_that_have_been_failing_since_a_port_was_added_do_not_count() {
    let mut service = Service::start("80", CHECK);
    service.run(80, "+--");
    for mut next in service.changed_to(|| plan("80, 81", CHECK)) {
        next.reload("80, 81", CHECK);
        assert_eq!(next.run(81, "-++"), "UDD");
        assert!(next.ignores_a_port());
        next.run(81, "+--");
        assert!(!next.ignores_a_port());
    }
}

#[test]
fn a_server_that_has_worked_since_a_port_was_added_counts_while_it_is_down() {
    for before in ["+++", "+--"] {
        let mut service = Service::start("80", CHECK);
        service.run(80, before);
        service.reload("80, 81", CHECK);
        service.run(80, "+++");
        service.run(80, "+--");
        service.reload("80, 81", CHECK);
        service.run(81, "+--");
        assert!(service.ignores_a_port(), "{before}");
    }
}

#[test]
fn a_port_opens_only_when_a_server_that_counts_has_passed() {
    let mut service = Service::start("80", CHECK);
    service.run(80, "---");
    service.reload("80, 81", CHECK);
    service.run(81, "+--");
    assert!(service.ignores_a_port());
    service.run(80, "+");
    assert!(!service.ignores_a_port());
}

#[test]
fn a_check_that_only_watched_forgets_its_failures_at_an_ignored_port() {
    let checks = |action| {
        let second = format!("{{ fall = 1, http_target = '/', fall_action = '{action}' }}");
        format!("healthchecks = [{{ fall = 1 }}, {second}]")
    };
    let mut service = Service::with_added_port(&checks("Up"));
    service.run(81, "---");
    service.reload("80, 81", &checks("Disabled"));
    assert_eq!(service.run(81, "---"), "UUU");
}

#[test]
fn checks_with_their_own_ports_take_out_the_servers_that_lack_an_added_port() {
    let mut service = Service::with_added_port(CHECK);
    assert_eq!(service.run(81, "--+"), "UUU");
    let own_ports = "healthchecks = [{ port = 80 }, { port = 81, fall = 1 }]";
    service.reload("80, 81", own_ports);
    assert_eq!(service.run(81, "--+"), "DDU");
    assert_eq!(service.checks.ignored_ports(), []);
    service.reload("80, 81", CHECK);
    assert!(!service.ignores_a_port());
}

#[test]
fn a_restart_or_an_upgrade_neither_opens_nor_closes_a_port() {
    for (before, after) in [("+--", "UUU"), ("++-", "DDD")] {
        let mut service = Service::with_added_port(CHECK);
        service.run(81, before);
        for mut next in [service.restarted(CHECK), service.upgraded(CHECK)] {
            assert_eq!(next.run(81, "---"), after, "{before}");
        }
    }
}

#[test]
fn an_edit_of_the_check_keeps_a_port_ignored_only_at_a_reload() {
    let edited = CHECK.replace("rise = 1", "rise = 2");
    let next = Service::with_added_port(CHECK).changed_to(|| plan("80, 81", &edited));
    assert_eq!(next.map(|it| it.ignores_a_port()), [true, false, false]);
}

#[test]
fn a_new_name_of_the_service_neither_opens_nor_closes_a_port() {
    let groups = (1..=3).map(|it| format!("groups.{it}.portmap = '192.0.2.{it}'\n"));
    let groups = String::from_iter(groups);
    let renamed = format!("expiration = 9\n[services.web]\nports = [80, 81]\n{groups}{CHECK}");
    for (before, is_ignored) in [("+--", true), ("++-", false)] {
        let mut service = Service::with_added_port(CHECK);
        service.run(81, before);
        service.checks = service.checks.for_plan(&Plan::from(&valid(&renamed)));
        assert_eq!(service.ignores_a_port(), is_ignored, "{before}");
    }
}

#[test]
fn servers_that_have_only_the_added_port_do_not_open_it_for_the_others() {
    let mut service = Service::with_added_port(CHECK);
    let only_added = |it| format!("groups.{it}.portmap = {{ 81 = '192.0.2.{it}:81' }}\n");
    let lines = String::from_iter((4..=6).map(only_added)) + CHECK;
    service.reload("80, 81", &lines);
    service.run(81, "   ++-");
    assert_eq!(service.plan.status(GroupId(6)).status(), Status::Draining);
    assert_eq!(service.run(81, "---"), "UUU");
    for mut next in [service.restarted(&lines), service.upgraded(&lines)] {
        assert_eq!(next.run(81, "---"), "UUU");
    }
}

#[test]
fn a_port_has_passed_on_a_server_when_all_its_checks_have() {
    let checks = "healthchecks = [{ fall = 1 }, { fall = 1, http_target = '/' }]";
    let mut service = Service::with_added_port(checks);
    assert_eq!(service.run(81, "hhh"), "UUU");
    assert_eq!(service.run(81, "++h"), "UUD");
}

#[test]
fn a_check_with_its_own_port_opens_no_listening_port() {
    let checks = "healthchecks = [{ fall = 1 }, { fall = 1, port = 8080 }]";
    let mut service = Service::with_added_port(checks);
    service.reload("79, 80", checks);
    service.run(8080, "+++");
    assert_eq!(service.run(79, "---"), "UUU");
    assert_eq!(service.run(8080, "++-"), "UUD");
}

#[test]
fn an_ignored_port_neither_causes_nor_prevents_a_hold() {
    let mut service = Service::with_added_port("healthchecks = [{ fall = 1, rise = 'manual' }]");
    assert_eq!(service.run(81, "---"), "UUU");
    assert!(service.checks.falls().is_empty());
    service.run(80, "++-");
    assert_eq!(service.checks.falls().len(), 1);
}

#[test]
fn a_port_is_listed_while_its_failures_are_ignored() {
    let mut service = Service::with_added_port(CHECK);
    assert_eq!(service.checks.ignored_ports(), []);
    service.run(81, "+--");
    let expected = IgnoredPorts {
        service: ServiceId::default(),
        protocol: Protocol::Tcp,
        ports: [81].into(),
        example: "192.0.2.2:81: connection refused".to_owned(),
    };
    assert_eq!(service.checks.ignored_ports(), [expected]);
    service.run(81, "++-");
    assert_eq!(service.checks.ignored_ports(), []);
}
