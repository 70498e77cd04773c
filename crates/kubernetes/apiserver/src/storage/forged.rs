//! Finds what a CustomResourceDefinition (CRD) with client-written accepted names has left in the store.
//!
//! Earlier releases built keys from `status.acceptedNames.plural` without checking it. A plural with slashes put objects
//! under the prefix of another cluster. Their keys have more segments than any other, also if the CRD is gone.

use super::encoding::Stored;
use super::{Storage, crd_names, keys, store_error};
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use store::keys::KeyKind;
use store::{Entry, KeyRange, Op, RangeOptions, Txn};

/// Present after a scan of all objects has found nothing. Later scans read only the CRDs.
const CHECKED_KEY: &[u8] = KeyKind::CheckedObjectKeys.prefix().as_bytes();
/// The number of entries per read. It is small, because each entry can have several megabytes.
const PAGE_ENTRIES: usize = 64;
/// The number of findings that are described. Further ones are only counted.
const MAX_FINDINGS: usize = 1_000;
const ADVICE: &str = "See \"Forged CRD names\" in docs/operations/security.md";

/// The parts of a CRD that determine its names. Decoding skips the schemas.
#[derive(Deserialize)]
struct CrdNames {
    spec: SpecNames,
    #[serde(default)]
    status: Value,
}

#[derive(Deserialize)]
struct SpecNames {
    #[serde(default)]
    group: Value,
    #[serde(default)]
    names: Value,
}

impl Storage {
    /// Describes each CRD that is not served because of its names, and each object with a forged key.
    pub(crate) async fn find_forged_objects(&self) -> Result<Vec<String>, ApiError> {
        let Some(crd_prefix) = self.crd_kind().map(|kind| kind.key_prefix()) else { return Ok(Vec::new()) };
        let is_checked = self.store().get(CHECKED_KEY, None).await.map_err(store_error)?.is_some();
        let mut range = KeyRange::prefix(if is_checked { crd_prefix } else { keys::OBJECTS_PREFIX }.to_owned());
        // Each page is read at the latest revision, so that compaction cannot end the scan.
        let options = RangeOptions { at: None, limit: NonZeroUsize::new(PAGE_ENTRIES) };
        let (mut findings, mut further_findings, mut has_objects) = (Vec::new(), 0, false);
        loop {
            let page = self.store().range(&range, options).await.map_err(store_error)?;
            has_objects |= !page.entries.is_empty();
            for finding in page.entries.iter().filter_map(|entry| self.describe_forgery(entry, crd_prefix)) {
                if findings.len() < MAX_FINDINGS { findings.push(finding) } else { further_findings += 1 }
            }
            let Some(last) = page.entries.last().filter(|_| page.more) else { break };
            range.start = [&last.key[..], &[0]].concat().into();
            tokio::task::yield_now().await;
        }
        if further_findings > 0 {
            findings.push(format!("{further_findings} more objects are forged. {ADVICE}"));
        }
        if findings.is_empty() && has_objects && !is_checked {
            let ops = vec![Op::Put { key: Bytes::from_static(CHECKED_KEY), value: Bytes::new() }];
            self.store().commit(Txn { conditions: Vec::new(), ops }).await.map_err(store_error)?;
        }
        Ok(findings)
    }

    fn describe_forgery(&self, entry: &Entry, crd_prefix: &str) -> Option<String> {
        if !keys::is_well_formed(&entry.key) {
            return Some(describe_forged_key(&String::from_utf8_lossy(&entry.key)));
        }
        let key = keys::KeyParts::parse(&entry.key, crd_prefix)?;
        let json = Stored::decode(&entry.value).ok()?.object()?.json();
        let CrdNames { spec, status } = serde_json::from_slice(&json).ok()?;
        let crd = json!({"spec": {"group": spec.group, "names": spec.names}, "status": status});
        let reason = crd_names::refusal(self.definitions(), &crd)?;
        let plural = crd["status"]["acceptedNames"]["plural"].as_str().unwrap_or_default();
        Some(format!(
            "the CustomResourceDefinition {:?} in the logical cluster {:?} is not served, because {reason}; its \
             objects were stored as {:?}. {ADVICE}",
            key.name,
            key.cluster,
            truncate(plural),
        ))
    }
}

/// A forged key ends in the cluster, namespace and name of the request that wrote it.
fn describe_forged_key(key: &str) -> String {
    let writer = key.rsplit('/').nth(2).unwrap_or_default();
    let target = keys::cluster_of(key.as_bytes()).unwrap_or_default();
    format!(
        "the logical cluster {writer:?} stored an object in the logical cluster {:?}, under the key {:?}; it is not \
         served. {ADVICE}",
        truncate(target),
        truncate(key),
    )
}

/// Limits a tenant's text in the log.
fn truncate(text: &str) -> String {
    text.chars().take(400).collect()
}
