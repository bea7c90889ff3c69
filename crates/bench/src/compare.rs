//! `compare`: measures all balancers with all workloads, in alternating rounds.

use anyhow::{Context, ensure};

use crate::addresses::Addresses;
use crate::balancer::Balancer;
use crate::cli::{BalancerName, CompareOptions};
use crate::cores::{self, Cores};
use crate::process;
use crate::regression;
use crate::sample::Sample;
use crate::table::{self, Results};
use crate::workload::{Trial, Workload, check_link};

const ROUNDS: u32 = 5;
const QUICK_ROUNDS: u32 = 2;
/// A load average above this means a busy machine.
const BUSY_LOAD: f64 = 0.7;

/// Runs the comparison and prints its table.
///
/// # Errors
/// A balancer is missing, does not start, or hangs; or connections through one failed (after the
/// table has been printed). With `--fail-on-loss` also: a row cannot be measured, or is worse twice.
pub fn run(options: &CompareOptions) -> anyhow::Result<()> {
    ensure!(
        !options.fail_on_loss || options.balancers.contains(&BalancerName::Tcpffee),
        "--fail-on-loss compares two builds of tcpffee; add tcpffee to --balancers"
    );
    let cores = Cores::choose(options.proxy_core, options.load_core)?;
    cores::pin(cores.load)?;
    process::raise_descriptor_limit()?;
    let balancers = balancers(options)?;
    let workloads = workloads(options)?;
    let rounds = options
        .rounds
        .unwrap_or(if options.quick { QUICK_ROUNDS } else { ROUNDS });
    let addresses = Addresses::choose()?;
    warn_if_busy();
    let compare =
        |workloads: &[Workload]| run_rounds(rounds, workloads, &balancers, addresses, cores);
    let results = compare(&workloads)?;
    if options.fail_on_loss {
        regression::check(&workloads, &results, compare)?;
        println!("No row is more than a tenth worse than with the other build, twice in a row.");
    }
    Ok(())
}

/// Returns the selected workloads that this process can run.
fn workloads(options: &CompareOptions) -> anyhow::Result<Vec<Workload>> {
    let mut workloads = Workload::all(options);
    if let Some(at) = workloads
        .iter()
        .position(|it| matches!(it, Workload::Far(_)))
        && let Err(error) = check_link()
    {
        let reason = format!("the link of 3 ms needs root, iproute2 and /dev/net/tun ({error:#})");
        ensure!(
            !options.fail_on_loss,
            "--fail-on-loss must measure every row, but {reason}"
        );
        eprintln!("note: skipping the workload `far`: {reason}");
        workloads.remove(at);
    }
    Ok(workloads)
}

/// Measures the workloads in all rounds, and prints their table.
fn run_rounds(
    rounds: u32,
    workloads: &[Workload],
    balancers: &[Balancer],
    addresses: Addresses,
    cores: Cores,
) -> anyhow::Result<Results> {
    let mut results = Results::default();
    for round in 0..rounds {
        for &workload in workloads {
            // Each round starts with another balancer.
            let mut order: Vec<_> = balancers
                .iter()
                .filter(|it| workload.suits(it.name))
                .collect();
            let count = order.len().max(1);
            order.rotate_left(round as usize % count);
            let at_once = if workload.turns() > 1 { count } else { 1 };
            for together in order.chunks(at_once) {
                let samples = measure(workload, together, addresses, cores)?;
                for (balancer, sample) in together.iter().zip(samples) {
                    print_sample(round, rounds, workload, balancer.name, &sample);
                    results.add(workload, balancer.name, sample);
                }
            }
        }
    }
    let names: Vec<BalancerName> = balancers.iter().map(|balancer| balancer.name).collect();
    println!("\n{}", table::render(workloads, &names, &results));
    let errors = results.errors();
    ensure!(errors == 0, "{errors} connections or queries failed");
    Ok(results)
}

/// Runs the balancers side by side, and gives them the work in turns.
fn measure(
    workload: Workload,
    balancers: &[&Balancer],
    addresses: Addresses,
    cores: Cores,
) -> anyhow::Result<Vec<Sample>> {
    let count = balancers.len();
    let what = |at: usize| {
        format!(
            "{} through {}",
            workload.title(),
            balancers[at].name.as_str()
        )
    };
    let addresses: Vec<_> = (0..count).map(|at| addresses.apart(at as u8)).collect();
    let start = |at: usize| Trial::start(workload, balancers[at], &addresses[at], cores);
    let trials = (0..count).map(|at| start(at).with_context(|| what(at)));
    let mut trials: Vec<_> = trials.collect::<Result<_, _>>()?;
    for _ in 0..workload.turns() {
        for (at, trial) in trials.iter_mut().enumerate() {
            trial.take_turn().with_context(|| what(at))?;
        }
    }
    trials.into_iter().map(Trial::finish).collect()
}

fn balancers(options: &CompareOptions) -> anyhow::Result<Vec<Balancer>> {
    let mut names: Vec<BalancerName> = Vec::new();
    let other = options
        .other_tcpffee
        .is_some()
        .then_some(BalancerName::Other);
    for &name in options.balancers.iter().chain(&other) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
        .into_iter()
        .map(|name| Balancer::find(name, options))
        .collect()
}

/// Prints one line for a sample.
fn print_sample(round: u32, rounds: u32, workload: Workload, name: BalancerName, sample: &Sample) {
    let unit = table::cost_unit(workload);
    eprintln!(
        "round {}/{rounds}  {:<30}  {:<8} {:>9} {unit}  {:>9}/s  system {:.0} %  core {:.0} %  \
         load {:.0} %  errors {}",
        round + 1,
        workload.title(),
        name.as_str(),
        table::cost(workload, sample.cost),
        table::rate(sample.rate),
        sample.system_share * 100.0,
        sample.proxy_busy * 100.0,
        sample.load_busy * 100.0,
        sample.errors,
    );
}

/// Warns if the machine is busy before the comparison starts.
fn warn_if_busy() {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load
        .split(' ')
        .next()
        .and_then(|load| load.parse::<f64>().ok());
    if let Some(load) = load.filter(|load| *load > BUSY_LOAD) {
        eprintln!("note: the load average is {load}: other processes make the results less exact");
    }
}
