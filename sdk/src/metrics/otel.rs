//! The OpenTelemetry recorder.

use std::{collections::HashMap, time::Duration};

use opentelemetry::{
    KeyValue,
    metrics::{Counter, Gauge, Histogram, Meter},
};
use parking_lot::Mutex;

use super::{
    Labels, Recorder,
    metadata::{BOUNDARIES, description},
};

/// The labels that the semantic conventions define as integers.
const INTEGER_ATTRIBUTES: [&str; 2] = ["http.response.status_code", "server.port"];

/// The buckets that the semantic conventions advise for HTTP and RPC, except for those that every histogram has.
const ADVISED_BOUNDARIES: [f64; 5] = [0.075, 0.75, 2.5, 7.5, 10.0];

/// A [`Recorder`] that exports through an OpenTelemetry meter. Requires the `otel` feature. Durations are in seconds.
/// Each built-in metric is exported with its description.
///
/// The meter must come from the same version of the `opentelemetry` crate that this crate depends on.
///
/// ```
/// use quorate::{Client, metrics::OtelRecorder};
///
/// let meter = opentelemetry::global::meter("orders");
/// let builder = Client::from_env().recorder(OtelRecorder::new(&meter));
/// # drop(builder);
/// ```
#[derive(Debug)]
pub struct OtelRecorder {
    meter: Meter,
    /// Instruments by name. The set of names is small and fixed.
    counters: Mutex<HashMap<&'static str, Counter<u64>>>,
    gauges: Mutex<HashMap<&'static str, Gauge<u64>>>,
    histograms: Mutex<HashMap<&'static str, Histogram<f64>>>,
}

impl OtelRecorder {
    /// Creates a recorder that uses `meter`.
    #[must_use]
    pub fn new(meter: &Meter) -> Self {
        Self {
            meter: meter.clone(),
            counters: Mutex::default(),
            gauges: Mutex::default(),
            histograms: Mutex::default(),
        }
    }

    fn add(&self, name: &'static str, increment: u64, labels: Labels<'_>) {
        let mut counters = self.counters.lock();
        let counter = counters.entry(name).or_insert_with(|| {
            self.meter
                .u64_counter(instrument_name(name))
                .with_description(description(name).unwrap_or_default())
                .build()
        });
        counter.add(increment, &attributes(labels));
    }
}

impl Recorder for OtelRecorder {
    fn count(&self, name: &'static str, labels: Labels<'_>) {
        self.add(name, 1, labels);
    }

    fn declare_counter(&self, name: &'static str, labels: Labels<'_>) {
        self.add(name, 0, labels);
    }

    fn gauge(&self, name: &'static str, value: u64, labels: Labels<'_>) {
        let mut gauges = self.gauges.lock();
        let gauge = gauges.entry(name).or_insert_with(|| {
            self.meter.u64_gauge(instrument_name(name)).with_description(description(name).unwrap_or_default()).build()
        });
        gauge.record(value, &attributes(labels));
    }

    fn observe(&self, name: &'static str, time: Duration, labels: Labels<'_>) {
        let mut histograms = self.histograms.lock();
        let histogram = histograms.entry(name).or_insert_with(|| {
            self.meter
                .f64_histogram(instrument_name(name))
                .with_description(description(name).unwrap_or_default())
                .with_unit("s")
                .with_boundaries(boundaries(name))
                .build()
        });
        histogram.record(time.as_secs_f64(), &attributes(labels));
    }
}

fn boundaries(name: &str) -> Vec<f64> {
    let mut boundaries = BOUNDARIES.to_vec();
    if name.starts_with("http.") || name.starts_with("rpc.") {
        boundaries.extend(ADVISED_BOUNDARIES);
        boundaries.sort_by(f64::total_cmp);
    }
    boundaries
}

/// Replaces the characters for which OpenTelemetry would discard the instrument.
fn instrument_name(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric() && !"_.-/".contains(c), "_")
}

fn attributes(labels: Labels<'_>) -> Vec<KeyValue> {
    let attribute = |&(name, value): &(&'static str, &str)| match value.parse::<i64>() {
        Ok(number) if INTEGER_ATTRIBUTES.contains(&name) => KeyValue::new(name, number),
        _ => KeyValue::new(name, value.to_owned()),
    };
    labels.iter().map(attribute).collect()
}
