//! The serialized form of a [`Cluster`], which has more fields than its structs.
//!
//! [`ClusterSpec`] and [`SleepSpec`] were released as exhaustive structs, so a new field would break struct literals. A
//! decoded `Cluster` therefore holds the newer fields of `spec.sleep` in an annotation, which is never serialized.

use crate::sleep::{SleepOptions, SleepSpec};
use crate::{Cluster, ClusterSpec, ClusterStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;

const SLEEP_OPTIONS_KEY: &str = "decoded.socialweb.computer/sleep-options";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", expecting = "a Cluster")]
struct WireCluster<'a> {
    api_version: Cow<'a, str>,
    kind: Cow<'a, str>,
    metadata: Cow<'a, ObjectMeta>,
    #[serde(default)]
    spec: WireSpec,
    #[serde(default)]
    status: Cow<'a, ClusterStatus>,
}

#[derive(Default, Serialize, Deserialize)]
struct WireSpec {
    /// The fields other than `sleep`.
    #[serde(flatten)]
    others: ClusterSpec,
    #[serde(default, skip_serializing_if = "WireSleep::is_unset")]
    sleep: WireSleep,
}

/// The sleep settings of a cluster.
#[derive(Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SleepSpec")]
pub(crate) struct WireSleep {
    #[serde(flatten)]
    spec: SleepSpec,
    #[serde(flatten)]
    options: SleepOptions,
}

impl WireSleep {
    fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

impl Cluster {
    /// The fields of `spec.sleep` that [`SleepSpec`] lacks.
    #[must_use]
    pub fn sleep_options(&self) -> SleepOptions {
        let encoded = self.metadata.annotations.as_ref().and_then(|annotations| annotations.get(SLEEP_OPTIONS_KEY));
        encoded.and_then(|encoded| serde_json::from_str(encoded).ok()).unwrap_or_default()
    }

    /// Replaces the fields of `spec.sleep` that [`SleepSpec`] lacks. Replacing the annotations resets them.
    pub fn set_sleep_options(&mut self, options: &SleepOptions) {
        if *options == SleepOptions::default() {
            remove_sleep_options(&mut self.metadata);
        } else {
            let annotations = self.metadata.annotations.get_or_insert_default();
            annotations.insert(SLEEP_OPTIONS_KEY.to_owned(), serde_json::json!(options).to_string());
        }
    }

    /// The whole `spec` as JSON. Serializing the field [`spec`](Self::spec) omits the [`SleepOptions`].
    #[must_use]
    pub fn spec_json(&self) -> serde_json::Value {
        serde_json::json!(self.wire_spec())
    }

    fn wire_spec(&self) -> WireSpec {
        let mut others = self.spec.clone();
        let sleep = WireSleep { spec: std::mem::take(&mut others.sleep), options: self.sleep_options() };
        WireSpec { others, sleep }
    }
}

fn remove_sleep_options(metadata: &mut ObjectMeta) {
    metadata
        .annotations
        .take_if(|annotations| annotations.remove(SLEEP_OPTIONS_KEY).is_some() && annotations.is_empty());
}

impl Serialize for Cluster {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut metadata = Cow::Borrowed(&self.metadata);
        if self.metadata.annotations.iter().any(|annotations| annotations.contains_key(SLEEP_OPTIONS_KEY)) {
            remove_sleep_options(metadata.to_mut());
        }
        let wire = WireCluster {
            api_version: Cow::Borrowed(&self.api_version),
            kind: Cow::Borrowed(&self.kind),
            metadata,
            spec: self.wire_spec(),
            status: Cow::Borrowed(&self.status),
        };
        wire.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Cluster {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let WireCluster { api_version, kind, metadata, spec, status } = WireCluster::deserialize(deserializer)?;
        let mut cluster = Self {
            api_version: api_version.into_owned(),
            kind: kind.into_owned(),
            metadata: metadata.into_owned(),
            spec: ClusterSpec { sleep: spec.sleep.spec, ..spec.others },
            status: status.into_owned(),
        };
        cluster.set_sleep_options(&spec.sleep.options);
        Ok(cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn object(annotations: Value, sleep: Value) -> Value {
        json!({
            "apiVersion": crate::API_VERSION,
            "kind": "Cluster",
            "metadata": {"name": "shop", "annotations": annotations},
            "spec": {"running": false, "nodes": {"max": 3}, "sleep": sleep},
            "status": ClusterStatus::default(),
        })
    }

    #[test]
    fn all_sleep_settings_survive_a_round_trip() {
        let sleep = json!({"afterSeconds": 60, "discardEmptyDirs": true, "exemptPaths": ["/healthz"]});
        let original = object(json!({"note": "kept"}), sleep);
        let cluster: Cluster = serde_json::from_str(&original.to_string()).unwrap();
        assert_eq!(cluster.spec.sleep, SleepSpec { after_seconds: Some(60) });
        assert_eq!(cluster.sleep_options().exempt_paths, ["/healthz"]);
        assert_eq!(cluster.spec_json(), original["spec"]);
        assert_eq!(json!(cluster), original);
    }

    #[test]
    fn a_stored_annotation_sets_no_option() {
        let annotations = json!({SLEEP_OPTIONS_KEY: r#"{"discardEmptyDirs": true}"#});
        let cluster = Cluster::deserialize(object(annotations, json!({}))).unwrap();
        assert_eq!(cluster.sleep_options(), SleepOptions::default());
    }
}
