//! Lists the flags on which replicas must agree, and compares them.

use crate::config::{Config, ReplicaCheck};
use applications::Root;
use async_trait::async_trait;
use replicas::{Member, Requirement};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The keys from which a replica of release 0.1.5 learns that this one has the checks of the start, accepts nodes at its
/// own endpoint, and enforces the access settings of clusters. Every supported release has all of them.
const CAPABILITIES: [&str; 3] = ["start-checks", "accepts-links", "private-clusters"];
/// The key that names a replica's release. Defaults can differ between releases, so only replicas with
/// the same key are compared.
const RELEASE: &str = concat!("release-", env!("CARGO_PKG_VERSION"));
/// The key that is present for a replica that accepts other flags.
const ACCEPTS_OTHER_FLAGS: &str = "accepts-other-flags";
/// The fields of a root's spec that have no flag, or that describe one host.
const LOCAL_FIELDS: [&str; 3] = ["suspend", "disabledLinks", "profile"];
/// Every replica reads the table at each heartbeat, so the table has only the checksum of a longer value.
const MAX_VALUE_BYTES: usize = 200;
const UNSET: &str = "unset";

/// Returns this replica's [`Member::shared_flags`].
pub(super) fn shared(config: &Config) -> BTreeMap<String, String> {
    let mut flags = BTreeMap::new();
    let mut add = |flag: &str, value: Option<String>| {
        flags.insert(flag.to_owned(), value.unwrap_or_else(|| UNSET.to_owned()));
    };
    add("--control-plane-endpoint", config.replicas.control_plane_endpoint.map(|address| address.to_string()));
    add("--max-cluster-storage", Some(format!("{}Mi", config.volumes.max_cluster_bytes >> 20)));
    add("--backup-to", config.backups.as_ref().map(|backups| backups.location.to_string()));
    let window = config.backups.as_ref().and_then(|backups| backups.retention.window);
    add("--backup-continuous --backup-window", window.map(|window| format!("{}s", window.as_secs())));
    add("--cloud", config.cloud.as_ref().map(|cloud| cloud.driver.driver.as_str().to_owned()));
    if let Some(cloud) = &config.cloud {
        add("--cloud-region", cloud.driver.region.clone());
        add("--cloud-max-nodes", Some(cloud.nodes.limits.nodes.to_string()));
        add("--cloud-max-hourly-cost", cloud.nodes.limits.micros_per_hour.map(compute_api::pricing::format_micros));
        add("--cloud-account", Some(describe(&cloud.accounts.iter().map(ToString::to_string).collect())));
        add("--cloud-all-accounts", Some(cloud.allows_all_accounts.to_string()));
    }
    let relays = config.link.iter().flat_map(|link| &link.relays);
    add("--link-relay", Some(describe(&relays.map(ToString::to_string).collect())));
    add("--public-url", config.gateway.public_url.as_ref().map(ToString::to_string));
    add("--public-api-url", config.gateway.public_api_url.as_ref().map(ToString::to_string));
    add("--issuers-file", Some(describe(&json!(config.issuers.fingerprints()))));
    let collections = config.record_collections.iter().map(ToString::to_string);
    add("--record-collection", Some(describe(&collections.collect())));
    add("--atproto-relay-allow-pds", Some(describe(&json!(config.atproto_relay_hosts))));
    add("--ingress-domain", config.ingress.domain.clone());
    for root in config.roots() {
        add_fields(&root, &mut flags);
    }
    flags.extend(CAPABILITIES.into_iter().chain([RELEASE]).map(|key| (key.to_owned(), String::new())));
    if config.skipped_replica_checks.contains(&ReplicaCheck::Flags) {
        flags.insert(ACCEPTS_OTHER_FLAGS.to_owned(), String::new());
    }
    flags
}

/// Adds the flags that the leader writes to a root object. A leader with other values would replace the operator's edits.
fn add_fields(root: &Root, flags: &mut BTreeMap<String, String>) {
    let spec = match root {
        Root::Gateway(spec) => json!(spec),
        Root::Requester(spec) => json!(spec),
        Root::Ssh(spec) => json!(spec),
        _ => return,
    };
    let fields = spec.as_object().into_iter().flatten().filter(|(field, _)| !LOCAL_FIELDS.contains(&field.as_str()));
    for (field, value) in fields {
        match value.as_object() {
            Some(group) => flags.extend(group.iter().map(|(name, value)| (format!("{field}.{name}"), describe(value)))),
            None => flags.extend([(field.clone(), describe(value))]),
        }
    }
}

/// Returns a short text that does not depend on the order of a repeated flag.
fn describe(value: &Value) -> String {
    let to_text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut items: Vec<String> = match value.as_array() {
        Some(items) => items.iter().map(to_text).collect(),
        None => vec![to_text(value)],
    };
    items.sort();
    items.dedup();
    let text = items.join(",");
    if text.is_empty() {
        UNSET.to_owned()
    } else if text.len() > MAX_VALUE_BYTES {
        format!("{} values with the checksum {:08x}", items.len(), crc32fast::hash(text.as_bytes()))
    } else {
        text
    }
}

/// Whether a replica has all [`CAPABILITIES`].
pub(super) fn is_supported(member: &Member) -> bool {
    CAPABILITIES.iter().all(|key| member.shared_flags.contains_key(*key))
}

/// Requires that the other replicas are [supported](is_supported).
pub(super) struct SupportedRelease;

#[async_trait]
impl Requirement for SupportedRelease {
    async fn violation(&self, _: &str, member: &Member) -> Option<String> {
        if is_supported(member) {
            return None;
        }
        Some("its release is too old to run beside this one. Stop all replicas of that release first".to_owned())
    }
}

/// Requires that the other replicas have these flags.
pub(super) struct SameFlags(pub(super) BTreeMap<String, String>);

impl SameFlags {
    fn compare(&self, other: &BTreeMap<String, String>) -> Option<String> {
        let is_accepted = self.0.contains_key(ACCEPTS_OTHER_FLAGS) || other.contains_key(ACCEPTS_OTHER_FLAGS);
        if is_accepted || !other.contains_key(RELEASE) {
            return None;
        }
        let mut differences = Vec::new();
        for (flag, here) in &self.0 {
            if let Some(there) = other.get(flag).filter(|there| *there != here) {
                let prefix = if flag.starts_with("--") { "" } else { "the flag of " };
                differences.push(format!("{prefix}{flag} is {there} there and {here} here"));
            }
        }
        if differences.is_empty() {
            return None;
        }
        Some(format!(
            "{}. Pass the same flags to all replicas. To change a flag on one replica after the other, add \
             --skip-replica-check flags",
            differences.join("; ")
        ))
    }
}

#[async_trait]
impl Requirement for SameFlags {
    async fn violation(&self, _: &str, member: &Member) -> Option<String> {
        self.compare(&member.shared_flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(url: &str, keys: &[&str]) -> BTreeMap<String, String> {
        let markers = keys.iter().map(|key| ((*key).to_owned(), String::new()));
        markers.chain([("--public-url".to_owned(), url.to_owned())]).collect()
    }

    #[test]
    fn a_difference_counts_within_one_release_unless_either_replica_accepts_it() {
        let accepting = [RELEASE, ACCEPTS_OTHER_FLAGS];
        for (own, other, is_refused) in [
            (flags("a", &[RELEASE]), flags("a", &[RELEASE]), false),
            (flags("a", &[RELEASE]), flags("b", &[RELEASE]), true),
            (flags("a", &accepting), flags("b", &[RELEASE]), false),
            (flags("a", &[RELEASE]), flags("b", &accepting), false),
            (flags("a", &[RELEASE]), flags("b", &[]), false),
            (flags("a", &[RELEASE]), flags("b", &["release-0.0.1"]), false),
        ] {
            assert_eq!(SameFlags(own.clone()).compare(&other).is_some(), is_refused, "{own:?} {other:?}");
        }
    }

    #[tokio::test]
    async fn a_replica_without_private_clusters_is_too_old() {
        for (keys, is_refused) in [(&CAPABILITIES[..], false), (&CAPABILITIES[..2], true)] {
            let member = json!({
                "process": "", "address": "", "leaseMillis": 1, "phase": "Ready", "shards": [0],
                "sharedSettings": {}, "sharedFlags": flags("a", keys),
            });
            let member = serde_json::from_value(member).unwrap();
            assert_eq!(SupportedRelease.violation("other", &member).await.is_some(), is_refused, "{keys:?}");
        }
    }

    #[test]
    fn a_description_is_short_and_ignores_the_order() {
        assert_eq!(describe(&json!(["b", "a", "b"])), "a,b");
        assert_eq!(describe(&json!([])), UNSET);
        let numbers_from = |first: u32| describe(&(first..first + 1000).collect());
        assert!(numbers_from(0).len() < MAX_VALUE_BYTES && numbers_from(0) != numbers_from(1));
    }
}
