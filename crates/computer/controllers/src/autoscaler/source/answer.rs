//! What metrics APIs answer, as far as it is read. Whoever serves them may answer anything, so nothing else is kept.

use apimachinery::quantity::Quantity;
use jiff::{SignedDuration, Timestamp};
use serde::de::{Deserialize, Deserializer, Error as _};
use serde_json::value::RawValue;
use std::collections::HashMap;

/// A list of anything.
#[derive(serde::Deserialize)]
pub(in super::super) struct List<T> {
    pub(in super::super) items: Option<Vec<T>>,
}

/// What a Pod uses.
#[derive(Debug, serde::Deserialize)]
pub(in super::super) struct PodUsage {
    pub(super) metadata: Named,
    pub(super) timestamp: Option<Timestamp>,
    pub(super) window: Option<SignedDuration>,
    pub(super) containers: Option<Vec<ContainerUsage>>,
}

/// What a container uses, by resource.
#[derive(Debug, serde::Deserialize)]
pub(super) struct ContainerUsage {
    pub(super) name: String,
    pub(super) usage: Option<HashMap<String, Amount>>,
}

/// A custom or an external metric.
#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Metric {
    pub(super) described_object: Option<Named>,
    pub(super) timestamp: Option<Timestamp>,
    pub(super) window_seconds: Option<i64>,
    pub(super) value: Amount,
}

/// Whose metric it is.
#[derive(Debug, serde::Deserialize)]
pub(super) struct Named {
    #[serde(default)]
    pub(super) name: String,
}

/// A quantity, in thousandths.
#[derive(Clone, Copy, Debug)]
pub(super) struct Amount(pub(super) i64);

impl<'de> Deserialize<'de> for Amount {
    /// As upstream does: with or without quotes.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&RawValue>::deserialize(deserializer)?.get();
        Quantity::parse(text.trim_matches('"')).map(|quantity| Self(quantity.milli_value())).map_err(D::Error::custom)
    }
}
