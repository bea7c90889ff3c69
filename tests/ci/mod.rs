//! `.ci/parts` and `.ci/stages`, which run the parts of `.ci/long` and report their results, and the
//! folders of the guest in `.ci/debian-kernel`.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

/// The first stage of `second-part` runs the command in `SECOND`.
const SCRIPT: &str = r#"
. .ci/parts
part_limit=${LIMIT:-$part_limit}
part first SEEDS 10
run_first() { stage first "$limit" true; }
part second-part LEVEL 0
run_second_part() { stage second "$limit" bash -c "${SECOND:-}"; stage last "$limit" true; }
export RUNNER=$$
run_parts "$@"
"#;
const BOTH: [&str; 2] = ["first", "second-part"];

struct Repository(TempDir);

impl Repository {
    fn new() -> Repository {
        let repository = Repository(TempDir::new().unwrap());
        repository.shell("git init -q && mkdir .ci && echo target >.gitignore", 0);
        for file in [".ci/parts", ".ci/stages"] {
            fs::copy(file, repository.0.path().join(file)).unwrap();
        }
        fs::write(repository.0.path().join(".ci/long"), SCRIPT).unwrap();
        repository.commit();
        repository
    }

    fn commit(&self) {
        let commit =
            "git -c user.name=test -c user.email=test@example.com commit --allow-empty -m test";
        self.shell(&format!("git add . && {commit}"), 0);
    }

    /// Runs a command that must exit with `code`, and returns its output.
    fn shell(&self, command: &str, code: i32) -> String {
        let mut shell = Command::new("bash");
        shell
            .env_clear()
            .env("PATH", std::env::var("PATH").unwrap());
        let output = shell
            .args(["-c", command])
            .current_dir(&self.0)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Asserts that the command runs exactly these parts. Returns its output with single spaces.
    fn runs(&self, command: &str, parts: &[&str], code: i32) -> String {
        let output = self.shell(command, code);
        let begun = output.lines().filter_map(|it| it.strip_prefix("==== "));
        assert_eq!(Vec::from_iter(begun), parts, "{command}: {output}");
        Vec::from_iter(output.split_whitespace()).join(" ")
    }
}

#[test]
#[ignore = "needs git"]
fn a_long_run_continues_with_the_parts_that_have_not_passed() {
    let repository = Repository::new();
    repository.runs("SECOND='kill $RUNNER; sleep 60' bash .ci/long", &BOTH, 143);
    let table = repository.runs("SECOND=false bash .ci/long", &["second-part"], 1);
    for row in [
        "first passed 0:",
        "SEEDS=10 second-part FAILED 0:",
        "all 1 of 2",
    ] {
        assert!(table.contains(row), "{table}");
    }
    repository.runs("bash .ci/long", &["second-part"], 0);
    assert!(
        repository
            .runs("bash .ci/long", &[], 0)
            .contains("all 2 of 2")
    );
    repository.runs(
        "SECOND=false bash .ci/long second-part",
        &["second-part"],
        1,
    );
    repository.runs("bash .ci/long", &["second-part"], 0);
}

#[test]
#[ignore = "needs git"]
fn a_result_counts_only_for_its_commit_and_up_to_its_count() {
    let repository = Repository::new();
    repository.runs("SEEDS=5 bash .ci/long", &BOTH, 0);
    repository.runs("bash .ci/long", &["first"], 0);
    repository.runs("SEEDS=5 bash .ci/long", &[], 0);
    for _ in 0..2 {
        repository.runs("touch change; bash .ci/long", &BOTH, 0);
    }
    repository.commit();
    repository.runs("SECOND='touch meanwhile' bash .ci/long", &BOTH, 1);
    repository.runs("rm meanwhile; bash .ci/long", &["second-part"], 0);
    repository.runs("LEVEL=3 bash .ci/long", &["second-part"], 0);
}

#[test]
#[ignore = "needs git"]
fn an_older_pass_hides_no_part_that_failed_or_was_interrupted() {
    let repository = Repository::new();
    repository.runs("bash .ci/long", &BOTH, 0);
    for (second, code) in [("touch found; false", 1), ("kill $RUNNER; sleep 60", 143)] {
        let repeat = format!("SECOND='{second}' bash .ci/long second-part first");
        repository.runs(&repeat, &["second-part"], code);
        repository.runs("rm -f found; bash .ci/long", &["second-part"], 0);
    }
}

#[test]
#[ignore = "needs git"]
fn a_part_has_a_time_limit_that_grows_with_its_count() {
    let repository = Repository::new();
    let output = repository.runs(
        "LIMIT=1 SEEDS=1055 SECOND='sleep 60' bash .ci/long",
        &BOTH,
        1,
    );
    assert!(output.contains("first (at most 10"), "{output}");
    assert!(output.contains("second ran longer than 1 s"), "{output}");
    repository.runs("SEEDS=0 bash .ci/long", &[], 2);
    repository.runs("SEEDS=many bash .ci/long", &[], 2);
    repository.runs("bash .ci/long first third", &[], 2);
}

#[test]
#[ignore = "needs git"]
fn the_report_shows_a_panic_that_a_long_log_follows() {
    let repository = Repository::new();
    let libtest = "successes:\n---- a::good stdout ----\nfailures:\n---- a::b stdout ----";
    let nextest = "  Summary [ 1.0s] 1 test run\n  FAIL [ 1.0s] (1/1) tcpffee a::b";
    let panic = "thread 'a::b' panicked at a.rs:1:1:\nthe cause\n";
    for heading in [libtest, nextest] {
        let log = format!("{heading}\n{panic}{}the end\n", "a line\n".repeat(100));
        fs::write(repository.0.path().join("log"), log).unwrap();
        let report = repository.shell(". .ci/stages; show_failed log", 0);
        for text in ["FAILED: a::b\n", "the end\n", panic] {
            assert!(report.contains(text), "{report}");
        }
        assert!(!report.contains("a::good"), "{report}");
    }
}

#[test]
#[ignore = "needs root"]
fn the_guest_finds_a_clone_below_its_own_mounts() {
    // The first mount keeps the clone off the machine's own folder.
    const GUEST: &str = r#"
        script=$(<.ci/guest-folders) clone="$0/a folder/clone"
        mount -t tmpfs tmpfs "$0" && mkdir -p "$clone" && cd "$clone" &&
            echo "$script" >script && touch "$0/hidden" &&
            . ./script && test -e "$clone/script" -a ! -e "$0/hidden" && mktemp
    "#;
    for folder in ["/var/tmp", "/run"] {
        let mut guest = Command::new("unshare");
        guest.args(["--mount", "bash", "-c", GUEST, folder]);
        let output = guest.output().unwrap();
        assert!(output.stdout.starts_with(b"/var/tmp/tmp."), "{output:?}");
    }
}
