//! `--fail-on-loss`: finds the rows in which tcpffee is worse than the other build, twice in a row.

use anyhow::ensure;

use crate::cli::BalancerName::{Other, Tcpffee};
use crate::sample::Sample;
use crate::table::{self, Results};
use crate::workload::Workload;

/// A result may be worse than the other build's by this share.
const TOLERANCE: f64 = 0.1;
/// This share of the sent datagrams may be lost in addition, because a ratio means nothing near zero.
const LOSS_TOLERANCE: f64 = 0.01;

/// The rows of a workload that are judged.
#[derive(Clone, Copy)]
enum Row {
    /// Time, memory or lost datagrams: lower is better.
    Cost,
    /// Work per second: higher is better.
    Rate,
}

impl Row {
    fn value(self) -> fn(&Sample) -> f64 {
        match self {
            Row::Cost => |sample| sample.cost,
            Row::Rate => |sample| sample.rate,
        }
    }

    fn medians(self, workload: Workload, results: &Results) -> [f64; 2] {
        [Tcpffee, Other].map(|name| results.median(workload, name, self.value()))
    }

    fn is_worse(self, workload: Workload, results: &Results) -> bool {
        let ratio = results.ratio(workload, Other, self.value());
        match (self, workload) {
            (Row::Cost, Workload::UdpLoss(sent) | Workload::QueryLoss(_, sent)) => {
                let [own, other] = self.medians(workload, results);
                own > other * (1.0 + TOLERANCE) + sent as f64 * LOSS_TOLERANCE
            }
            (Row::Cost, _) => ratio > 1.0 + TOLERANCE,
            // The cost of these workloads is elapsed time already.
            (Row::Rate, Workload::Latency(_) | Workload::Far(_)) => false,
            // Without turns, a rate mostly shows how the speed of the machine has changed.
            (Row::Rate, _) => workload.turns() > 1 && ratio < 1.0 - TOLERANCE,
        }
    }

    /// Returns a line with the row's name and the results of both measurements.
    fn describe(self, workload: Workload, both: [&Results; 2]) -> String {
        let (unit, show): (_, fn(Workload, f64) -> String) = match self {
            Row::Cost => (table::cost_unit(workload), table::cost),
            Row::Rate => (table::rate_unit(workload), |_, rate| table::rate(rate)),
        };
        let [first, second] = both.map(|results| {
            let [own, other] = self.medians(workload, results).map(|it| show(workload, it));
            format!("{own} against {other}")
        });
        let (title, unit) = (workload.title(), unit.trim());
        format!("  {title}: {unit}: {first}, then {second}")
    }
}

/// Measures the workloads again that have a worse row in `first`.
///
/// # Errors
/// The same row is worse again, or `measure` fails.
pub fn check(
    workloads: &[Workload],
    first: &Results,
    measure: impl FnOnce(&[Workload]) -> anyhow::Result<Results>,
) -> anyhow::Result<()> {
    let worse: Vec<_> = workloads
        .iter()
        .flat_map(|&workload| [(workload, Row::Cost), (workload, Row::Rate)])
        .filter(|&(workload, row)| row.is_worse(workload, first))
        .collect();
    if worse.is_empty() {
        return Ok(());
    }
    let mut again: Vec<_> = worse.iter().map(|&(workload, _)| workload).collect();
    again.dedup();
    eprintln!("note: repeating the workloads in which tcpffee is more than a tenth worse");
    let second = measure(&again)?;
    let lines: Vec<_> = worse
        .into_iter()
        .filter(|&(workload, row)| row.is_worse(workload, &second))
        .map(|(workload, row)| row.describe(workload, [first, &second]))
        .collect();
    ensure!(
        lines.is_empty(),
        "tcpffee is more than a tenth worse than the other build, twice in a row:\n{}",
        lines.join("\n")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONNECT: Workload = Workload::Connect(100);
    const FAR: Workload = Workload::Far(4);
    const LOSS: Workload = Workload::UdpLoss(10_000);
    const EQUAL: [f64; 2] = [1e6, 1e6];
    const HIGHER: [f64; 2] = [1.11e6, 1e6];
    const LOWER: [f64; 2] = [0.89e6, 1e6];

    /// A workload, its costs and its rates. Each pair has tcpffee first, then the other build.
    type Measured = (Workload, [f64; 2], [f64; 2]);

    fn results(measured: &[Measured]) -> Results {
        let mut results = Results::default();
        for &(workload, costs, rates) in measured {
            for (at, name) in [Tcpffee, Other].into_iter().enumerate() {
                let sample = Sample {
                    cost: costs[at],
                    rate: rates[at],
                    ..Sample::default()
                };
                results.add(workload, name, sample);
            }
        }
        results
    }

    fn judge(first: &[Measured], second: &[Measured]) -> anyhow::Result<()> {
        let workloads: Vec<_> = first.iter().map(|it| it.0).collect();
        check(&workloads, &results(first), |_| Ok(results(second)))
    }

    fn fails_if_repeated(measured: Measured) -> bool {
        judge(&[measured], &[measured]).is_err()
    }

    #[test]
    fn results_within_a_tenth_are_not_measured_again() {
        let first = results(&[(CONNECT, [109.0, 100.0], [91.0, 100.0])]);
        check(&[CONNECT], &first, |_| panic!("measured again")).unwrap();
    }

    #[test]
    fn a_workload_that_is_worse_once_is_repeated_alone_and_passes() {
        let first = results(&[(CONNECT, HIGHER, LOWER), (FAR, EQUAL, EQUAL)]);
        let mut repeated = Vec::new();
        let measure = |again: &[Workload]| {
            repeated = again.to_vec();
            Ok(results(&[(CONNECT, EQUAL, EQUAL)]))
        };
        check(&[CONNECT, FAR], &first, measure).unwrap();
        assert_eq!(repeated, [CONNECT]);
    }

    #[test]
    fn a_row_that_is_worse_twice_fails_with_both_results() {
        let error = judge(&[(FAR, HIGHER, EQUAL)], &[(FAR, [20e6, 5e6], EQUAL)]).unwrap_err();
        let line = "3 ms: elapsed ms per answer: 1.11 against 1.00, then 20.00 against 5.00";
        assert!(error.to_string().ends_with(line), "{error}");
    }

    #[test]
    fn different_rows_that_are_each_worse_once_pass() {
        let first = [(CONNECT, HIGHER, EQUAL), (FAR, EQUAL, EQUAL)];
        judge(&first, &[(CONNECT, EQUAL, LOWER), (FAR, HIGHER, EQUAL)]).unwrap();
    }

    #[test]
    fn a_higher_rate_and_a_lower_cost_are_better() {
        assert!(!fails_if_repeated((CONNECT, LOWER, HIGHER)));
        assert!(fails_if_repeated((CONNECT, EQUAL, LOWER)));
    }

    #[test]
    fn lost_datagrams_count_only_beyond_a_hundredth_of_those_sent() {
        for lost in [
            [0.0, 0.0],
            [3.0, 1.0],
            [100.0, 0.0],
            [0.0, 500.0],
            [2_250.0, 2_000.0],
        ] {
            assert!(!fails_if_repeated((LOSS, lost, LOWER)), "{lost:?}");
        }
        assert!(fails_if_repeated((LOSS, [101.0, 0.0], EQUAL)));
    }
}
