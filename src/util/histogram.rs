//! A histogram of durations, with fixed bucket bounds.

use std::time::Duration;

/// A histogram of durations: the number of durations in each bucket, and the sum of all durations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram {
    bounds_us: &'static [u64],
    counts: Box<[u64]>,
    sum_us: u64,
}

/// A histogram's counts and sum without its bucket bounds, for serialisation.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct Buckets {
    /// The number of durations in each bucket.
    pub counts: Vec<u64>,
    /// The sum of all recorded durations, in microseconds.
    pub sum_us: u64,
}

impl Default for Histogram {
    /// Creates an empty histogram with a single bucket.
    fn default() -> Histogram {
        Histogram::new(&[])
    }
}

impl Histogram {
    /// Creates an empty histogram. `bounds_us` are the buckets' ascending upper bounds, in
    /// microseconds. One extra bucket takes all longer durations.
    pub fn new(bounds_us: &'static [u64]) -> Histogram {
        Histogram {
            bounds_us,
            counts: vec![0; bounds_us.len() + 1].into(),
            sum_us: 0,
        }
    }

    /// Records one duration.
    pub fn note(&mut self, took: Duration) {
        let us = in_us(took);
        self.counts[bucket(self.bounds_us, us)] += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    /// Adds `counts` to the buckets, in order, and adds `sum_us` to the sum of the durations.
    pub fn add(&mut self, counts: impl IntoIterator<Item = u64>, sum_us: u64) {
        for (count, more) in self.counts.iter_mut().zip(counts) {
            *count += more;
        }
        self.sum_us = self.sum_us.saturating_add(sum_us);
    }

    /// Adds the contents of another histogram, which must have the same bounds.
    pub fn merge(&mut self, other: &Histogram) {
        self.add(other.counts.iter().copied(), other.sum_us);
    }

    /// Returns a copy of the bucket counts and of the sum.
    pub fn buckets(&self) -> Buckets {
        Buckets {
            counts: self.counts.to_vec(),
            sum_us: self.sum_us,
        }
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of all recorded durations, in seconds.
    pub fn sum_seconds(&self) -> f64 {
        self.sum_us as f64 / 1e6
    }

    /// Estimates the quantile `part` (0 to 1) of the recorded durations, in seconds. Returns `None`
    /// if the histogram is empty. Like Prometheus, it interpolates linearly within a bucket, and
    /// never returns more than the highest bound.
    pub fn quantile(&self, part: f64) -> Option<f64> {
        let count = self.count();
        if count == 0 {
            return None;
        }
        let rank = part.clamp(0.0, 1.0) * count as f64;
        let (mut below, mut lower) = (0, 0.0);
        for (bound, upto) in self.cumulative() {
            if upto > below && upto as f64 >= rank {
                let within = (rank - below as f64) / (upto - below) as f64;
                return Some(lower + (bound - lower) * within);
            }
            (below, lower) = (upto, bound);
        }
        Some(lower)
    }

    /// Returns each bucket's upper bound in seconds, with the number of durations up to that bound.
    pub fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        let mut sum = 0;
        self.bounds_us
            .iter()
            .zip(&self.counts)
            .map(move |(&bound, &count)| {
                sum += count;
                (bound as f64 / 1e6, sum)
            })
    }
}

/// Returns the index of the bucket for a duration of `us` microseconds. That is the first bucket
/// whose bound is at least `us`, or else the extra bucket at the end.
pub fn bucket(bounds_us: &[u64], us: u64) -> usize {
    let fits = bounds_us.iter().position(|&bound| us <= bound);
    fits.unwrap_or(bounds_us.len())
}

/// Converts a duration to whole microseconds, saturating at `u64::MAX`.
pub fn in_us(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_counted_in_the_first_bucket_that_it_does_not_exceed() {
        let mut histogram = Histogram::new(&[1_000, 10_000]);
        for us in [0, 1_000, 1_001, 10_000, 10_001, 7_000_000] {
            histogram.note(Duration::from_micros(us));
        }
        let cumulative: Vec<_> = histogram.cumulative().collect();
        assert_eq!(cumulative, [(0.001, 2), (0.01, 4)]);
        assert_eq!(histogram.count(), 6);
        assert!((histogram.sum_seconds() - 7.022_002).abs() < 1e-9);
        histogram.add([1, 0, 2], 3);
        assert_eq!(histogram.count(), 9);
        histogram.merge(&histogram.clone());
        assert_eq!(histogram.count(), 18);
        assert!((histogram.sum_seconds() - 14.044_01).abs() < 1e-9);
    }

    #[test]
    fn quantiles_assume_an_even_spread_within_a_bucket() {
        let mut histogram = Histogram::new(&[1_000, 10_000]);
        assert_eq!(histogram.quantile(0.5), None);
        histogram.add([0, 10, 0], 50_000);
        for (part, seconds) in [(0.0, 0.001), (0.5, 0.005_5), (1.0, 0.01)] {
            let found = histogram.quantile(part);
            assert!(
                found.is_some_and(|found| (found - seconds).abs() < 1e-9),
                "{found:?}"
            );
        }
        histogram.add([0, 0, 10], 200_000);
        assert_eq!(histogram.quantile(0.99), Some(0.01), "the highest bound");
    }
}
