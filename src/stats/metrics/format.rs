//! Writes Prometheus' text format 0.0.4: metrics with HELP and TYPE lines, and series with labels.

use std::collections::HashMap;
use std::fmt::{Display, Write};

use crate::util::histogram::Histogram;

/// The maximum number of series for a metric that has one series per port, target or group. The
/// remaining series are summed into one, with the label value `other`.
pub const MAX_SERIES: usize = 1_000;
/// The label value of the series that sums all ports, targets or groups without a series of their
/// own.
pub const OTHER: &str = "other";
/// The maximum length of a label value, in characters. Longer values are truncated; any host name
/// fits.
const MAX_LABEL_CHARS: usize = 512;

/// The labels of a series, as pairs of name and value.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

/// Extra labels, by the id of the group or node that they describe.
pub type Names = HashMap<String, Vec<(&'static str, String)>>;

/// The definition of a metric: its type, name and help text, and a function that reads its series
/// from a `T`.
pub struct Metric<T: 'static> {
    kind: &'static str,
    name: &'static str,
    help: &'static str,
    read: fn(&T, &mut Series<'_>),
}

/// Defines a gauge: a metric whose value can rise and fall.
pub const fn gauge<T>(
    name: &'static str,
    help: &'static str,
    read: fn(&T, &mut Series<'_>),
) -> Metric<T> {
    Metric {
        kind: "gauge",
        name,
        help,
        read,
    }
}

/// Defines a counter: a metric whose value only grows until the process restarts. The name must end
/// in `_total`.
pub const fn counter<T>(
    name: &'static str,
    help: &'static str,
    read: fn(&T, &mut Series<'_>),
) -> Metric<T> {
    Metric {
        kind: "counter",
        ..gauge(name, help, read)
    }
}

/// Defines a histogram: a metric that counts durations in buckets.
pub const fn histogram<T>(
    name: &'static str,
    help: &'static str,
    read: fn(&T, &mut Series<'_>),
) -> Metric<T> {
    Metric {
        kind: "histogram",
        ..gauge(name, help, read)
    }
}

/// The value of one series. With `Value::None`, the series is omitted.
#[derive(Clone, Copy, Debug)]
pub enum Value {
    Integer(u64),
    Float(f64),
    None,
}

impl From<u64> for Value {
    fn from(value: u64) -> Value {
        Value::Integer(value)
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Value {
        Value::Float(value)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Value {
        Value::Integer(value.into())
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Value {
        value.map_or(Value::None, Into::into)
    }
}

/// A builder for the text of the `/metrics` page.
#[derive(Debug, Default)]
pub struct Text {
    out: String,
    /// Each metric that has exceeded its limit on series, with the number of series that were
    /// summed under `other`.
    left_out: Vec<(&'static str, usize)>,
    /// Extra labels with readable names, such as `name` or `host`. They are added to each series
    /// whose `group` or `member` label equals the map's key.
    pub names: Names,
}

impl Text {
    /// Writes metrics that have a single source, which needs no labels.
    pub fn write_one<T>(&mut self, metrics: &[Metric<T>], source: &T) {
        self.write(metrics, &[(&[], source)]);
    }

    /// Writes each of the `metrics`, with the series that it reads from every source. Each entry of
    /// `sources` has labels that distinguish its series from those of the other sources.
    pub fn write<T>(&mut self, metrics: &[Metric<T>], sources: &[(Labels<'_>, &T)]) {
        for metric in metrics {
            let Metric {
                kind, name, help, ..
            } = *metric;
            self.line(format_args!("# HELP {name} {help}"));
            self.line(format_args!("# TYPE {name} {kind}"));
            for &(labels, source) in sources {
                let mut series = Series {
                    text: self,
                    name,
                    labels,
                };
                (metric.read)(source, &mut series);
            }
        }
    }

    /// Appends the metric `tcpffee_metrics_series_left_out`, and returns the complete text.
    pub fn finish(mut self) -> String {
        const LEFT_OUT: &[Metric<Vec<(&str, usize)>>] = &[gauge(
            "tcpffee_metrics_series_left_out",
            "How many series of a metric are not listed, because it has too many. Their sum has the \
             label value \"other\".",
            |left_out, series| {
                for (metric, count) in left_out {
                    series.add(&[("metric", metric)], *count as u64);
                }
            },
        )];
        let left_out = std::mem::take(&mut self.left_out);
        self.write_one(LEFT_OUT, &left_out);
        self.out
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.out, "{line}").expect("writing to a String does not fail");
    }
}

/// A writer for the series of one metric.
pub struct Series<'a> {
    text: &'a mut Text,
    name: &'static str,
    /// The labels that are added to every series of this writer.
    labels: Labels<'a>,
}

impl Series<'_> {
    /// Writes the value of a metric that has only one series.
    pub fn value(&mut self, value: impl Into<Value>) {
        self.add(&[], value);
    }

    /// Writes one series of the metric, identified by `labels`.
    pub fn add(&mut self, labels: Labels<'_>, value: impl Into<Value>) {
        match value.into() {
            Value::Integer(value) => self.sample("", labels, value),
            Value::Float(value) => self.sample("", labels, value),
            Value::None => {}
        }
    }

    /// Writes a histogram of durations: its buckets, sum and count.
    pub fn durations(&mut self, labels: Labels<'_>, histogram: &Histogram) {
        let mut bucket = |bound: &str, count: u64| {
            let bound: (&str, &str) = ("le", bound);
            self.sample("_bucket", &[labels, &[bound]].concat(), count);
        };
        for (bound, count) in histogram.cumulative() {
            bucket(&bound.to_string(), count);
        }
        bucket("+Inf", histogram.count());
        self.sample("_sum", labels, histogram.sum_seconds());
        self.sample("_count", labels, histogram.count());
    }

    /// Writes one series for each entry of `series`, but at most `most` series in total. Each entry
    /// holds a count and the values for the labels in `names`. The entries beyond the limit are
    /// summed into one series labelled `other`, which also includes the count `rest`. The labels in
    /// `fixed` are added to every series.
    pub fn limited<const N: usize>(
        &mut self,
        most: usize,
        names: [&str; N],
        fixed: Labels<'_>,
        series: &[([String; N], u64)],
        rest: Option<u64>,
    ) {
        let has_all = series.len() + usize::from(rest.is_some()) <= most;
        let own = if has_all { series.len() } else { most - 1 };
        let (own, others) = series.split_at(own.min(series.len()));
        let mut add = |values: [&str; N], value: u64| {
            let labels: Vec<(&str, &str)> = names.into_iter().zip(values).collect();
            self.add(&[&labels, fixed].concat(), value);
        };
        for (values, value) in own {
            add(values.each_ref().map(String::as_str), *value);
        }
        if rest.is_some() || !others.is_empty() {
            let sum: u64 = others.iter().map(|(_, value)| value).sum();
            add([OTHER; N], sum + rest.unwrap_or(0));
        }
        let left_out = &mut self.text.left_out;
        match left_out.last_mut() {
            _ if others.is_empty() => {}
            Some((name, sum)) if *name == self.name => *sum += others.len(),
            _ => left_out.push((self.name, others.len())),
        }
    }

    fn sample(&mut self, suffix: &str, labels: Labels<'_>, value: impl Display) {
        let out = &mut self.text.out;
        out.push_str(self.name);
        out.push_str(suffix);
        let own = || self.labels.iter().chain(labels).copied();
        let id = own().find(|(name, _)| ["group", "member"].contains(name));
        let names = id
            .and_then(|(_, id)| self.text.names.get(id))
            .into_iter()
            .flatten();
        let names = names.filter(|(name, _)| own().all(|(it, _)| it != *name));
        let all = own().chain(names.map(|(name, value)| (*name, value.as_str())));
        let mut separator = '{';
        for (name, value) in all {
            out.push(separator);
            out.push_str(name);
            out.push_str("=\"");
            escape(value, out);
            out.push('"');
            separator = ',';
        }
        if separator == ',' {
            out.push('}');
        }
        self.text.line(format_args!(" {value}"));
    }
}

fn escape(value: &str, out: &mut String) {
    for character in value.chars().take(MAX_LABEL_CHARS) {
        match character {
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            '\n' => out.push_str("\\n"),
            other => out.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_are_escaped_and_shortened() {
        let metric: Metric<String> = gauge("a", "One.", |long, series| {
            series.add(&[("x", "a\\b\"c\nd"), ("y", long)], 1.5);
        });
        let mut text = Text::default();
        text.write(&[metric], &[(&[], &"é".repeat(1_000))]);
        let expected = format!(
            "# HELP a One.\n# TYPE a gauge\na{{x=\"a\\\\b\\\"c\\nd\",y=\"{}\"}} 1.5\n",
            "é".repeat(MAX_LABEL_CHARS)
        );
        assert_eq!(text.out, expected);
    }

    #[test]
    fn series_beyond_the_limit_are_summed_and_counted() {
        type Limits = (usize, Option<u64>);
        const METRICS: &[Metric<Limits>] = &[counter("a", "A.", |&(most, rest), series| {
            let all: Vec<_> = (1..=5).map(|n| ([format!("p{n}")], n)).collect();
            series.limited(most, ["port"], &[("r", "x")], &all, rest);
        })];
        let written = |most, rest| {
            let mut text = Text::default();
            text.write(METRICS, &[(&[], &(most, rest))]);
            text.finish()
        };
        let all = written(5, None);
        assert!(all.contains("a{port=\"p5\",r=\"x\"} 5\n"), "{all}");
        assert!(!all.contains("other\","), "{all}");
        assert!(!all.contains("metric="), "{all}");
        let few = written(3, None);
        assert!(few.contains("a{port=\"p2\",r=\"x\"} 2\n"), "{few}");
        assert!(few.contains("a{port=\"other\",r=\"x\"} 12\n"), "{few}");
        assert!(!few.contains("p3"), "{few}");
        assert!(
            few.ends_with("tcpffee_metrics_series_left_out{metric=\"a\"} 3\n"),
            "{few}"
        );
        let with_rest = written(6, Some(7));
        assert!(
            with_rest.contains("a{port=\"p5\",r=\"x\"} 5\n"),
            "{with_rest}"
        );
        assert!(
            with_rest.contains("a{port=\"other\",r=\"x\"} 7\n"),
            "{with_rest}"
        );
    }
}
