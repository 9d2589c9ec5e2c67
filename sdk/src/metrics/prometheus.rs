//! The recorder for the Prometheus text format.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{
    Labels, Recorder,
    metadata::{BOUNDARIES, description},
};

/// The limit on the label sets of one metric. It and the labels of the excess are the same as in OpenTelemetry.
const SERIES_MAX: usize = 2000;
const OVERFLOW_LABELS: &str = r#"otel_metric_overflow="true""#;

/// A [`Recorder`] that keeps the metrics in memory and renders them for Prometheus. Clones share their metrics.
///
/// ```
/// use quorate::{Client, metrics::PrometheusRecorder};
///
/// let metrics = PrometheusRecorder::default();
/// let builder = Client::from_env().recorder(metrics.clone());
/// // In the handler of `GET /metrics`:
/// let body = metrics.render();
/// # drop((builder, body));
/// ```
///
/// Names are the same as with OpenTelemetry's Prometheus exporter: dots become underscores, counters get the suffix
/// `_total`, and histograms get `_seconds`. A metric keeps up to 2,000 label sets. Further ones are combined in one
/// series with the label `otel_metric_overflow="true"`.
///
/// A counter that does not start at zero first appears with the value 1, which Prometheus's `increase` does not count.
/// To alert on that first event too, append `or (X unless X offset 10m)` to the condition, where `X` is the counter.
#[derive(Clone, Default)]
pub struct PrometheusRecorder {
    families: Arc<Mutex<BTreeMap<(&'static str, Kind), Family>>>,
}

impl PrometheusRecorder {
    /// Returns all metrics in the Prometheus text format, version 0.0.4. Serve it as `text/plain`, alone or appended to
    /// the application's own metrics.
    #[must_use]
    pub fn render(&self) -> String {
        // Format a copy, because the thread that sends heartbeats also needs the lock.
        let families: Vec<_> = self.families.lock().values().cloned().collect();
        families.iter().map(Family::to_string).collect()
    }

    fn update(&self, name: &'static str, kind: Kind, labels: Labels<'_>, change: impl FnOnce(&mut Series)) {
        let mut labels = format_labels(labels);
        let mut families = self.families.lock();
        let family = families.entry((name, kind)).or_insert_with(|| Family { name, kind, series: BTreeMap::new() });
        if family.series.len() >= SERIES_MAX && !family.series.contains_key(&labels) {
            labels = OVERFLOW_LABELS.into();
        }
        change(family.series.entry(labels).or_default());
    }
}

impl Recorder for PrometheusRecorder {
    fn count(&self, name: &'static str, labels: Labels<'_>) {
        self.update(name, Kind::Counter, labels, |series| series.value += 1);
    }

    fn declare_counter(&self, name: &'static str, labels: Labels<'_>) {
        self.update(name, Kind::Counter, labels, |_| ());
    }

    fn gauge(&self, name: &'static str, value: u64, labels: Labels<'_>) {
        self.update(name, Kind::Gauge, labels, |series| series.value = value);
    }

    fn observe(&self, name: &'static str, time: Duration, labels: Labels<'_>) {
        let seconds = time.as_secs_f64();
        self.update(name, Kind::Histogram, labels, |series| {
            series.value += 1;
            series.sum += seconds;
            for (count, boundary) in series.buckets.iter_mut().zip(BOUNDARIES) {
                *count += u64::from(seconds <= boundary);
            }
        });
    }
}

impl fmt::Debug for PrometheusRecorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrometheusRecorder").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The series of one metric, by their formatted labels.
#[derive(Clone)]
struct Family {
    name: &'static str,
    kind: Kind,
    series: BTreeMap<String, Series>,
}

#[derive(Clone, Default)]
struct Series {
    /// For a histogram, the number of observations.
    value: u64,
    sum: f64,
    /// Cumulative counts.
    buckets: [u64; BOUNDARIES.len()],
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, suffix) = match self.kind {
            Kind::Counter => ("counter", "_total"),
            Kind::Gauge => ("gauge", ""),
            Kind::Histogram => ("histogram", "_seconds"),
        };
        let name = sanitize(self.name);
        let name = if name.ends_with(suffix) { name } else { name + suffix };
        writeln!(f, "# HELP {name} {}", description(self.name).unwrap_or("Recorded by the application"))?;
        writeln!(f, "# TYPE {name} {kind}")?;
        for (labels, Series { value, sum, buckets }) in &self.series {
            let (braced, comma) = if labels.is_empty() { (String::new(), "") } else { (format!("{{{labels}}}"), ",") };
            if self.kind != Kind::Histogram {
                writeln!(f, "{name}{braced} {value}")?;
                continue;
            }
            for (count, boundary) in buckets.iter().zip(BOUNDARIES) {
                writeln!(f, r#"{name}_bucket{{{labels}{comma}le="{boundary}"}} {count}"#)?;
            }
            writeln!(f, r#"{name}_bucket{{{labels}{comma}le="+Inf"}} {value}"#)?;
            writeln!(f, "{name}_sum{braced} {sum}")?;
            writeln!(f, "{name}_count{braced} {value}")?;
        }
        Ok(())
    }
}

/// Sorts the labels, because their order does not distinguish series.
fn format_labels(labels: Labels<'_>) -> String {
    let escape = |value: &str| value.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
    let mut pairs: Vec<_> =
        labels.iter().map(|&(name, value)| format!("{}=\"{}\"", sanitize(name), escape(value))).collect();
    pairs.sort_unstable();
    pairs.join(",")
}

/// Returns a valid metric or label name. One invalid name would fail the whole scrape.
fn sanitize(name: &str) -> String {
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    if name.starts_with(|c: char| !c.is_ascii_digit()) { name } else { format!("_{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    /// If you change the file, check it with `promtool check metrics`.
    #[test]
    fn renders_the_text_format() {
        let recorder = PrometheusRecorder::default();
        let metrics = Metrics::new(Arc::new(recorder.clone()) as Arc<dyn Recorder>);
        let name = ("name", "\"a\"\\\né");
        let outcome = ("outcome", "busy");

        metrics.count("2fa-codes.total", &[("http.method", "GET")]);
        metrics.gauge("quorate.connected", 1, &[]);
        metrics.gauge("quorate.connected", 0, &[]);
        metrics.count("quorate.lock.requests", &[name, outcome]);
        metrics.count("quorate.lock.requests", &[outcome, name]);
        for ms in [250, 2000, 7_200_000] {
            metrics.observe("quorate.lock.wait.duration", Duration::from_millis(ms), &[("recipe", "lock")]);
        }

        assert_eq!(recorder.render(), include_str!("sample.prom"));
    }

    #[test]
    fn label_sets_over_the_limit_share_one_series() {
        let recorder = PrometheusRecorder::default();

        for id in (0..SERIES_MAX + 3).chain([0]) {
            recorder.count("orders", &[("id", id.to_string().as_str())]);
        }
        recorder.observe("other", Duration::ZERO, &[]);

        let text = recorder.render();
        assert_eq!(text.matches("orders_total{").count(), SERIES_MAX + 1);
        for sample in [
            r#"orders_total{id="0"} 2"#,
            r#"orders_total{otel_metric_overflow="true"} 3"#,
            r#"other_seconds_bucket{le="1"} 1"#,
        ] {
            assert!(text.lines().any(|line| line == sample), "{sample}");
        }
    }
}
