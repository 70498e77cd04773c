//! The typed and validated spec of an ExternalSecret. `crds/external_secret.yaml` documents the fields.

use crate::crds::{EXTERNAL_SECRET_SCHEMA, unknown_fields};
use crate::failure::Failure;
use apimachinery::validation::dns1123_subdomain;
use regex::{Regex, RegexBuilder};
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const MAX_DATA_ENTRIES: usize = 500;
const MAX_DATA_FROM_ENTRIES: usize = 32;
const MAX_REWRITES: usize = 8;
const MAX_STORES: usize = 8;
const MAX_PATTERN_BYTES: usize = 1024;
const MAX_COMPILED_PATTERN_BYTES: usize = 128 << 10;
const DEFAULT_REFRESH_INTERVAL: Duration = Duration::from_secs(3600);
/// A shorter interval is raised to this one.
pub(crate) const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    secret_store_ref: StoreRef,
    refresh_interval: Option<String>,
    refresh_policy: RefreshPolicy,
    pub(crate) data: Vec<DataEntry>,
    pub(crate) data_from: Vec<DataFrom>,
    pub(crate) target: Target,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(default)]
pub(crate) struct StoreRef {
    pub(crate) kind: StoreKind,
    pub(crate) name: String,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoreKind {
    #[default]
    SecretStore,
    ClusterSecretStore,
}

impl std::fmt::Display for StoreRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} {:?}", self.kind, self.name)
    }
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
enum RefreshPolicy {
    #[default]
    Periodic,
    OnChange,
    CreatedOnce,
}

/// The combined effect of `refreshPolicy` and `refreshInterval`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refresh {
    Every(Duration),
    OnChange,
    Once,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct DataEntry {
    pub(crate) secret_key: String,
    pub(crate) remote_ref: RemoteRef,
    pub(crate) source_ref: SourceRef,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SourceRef {
    store_ref: StoreRef,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RemoteRef {
    pub(crate) key: String,
    pub(crate) property: String,
    pub(crate) version: String,
    metadata_policy: String,
    #[serde(flatten)]
    pub(crate) strategies: Strategies,
}

/// How values and keys are converted.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Strategies {
    pub(crate) decoding_strategy: Decoding,
    pub(crate) conversion_strategy: Conversion,
    pub(crate) null_byte_policy: NullBytePolicy,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(crate) enum Decoding {
    #[default]
    None,
    Base64,
    #[serde(rename = "Base64URL")]
    Base64Url,
    Auto,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(crate) enum Conversion {
    #[default]
    Default,
    Unicode,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
pub(crate) enum NullBytePolicy {
    #[default]
    Ignore,
    Fail,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct DataFrom {
    pub(crate) extract: Option<RemoteRef>,
    pub(crate) find: Option<Find>,
    pub(crate) rewrite: Vec<Rewrite>,
    pub(crate) source_ref: SourceRef,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Find {
    pub(crate) path: String,
    pub(crate) name: FindName,
    pub(crate) tags: BTreeMap<String, String>,
    #[serde(flatten)]
    pub(crate) strategies: Strategies,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct FindName {
    pub(crate) regexp: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Rewrite {
    Regexp { source: String, target: String },
    Transform { template: String },
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Target {
    name: String,
    pub(crate) creation_policy: CreationPolicy,
    pub(crate) deletion_policy: DeletionPolicy,
    pub(crate) immutable: bool,
    pub(crate) template: Option<Template>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
pub(crate) enum CreationPolicy {
    #[default]
    Owner,
    Orphan,
    Merge,
    CreateOrMerge,
    None,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
pub(crate) enum DeletionPolicy {
    #[default]
    Retain,
    Merge,
    Delete,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Template {
    #[serde(rename = "type")]
    pub(crate) secret_type: String,
    pub(crate) merge_policy: MergePolicy,
    pub(crate) data: BTreeMap<String, String>,
    pub(crate) metadata: TemplateMetadata,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
pub(crate) enum MergePolicy {
    #[default]
    Replace,
    Merge,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TemplateMetadata {
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
}

impl Spec {
    pub(crate) fn parse(spec: &Value) -> Result<Self, Failure> {
        let unknown = unknown_fields(&EXTERNAL_SECRET_SCHEMA, spec);
        if !unknown.is_empty() {
            return Err(Failure::unsupported(&unknown));
        }
        let spec = Self::deserialize(spec).map_err(|error| Failure::invalid(format!("invalid spec: {error}")))?;
        if spec.remote_refs().any(|(_, reference)| reference.metadata_policy == "Fetch") {
            return Err(Failure::unsupported(&["metadataPolicy Fetch".to_owned()]));
        }
        spec.refresh()?;
        spec.validate().map_err(Failure::invalid)?;
        Ok(spec)
    }

    fn validate(&self) -> Result<(), String> {
        let require = |holds: bool, message: &str| if holds { Ok(()) } else { Err(message.to_owned()) };
        let limit = |count: usize, max: usize, subject: &str| {
            require(count <= max, &format!("an ExternalSecret may have at most {max} {subject}; split it"))
        };
        require(!self.data.is_empty() || !self.data_from.is_empty(), "set spec.data or spec.dataFrom")?;
        limit(self.data.len(), MAX_DATA_ENTRIES, "entries in spec.data")?;
        limit(self.data_from.len(), MAX_DATA_FROM_ENTRIES, "entries in spec.dataFrom")?;
        for entry in &self.data_from {
            require(entry.extract.is_some() != entry.find.is_some(), "a dataFrom entry needs either extract or find")?;
            limit(entry.rewrite.len(), MAX_REWRITES, "rewrite steps in one entry")?;
        }
        let stores = self.stores();
        limit(stores.len(), MAX_STORES, "stores")?;
        let is_name = |name: &str| dns1123_subdomain(name).is_empty();
        require(
            stores.iter().all(|store| is_name(&store.name)),
            "set spec.secretStoreRef.name to the name of a store",
        )?;
        let Target { name, creation_policy, deletion_policy, .. } = &self.target;
        require(name.is_empty() || is_name(name), "spec.target.name is not a valid name for a Secret")?;
        match deletion_policy {
            DeletionPolicy::Retain => Ok(()),
            DeletionPolicy::Merge => require(
                *creation_policy != CreationPolicy::None,
                "deletionPolicy Merge conflicts with creationPolicy None",
            ),
            DeletionPolicy::Delete => require(
                *creation_policy == CreationPolicy::Owner,
                "deletionPolicy Delete requires creationPolicy Owner",
            ),
        }
    }

    pub(crate) fn refresh(&self) -> Result<Refresh, Failure> {
        let interval = self.refresh_interval.as_deref().map_or(Ok(Some(DEFAULT_REFRESH_INTERVAL)), parse_interval)?;
        Ok(match (self.refresh_policy, interval) {
            (RefreshPolicy::Periodic, Some(interval)) => Refresh::Every(interval),
            (RefreshPolicy::OnChange, _) => Refresh::OnChange,
            (RefreshPolicy::Periodic, None) | (RefreshPolicy::CreatedOnce, _) => Refresh::Once,
        })
    }

    /// The store from which an entry reads.
    pub(crate) fn store<'a>(&'a self, source: &'a SourceRef) -> &'a StoreRef {
        if source.store_ref.name.is_empty() { &self.secret_store_ref } else { &source.store_ref }
    }

    pub(crate) fn stores(&self) -> BTreeSet<&StoreRef> {
        self.remote_refs().map(|(store, _)| store).chain(self.finds().map(|(store, _)| store)).collect()
    }

    /// The secrets that `data` and `extract` name.
    pub(crate) fn remote_refs(&self) -> impl Iterator<Item = (&StoreRef, &RemoteRef)> {
        let data = self.data.iter().map(|entry| (self.store(&entry.source_ref), &entry.remote_ref));
        let extracts = self.data_from.iter().filter_map(|entry| Some((&entry.source_ref, entry.extract.as_ref()?)));
        data.chain(extracts.map(|(source, reference)| (self.store(source), reference)))
    }

    pub(crate) fn finds(&self) -> impl Iterator<Item = (&StoreRef, &Find)> {
        self.data_from.iter().filter_map(|entry| Some((self.store(&entry.source_ref), entry.find.as_ref()?)))
    }
}

/// Parses a Go duration. Returns `None` for zero.
pub(crate) fn parse_interval(text: &str) -> Result<Option<Duration>, Failure> {
    let interval =
        cel::parse_duration(text).and_then(|interval| Duration::try_from(interval).ok()).ok_or_else(|| {
            Failure::invalid(format!("spec.refreshInterval {text:?} is not a duration such as 30s, 15m or 1h30m"))
        })?;
    Ok((!interval.is_zero()).then(|| interval.max(MIN_REFRESH_INTERVAL)))
}

/// Compiles a tenant's RE2 expression.
pub(crate) fn compile_pattern(source: &str) -> Result<Regex, Failure> {
    let translated =
        Some(source).filter(|source| source.len() <= MAX_PATTERN_BYTES).and_then(apimachinery::re2::translate);
    let compile = |pattern: String| RegexBuilder::new(&pattern).size_limit(MAX_COMPILED_PATTERN_BYTES).build().ok();
    translated.and_then(compile).ok_or_else(|| {
        Failure::invalid(format!("the regular expression {:?} is invalid or too large", format!("{source:.100}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(changes: &Value) -> Result<Spec, Failure> {
        let mut spec = json!({"secretStoreRef": {"name": "vault"}, "dataFrom": [{"extract": {"key": "app"}}]});
        spec.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        Spec::parse(&spec)
    }

    #[test]
    fn an_invalid_spec_names_its_cause() {
        for (changes, expected) in [
            (json!({"dataFrom": []}), "set spec.data or spec.dataFrom"),
            (json!({"dataFrom": [{}]}), "either extract or find"),
            (
                json!({"dataFrom": [{"extract": {"key": "a", "metadataPolicy": "Fetch"}}]}),
                "unsupported: metadataPolicy",
            ),
            (json!({"dataFrom": vec![json!({"find": {}}); 33]}), "at most 32 entries"),
            (json!({"secretStoreRef": {"name": "../a"}}), "spec.secretStoreRef.name"),
            (json!({"refreshInterval": "1d"}), "\"1d\" is not a duration"),
            (json!({"refreshInterval": "-1h"}), "\"-1h\" is not a duration"),
            (json!({"target": {"name": "A"}}), "spec.target.name"),
            (
                json!({"target": {"creationPolicy": "Merge", "deletionPolicy": "Delete"}}),
                "requires creationPolicy Owner",
            ),
        ] {
            let message = parse(&changes).unwrap_err().message;
            assert!(message.contains(expected), "{changes}: {message}");
        }
    }

    #[test]
    fn the_policy_and_the_interval_determine_the_refresh() {
        for (changes, expected) in [
            (json!({}), Refresh::Every(Duration::from_secs(3600))),
            (json!({"refreshInterval": "1ms"}), Refresh::Every(MIN_REFRESH_INTERVAL)),
            (json!({"refreshInterval": "0"}), Refresh::Once),
            (json!({"refreshPolicy": "CreatedOnce"}), Refresh::Once),
            (json!({"refreshPolicy": "OnChange", "refreshInterval": "0s"}), Refresh::OnChange),
        ] {
            assert_eq!(parse(&changes).unwrap().refresh(), Ok(expected), "{changes}");
        }
    }
}
