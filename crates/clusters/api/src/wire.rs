//! The serialized form of a [`Cluster`], which has more fields than its structs.
//!
//! [`ClusterSpec`] and its parts were released as exhaustive structs, so a new field would break struct literals. A
//! decoded `Cluster` therefore holds the newer fields in annotations, which are never serialized.

use crate::market::MarketSettings;
use crate::sleep::{SleepOptions, SleepSpec};
use crate::{Cluster, ClusterSpec, ClusterStatus, ClusterStorage, NodeScaling};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;

const SLEEP_OPTIONS_KEY: &str = "decoded.socialweb.computer/sleep-options";
const CLOUD_KEY: &str = "decoded.socialweb.computer/cloud";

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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    running: Option<bool>,
    #[serde(default)]
    nodes: WireNodes,
    #[serde(default, skip_serializing_if = "ClusterStorage::is_unset")]
    storage: ClusterStorage,
    #[serde(default, skip_serializing_if = "MarketSettings::is_unset")]
    market: MarketSettings,
    #[serde(default, skip_serializing_if = "WireSleep::is_unset")]
    sleep: WireSleep,
}

/// How the nodes of a cluster scale. Absent fields take the server's defaults.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeScaling")]
pub(crate) struct WireNodes {
    #[serde(flatten)]
    scaling: NodeScaling,
    // Released clients fail to decode a further value of `provider`.
    /// Set to true to run new nodes in the operator's cloud account. `provider` must then be absent or `local`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cloud: Option<bool>,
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
    /// The value of `spec.nodes.cloud`.
    #[must_use]
    pub fn uses_cloud(&self) -> bool {
        self.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(CLOUD_KEY))
    }

    /// Sets `spec.nodes.cloud`. Replacing the annotations resets it.
    pub fn set_uses_cloud(&mut self, uses_cloud: bool) {
        if uses_cloud {
            self.metadata.annotations.get_or_insert_default().insert(CLOUD_KEY.to_owned(), String::new());
        } else {
            remove_annotation(&mut self.metadata, CLOUD_KEY);
        }
    }

    /// The fields of `spec.sleep` that [`SleepSpec`] lacks.
    #[must_use]
    pub fn sleep_options(&self) -> SleepOptions {
        let encoded = self.metadata.annotations.as_ref().and_then(|annotations| annotations.get(SLEEP_OPTIONS_KEY));
        encoded.and_then(|encoded| serde_json::from_str(encoded).ok()).unwrap_or_default()
    }

    /// Replaces the fields of `spec.sleep` that [`SleepSpec`] lacks. Replacing the annotations resets them.
    pub fn set_sleep_options(&mut self, options: &SleepOptions) {
        if *options == SleepOptions::default() {
            remove_annotation(&mut self.metadata, SLEEP_OPTIONS_KEY);
        } else {
            let annotations = self.metadata.annotations.get_or_insert_default();
            annotations.insert(SLEEP_OPTIONS_KEY.to_owned(), serde_json::json!(options).to_string());
        }
    }

    /// The whole `spec` as JSON. Serializing the field [`spec`](Self::spec) omits the newer fields.
    #[must_use]
    pub fn spec_json(&self) -> serde_json::Value {
        serde_json::json!(self.wire_spec())
    }

    fn wire_spec(&self) -> WireSpec {
        let ClusterSpec { running, nodes, sleep, storage, market } = self.spec.clone();
        let nodes = WireNodes { scaling: nodes, cloud: self.uses_cloud().then_some(true) };
        let sleep = WireSleep { spec: sleep, options: self.sleep_options() };
        WireSpec { running, nodes, storage, market, sleep }
    }
}

fn remove_annotation(metadata: &mut ObjectMeta, key: &str) {
    metadata.annotations.take_if(|annotations| annotations.remove(key).is_some() && annotations.is_empty());
}

impl Serialize for Cluster {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut metadata = Cow::Borrowed(&self.metadata);
        for key in [SLEEP_OPTIONS_KEY, CLOUD_KEY] {
            if self.metadata.annotations.iter().any(|annotations| annotations.contains_key(key)) {
                remove_annotation(metadata.to_mut(), key);
            }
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
        let WireSpec { running, nodes, storage, market, sleep } = spec;
        let mut cluster = Self {
            api_version: api_version.into_owned(),
            kind: kind.into_owned(),
            metadata: metadata.into_owned(),
            spec: ClusterSpec { running, nodes: nodes.scaling, sleep: sleep.spec, storage, market },
            status: status.into_owned(),
        };
        cluster.set_sleep_options(&sleep.options);
        cluster.set_uses_cloud(nodes.cloud == Some(true));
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
    fn the_cloud_setting_survives_a_round_trip() {
        let mut original = object(json!({"note": "kept"}), json!({"afterSeconds": 60}));
        original["spec"]["nodes"]["cloud"] = true.into();
        let cluster = Cluster::deserialize(&original).unwrap();
        assert!(cluster.uses_cloud());
        assert_eq!(json!(cluster), original);
    }

    #[test]
    fn a_stored_annotation_sets_no_option() {
        let annotations = json!({SLEEP_OPTIONS_KEY: r#"{"discardEmptyDirs": true}"#, CLOUD_KEY: ""});
        let cluster = Cluster::deserialize(object(annotations, json!({}))).unwrap();
        assert_eq!(cluster.sleep_options(), SleepOptions::default());
        assert!(!cluster.uses_cloud());
    }
}
