//! Response types of the metrics APIs. Responses are untrusted, so only the needed fields are decoded.

use apimachinery::quantity::Quantity;
use jiff::{SignedDuration, Timestamp};
use serde::de::{Deserialize, Deserializer, Error as _};
use serde_json::value::RawValue;
use std::collections::HashMap;

/// A list response.
#[derive(serde::Deserialize)]
pub(in super::super) struct List<T> {
    pub(in super::super) items: Option<Vec<T>>,
}

/// The resource usage of a Pod (`PodMetrics`).
#[derive(Debug, serde::Deserialize)]
pub(in super::super) struct PodUsage {
    pub(super) metadata: ObjectName,
    pub(super) timestamp: Option<Timestamp>,
    pub(super) window: Option<SignedDuration>,
    pub(super) containers: Option<Vec<ContainerUsage>>,
}

/// The usage of a container, by resource name.
#[derive(Debug, serde::Deserialize)]
pub(super) struct ContainerUsage {
    pub(super) name: String,
    pub(super) usage: Option<HashMap<String, MilliValue>>,
}

/// A custom or an external metric.
#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Metric {
    pub(super) described_object: Option<ObjectName>,
    pub(super) timestamp: Option<Timestamp>,
    pub(super) window_seconds: Option<i64>,
    pub(super) value: MilliValue,
}

/// The name in object metadata or in an object reference.
#[derive(Debug, serde::Deserialize)]
pub(super) struct ObjectName {
    #[serde(default)]
    pub(super) name: String,
}

/// A quantity in milli-units.
#[derive(Clone, Copy, Debug)]
pub(super) struct MilliValue(pub(super) i64);

impl<'de> Deserialize<'de> for MilliValue {
    /// Accepts a JSON string or number, as upstream does.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&RawValue>::deserialize(deserializer)?.get();
        Quantity::parse(text.trim_matches('"')).map(|quantity| Self(quantity.milli_value())).map_err(D::Error::custom)
    }
}
