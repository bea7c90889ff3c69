//! The result table of `compare`: medians, their range, ratio to the best other balancer, goal.

use std::fmt::Write as _;

use crate::cli::BalancerName;
use crate::sample::{Sample, median};
use crate::workload::{Goal, Workload};

const MIB: f64 = 1024.0 * 1024.0;

/// All samples of a comparison.
#[derive(Debug, Default)]
pub struct Results(Vec<(Workload, BalancerName, Sample)>);

impl Results {
    /// Adds a sample.
    pub fn add(&mut self, workload: Workload, name: BalancerName, sample: Sample) {
        self.0.push((workload, name, sample));
    }

    /// Failed connections of all samples.
    pub fn errors(&self) -> u64 {
        self.0.iter().map(|(_, _, sample)| sample.errors).sum()
    }

    fn values(&self, workload: Workload, name: BalancerName, of: fn(&Sample) -> f64) -> Vec<f64> {
        let wanted = self
            .0
            .iter()
            .filter(|(w, n, _)| (*w, *n) == (workload, name));
        wanted.map(|(_, _, sample)| of(sample)).collect()
    }

    /// A result of tcpffee to that of another balancer: the median of the rounds' ratios, because the
    /// machine's speed changes less within a round than between rounds.
    pub fn ratio(&self, workload: Workload, other: BalancerName, of: fn(&Sample) -> f64) -> f64 {
        let [own, other] =
            [BalancerName::Tcpffee, other].map(|name| self.values(workload, name, of));
        median(own.iter().zip(other).map(|(own, other)| own / other))
    }

    /// The median of a result over the rounds.
    pub fn median(&self, workload: Workload, name: BalancerName, of: fn(&Sample) -> f64) -> f64 {
        median(self.values(workload, name, of))
    }
}

/// The table as text.
pub fn render(workloads: &[Workload], names: &[BalancerName], results: &Results) -> String {
    let mut text = format!("{:<34}", "median over the rounds");
    for name in names {
        write!(text, "{:>13}", name.as_str()).expect("a string takes all");
    }
    text.push_str("   to best other  goal\n");
    for &workload in workloads {
        if !names.iter().any(|&name| workload.suits(name)) {
            continue;
        }
        writeln!(text, "{}", workload.title()).expect("a string takes all");
        cost_rows(&mut text, workload, names, results);
        let mut plain = |label: &str, of: fn(&Sample) -> f64, show: fn(f64) -> String| {
            row(&mut text, label, workload, names, |name| {
                show(results.median(workload, name, of))
            });
            text.push('\n');
        };
        plain(rate_unit(workload), |s| s.rate, rate);
        plain(
            "  system time, %",
            |s| s.system_share * 100.0,
            |v| format!("{v:.0}"),
        );
        plain(
            "  resident memory, MiB",
            |s| s.memory.resident_bytes as f64 / MIB,
            |v| format!("{v:.1}"),
        );
        plain(
            error_unit(workload),
            |s| s.errors as f64,
            |v| format!("{v:.0}"),
        );
    }
    text
}

/// The cost with ratio and goal, and its range over the rounds.
fn cost_rows(text: &mut String, workload: Workload, names: &[BalancerName], results: &Results) {
    let of_cost = |name| results.median(workload, name, |s| s.cost);
    let label = format!("  {}", cost_unit(workload));
    row(text, &label, workload, names, |name| {
        cost(workload, of_cost(name))
    });
    let own = names
        .contains(&BalancerName::Tcpffee)
        .then(|| of_cost(BalancerName::Tcpffee));
    let others = names
        .iter()
        .filter(|name| matches!(name, BalancerName::Haproxy | BalancerName::Nginx));
    let ratios = others.map(|&name| results.ratio(workload, name, |s| s.cost));
    let to_best = ratios
        .filter(|ratio| ratio.is_finite())
        .max_by(f64::total_cmp);
    writeln!(text, "   {}", verdict(workload.goal(), own, to_best)).expect("a string takes all");
    row(text, "    lowest to highest", workload, names, |name| {
        let values = results.values(workload, name, |s| s.cost);
        let lowest = values.iter().copied().fold(f64::INFINITY, f64::min);
        let highest = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        format!("{}-{}", cost(workload, lowest), cost(workload, highest))
    });
    text.push('\n');
    if matches!(workload, Workload::Idle(_)) {
        row(
            text,
            "  resident B per connection",
            workload,
            names,
            |name| {
                format!(
                    "{:.0}",
                    results.median(workload, name, |s| s.resident_growth)
                )
            },
        );
        text.push('\n');
    }
    if names.contains(&BalancerName::Other) && own.is_some() && workload.goal() != Goal::Zero {
        let ratio = results.ratio(workload, BalancerName::Other, |s| s.cost);
        writeln!(text, "  tcpffee to other: {ratio:.3}").expect("a string takes all");
    }
}

fn row(
    text: &mut String,
    label: &str,
    workload: Workload,
    names: &[BalancerName],
    cell: impl Fn(BalancerName) -> String,
) {
    write!(text, "{label:<34}").expect("a string takes all");
    for &name in names {
        let cell = if workload.suits(name) {
            cell(name)
        } else {
            "-".to_owned()
        };
        write!(text, "{cell:>13}").expect("a string takes all");
    }
}

/// The ratio of tcpffee to the best other, the goal, and whether it is reached.
fn verdict(goal: Goal, own: Option<f64>, ratio: Option<f64>) -> String {
    let (goal, reached) = match goal {
        Goal::OfBest(part) => (format!("≤ {part:.2}"), ratio.map(|ratio| ratio <= part)),
        Goal::Zero => ("0".to_owned(), own.map(|own| own == 0.0)),
    };
    let ratio = ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
    let word = match reached {
        Some(true) => " reached",
        Some(false) => " missed",
        None => "",
    };
    format!("{ratio:>13}  {goal}{word}")
}

/// The unit of a workload's cost.
pub fn cost_unit(workload: Workload) -> &'static str {
    match workload {
        Workload::Connect(_) => "CPU µs per connection",
        Workload::Pingpong(_) | Workload::Sparse(..) | Workload::UdpPingpong(_) => {
            "CPU µs per round trip"
        }
        Workload::Latency(_) => "elapsed µs per round trip",
        Workload::Bulk(..) | Workload::UdpBulk(..) => "CPU s per GB",
        Workload::Far(_) => "elapsed ms per answer",
        Workload::Idle(_) => "private B per connection",
        Workload::UdpLoss(_) => "lost datagrams",
        Workload::Queries(..) => "CPU µs per query",
        Workload::QueryLoss(..) => "lost queries",
    }
}

fn error_unit(workload: Workload) -> &'static str {
    match workload {
        Workload::Queries(..) | Workload::QueryLoss(..) => "  failed at the highest rate",
        _ => "  failed connections",
    }
}

/// The label of a workload's rate, indented for the table.
pub fn rate_unit(workload: Workload) -> &'static str {
    match workload {
        Workload::Connect(_) => "  connections/s",
        Workload::Pingpong(_)
        | Workload::Sparse(..)
        | Workload::Latency(_)
        | Workload::UdpPingpong(_) => "  round trips/s",
        Workload::Bulk(..) | Workload::UdpBulk(..) => "  GB/s",
        Workload::Far(_) => "  answers/s",
        Workload::Idle(_) => "  connections opened/s",
        Workload::UdpLoss(_) => "  datagrams/s",
        Workload::Queries(..) => "  highest rate, queries/s",
        Workload::QueryLoss(..) => "  queries/s",
    }
}

/// A cost in the workload's unit.
pub fn cost(workload: Workload, value: f64) -> String {
    match workload {
        Workload::Connect(_)
        | Workload::Pingpong(_)
        | Workload::Sparse(..)
        | Workload::Latency(_)
        | Workload::UdpPingpong(_)
        | Workload::Queries(..) => {
            format!("{:.2}", value / 1e3)
        }
        Workload::Bulk(..) | Workload::UdpBulk(..) => format!("{:.3}", value / 1e9),
        Workload::Far(_) => format!("{:.2}", value / 1e6),
        Workload::Idle(_) | Workload::UdpLoss(_) | Workload::QueryLoss(..) => format!("{value:.0}"),
    }
}

/// Units per second.
pub fn rate(value: f64) -> String {
    if value < 100.0 {
        format!("{value:.2}")
    } else {
        format!("{value:.0}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_beside_the_best_other_is_judged_by_the_ratio() {
        let goal = Goal::OfBest(0.9);
        assert!(verdict(goal, Some(80.0), Some(0.8)).contains("0.80  ≤ 0.90 reached"));
        assert!(verdict(goal, Some(95.0), Some(0.95)).contains("0.95  ≤ 0.90 missed"));
    }

    #[test]
    fn an_absolute_goal_needs_no_other() {
        assert!(verdict(Goal::Zero, Some(0.0), None).contains("reached"));
    }

    #[test]
    fn without_tcpffee_no_goal_is_judged() {
        let text = verdict(Goal::OfBest(0.9), None, None);
        assert!(text.ends_with("≤ 0.90"));
    }
}
