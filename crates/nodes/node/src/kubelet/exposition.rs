//! Collects samples, and encodes them in the Prometheus text format.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub(super) use prometheus_text::CONTENT_TYPE;

/// The labels of a series. Clones are cheap, because a container has the same labels in many families.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Labels(Arc<Vec<(&'static str, String)>>);

impl Labels {
    pub(super) fn new(pairs: &[(&'static str, &str)]) -> Self {
        Self::default().with(pairs)
    }

    /// Returns these labels and `pairs`, sorted by name.
    pub(super) fn with(&self, pairs: &[(&'static str, &str)]) -> Self {
        let added = pairs.iter().map(|(name, value)| (*name, (*value).to_owned()));
        let mut labels: Vec<_> = self.0.iter().cloned().chain(added).collect();
        labels.sort();
        Self(Arc::new(labels))
    }
}

/// The metric families of one response, by name.
#[derive(Debug, Default)]
pub(super) struct Exposition(BTreeMap<&'static str, Family>);

#[derive(Debug)]
struct Family {
    help: &'static str,
    samples: BTreeMap<Labels, f64>,
}

impl Exposition {
    /// Adds a sample, which replaces one with the same name and labels. The family is a counter if its name ends with
    /// `_total`, and otherwise a gauge.
    pub(super) fn add(&mut self, name: &'static str, help: &'static str, labels: &Labels, value: f64) {
        let family = self.0.entry(name).or_insert_with(|| Family { help, samples: BTreeMap::new() });
        family.samples.insert(labels.clone(), value);
    }

    pub(super) fn encode(self) -> Result<String, fmt::Error> {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry)?;
        Ok(text)
    }
}

impl Collector for Exposition {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, family) in &self.0 {
            // The encoder appends the suffix to the name of a counter.
            let counter_name = name.strip_suffix("_total");
            let metric_type = if counter_name.is_some() { MetricType::Counter } else { MetricType::Gauge };
            let mut encoder =
                encoder.encode_descriptor(counter_name.unwrap_or(name), family.help, None, metric_type)?;
            for (labels, value) in &family.samples {
                let mut series = encoder.encode_family(&*labels.0)?;
                match counter_name {
                    Some(_) => ConstCounter::new(*value).encode(series)?,
                    None => series.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}

/// Converts a time to seconds since the Unix epoch.
pub(super) fn unix_seconds(time: jiff::Timestamp) -> f64 {
    time.as_millisecond() as f64 / 1e3
}
