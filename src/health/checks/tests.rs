//! Tests of `rise`, `fall`, group statuses and reloads, without threads.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::config::{ProcessSettings, TargetAddr, valid};
use crate::health::descriptors;
use crate::health::plan::Plan;
use crate::health::probe::{Failure, NotRun};
use crate::health::votes::VoteState;

/// Builds a configuration from pairs of a group id and additional TOML lines for that group.
fn groups(groups: &[(u32, &str)]) -> ProcessSettings {
    let mut text = "ports = [1000, 1001]\nexpiration = 10\n".to_owned();
    for (id, extra) in groups {
        text += &format!("[groups.{id}]\nportmap = \"192.0.2.{id}\"\n{extra}\n");
    }
    valid(&text)
}

fn check(group: u32, keys: &str) -> String {
    format!("[[groups.{group}.healthchecks]]\n{keys}")
}

/// The health checks under test, with the plan that holds their groups' statuses.
struct Running {
    checks: Checks,
    plan: Plan,
}

impl Running {
    fn start(config: &ProcessSettings) -> Running {
        let plan = Plan::from(config);
        let checks = Checks::default().for_plan(&plan);
        Running { checks, plan }
    }

    fn reload(&mut self, config: &ProcessSettings) {
        self.plan = Plan::from(config);
        self.checks = self.checks.for_plan(&self.plan);
    }

    /// Returns the keys of the targets of a group's checks, in order.
    fn keys(&self, group: u32) -> Vec<TargetKey> {
        let targets = self.checks.targets();
        let own = targets.filter(|(id, _, _)| *id == GroupId(group));
        own.map(|(_, _, target)| target.key).collect()
    }

    fn note(&mut self, key: TargetKey, passed: bool) -> Option<StateChange> {
        let outcome = match passed {
            true => Outcome::Passed,
            false => Outcome::Failed(Failure::Refused),
        };
        let took = Duration::from_millis(1);
        self.checks.note(key, &outcome, took, Millis::default())
    }

    /// Records a series of results for every target of the group. In `results`, `+` is a pass and
    /// `-` is a failure.
    fn note_all(&mut self, group: u32, results: &str) {
        for result in results.chars() {
            for key in self.keys(group) {
                self.note(key, result == '+');
            }
        }
    }

    fn status(&self, group: u32) -> Status {
        self.plan.status(GroupId(group)).status()
    }
}

#[test]
fn the_status_follows_rise_and_fall() {
    // `expected` has the group's status after each result: U for Up, D for Draining.
    for (fall, rise, results, expected) in [
        (3, 5, "---", "UUD"),
        (3, 5, "--+---", "UUUUUD"),
        (3, 5, "---++++-+++++", "UUDDDDDDDDDDU"),
        (3, 5, "---+++++--+---", "UUDDDDDUUUUUUD"),
        (1, 1, "-+-+-+", "DUDUDU"),
        (1, 2, "-+-+-++-", "DDDDDDUD"),
        (2, 1, "-+-+--+-", "UUUUUDUU"),
        (2, 2, "-+-+-+-+--++", "UUUUUUUUUDDU"),
        (1, 5, "-----+++++", "DDDDDDDDDU"),
    ] {
        let checks = check(1, &format!("fall = {fall}\nrise = {rise}"));
        let mut running = Running::start(&groups(&[(1, &checks)]));
        for (at, (result, expected)) in results.chars().zip(expected.chars()).enumerate() {
            running.note_all(1, &result.to_string());
            let expected = match expected {
                'U' => Status::Up,
                _ => Status::Draining,
            };
            let what = format!("fall {fall}, rise {rise}, {results}, result {at}");
            assert_eq!(running.status(1), expected, "{what}");
        }
    }
}

#[test]
fn by_default_three_failures_and_five_successes_are_needed() {
    let mut running = Running::start(&groups(&[(1, &check(1, ""))]));
    running.note_all(1, "--");
    assert_eq!(running.status(1), Status::Up);
    running.note_all(1, "-");
    assert_eq!(running.status(1), Status::Draining);
    running.note_all(1, "++++");
    assert_eq!(running.status(1), Status::Draining);
    running.note_all(1, "+");
    assert_eq!(running.status(1), Status::Up);
}

#[test]
fn a_group_is_out_while_any_target_is_failing() {
    let mut running = Running::start(&groups(&[(1, &check(1, "fall = 1\nrise = 1"))]));
    let [one, other] = running.keys(1)[..] else {
        panic!("two ports, two targets")
    };
    running.note(one, false);
    assert_eq!(running.status(1), Status::Draining);
    running.note(other, false);
    running.note(one, true);
    assert_eq!(running.status(1), Status::Draining);
    running.note(other, true);
    assert_eq!(running.status(1), Status::Up);
}

#[test]
fn failures_of_different_targets_do_not_add_up() {
    let mut running = Running::start(&groups(&[(1, &check(1, "fall = 2\nrise = 1"))]));
    let keys = running.keys(1);
    for round in 0..10 {
        running.note(keys[round % 2], false);
        running.note(keys[(round + 1) % 2], true);
        assert_eq!(running.status(1), Status::Up);
    }
}

#[test]
fn the_most_severe_check_decides() {
    let actions = ["Up", "Draining", "Disabled"];
    let status = |action: usize| [Status::Up, Status::Draining, Status::Disabled][action];
    for one in 0..3 {
        for other in 0..3 {
            let checks = [one, other].map(|action| {
                let action = actions[action];
                check(
                    1,
                    &format!("fall = 1\nrise = 1\nfall_action = \"{action}\""),
                )
            });
            let ports = ["port = 7001", "port = 7002"];
            let checks = format!("{}\n{}\n{}\n{}", checks[0], ports[0], checks[1], ports[1]);
            let mut running = Running::start(&groups(&[(1, &checks)]));
            let [first, second] = running.keys(1)[..] else {
                panic!("two checks of one address each")
            };
            running.note(first, false);
            assert_eq!(running.status(1), status(one));
            running.note(second, false);
            assert_eq!(running.status(1), status(one.max(other)));
            running.note(first, true);
            assert_eq!(running.status(1), status(other));
            running.note(second, true);
            assert_eq!(running.status(1), Status::Up);
        }
    }
}

#[test]
fn a_configured_target_is_found_in_every_check() {
    let config = valid(
        "ports = [1000, 1001]\nexpiration = 10\n[groups.1.portmap]\n\
         1000 = \"192.0.2.1:80\"\n1001 = \"192.0.2.1:81\"\n\
         [[groups.1.healthchecks]]\n[[groups.1.healthchecks]]\nport = 99\n",
    );
    let running = Running::start(&config);
    let serving = |group, target: &str| {
        let target = TargetAddr::Socket(target.parse().unwrap());
        running.checks.keys_serving(GroupId(group), &target).len()
    };
    assert_eq!(serving(1, "192.0.2.1:80"), 2);
    assert_eq!(serving(1, "192.0.2.1:81"), 2);
    assert_eq!(serving(1, "192.0.2.1:99"), 0);
    assert_eq!(serving(2, "192.0.2.1:80"), 0);
}

#[test]
fn a_reload_keeps_the_streaks_of_unchanged_checks() {
    let kept = check(1, "fall = 3\nrise = 3");
    let mut running = Running::start(&groups(&[(1, &kept), (2, &check(2, "fall = 1"))]));
    let keys = running.keys(1);
    running.note_all(1, "--");
    running.note_all(2, "-");
    let more = format!("{kept}\n{}", check(1, "port = 7000"));
    running.reload(&groups(&[(1, &more), (3, "")]));
    assert_eq!(running.keys(1)[..2], keys);
    assert!(running.keys(2).is_empty());
    running.note(keys[0], false);
    assert_eq!(running.status(1), Status::Draining);
    running.reload(&groups(&[(1, &kept)]));
    assert_eq!(running.status(1), Status::Draining);
    running.note(keys[0], true);
    running.note(keys[0], true);
    running.reload(&groups(&[(1, &kept), (2, "")]));
    assert_eq!(running.status(1), Status::Draining);
    running.note(keys[0], true);
    assert_eq!(running.status(1), Status::Up);
    assert_eq!(running.status(2), Status::Up);
}

#[test]
fn a_new_bind_source_keeps_the_streaks() {
    let group = format!(
        "[groups.1]\nportmap = \"192.0.2.1\"\n{}",
        check(1, "fall = 2")
    );
    let with = |source: &str| {
        valid(&format!(
            "ports = [1000]\nexpiration = 10\nbind_source = {source}\n{group}"
        ))
    };
    let mut running = Running::start(&with("[]"));
    let keys = running.keys(1);
    running.note_all(1, "-");
    running.reload(&with("\"192.0.2.7\""));
    let target = "192.0.2.1:1000".parse().unwrap();
    let sources = running.plan.connect.sources_of(GroupId(1));
    let sources = sources.towards(target);
    assert_eq!(sources, ["192.0.2.7".parse::<IpAddr>().unwrap()]);
    assert_eq!(running.keys(1), keys);
    running.note_all(1, "-");
    assert_eq!(running.status(1), Status::Draining, "the streak continued");
}

#[test]
fn a_removed_check_no_longer_affects_the_group() {
    let mut running = Running::start(&groups(&[(1, &check(1, "fall = 1"))]));
    running.note_all(1, "-");
    let draining = running.plan.status(GroupId(1));
    running.reload(&groups(&[(1, "")]));
    assert_eq!(running.status(1), Status::Up);
    // The reload must not change the status in the previous plan, because that plan may still be in
    // use.
    assert_eq!(draining.status(), Status::Draining);
}

#[test]
fn changed_thresholds_keep_the_state_and_start_a_new_streak() {
    let mut running = Running::start(&groups(&[(1, &check(1, "fall = 3\nrise = 2"))]));
    running.note_all(1, "--");
    running.reload(&groups(&[(1, &check(1, "fall = 2\nrise = 2"))]));
    running.note_all(1, "-");
    assert_eq!(
        running.status(1),
        Status::Up,
        "the two failures before do not count"
    );
    running.note_all(1, "-");
    assert_eq!(running.status(1), Status::Draining);
    running.note_all(1, "+");
    let disabled = "fall = 2\nrise = 3\nfall_action = \"Disabled\"";
    running.reload(&groups(&[(1, &check(1, disabled))]));
    assert_eq!(running.status(1), Status::Disabled);
    running.note_all(1, "++");
    assert_eq!(running.status(1), Status::Disabled);
    running.note_all(1, "+");
    assert_eq!(running.status(1), Status::Up);
}

#[test]
fn a_changed_probe_starts_anew() {
    let mut running = Running::start(&groups(&[(1, &check(1, "fall = 1\nhttp_target = \"/a\""))]));
    running.note_all(1, "-");
    assert_eq!(running.status(1), Status::Draining);
    running.reload(&groups(&[(1, &check(1, "fall = 1\nhttp_target = \"/b\""))]));
    assert_eq!(running.status(1), Status::Up);
}

#[test]
fn a_changed_target_starts_anew_and_the_others_continue() {
    let with = |target: &str| {
        valid(&format!(
            "ports = [1000, 1001]\nexpiration = 10\n[groups.1.portmap]\n1000 = \"{target}\"\n\
             1001 = \"192.0.2.1:81\"\n[[groups.1.healthchecks]]\nfall = 2\nrise = 2\n"
        ))
    };
    let mut running = Running::start(&with("192.0.2.1:80"));
    running.note_all(1, "-");
    let kept = running.keys(1)[1];
    running.reload(&with("192.0.2.9:80"));
    assert_eq!(running.keys(1)[1], kept);
    let moved = running.keys(1)[0];
    running.note(moved, false);
    assert_eq!(running.status(1), Status::Up);
    running.note(kept, false);
    assert_eq!(running.status(1), Status::Draining);
}

#[test]
fn results_of_removed_checks_are_ignored() {
    let mut running = Running::start(&groups(&[(1, &check(1, "fall = 1"))]));
    let gone = running.keys(1);
    running.reload(&groups(&[(1, "")]));
    for &key in &gone {
        assert_eq!(running.note(key, false), None);
    }
    // A check that is added again gets new target keys, because keys are never reused.
    running.reload(&groups(&[(1, &check(1, "fall = 1"))]));
    assert!(running.keys(1).iter().all(|key| !gone.contains(key)));
}

#[test]
fn saved_states_are_restored_for_checks_that_still_exist() {
    let checks = check(1, "fall = 2\nrise = 2");
    let before = groups(&[(1, &checks), (2, &check(2, "fall = 1"))]);
    let mut running = Running::start(&before);
    running.note_all(1, "--+");
    running.note_all(2, "-");
    let saved = running.checks.saved(SaveMode::Stop);
    let mut running = Running::start(&groups(&[(1, &checks), (2, &check(2, "fall = 4"))]));
    assert_eq!(running.checks.restore(&saved), 2);
    assert_eq!(running.status(1), Status::Draining);
    assert_eq!(
        running.status(2),
        Status::Up,
        "a changed definition is another check"
    );
    let (status, reason) = running.plan.status(GroupId(1)).with_reason();
    assert_eq!(status, Status::Draining);
    assert!(
        reason.contains("was failing when its state was saved"),
        "{reason}"
    );
    // One success was saved and `rise` is 2, so one more success brings the group Up.
    running.note_all(1, "+");
    assert_eq!(running.status(1), Status::Up);
    assert_eq!(
        running.checks.saved(SaveMode::Stop).len(),
        4,
        "removed checks are not saved again"
    );
}

/// While checks run, the count of results in a row is saved as 0. Not every result is saved, so a
/// saved count could be outdated.
#[test]
fn streaks_are_not_saved_while_checks_are_running() {
    let mut running = Running::start(&groups(&[(1, &check(1, "fall = 3"))]));
    running.note_all(1, "--");
    let runs = |mode| -> Vec<u32> {
        let saved = running.checks.saved(mode);
        saved.iter().map(|state| state.run).collect()
    };
    assert_eq!(runs(SaveMode::Stop)[0], 2);
    assert!(runs(SaveMode::Running).iter().all(|run| *run == 0));
}

#[test]
fn the_reason_names_a_target_that_is_still_failing() {
    let mut running = Running::start(&groups(&[(1, &check(1, "fall = 1\nrise = 1"))]));
    let keys = running.keys(1);
    running.note(keys[0], false);
    running.note(keys[1], false);
    running.note(keys[0], true);
    let (status, reason) = running.plan.status(GroupId(1)).with_reason();
    assert_eq!(status, Status::Draining);
    let (_, _, failing) = running.checks.target(keys[1]).unwrap();
    assert!(reason.contains(&failing.target.to_string()), "{reason}");
}

#[test]
fn a_saved_streak_never_changes_the_state_without_a_new_result() {
    let checks = check(1, "fall = 2\nrise = 2");
    let mut running = Running::start(&groups(&[(1, &checks)]));
    let mut saved = running.checks.saved(SaveMode::Stop);
    for state in &mut saved {
        state.run = u32::MAX;
    }
    running.checks.restore(&saved);
    assert_eq!(running.status(1), Status::Up);
    running.note_all(1, "+");
    running.note_all(1, "-");
    assert_eq!(running.status(1), Status::Up);
}

/// Computes the state that `rise` and `fall` should give after `results`. This naive reference
/// implementation rescans the results at every step.
fn expected_state(results: &[bool], check: &HealthCheck) -> CheckState {
    let mut state = CheckState::Passing;
    let mut since = 0;
    for at in 0..results.len() {
        let latest = &results[since..=at];
        let last = |count: u32| latest.iter().rev().take(count as usize);
        let changes = match state {
            CheckState::Passing => {
                latest.len() >= check.fall as usize && last(check.fall).all(|passed| !passed)
            }
            CheckState::Failing => {
                latest.len() >= check.successes_needed() as usize
                    && last(check.successes_needed()).all(|passed| *passed)
            }
        };
        if changes {
            since = at + 1;
            state = match state {
                CheckState::Passing => CheckState::Failing,
                CheckState::Failing => CheckState::Passing,
            };
        }
    }
    state
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn random_results_lead_to_the_expected_status(
        checks in prop::collection::vec((1u32..5, 1u32..5, 0usize..3), 1..4),
        results in prop::collection::vec((any::<prop::sample::Index>(), prop::bool::weighted(0.4)), 0..120),
        reload_at in 0usize..120,
    ) {
        let actions = ["Up", "Draining", "Disabled"];
        let text: String = checks
            .iter()
            .enumerate()
            .map(|(at, (fall, rise, action))| {
                let port = 7000 + at;
                let action = actions[*action];
                let keys = format!(
                    "fall = {fall}\nrise = {rise}\nfall_action = \"{action}\"\nport = {port}\n"
                );
                check(1, &keys)
            })
            .collect();
        let config = groups(&[(1, &text)]);
        let definitions = &config.groups[0].healthchecks;
        let mut running = Running::start(&config);
        let keys = running.keys(1);
        prop_assert_eq!(keys.len(), checks.len());
        let mut noted: BTreeMap<usize, Vec<bool>> = BTreeMap::new();
        for (round, (which, passed)) in results.iter().enumerate() {
            if round == reload_at {
                running.reload(&config);
            }
            let which = which.index(keys.len());
            running.note(keys[which], *passed);
            noted.entry(which).or_default().push(*passed);
            let worst = definitions.iter().enumerate().map(|(at, definition)| {
                let results = noted.get(&at).map_or(&[][..], Vec::as_slice);
                match (expected_state(results, definition), definition.fall_action) {
                    (CheckState::Passing, _) | (_, FallAction::Up) => Status::Up,
                    (CheckState::Failing, FallAction::Draining) => Status::Draining,
                    (CheckState::Failing, FallAction::Disabled) => Status::Disabled,
                }
            });
            let expected = worst.max().unwrap_or(Status::Up);
            prop_assert_eq!(running.status(1), expected);
            let (_, reason) = running.plan.status(GroupId(1)).with_reason();
            prop_assert_eq!(reason.is_empty(), expected == Status::Up);
        }
    }
}

#[test]
fn checks_take_a_small_part_of_the_descriptors() {
    let checks: String = (0..64)
        .map(|port| check(1, &format!("port = {}\n", 7000 + port)))
        .collect();
    let plan = Plan::from(&groups(&[(1, &checks)]));
    assert_eq!(descriptors(&plan, 20_000), 64);
    assert_eq!(descriptors(&plan, 256), 32);
    let none = Plan::from(&groups(&[(1, "")]));
    assert_eq!(descriptors(&none, 20_000), 0);
    assert_eq!(
        plan.status(GroupId(9)).status(),
        Status::Up,
        "no such group"
    );
}

#[test]
fn a_server_is_trusted_from_its_first_pass_until_its_check_or_address_changes() {
    let config = |keys: &str| {
        let top = "ports = [1000]\nexpiration = 10\n[groups.0]\nportmap = \"a.test\"";
        valid(&format!("{top}\n{}", check(0, keys)))
    };
    let first = |running: &Running| running.plan.status(GroupId(0)).first_check();
    let at = |running: &mut Running, hosts: &[u8]| {
        let addresses = hosts.iter().map(|&host| [192, 0, 2, host].into());
        running.checks.follow_names(|_| addresses.clone().collect());
        first(running)
    };
    let mut running = Running::start(&config(""));
    assert_eq!(at(&mut running, &[2]), FirstCheck::Running);
    running.note_all(0, "-");
    assert_eq!(first(&running), FirstCheck::Failed);
    running.note_all(0, "+-");
    running.reload(&config("rise = 9"));
    assert_eq!(at(&mut running, &[1, 2]), FirstCheck::Passed);
    let of_old_address = running.keys(0)[0];
    assert_eq!(at(&mut running, &[1]), FirstCheck::Running);
    running.note(of_old_address, true);
    running.checks.note_slow();
    assert_eq!(first(&running), FirstCheck::Slow);
    running.note_all(0, "+");
    running.reload(&config("port = 9"));
    assert_eq!(first(&running), FirstCheck::Running);
    running.reload(&config("port = 8\nfall_action = \"Up\""));
    assert_eq!(first(&running), FirstCheck::Passed, "it only watches");
}

/// A fixture with groups 1 and 2, each with a check that has `rise = "manual"`. The second field is
/// the time, which advances by one second for each result.
struct Manual(Running, Millis);

impl Manual {
    fn start() -> Manual {
        let keys = "port = 1000\nfall = 1\nrise = 'manual'";
        let config = groups(&[(1, &check(1, keys)), (2, &check(2, keys))]);
        Manual(Running::start(&config), Millis(1_000))
    }

    /// Lets the other nodes decide the verdict of group 1.
    fn vote(&mut self, verdict: CheckState) {
        let checks = &mut self.0.checks;
        checks.groups.get_mut(&GroupId(1)).unwrap().checks[0].verdict = verdict;
        checks.follow(Source::Votes(Millis(0)), &VoteState::default());
    }

    /// Records the space-separated `results`, in which `1+` is a pass of group 1 and `2-` is a
    /// failure of group 2. In the run `1?`, this host lacks its source address.
    ///
    /// Returns the groups that must now stay out until `tcpffee enable`.
    fn play(&mut self, results: &str) -> Vec<u32> {
        for result in results.split(' ').map(str::as_bytes) {
            let key = self.0.keys((result[0] - b'0').into())[0];
            let outcome = match result[1] {
                b'+' => Outcome::Passed,
                b'?' => Outcome::NotRun(NotRun::NotHere([192, 0, 2, 9].into())),
                _ => Outcome::Failed(Failure::Refused),
            };
            self.1 = self.1 + Duration::from_secs(1);
            self.0
                .checks
                .note(key, &outcome, Duration::from_millis(1), self.1);
        }
        Vec::from_iter(self.0.checks.falls().iter().map(|it| it.group.0))
    }
}

#[test]
fn only_a_server_that_has_passed_falls_and_it_stays_out_until_it_has_its_hold() {
    let mut manual = Manual::start();
    assert_eq!(manual.play("1+ 2- 1- 2+ 1+"), [1]);
    assert_eq!(
        [1, 2].map(|it| manual.0.status(it)),
        [Status::Draining, Status::Up]
    );
    manual.0.checks.forget_falls(GroupId(1));
    assert_eq!(
        manual.0.status(1),
        Status::Up,
        "from now on the order keeps it out"
    );
}

#[test]
fn a_node_that_is_alone_holds_a_group_only_if_it_reaches_another_server_meanwhile() {
    for (results, held) in [
        ("1- 2- 1- 2-", &[][..]),
        ("1-", &[]),
        ("1- 2- 2+", &[]),
        ("1- 2- 2+ 1+ 2+", &[]),
        ("1- 2+", &[1]),
        ("1- 2- 2+ 1-", &[1]),
    ] {
        let mut manual = Manual::start();
        manual.play("1+ 2+");
        manual.0.checks.follow(Source::Alone, &VoteState::default());
        assert_eq!(manual.play(results), held, "{results}");
        manual
            .0
            .checks
            .follow(Source::Votes(manual.1), &VoteState::default());
        assert_eq!(
            manual.0.checks.falls().len(),
            held.len(),
            "the votes confirm no earlier failure"
        );
    }
}

#[test]
fn a_failure_that_a_lone_node_has_found_causes_a_hold_after_an_upgrade() {
    for (before, after) in [("1- 2+", "1+"), ("1- 2-", "1- 2+ 1-")] {
        let [mut old, mut new] = [Manual::start(), Manual::start()];
        old.0.checks.follow(Source::Alone, &VoteState::default());
        old.play(&format!("1+ 2+ {before}"));
        let message = serde_json::to_string(&old.0.checks.hand_over()).unwrap();
        new.0
            .checks
            .take_over(serde_json::from_str(&message).unwrap());
        new.0.checks.follow(Source::Alone, &VoteState::default());
        assert_eq!(new.play(after), [1], "{before}");
    }
}

#[test]
fn a_primary_stays_watched_through_an_upgrade_from_a_version_without_that_field() {
    let [mut old, mut new] = [Manual::start(), Manual::start()];
    old.play("1+ 2-");
    let message = serde_json::to_string(&old.0.checks.hand_over()).unwrap();
    new.0
        .checks
        .take_over(serde_json::from_str(&message.replace("watch", "unknown")).unwrap());
    assert_eq!(new.play("1- 2-"), [1]);
}

#[test]
fn without_votes_new_clients_avoid_a_primary_that_has_failed_in_a_restart() {
    let [mut old, mut new] = [Manual::start(), Manual::start()];
    old.play("1+ 2+");
    new.0.checks.restore(&old.0.checks.saved(SaveMode::Stop));
    new.0
        .checks
        .follow(Source::Substitute, &VoteState::default());
    assert!(new.play("1- 2+").is_empty());
    assert_eq!(
        new.0.plan.status(GroupId(1)).first_check(),
        FirstCheck::Failed
    );
}

#[test]
fn a_server_at_a_new_address_is_not_saved_as_one_that_has_passed() {
    let config = |ip| {
        valid(&format!(
            "ports = 1\nexpiration = 9\ngroups.1.portmap = '{ip}'\n{}",
            check(1, "rise = 'manual'")
        ))
    };
    let mut running = Running::start(&config("192.0.2.1"));
    running.note_all(1, "+");
    assert_eq!(running.checks.saved(SaveMode::Stop).len(), 1);
    running.reload(&config("192.0.2.2"));
    assert_eq!(running.checks.saved(SaveMode::Stop), []);
}

#[test]
fn a_target_that_is_never_checked_does_not_prevent_a_hold() {
    let mut running = Running::start(&groups(&[(1, &check(1, "fall = 1\nrise = 'manual'"))]));
    let (keys, skipped) = (running.keys(1), Outcome::NotRun(NotRun::OwnListener));
    running
        .checks
        .note(keys[0], &skipped, Duration::ZERO, Millis(0));
    running.note(keys[1], true);
    running.note(keys[1], false);
    assert_eq!(running.checks.falls().len(), 1);
}

#[test]
fn a_lone_node_holds_no_server_that_returns_a_little_later_than_another() {
    let keys = "port = 1000\nfall = 2\ninterval = 1\ntimeout = 1\nrise = 'manual'";
    let config = groups(&[(1, &check(1, keys)), (2, &check(2, keys))]);
    for (results, held) in [("2+ 1- 1+", &[][..]), ("2+ 1- 1-", &[1])] {
        let mut manual = Manual(Running::start(&config), Millis(1_000));
        manual.0.checks.follow(Source::Alone, &VoteState::default());
        manual.play("1+ 2+ 1- 2- 1- 2-");
        assert_eq!(manual.play(results), held, "{results}");
    }
}

#[test]
fn a_lone_node_waits_for_further_failures_even_if_each_takes_longer_than_the_interval() {
    let keys = "port = 1000\nfall = 3\ninterval = 1\ntimeout = 10\nrise = 'manual'";
    let config = groups(&[(1, &check(1, keys)), (2, &check(2, keys))]);
    for took in [Duration::from_secs(10), Duration::from_millis(1)] {
        let mut manual = Manual(Running::start(&config), Millis(1_000));
        manual.0.checks.follow(Source::Alone, &VoteState::default());
        manual.play("1+ 2+ 1- 2- 1- 2- 1- 2- 2+");
        let (key, failure) = (manual.0.keys(1)[0], Outcome::Failed(Failure::Refused));
        let is_held = [(); 3].map(|()| {
            manual.1 = manual.1 + took.max(Duration::from_millis(800));
            manual.0.checks.note(key, &failure, took, manual.1);
            !manual.0.checks.falls().is_empty()
        });
        assert_eq!(is_held, [false, false, true], "{took:?}");
    }
}

#[test]
fn after_an_outage_one_pass_suffices_for_as_long_as_three_runs_can_take() {
    for (timeout, expected) in [(10, Status::Up), (1, Status::Draining)] {
        let keys = format!("port = 1000\nfall = 1\ninterval = 1\ntimeout = {timeout}");
        let mut running = Running::start(&groups(&[(1, &check(1, &keys))]));
        running.note_all(1, "-");
        let status = running.plan.status(GroupId(1));
        status.set_awaited(true, Millis(1_000));
        status.set_awaited(false, Millis(2_000));
        let (key, checks) = (running.keys(1)[0], &mut running.checks);
        checks.note(key, &Outcome::Passed, Duration::ZERO, Millis(20_000));
        assert_eq!(running.status(1), expected, "timeout {timeout}");
    }
}

#[test]
fn a_state_that_is_taken_from_the_vote_causes_no_hold() {
    for (before, after) in [("1+ 1?", "1+"), ("1+ 1- 1?", "1+"), ("1?", "1-")] {
        let mut manual = Manual::start();
        manual.vote(CheckState::Passing);
        manual.play(before);
        manual.vote(CheckState::Failing);
        let checks = &manual.0.checks;
        assert_eq!(checks.checks_of(GroupId(1))[0].state(), CheckState::Failing);
        assert_eq!(checks.states().len(), 1, "only group 2 has a vote");
        assert!(manual.play(after).is_empty(), "{before}");
        assert_eq!(manual.0.checks.states().len(), 2);
    }
}

#[test]
fn a_hold_stays_due_if_the_vote_passes_while_the_source_address_is_away() {
    let mut manual = Manual::start();
    assert_eq!(manual.play("1+ 1- 1?"), [1]);
    manual.vote(CheckState::Passing);
    assert_eq!(manual.play("1? 1+"), [1]);
    assert_eq!(manual.0.status(1), Status::Draining);
}
